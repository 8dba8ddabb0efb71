//! A node's requests from and to other machines: its kubelet's server, its pods, and the connections to
//! pods of other nodes. It can be created before the kubelet.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use axum::Router;
use bytes::Bytes;
use http::{Request, Response};
use rustls::server::ResolvesServerCert;
use sampan_apiserver::{Body, NodeConnector, NodeError};
use sampan_network::Overlay;
use sampan_network::lan::Presence;
use sampan_network::overlay::{Machine, PacketLinks};
use sampan_network::remote::{BoxedDatagrams, BoxedStream, RemotePods};
use sampan_pki::Pki;
use sampan_transport::{Connection, Endpoint, Purpose, Role, Stream, Traffic};
use sampan_tunnel::LocalNode;
use sampan_tunnel::content::Upstream;
use sampan_util::late::Late;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::lease::LeaseRenewal;
use crate::neighbours::{Neighbours, Surroundings};
use crate::packets::Packets;
use crate::pods::datagrams::OverStream;
use crate::pods::direct::Direct;
use crate::pods::machines::Machines;
use crate::pods::own::{IsPod, OwnPods};
use crate::pods::{PodRoute, StreamRequest, deliver};
use crate::serving::ServingCertificate;

/// One node of this process. Cheap to clone.
#[derive(Clone, Default)]
pub struct NodeRouter {
    pub(crate) own: OwnPods,
    machines: Machines,
    upstream: Late<Upstream>,
    direct: Direct,
    neighbours: Neighbours,
    pub(crate) lease: LeaseRenewal,
    certificate: Arc<ServingCertificate>,
}

impl std::fmt::Debug for NodeRouter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeRouter").field("node", &self.node()).finish_non_exhaustive()
    }
}

impl NodeRouter {
    /// The router of the node `name`, without a kubelet yet.
    pub fn new(name: impl Into<String>) -> Self {
        let own = OwnPods::new(name.into());
        Self { machines: Machines::new(own.clone()), own, ..Self::default() }
    }

    /// The node's name.
    pub fn node(&self) -> &str {
        self.own.node()
    }

    /// Sets the kubelet's server. A second one is ignored: a process has one kubelet.
    pub fn connect(&self, router: Router) {
        self.own.set_kubelet(router);
    }

    /// Allows connections from other nodes to this node's pods: to addresses for which `is_pod` returns
    /// true. A second call is ignored.
    pub fn open_pods(&self, is_pod: IsPod) {
        self.own.set_is_pod(is_pod);
    }

    /// Connects to pods of other nodes: for this node's proxy.
    pub fn elsewhere(&self) -> Arc<dyn RemotePods> {
        Arc::new(self.clone())
    }

    /// Sets the endpoint for connections between this machine and others. Later calls have no effect.
    pub fn set_endpoint(&self, endpoint: Endpoint) {
        self.machines.set_endpoint(endpoint);
    }

    /// Sets the servers from which this node gets images and code. Later calls have no effect.
    pub fn set_upstream(&self, upstream: Upstream) {
        self.upstream.set(upstream);
    }

    /// The servers from which this node gets images and code, once they are set.
    pub fn upstream(&self) -> Option<Arc<Upstream>> {
        self.upstream.get()
    }

    /// For the kubelet's configuration: it calls this in each period of its lease, and learns whether a server renews it.
    pub fn lease_delegate(&self) -> Arc<dyn Fn(Duration) -> bool + Send + Sync> {
        let lease = self.lease.clone();
        Arc::new(move |period| lease.report(period))
    }

    /// The traffic with all servers, if this machine is an agent.
    pub fn traffic(&self) -> Option<Traffic> {
        let endpoint =
            self.machines.endpoint().filter(|endpoint| endpoint.identity().own().role == Role::Node)?;
        let servers = endpoint.traffic(Role::Server);
        Some(servers.into_iter().fold(Traffic::default(), |sum, (_, traffic)| sum + traffic))
    }

    /// When the certificate expires with which this machine connects to others, if it has one.
    pub fn certificate_expiry(&self) -> Option<SystemTime> {
        Some(self.machines.endpoint()?.identity().not_after())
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
        let endpoint = self.machines.endpoint()?;
        let own = endpoint.identity().own();
        let (server, port) = (own.role == Role::Server, endpoint.local_address().port());
        Some(Machine { server, port, key: own.key.to_string(), notes: !server })
    }

    /// Begins to transport packets between this node's pods and those of other nodes; packets that arrive are passed
    /// to `overlay`. Must be called only once.
    pub fn carry_packets(&self, overlay: Overlay) -> Arc<dyn PacketLinks> {
        let packets = Packets::new(Box::new(self.machines.clone()), overlay);
        self.own.set_packets(packets.clone());
        Arc::new(packets)
    }

    /// Sends a note to every other agent of the site that is in the same LAN, also to those that connect later. It replaces
    /// this node's earlier note of the topic. A note may have 128 KiB, and all topics together 512 KiB; a larger note is
    /// not sent, and withdraws the earlier one.
    pub fn post_note(&self, topic: &'static str, note: Bytes) {
        self.neighbours.notes.post(topic, note);
    }

    /// The latest note of a topic from each neighbour that is heard now, by its node's name. The sender is authenticated;
    /// the content is its own word.
    pub fn notes(&self, topic: &'static str) -> watch::Receiver<BTreeMap<String, Bytes>> {
        self.neighbours.notes.subscribe(topic)
    }

