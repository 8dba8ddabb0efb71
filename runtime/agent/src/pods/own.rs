//! [`OwnPods`]: what other machines reach on this node: its kubelet's server, its pods, and the overlay network. The parts
//! are set while the node starts.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use http::{Request, Response};
use sampan_apiserver::{Body, http1};
use sampan_streaming::upgrade;
use sampan_util::late::Late;
use tower::ServiceExt;

use crate::packets::Packets;

/// Whether an address and port are those of a pod of this node.
pub type IsPod = Arc<dyn Fn(SocketAddr) -> bool + Send + Sync>;

/// See the module's description. Cheap to clone. Each part is set once; later values are ignored.
#[derive(Clone, Default)]
pub(crate) struct OwnPods(Arc<Parts>);

#[derive(Default)]
struct Parts {
    node: String,
    kubelet: Late<Router>,
    is_pod: Late<IsPod>,
    packets: Late<Packets>,
}

impl OwnPods {
    pub(crate) fn new(node: String) -> Self {
        Self(Arc::new(Parts { node, ..Parts::default() }))
    }

    /// The node's name.
    pub(crate) fn node(&self) -> &str {
        &self.0.node
    }

    pub(crate) fn set_kubelet(&self, router: Router) {
        self.0.kubelet.set(router);
    }

    pub(crate) fn set_is_pod(&self, is_pod: IsPod) {
        self.0.is_pod.set(is_pod);
    }

    pub(crate) fn set_packets(&self, packets: Packets) {
        self.0.packets.set(packets);
    }

    pub(crate) fn packets(&self) -> Option<Arc<Packets>> {
        self.0.packets.get()
    }

    /// Whether an address belongs to a pod of this node, to which other nodes may connect.
    pub(crate) fn has_pod_at(&self, address: SocketAddr) -> bool {
        self.0.is_pod.get().is_some_and(|is_pod| is_pod(address))
    }

    /// Passes a request to the kubelet; returns 503 if there is none yet.
    pub(crate) async fn answer(&self, request: Request<Body>) -> Response<Body> {
        let Some(router) = self.0.kubelet.get().map(Arc::unwrap_or_clone) else {
            let mut response = Response::new(Body::from("the node is still starting"));
            *response.status_mut() = http::StatusCode::SERVICE_UNAVAILABLE;
            return response;
        };
        if upgrade::wanted(request.headers()).is_some() && !has_connection(&request) {
            return http1::through_a_pipe(request, router).await.unwrap_or_else(|error| {
                let mut response = Response::new(Body::from(error.to_string()));
                *response.status_mut() = http::StatusCode::BAD_GATEWAY;
                response
            });
        }
        match router.oneshot(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        }
    }

    /// The kubelet's server as a service.
    pub(crate) fn service(
        &self,
    ) -> impl tower::Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send>
    + Clone
    + Send
    + 'static {
        let own = self.clone();
        tower::service_fn(move |request| {
            let own = own.clone();
            async move { Ok(own.answer(request).await) }
        })
    }
}

/// Whether a request came over a connection that can be upgraded to another protocol.
fn has_connection(request: &Request<Body>) -> bool {
    request.extensions().get::<hyper::upgrade::OnUpgrade>().is_some()
}
