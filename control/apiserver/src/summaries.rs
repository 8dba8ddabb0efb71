//! Requests the resource usage of nodes from their kubelets, and keeps the responses of metered nodes, so that their
//! traffic does not depend on how often and how many clients ask.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use http::{Request, StatusCode};
use parking_lot::Mutex;
use sampan_resources::{Budget, Consumer, Lease};
use serde_json::Value;

use crate::body::Body;
use crate::nodes::{NodeConnector, NodeError};

/// How long a node may take; others are answered without it.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The longest summary that is read.
const MAX_BYTES: u64 = 64 << 20;
/// How long a response is kept, and how long a node that has failed to respond is not asked again.
const MAX_AGE: Duration = Duration::from_secs(300);

/// What a summary covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Scope {
    Node,
    Pods,
}

/// Why there is no summary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// Nothing was sent.
    NotConnected,
    NoResponse,
}

/// Requests a node's summary.
pub(crate) async fn fetch(nodes: &dyn NodeConnector, node: &str, scope: Scope) -> Result<Value, Failure> {
    let path = match scope {
        Scope::Node => "/stats/summary?only_cpu_and_memory=true&sampanView=node",
        Scope::Pods => "/stats/summary?only_cpu_and_memory=true&sampanView=pods",
    };
    let exchange = async {
        let request = Request::get(path).body(Body::empty()).map_err(|_| Failure::NoResponse)?;
        match nodes.request(node, request).await {
            Ok(response) if response.status() == StatusCode::OK => {
                crate::memory::read_json(response.into_body(), MAX_BYTES)
                    .await
                    .map_err(|_| Failure::NoResponse)
            }
            Err(NodeError::NotConnected(_)) => Err(Failure::NotConnected),
            _ => Err(Failure::NoResponse),
        }
    };
    let summary = tokio::time::timeout(TIMEOUT, exchange).await.unwrap_or(Err(Failure::NoResponse));
    summary.inspect_err(|failure| tracing::debug!(node, ?failure, "failed to get resource usage from a node"))
}

/// A summary as text, which is smaller than its tree. It may still be on its way.
type Entry = Shared<BoxFuture<'static, Result<Arc<(String, Lease)>, Failure>>>;

/// The recent summaries.
#[derive(Default)]
pub(crate) struct SummaryCache(Arc<Mutex<HashMap<(String, Scope), Entry>>>);

impl SummaryCache {
    /// A node's summary, which is at most [`MAX_AGE`] old. Concurrent callers share one request.
    pub(crate) async fn get(
        &self,
        nodes: &Arc<dyn NodeConnector>,
        budget: &Budget,
        node: &str,
        scope: Scope,
    ) -> Option<Value> {
        let key = (node.to_owned(), scope);
        let entry = self.0.lock().entry(key.clone()).or_insert_with(|| self.load(nodes, budget, key)).clone();
        serde_json::from_str(&entry.await.ok()?.0).ok()
    }

    /// Starts a request, which outlives its callers, and removes its entry when that has expired.
    fn load(&self, nodes: &Arc<dyn NodeConnector>, budget: &Budget, key: (String, Scope)) -> Entry {
        let (nodes, budget, (node, scope)) = (Arc::clone(nodes), budget.clone(), key.clone());
        let loading = async move {
            let text = fetch(&*nodes, &node, scope).await?.to_string();
            let lease = budget.try_acquire(Consumer::Api, text.capacity() as u64);
            Ok(Arc::new((text, lease.map_err(|_| Failure::NoResponse)?)))
        };
        let entry: Entry = loading.boxed().shared();
        let (loaded, entries) = (entry.clone(), Arc::clone(&self.0));
        sampan_util::spawn(async move {
            if loaded.await.err() != Some(Failure::NotConnected) {
                tokio::time::sleep(MAX_AGE).await;
            }
            entries.lock().remove(&key);
        });
        entry
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use async_trait::async_trait;
    use http::Response;

    use super::*;

    /// Responds with the number of requests so far.
    #[derive(Default)]
    struct Counter(AtomicUsize);

    #[async_trait]
    impl NodeConnector for Counter {
        async fn request(&self, node: &str, _: Request<Body>) -> Result<Response<Body>, NodeError> {
            let count = self.0.fetch_add(1, Ordering::SeqCst) + 1;
            match node {
                "offline" => Err(NodeError::NotConnected(node.to_owned())),
                "slow" => std::future::pending().await,
                _ => Ok(Response::new(Body::from(count.to_string()))),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_is_asked_once_in_the_maximum_age_unless_it_was_not_connected() {
        for (node, requests) in [("online", 1), ("slow", 1), ("offline", 2)] {
            let (counter, cache, budget) =
                (Arc::new(Counter::default()), SummaryCache::default(), Budget::default());
            let nodes: Arc<dyn NodeConnector> = counter.clone();
            let get = || cache.get(&nodes, &budget, node, Scope::Node);
            let first = tokio::join!(get(), get());
            tokio::time::sleep(MAX_AGE / 2).await;
            let expected = (node == "online").then(|| Value::from(1));
            assert_eq!([first.0, first.1, get().await], [expected.clone(), expected.clone(), expected]);
            assert_eq!(counter.0.load(Ordering::SeqCst), requests, "{node}");
            tokio::time::sleep(MAX_AGE).await;
            assert!(cache.0.lock().is_empty());
        }
    }
}
