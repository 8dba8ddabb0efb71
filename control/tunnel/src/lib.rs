//! The servers' side: nodes' connections, their requests to the API, and requests to their kubelets.
//!
//! A node's streams are served as the user that its certificate names: the connection was authenticated
//! before it came here, and nothing in a request can claim another name. A request to a node goes to
//! this process's own node, over the node's connection, or over the server that the node is
//! connected to ([`relay`]); a relayed request is never relayed again.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

pub mod compressed;
pub mod content;
pub mod control;
mod duplicates;
pub mod lease;
mod local;
mod metrics;
mod pods;
mod relay;
mod servers;
mod sites;
pub mod streams;

use std::collections::HashMap;
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use http::{Request, Response};
use jiff::Timestamp;
use parking_lot::Mutex;
use sampan_apiserver::{
    ApiServer, Body, LocalService, NodeConnector, NodeError, Revocations, UserInfo, http1,
};
use sampan_http::buffers::{Allowance, Pools};
use sampan_resources::Consumer;
use sampan_streaming::upgrade;
use sampan_transport::{Connection, KeyId, PeerIdentity, Purpose, Role, Stream};

use duplicates::Sightings;
use relay::NodeLocations;
use sampan_util::late::Late;

pub use local::LocalNode;
pub use metrics::traffic_metrics;
pub use servers::{ServerInfo, Servers, ServersView};

/// A connection that a newer one of the same node has replaced is closed after this time, so that
/// requests in flight on it can complete.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// What a node's connection holds, in bytes: the state of QUIC and HTTP/2, and the histories of compression.
const NODE_MEMORY: usize = 128 << 10;

/// The memory of the nodes' connections.
static NODES: LazyLock<Allowance> = LazyLock::new(|| Pools::of(Consumer::Links).allowance());
/// A metered node whose keep-alive is later than this is looked for on other servers.
const UNRESPONSIVE: Duration = Duration::from_secs(15);

/// A node that is connected to this server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConnection {
    /// The node's name.
    pub node: String,
    /// Its key.
    pub key: KeyId,
    /// The node's remote address.
    pub remote: SocketAddr,
    /// Whether the connection uses QUIC rather than TCP.
    pub quic: bool,
    /// When the node connected.
    pub since: Timestamp,
}

/// The servers' side of nodes' connections. Cheap to clone.
#[derive(Clone)]
pub struct TunnelServer {
    shared: Arc<Shared>,
}

struct Shared {
    /// This server's key.
    own: KeyId,
    servers: Arc<dyn Servers>,
    api: Late<ApiServer>,
    /// The address on which the API server listens.
    api_address: OnceLock<SocketAddr>,
    local: Late<Arc<dyn LocalNode>>,
    content: Late<Arc<dyn content::ContentService>>,
    revocations: Late<Arc<dyn Revocations>>,
    nodes: Mutex<Nodes>,
    node_locations: NodeLocations,
}

#[derive(Default)]
struct Nodes {
    /// Each node's connections, the current one last: a node tries several routes at once, and a connection that it
    /// abandons may come in after the one that it keeps.
    by_name: HashMap<String, Vec<Entry>>,
    /// The connections for pod traffic, by node name.
    lines: HashMap<String, Connection>,
    next_id: u64,
    clones: Sightings,
}

impl Nodes {
    /// The connection in use.
    fn current(&self, node: &str) -> Option<&Entry> {
        self.by_name.get(node)?.last()
    }

    /// The connection that came in next after the one with this `id`, if that one is still registered.
    fn successor(&self, node: &str, id: u64) -> Option<&Entry> {
        let entries = self.by_name.get(node)?;
        entries.iter().skip_while(|entry| entry.id != id).nth(1)
    }
}

#[derive(Clone)]
struct Entry {
    id: u64,
    connection: Connection,
    since: Timestamp,
    /// When it replaces the connection before it.
    replaces_at: Instant,
}

/// How a node is reached from here.
enum NodeRoute {
    Local(Arc<dyn LocalNode>),
    Direct(Connection),
}

