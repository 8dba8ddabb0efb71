//! The node that runs in a server's own process.

use std::sync::Weak;

use async_trait::async_trait;
use http::{Request, Response};
use sampan_apiserver::Body;
use sampan_transport::Stream;

use crate::streams::{PodRoute, StreamRequest};

/// A node of this process, which the tunnel server reaches without a connection.
#[async_trait]
pub trait LocalNode: Send + Sync + 'static {
    /// The node's name.
    fn name(&self) -> &str;

    /// Handles a request to the node's kubelet.
    async fn answer(&self, request: Request<Body>) -> Response<Body>;

    /// Serves a stream to one of the node's pods, or to its kubelet, on which `ask` was read.
    async fn serve(&self, stream: Stream, ask: &StreamRequest);

    /// Sets the route by which the node reaches the pods of others. A second one is ignored.
    fn set_pod_route(&self, route: Weak<dyn PodRoute>);
}
