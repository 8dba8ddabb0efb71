//! The connection to nodes: how endpoints reach a node's agent.

use async_trait::async_trait;
use http::{Request, Response};
use sampan_api::status::Status;
use serde_json::Value;

use crate::body::Body;

/// Why a node did not answer.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// No connection to the node's agent.
    #[error("node {0:?} is not connected")]
    NotConnected(String),
    /// The connection broke.
    #[error("the request to node {node:?} failed")]
    Failed {
        /// The node.
        node: String,
        /// What went wrong.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

/// Sends requests to node agents. Paths are those of the agent's own server:
/// `/containerLogs/<namespace>/<pod>/<container>?follow=&tailLines=&...`.
#[async_trait]
pub trait NodeConnector: Send + Sync + 'static {
    /// Sends a request to a node; the answer's body may stream.
    async fn request(&self, node: &str, request: Request<Body>) -> Result<Response<Body>, NodeError>;
}

/// A request to delete a pod.
#[derive(Clone, Copy, Debug)]
pub struct PodDeletion<'a> {
    /// The pod's namespace.
    pub namespace: &'a str,
    /// Its name.
    pub name: &'a str,
    /// The UID that it must have.
    pub uid: Option<&'a str>,
    /// The requested grace period, in seconds.
    pub grace_seconds: Option<i64>,
    /// Whether the request is only checked.
    pub is_dry_run: bool,
}

/// Deletes pods in place of the registry, for a server over a node's copy of its objects.
#[async_trait]
pub trait PodDeleter: Send + Sync + 'static {
    /// Returns the pod as it is afterwards.
    async fn delete(&self, deletion: PodDeletion<'_>) -> Result<Value, Status>;
}