impl std::fmt::Debug for TunnelServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TunnelServer")
            .field("nodes", &self.shared.nodes.lock().by_name.len())
            .finish_non_exhaustive()
    }
}

impl TunnelServer {
    /// Creates the tunnel server for the server with this key. It serves no requests until [`TunnelServer::attach`].
    pub fn new(own: KeyId, servers: Arc<dyn Servers>) -> Self {
        let shared = Shared {
            own,
            servers,
            api: Late::default(),
            api_address: OnceLock::new(),
            local: Late::default(),
            content: Late::default(),
            revocations: Late::default(),
            nodes: Mutex::default(),
            node_locations: NodeLocations::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Sends nodes' requests to this API server from now on. The API server is created later than the tunnel
    /// server, which is its connector. A second call is ignored.
    pub fn attach(&self, api: ApiServer) {
        self.shared.api.set(api);
    }

    /// Clients in pods of nodes that cannot reach a server are connected to this address of the API from now
    /// on. A second one is ignored.
    pub fn open_api(&self, listening: SocketAddr) {
        let ip = match listening.ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
            ip => ip,
        };
        let _ = self.shared.api_address.set(SocketAddr::new(ip, listening.port()));
    }

    /// This process runs a node itself, which is reached without a connection. A second one is
    /// ignored.
    pub fn connect_local(&self, node: Arc<dyn LocalNode>) {
        node.set_pod_route(self.local_pod_route());
        self.shared.local.set(node);
    }

    /// From now on machines whose keys are revoked are refused, and their connections are closed. A
    /// second one is ignored.
    pub fn set_revocations(&self, revocations: Arc<dyn Revocations>) {
        self.shared.revocations.set(revocations);
    }

    /// Why a machine's key is refused, if it is.
    pub fn refusal(&self, peer: &PeerIdentity) -> Option<String> {
        let user = format!("{}{}", peer.role.prefix(), peer.name);
        self.shared.revocations.get()?.refusal(&user, &peer.key.to_string())
    }

    /// Waits until a machine's key is refused; returns why.
    async fn revoked(&self, peer: &PeerIdentity) -> String {
        match self.shared.revocations.get() {
            Some(revocations) => {
                let user = format!("{}{}", peer.role.prefix(), peer.name);
                sampan_apiserver::revoked(&**revocations, &user, &peer.key.to_string()).await
            }
            None => std::future::pending().await,
        }
    }

    /// The nodes that are connected to this server, by name.
    pub fn connected(&self) -> Vec<NodeConnection> {
        let nodes = self.shared.nodes.lock();
        let mut all: Vec<NodeConnection> = nodes
            .by_name
            .iter()
            .filter_map(|(name, entries)| Some((name, entries.last()?)))
            .map(|(name, entry)| NodeConnection {
                node: name.clone(),
                key: entry.connection.peer().key,
                remote: entry.connection.remote(),
                quic: entry.connection.is_quic(),
                since: entry.since,
            })
            .collect();
        all.sort_by(|a, b| a.node.cmp(&b.node));
        all
    }

    /// Serves a node's connection until it ends. A connection from a peer with another role is closed.
    pub async fn serve(&self, connection: Connection) {
        let peer = connection.peer().clone();
        let (Role::Node, Some(api)) = (peer.role, self.shared.api.get()) else {
            connection.close("this server serves no such connections now");
            return;
        };
        if let Some(why) = self.refusal(&peer) {
            tracing::warn!(node = peer.name, why, "a node's connection is refused");
            return connection.close(&why);
        }
        let Some(_memory) = NODES.connections().take(NODE_MEMORY) else {
            let why = "the server has no memory for another node's connection";
            tracing::warn!(node = peer.name, why, "a node's connection is refused");
            return connection.close(why);
        };
        if let Some(unit) = &peer.unit
            && let Err(status) = api.recover_site(&peer.name, &peer.key.to_string(), unit).await
        {
            tracing::warn!(node = peer.name, why = status.message, "a node's connection is refused");
            return connection.close(&status.message);
        }
        let service = api.service(UserInfo::node(&peer.name));
        let id = self.register(&connection);
        let serving = async {
            loop {
                match connection.accept().await {
                    Ok((Purpose::Lease, stream)) => {
                        sampan_util::spawn(lease::serve(stream, connection.clone(), service.clone()));
                    }
                    Ok((Purpose::Content, stream)) => self.serve_content(stream, &peer),
                    Ok((Purpose::Pod, stream)) => {
                        if connection.is_metered() {
                            connection.carry_many();
                        }
                        let (tunnels, connection) = (self.clone(), connection.clone());
                        sampan_util::spawn(async move {
                            tunnels.serve_pod_of(stream, connection, Some(id)).await
                        });
                    }
                    Ok((purpose, stream)) => self.take(purpose, stream, &service),
                    Err(error) => return error.to_string(),
                }
            }
        };
        let why = tokio::select! {
            why = serving => why,
            never = self.find_clone_elsewhere(&connection, &api) => match never {},
            why = self.revoked(&peer) => {
                connection.close(&why);
                why
            }
        };
        tracing::info!(node = peer.name, why, "a node's connection has ended");
        self.unregister(&peer.name, id);
        self.unregister_line(&peer.name);
    }

    /// Serves a stream of a node.
    fn take(&self, purpose: Purpose, stream: Stream, service: &LocalService) {
        match purpose {
            Purpose::CompressedApi => {
                sampan_util::spawn(compressed::serve(stream, service.clone()));
            }
            Purpose::Api => {
                sampan_util::spawn(http1::serve(stream, service.clone()));
            }
            Purpose::Control => {
                sampan_util::spawn(control::send_servers(stream, self.shared.servers.view()));
            }
            purpose => {
                tracing::debug!(%purpose, "a node opened a stream of a kind that servers do not accept")
            }
        }
    }

    /// Serves a stream of [`Purpose::Relay`] that another server opened: to a node of this process,
    /// or one that is connected here.
    pub async fn serve_relay(&self, stream: Stream) {
        relay::serve(stream, |node| self.route(node), |node| self.settled(node)).await;
    }

    /// Registers a connection, which replaces an older one of the same node.
    fn register(&self, connection: &Connection) -> u64 {
        let peer = connection.peer();
        tracing::info!(node = peer.name, remote = %connection.remote(), quic = connection.is_quic(), "a node has connected");
        let mut nodes = self.shared.nodes.lock();
        nodes.next_id += 1;
        let id = nodes.next_id;
        let replaces_at = Instant::now() + DRAIN_TIMEOUT;
        let entry = Entry { id, connection: connection.clone(), since: Timestamp::now(), replaces_at };
        let entries = nodes.by_name.entry(peer.name.clone()).or_default();
        let older = entries.last().map(|old| (old.id, old.connection.clone()));
        entries.push(entry);
        drop(nodes);
        let Some((old, older)) = older else { return id };
        if older.peer().key == peer.key {
            sampan_util::spawn(self.clone().drain(old, older));
        } else {
            // The name has another key by now; a connection with the old one is closed.
            older.close("the node has another key now");
        }
        id
    }

    /// Closes a connection that a newer one with the same key has replaced, and reports if it is another machine's.
    async fn drain(self, id: u64, older: Connection) {
        let node = &older.peer().name;
        let successor = || self.shared.nodes.lock().successor(node, id).cloned();
        // A connection for pods is registered too, until it says what it is, and the node may close the newer connection.
        // So both must have stayed registered for the whole time.
        let addresses = loop {
            let Some(newer) = successor() else { return };
            let is_replaced = || successor().is_some_and(|next| next.id == newer.id);
            tokio::time::sleep_until(newer.replaces_at.into()).await;
            if !is_replaced() {
                continue;
            }
            let addresses = duplicates::two_machines(&older, &newer.connection).await;
            if is_replaced() {
                break addresses;
            }
        };
        older.close("replaced by a newer connection of the same node");
        let (Some(addresses), Some(api)) = (addresses, self.shared.api.get()) else { return };
        let lifetime = self.shared.nodes.lock().clones.record(node, Instant::now());
        duplicates::mark(&api, node, addresses, lifetime).await;
    }

    /// Marks a metered node for as long as another server has a second machine with its name. Never returns.
    async fn find_clone_elsewhere(&self, connection: &Connection, api: &ApiServer) -> Infallible {
        let node = &connection.peer().name;
        // A node that moves here closes its former connection in this time. A later clone is found by its own server.
        tokio::time::sleep(DRAIN_TIMEOUT).await;
        while connection.is_metered()
            && let Some(other) = relay::probe(&*self.shared.servers, &self.others(), node).await
            && let Some(own) = duplicates::probe(connection).await
            && let Some(addresses) = duplicates::pair(own, other)
        {
            duplicates::mark(api, node, addresses, duplicates::LONGEST_MARK).await;
            tokio::time::sleep(duplicates::RECHECK).await;
        }
        std::future::pending().await
    }

    /// The node's main connection, if it is older than the time that a node takes to close one that it has left.
    fn settled(&self, node: &str) -> Option<Connection> {
        let nodes = self.shared.nodes.lock();
        let entry = nodes.current(node).filter(|entry| entry.replaces_at <= Instant::now())?;
        Some(entry.connection.clone())
    }

    fn unregister(&self, name: &str, id: u64) {
        let mut nodes = self.shared.nodes.lock();
        if let Some(entries) = nodes.by_name.get_mut(name) {
            entries.retain(|entry| entry.id != id);
            if entries.is_empty() {
                nodes.by_name.remove(name);
            }
        }
    }

    /// How to reach a node from here, without another server.
    fn route(&self, node: &str) -> Option<NodeRoute> {
        if let Some(local) = self.shared.local.get().filter(|local| local.name() == node) {
            return Some(NodeRoute::Local(Arc::clone(&local)));
        }
        self.responsive(node).map(NodeRoute::Direct)
    }

    /// The node's main connection, unless the node seems to have left it.
    fn responsive(&self, node: &str) -> Option<Connection> {
        let connection = self.shared.nodes.lock().current(node).map(|entry| entry.connection.clone());
        connection.filter(|connection| connection.overdue() < UNRESPONSIVE)
    }

    /// The other servers.
    fn others(&self) -> Vec<ServerInfo> {
        let view = self.shared.servers.view().borrow().clone();
        view.servers.into_iter().filter(|server| server.key != self.shared.own).collect()
    }

    /// Opens a stream to a node's kubelet through another server.
    async fn open_via_server(&self, node: &str) -> Option<Stream> {
        let others = self.others();
        self.shared.node_locations.open(&*self.shared.servers, &others, node).await
    }
}

#[async_trait]
impl NodeConnector for TunnelServer {
    async fn request(&self, node: &str, request: Request<Body>) -> Result<Response<Body>, NodeError> {
        let direct = match self.route(node) {
            Some(NodeRoute::Local(node)) => return Ok(node.answer(request).await),
            // It has no connection for pods, and asking for one would take a round trip.
            Some(NodeRoute::Direct(connection)) if connection.is_metered() => {
                if upgrade::wanted(request.headers()).is_some() {
                    connection.carry_many();
                }
                connection.open(Purpose::Node).await.ok()
            }
            _ if upgrade::wanted(request.headers()).is_some() => self.open_separate(node).await?,
            Some(NodeRoute::Direct(connection)) => connection.open(Purpose::Node).await.ok(),
            None => None,
        };
        let stream = match direct {
            Some(stream) => stream,
            // A node may have left this connection for one to another server.
            None => {
                let found = self.open_via_server(node).await;
                found.ok_or_else(|| NodeError::NotConnected(node.to_owned()))?
            }
        };
        let sent = http1::send(stream, request).await;
        sent.map_err(|error| NodeError::Failed { node: node.to_owned(), source: error.into() })
    }
}