    /// All other nodes of the site, by their names.
    pub fn neighbours(&self) -> watch::Receiver<BTreeMap<String, Presence>> {
        self.neighbours.presence()
    }

    /// Reads the notes of the site's other nodes, which `overlay` knows, for ever. The endpoint must be set before.
    pub async fn follow_neighbours(&self, overlay: &Overlay) {
        let located = |node: &str, address: Option<SocketAddr>| {
            self.machines.locate(node, address);
            // Earlier attempts to reach its pods may have failed, and would be repeated only after a pause.
            if let (Some(_), Some(packets)) = (address, self.own.packets()) {
                self.direct.reset(node);
                packets.retry(node);
            }
        };
        let agent = match (self.machines.endpoint(), self.upstream().as_deref()) {
            (Some(endpoint), Some(Upstream::Server(server))) => Some((endpoint.clone(), server.clone())),
            _ => None,
        };
        self.neighbours.run(Surroundings { node: self.node(), overlay, agent, located: &located }).await;
    }

    /// Accepts the connections that other machines make to this node, until the endpoint is closed. On a server, the
    /// server itself accepts those to its node.
    pub async fn accept(self) {
        let Some(endpoint) = self.machines.endpoint().cloned() else { return };
        while let Some(connection) = endpoint.accept().await {
            sampan_util::spawn(self.clone().serve_machine(connection));
        }
    }

    /// Serves the streams of another machine as long as it is a node of the cluster.
    async fn serve_machine(self, connection: Connection) {
        let is_known = || self.machines.is_known(&connection);
        if is_known() {
            connection.carry_many();
            let mut sending_notes = None;
            while let Ok((purpose, stream)) = connection.accept().await
                && is_known()
            {
                if purpose == Purpose::Control {
                    // A connection has one stream of notes, so a new one ends the one before.
                    let stop = CancellationToken::new();
                    sending_notes.replace(stop.clone().drop_guard());
                    let serving = self.neighbours.clone().serve(stream, connection.clone());
                    sampan_util::spawn(stop.run_until_cancelled_owned(serving));
                } else {
                    deliver::accept_stream(purpose, stream, &self.own);
                }
            }
        }
        connection.close("this node does not know you");
    }

    /// Sets the route to the pods of other nodes. A second one is ignored.
    pub(crate) fn set_pod_route(&self, elsewhere: Weak<dyn PodRoute>) {
        self.machines.set_route(elsewhere);
    }

    /// Whether another node knows this one's pods. If not, its policies would refuse them, and this node has checked them.
    fn shows_pods_to(&self, node: &str) -> bool {
        self.own.packets().is_none_or(|packets| packets.overlay().shows_pods_to(node))
    }

    /// Opens a stream to a pod of another node.
    async fn open(&self, ask: &StreamRequest) -> io::Result<Stream> {
        if ask.node() == Some(self.node()) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "cannot open a remote stream to a pod of this node",
            ));
        }
        let route = self.machines.route()?;
        Ok(match (ask, self.own.packets()) {
            (
                StreamRequest::Tcp { node, .. }
                | StreamRequest::TcpFrom { node, .. }
                | StreamRequest::Udp { node, .. }
                | StreamRequest::UdpFrom { node, .. },
                Some(_),
            ) if !route.clone().is_direct(node) => {
                self.direct.open(&self.machines, node, ask, route.open(ask)).await?
            }
            _ => route.open(ask).await?,
        })
    }

    /// Passes a request to the kubelet; returns 503 if there is none yet.
    pub async fn answer(&self, request: Request<Body>) -> Response<Body> {
        self.own.answer(request).await
    }
}

#[async_trait]
impl LocalNode for NodeRouter {
    fn name(&self) -> &str {
        self.own.node()
    }

    async fn answer(&self, request: Request<Body>) -> Response<Body> {
        Self::answer(self, request).await
    }

    async fn serve(&self, stream: Stream, ask: &StreamRequest) {
        deliver::serve(stream, ask, &self.own).await;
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
        if !self.shows_pods_to(node) {
            return RemotePods::connect(self, node, to).await;
        }
        let (node, from) = (node.to_owned(), self.node().to_owned());
        Ok(Box::new(self.open(&StreamRequest::TcpFrom { node, to, from, client }).await?))
    }

    async fn api(&self) -> io::Result<BoxedStream> {
        Ok(Box::new(self.open(&StreamRequest::Server).await?))
    }

    async fn datagrams(
        &self,
        node: &str,
        to: SocketAddr,
        client: Option<IpAddr>,
    ) -> io::Result<BoxedDatagrams> {
        if let Some(client) = client
            && self.shows_pods_to(node)
        {
            let request =
                StreamRequest::UdpFrom { node: node.to_owned(), to, from: self.node().to_owned(), client };
            // That node may not know this one's range yet, or a machine on the route may have the previous release.
            if let Ok(stream) = self.open(&request).await {
                return Ok(Box::new(OverStream::new(stream)));
            }
        }
        let stream = self.open(&StreamRequest::Udp { node: node.to_owned(), to }).await?;
        Ok(Box::new(OverStream::new(stream)))
    }
}

#[async_trait]
impl NodeConnector for NodeRouter {
    async fn request(&self, node: &str, request: Request<Body>) -> Result<Response<Body>, NodeError> {
        if node != self.node() {
            return Err(NodeError::NotConnected(node.to_owned()));
        }
        Ok(self.answer(request).await)
    }
}
