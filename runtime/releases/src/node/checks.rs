//! The leader's questions about a node's pods.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::FutureExt as _;
use sampan_manifests::inspect;
use sampan_rollout::node_call::{self, BoxError};
use serde_json::Value;

use crate::model::calls::{CONFIRM, PROBE};

/// The node's route that confirms its ready pods. `ready` returns the UIDs of its ready pods; `None` until it knows all its pods.
pub fn confirm_route(ready: impl Fn() -> Option<HashSet<String>> + Send + Sync + 'static) -> axum::Router {
    let confirm = move |request: Value| -> Result<Value, BoxError> {
        let asked: Vec<String> = serde_json::from_value(request)?;
        Ok(ready().is_some_and(|ready| asked.iter().all(|uid| ready.contains(uid))).into())
    };
    node_call::route(CONFIRM, Arc::new(move |request| std::future::ready(confirm(request)).boxed()))
}

/// The node's route that tells whether one of its pods refuses connections. `is_pod` knows the addresses of these.
pub fn probe_route(is_pod: Arc<dyn Fn(SocketAddr) -> bool + Send + Sync>) -> axum::Router {
    let probe = move |request: Value| {
        let is_pod = Arc::clone(&is_pod);
        let answer = async move {
            let address = serde_json::from_value(request)?;
            Ok::<Value, BoxError>((is_pod(address) && inspect::is_refused(address).await).into())
        };
        answer.boxed()
    };
    node_call::route(PROBE, Arc::new(probe))
}
