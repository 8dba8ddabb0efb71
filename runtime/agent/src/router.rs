//! A node's requests from and to other machines: its kubelet's server, its pods, and the connections to
//! pods of other nodes. It can be created before the kubelet.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use axum::Router;
use http::{Request, Response};
use rustls::server::ResolvesServerCert;
use sampan_apiserver::{Body, NodeConnector, NodeError, http1};
use sampan_network::Overlay;
use sampan_network::overlay::{Machine, PacketLinks};
use sampan_network::remote::{BoxedDatagrams, BoxedStream, RemotePods};
use sampan_pki::Pki;
use sampan_streaming::upgrade;
use sampan_transport::{Connection, Endpoint, Role, Stream, Traffic};
use sampan_tunnel::LocalNode;
use sampan_tunnel::content::Upstream;
use tower::ServiceExt;

use crate::lease::LeaseRenewal;
use crate::packets::Packets;
use crate::pods::datagrams::OverStream;
use crate::pods::direct::Direct;
use crate::pods::{PodRoute, StreamRequest, deliver};
use crate::serving::ServingCertificate;

/// Whether an address and port are those of a pod of this node.
pub type IsPod = Arc<dyn Fn(SocketAddr) -> bool + Send + Sync>;

/// One node of this process. Cheap to clone.
#[derive(Clone, Default)]
pub struct NodeRouter {
    node: String,
    router: Arc<OnceLock<Router>>,
    pods: Arc<OnceLock<IsPod>>,
    elsewhere: Arc<OnceLock<Weak<dyn PodRoute>>>,
    endpoint: Arc<OnceLock<Endpoint>>,
    upstream: Arc<OnceLock<Upstream>>,
    packets: Arc<OnceLock<Packets>>,
    direct: Direct,
    pub(crate) lease: LeaseRenewal,
    certificate: Arc<ServingCertificate>,
}

impl std::fmt::Debug for NodeRouter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeRouter").field("node", &self.node).finish_non_exhaustive()
    }
}

impl NodeRouter {
    /// The router of the node `name`, without a kubelet yet.
    pub fn new(name: impl Into<String>) -> Self {
        Self { node: name.into(), ..Self::default() }
    }

    /// The node's name.
    pub fn node(&self) -> &str {
        &self.node
    }

    /// Sets the kubelet's server. A second one is ignored: a process has one kubelet.
    pub fn connect(&self, router: Router) {
        drop(self.router.set(router));
    }

    /// Allows connections from other nodes to this node's pods: to addresses for which `is_pod` returns
    /// true. A second call is ignored.
    pub fn open_pods(&self, is_pod: IsPod) {
        drop(self.pods.set(is_pod));
    }

    /// Connects to pods of other nodes: for this node's proxy.
    pub fn elsewhere(&self) -> Arc<dyn RemotePods> {
        Arc::new(self.clone())
    }

    /// Sets the endpoint for connections between this machine and others. Later calls have no effect.
    pub fn set_endpoint(&self, endpoint: Endpoint) {
        drop(self.endpoint.set(endpoint));
    }

    /// Sets the servers from which this node gets images and code. Later calls have no effect.
    pub fn set_upstream(&self, upstream: Upstream) {
        drop(self.upstream.set(upstream));
    }

    /// The servers from which this node gets images and code, once they are set.
    pub fn upstream(&self) -> Option<&Upstream> {
        self.upstream.get()
    }

    pub(crate) fn endpoint(&self) -> Option<&Endpoint> {
        self.endpoint.get()
    }

    /// For the kubelet's configuration: it calls this in each period of its lease, and learns whether a server renews it.
    pub fn lease_delegate(&self) -> Arc<dyn Fn(Duration) -> bool + Send + Sync> {
        let lease = self.lease.clone();
        Arc::new(move |period| lease.report(period))
    }

    /// The traffic with all servers, if this machine is an agent.
    pub fn traffic(&self) -> Option<Traffic> {
        let endpoint = self.endpoint.get().filter(|endpoint| endpoint.identity().own().role == Role::Node)?;
        let servers = endpoint.traffic(Role::Server);
        Some(servers.into_iter().fold(Traffic::default(), |sum, (_, traffic)| sum + traffic))
    }

    /// When the certificate expires with which this machine connects to others, if it has one.
    pub fn certificate_expiry(&self) -> Option<SystemTime> {
        Some(self.endpoint.get()?.identity().not_after())
    }

    /// Makes the kubelet port present the certificate of this machine's API server. Later calls have no effect.
    pub fn set_server_pki(&self, pki: Arc<Pki>) {
        drop(self.certificate.server.set(pki));
    }

    /// The certificate of the kubelet port.
    pub fn serving_certificate(&self) -> Arc<dyn ResolvesServerCert> {
        self.certificate.clone()
    }

    /// How other machines connect to this one; `None` if they cannot.
    pub fn machine(&self) -> Option<Machine> {
        let endpoint = self.endpoint.get()?;
        let own = endpoint.identity().own();
        let (server, port) = (own.role == Role::Server, endpoint.local_address().port());
        Some(Machine { server, port, key: own.key.to_string() })
    }

