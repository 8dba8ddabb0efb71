//! Requests to nodes that are connected to another server: a stream to that server begins with the
//! node's name, the response says whether it is there, and from then on the stream is the node's.
//!
//! There is no list of each node's server: all servers are queried at once, and the result is cached
//! for a while. If the cached entry turns out to be stale, all are queried again.

use std::collections::HashMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use sampan_apiserver::http1;
use sampan_transport::{Connection, KeyId, Purpose, Stream, frame};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Instant, timeout};

use crate::streams::{StreamMemory, StreamRequest};
use crate::{LocalNode, NodeRoute, ServerInfo, Servers, duplicates};

/// Maximum size of a message, in bytes; a node's name is short.
const LIMIT: usize = 4 << 10;
/// A server that does not respond to a lookup within this time is skipped.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node's server is cached.
const CACHE_TTL: Duration = Duration::from_secs(30);
/// Maximum size of the cache, which is cleared when it is full. A cluster uses fewer nodes at once.
const MAX_CACHED: usize = 4096;

/// The first message on a stream. Variants are only ever appended.
#[derive(Debug, Serialize, Deserialize)]
enum RelayRequest {
    /// The rest of the stream is for this node.
    Node(String),
    /// Asks whether this node has been connected for a while, and responds. The response is its socket, if so.
    Probe(String),
}

/// The response to the first message. Variants are only ever appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum RelayResponse {
    /// The node is here: HTTP/1.1 follows.
    Here,
    /// The node is not connected to this server.
    NotHere,
}

/// A cache of the servers to which nodes are connected.
#[derive(Default)]
pub(super) struct NodeLocations {
    found: Mutex<HashMap<String, (KeyId, Instant)>>,
}

impl NodeLocations {
    /// A stream to the node's kubelet, if the node is connected to one of `others`.
    pub(super) async fn open(
        &self,
        servers: &dyn Servers,
        others: &[ServerInfo],
        node: &str,
    ) -> Option<Stream> {
        self.find(others, node, |server| request_relay(servers, server, node)).await
    }

    /// Calls `ask` for the node's cached server and, if that returns nothing, for all of `others`. Returns the first
    /// result.
    pub(super) async fn find<'a, T, Fut>(
        &self,
        others: &'a [ServerInfo],
        node: &str,
        ask: impl Fn(&'a ServerInfo) -> Fut,
    ) -> Option<T>
    where
        Fut: Future<Output = Option<T>>,
    {
        let remembered =
            self.found.lock().get(node).filter(|(_, at)| at.elapsed() < CACHE_TTL).map(|(key, _)| *key);
        if let Some(server) = others.iter().find(|server| Some(server.key) == remembered)
            && let Some(found) = ask(server).await
        {
            return Some(found);
        }
        let ask = &ask;
        let mut asked: FuturesUnordered<_> =
            others.iter().map(|server| async move { (server.key, ask(server).await) }).collect();
        while let Some((key, found)) = asked.next().await {
            if let Some(found) = found {
                self.remember(node, key);
                return Some(found);
            }
        }
        self.found.lock().remove(node);
        None
    }

    fn remember(&self, node: &str, server: KeyId) {
        let mut found = self.found.lock();
        if found.len() >= MAX_CACHED {
            found.clear();
        }
        found.insert(node.to_owned(), (server, Instant::now()));
    }
}

/// Asks one server for a node.
async fn request_relay(servers: &dyn Servers, server: &ServerInfo, node: &str) -> Option<Stream> {
    let asking = async {
        let mut stream = servers.open(server, Purpose::Relay).await.ok()?;
        frame::write(&mut stream, &RelayRequest::Node(node.to_owned()), LIMIT).await.ok()?;
        let answer: Option<RelayResponse> = frame::read(&mut stream, LIMIT).await.ok()?;
        (answer == Some(RelayResponse::Here)).then_some(stream)
    };
    timeout(LOOKUP_TIMEOUT, asking).await.ok().flatten()
}

/// The socket of a machine with this node's name that responds to one of `others`.
pub(super) async fn probe(servers: &dyn Servers, others: &[ServerInfo], node: &str) -> Option<SocketAddr> {
    for server in others {
        let asking = async {
            let mut stream = servers.open(server, Purpose::Relay).await.ok()?;
            frame::write(&mut stream, &RelayRequest::Probe(node.to_owned()), LIMIT).await.ok()?;
            frame::read::<SocketAddr, _>(&mut stream, LIMIT).await.ok()?
        };
        if let Ok(Some(socket)) = timeout(LOOKUP_TIMEOUT + duplicates::PROBE_TIMEOUT, asking).await {
            return Some(socket);
        }
    }
    None
}

/// Serves a relay stream that another server opened. `settled` gives the connection for a [`RelayRequest::Probe`].
pub(super) async fn serve(
    mut stream: Stream,
    route: impl FnOnce(&str) -> Option<NodeRoute>,
    settled: impl FnOnce(&str) -> Option<Connection>,
) {
    let Ok(Ok(Some(request))) = timeout(LOOKUP_TIMEOUT, frame::read(&mut stream, LIMIT)).await else {
        return;
    };
    match request {
        RelayRequest::Node(node) => carry(stream, node, route).await,
        RelayRequest::Probe(node) => {
            if let Some(connection) = settled(&node)
                && let Some(socket) = duplicates::probe(&connection).await
                && frame::write(&mut stream, &socket, LIMIT).await.is_ok()
            {
                // A stream that is only dropped is reset, and may lose the response.
                drop(stream.shutdown().await);
            }
        }
    }
}

/// Connects a stream with a node's kubelet.
async fn carry(mut stream: Stream, node: String, route: impl FnOnce(&str) -> Option<NodeRoute>) {
    let memory = match StreamMemory::lease(&StreamRequest::Kubelet { node: node.clone() }) {
        Ok(memory) => memory,
        Err(error) => return tracing::debug!(%error, node, "a request to a kubelet is not relayed"),
    };
    // A connection may turn out to be closed when it is used.
    let onward = match route(&node) {
        None => None,
        Some(NodeRoute::Local(node)) => Some(RelayTarget::Local(node)),
        Some(NodeRoute::Direct(connection)) => {
            connection.open(Purpose::Node).await.ok().map(RelayTarget::Node)
        }
    };
    let answer = if onward.is_some() { RelayResponse::Here } else { RelayResponse::NotHere };
    if frame::write(&mut stream, &answer, LIMIT).await.is_err() {
        return;
    }
    match onward {
        None => {}
        Some(RelayTarget::Local(node)) => {
            let kubelet = tower::service_fn(move |request| {
                let node = Arc::clone(&node);
                async move { Ok::<_, Infallible>(node.answer(request).await) }
            });
            http1::serve(stream, kubelet).await;
        }
        Some(RelayTarget::Node(mut node)) => {
            // If either end breaks, the other one is closed too.
            drop(memory.carry(&mut stream, &mut node).await);
        }
    }
}

/// The destination of a relayed stream.
enum RelayTarget {
    Local(Arc<dyn LocalNode>),
    Node(Stream),
}