    /// Begins to transport packets between this node's pods and those of other nodes; packets that arrive are passed
    /// to `overlay`. Must be called only once.
    pub fn carry_packets(&self, overlay: Overlay) -> Arc<dyn PacketLinks> {
        let packets = Packets::new(self.clone(), overlay);
        drop(self.packets.set(packets.clone()));
        Arc::new(packets)
    }

    pub(crate) fn packets(&self) -> Option<&Packets> {
        self.packets.get()
    }

    /// Accepts the connections that other machines make to this node, until the endpoint is closed. On a server, the
    /// server itself accepts those to its node.
    pub async fn accept(self) {
        let Some(endpoint) = self.endpoint.get().cloned() else { return };
        while let Some(connection) = endpoint.accept().await {
            sampan_util::spawn(self.clone().serve_machine(connection));
        }
    }

    /// Serves the streams of another machine as long as it is a node of the cluster.
    async fn serve_machine(self, connection: Connection) {
        let is_known = || self.packets().is_some_and(|packets| packets.is_known(&connection));
        if is_known() {
            connection.carry_many();
            while let Ok((purpose, stream)) = connection.accept().await
                && is_known()
            {
                deliver::accept_stream(purpose, stream, &self, None);
            }
        }
        connection.close("this node does not know you");
    }

    /// Whether an address belongs to a pod of this node, to which other nodes may connect.
    pub(crate) fn has_pod_at(&self, address: SocketAddr) -> bool {
        self.pods.get().is_some_and(|is_pod| is_pod(address))
    }

    /// Sets the route to the pods of other nodes. A second one is ignored.
    pub(crate) fn set_pod_route(&self, elsewhere: Weak<dyn PodRoute>) {
        drop(self.elsewhere.set(elsewhere));
    }

    /// Opens a stream to a pod of another node.
    pub(crate) async fn open(&self, ask: &StreamRequest) -> io::Result<Stream> {
        if ask.node() == Some(&self.node) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "cannot open a remote stream to a pod of this node",
            ));
        }
        // The cluster has only one machine, or the server is still starting.
        let none = || io::Error::new(io::ErrorKind::HostUnreachable, "there is no connection to other nodes");
        let route = self.elsewhere.get().and_then(Weak::upgrade).ok_or_else(none)?;
        Ok(match (ask, self.packets()) {
            (
                StreamRequest::Tcp { node, .. }
                | StreamRequest::TcpFrom { node, .. }
                | StreamRequest::Udp { node, .. },
                Some(packets),
            ) if !route.clone().is_direct(node) => {
                self.direct.open(packets, node, ask, route.open(ask)).await?
            }
            _ => route.open(ask).await?,
        })
    }

    /// Passes a request to the kubelet; returns 503 if there is none yet.
    pub async fn answer(&self, request: Request<Body>) -> Response<Body> {
        let Some(router) = self.router.get() else {
            let mut response = Response::new(Body::from("the node is still starting"));
            *response.status_mut() = http::StatusCode::SERVICE_UNAVAILABLE;
            return response;
        };
        let router = router.clone();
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

    /// The router as a service.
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

#[async_trait]
impl LocalNode for NodeRouter {
    fn name(&self) -> &str {
        &self.node
    }

    async fn answer(&self, request: Request<Body>) -> Response<Body> {
        Self::answer(self, request).await
    }

    async fn serve(&self, stream: Stream, ask: &StreamRequest) {
        deliver::serve(stream, ask, self).await;
    }

    fn set_pod_route(&self, route: Weak<dyn PodRoute>) {
        Self::set_pod_route(self, route);
    }
}

#[async_trait]
impl RemotePods for NodeRouter {
    async fn connect(&self, node: &str, to: SocketAddr) -> io::Result<BoxedStream> {
        Ok(Box::new(self.open(&StreamRequest::Tcp { node: node.to_owned(), to }).await?))
    }

    async fn connect_from(&self, node: &str, to: SocketAddr, client: IpAddr) -> io::Result<BoxedStream> {
        // That node's policies would refuse a client that it does not know; this node has checked them.
        if self.packets().is_some_and(|packets| !packets.overlay().shows_pods_to(node)) {
            return RemotePods::connect(self, node, to).await;
        }
        let (node, from) = (node.to_owned(), self.node.clone());
        Ok(Box::new(self.open(&StreamRequest::TcpFrom { node, to, from, client }).await?))
    }

    async fn api(&self) -> io::Result<BoxedStream> {
        Ok(Box::new(self.open(&StreamRequest::Server).await?))
    }

    async fn datagrams(&self, node: &str, to: SocketAddr) -> io::Result<BoxedDatagrams> {
        let stream = self.open(&StreamRequest::Udp { node: node.to_owned(), to }).await?;
        Ok(Box::new(OverStream::new(stream)))
    }
}

#[async_trait]
impl NodeConnector for NodeRouter {
    async fn request(&self, node: &str, request: Request<Body>) -> Result<Response<Body>, NodeError> {
        if node != self.node {
            return Err(NodeError::NotConnected(node.to_owned()));
        }
        Ok(self.answer(request).await)
    }
}
