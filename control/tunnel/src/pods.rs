//! The server's part in connections between pods of different nodes: it forwards them. The target node may run in
//! this process, be connected to this server, or be connected to another one. A request that another server forwarded
//! is not forwarded again.

use std::sync::{Arc, Weak};

use async_trait::async_trait;
use sampan_apiserver::NodeError;
use sampan_http::ByteStream;
use sampan_http::buffers::socket;
use sampan_transport::{Connection, Purpose, Role, Stream};
use tokio::net::TcpStream;

use super::{Shared, TunnelServer};
use crate::ServerInfo;
use crate::streams::{self, Kind, PodRoute, StreamError, StreamMemory, StreamRequest};

impl TunnelServer {
    /// The route from this process's own node to other nodes' pods.
    pub(super) fn local_pod_route(&self) -> Weak<dyn PodRoute> {
        let shared: Weak<Shared> = Arc::downgrade(&self.shared);
        shared
    }

    /// Serves a stream of [`Purpose::Pod`] that a node or another server opened on `from`.
    pub async fn serve_pod(&self, stream: Stream, from: Connection) {
        self.serve_pod_of(stream, from, None).await;
    }

    /// Like [`Self::serve_pod`]; `id` is the number under which `from` was registered as a node's main connection.
    pub(super) async fn serve_pod_of(&self, mut stream: Stream, from: Connection, id: Option<u64>) {
        let Some(ask) = streams::read_request(&mut stream).await else { return };
        let outcome = match &ask {
            StreamRequest::Known => Ok(()),
            StreamRequest::Line | StreamRequest::MakeLine => {
                match id.filter(|_| ask == StreamRequest::Line) {
                    Some(id) => {
                        self.unregister(&from.peer().name, id);
                        self.register_line(&from);
                        Ok(())
                    }
                    None => {
                        Err(StreamError::new(Kind::Unsupported, "this request is not supported by a server"))
                    }
                }
            }
            StreamRequest::Kubelet { .. } if from.peer().role != Role::Server => {
                Err(StreamError::new(Kind::Forbidden, "only servers may send requests to kubelets"))
            }
            StreamRequest::Server => return relay(stream, &ask, self.dial_api()).await,
            ask if !ask.may_come_from(from.peer()) => Err(StreamError::new(
                Kind::Forbidden,
                format!("{} may not send requests for another node", from.peer()),
            )),
            StreamRequest::Tcp { node, .. }
            | StreamRequest::Udp { node, .. }
            | StreamRequest::Kubelet { node }
            | StreamRequest::Packets { node, .. }
            | StreamRequest::TcpFrom { node, .. }
            | StreamRequest::UdpFrom { node, .. } => {
                let (ask, peer) = (&ask, from.peer());
                let forward = |stream| async move {
                    match self.shared.local.get().filter(|own| own.name() == node) {
                        Some(own) => own.serve(stream, ask).await,
                        None => relay(stream, ask, self.onward(ask, node, peer.role)).await,
                    }
                };
                return streams::while_allowed(stream, || self.check_sites(peer, ask), forward).await;
            }
        };
        streams::finish(stream, outcome).await;
    }

    async fn dial_api(&self) -> Result<TcpStream, StreamError> {
        let address = self.shared.api_address.get();
        let address =
            address.ok_or_else(|| StreamError::new(Kind::Unreachable, "the server is still starting"))?;
        let api = socket::connect(*address).await?;
        api.set_nodelay(true)?;
        Ok(api)
    }

    /// Opens a stream to a node's kubelet outside the node's main connection, because it may carry as much data as
    /// a pod's. Returns `None` if a machine on the route runs an older release.
    pub(super) async fn open_separate(&self, node: &str) -> Result<Option<Stream>, NodeError> {
        let ask = StreamRequest::Kubelet { node: node.to_owned() };
        match self.onward(&ask, node, Role::Node).await {
            Ok(stream) => Ok(Some(stream)),
            Err(StreamError { kind: Kind::Unsupported | Kind::Unreachable, .. }) => Ok(None),
            Err(fault) => Err(NodeError::Failed { node: node.to_owned(), source: fault.into() }),
        }
    }

    /// Opens a stream to a pod of another node on behalf of a machine with the role `asking`.
    pub(super) async fn onward(
        &self,
        ask: &StreamRequest,
        node: &str,
        asking: Role,
    ) -> Result<Stream, StreamError> {
        match self.open_local(ask, node).await {
            Err(StreamError { kind: Kind::NotHere, .. }) if asking == Role::Node => {}
            outcome => return outcome,
        }
        let others = self.others();
        let found = self
            .shared
            .node_locations
            .find(&others, node, |server| self.forward_to_server(server, ask))
            .await;
        found.unwrap_or_else(|| Err(StreamError::unreachable(node)))
    }

    /// Opens the stream over the node's connections to this server.
    async fn open_local(&self, ask: &StreamRequest, node: &str) -> Result<Stream, StreamError> {
        let not_here =
            || StreamError::new(Kind::NotHere, format!("node {node:?} is not connected to this server"));
        if let Some(line) = self.line(node) {
            match streams::ask(&line, ask).await {
                // The connection has just ended.
                Err(StreamError { kind: Kind::NotHere, .. }) => {}
                outcome => return outcome,
            }
        }
        let main = self.responsive(node).ok_or_else(not_here)?;
        let made = streams::ask(&main, &StreamRequest::MakeLine).await.map(drop);
        // `main` may have been a connection for pods that had not said so yet. It refuses the request, but exists now.
        match self.line(node) {
            Some(line) => streams::ask(&line, ask).await,
            None => Err(made.err().unwrap_or_else(not_here)),
        }
    }

    /// Sends the request to another server; returns `None` if the node is not connected to that server.
    async fn forward_to_server(
        &self,
        server: &ServerInfo,
        ask: &StreamRequest,
    ) -> Option<Result<Stream, StreamError>> {
        let asking = async {
            let stream = self.shared.servers.open(server, Purpose::Pod).await.ok()?;
            match streams::ask_on(stream, ask).await {
                // A server of an older release may have the node, but so may another server.
                Err(StreamError { kind: Kind::NotHere | Kind::Unsupported, .. }) => None,
                outcome => Some(outcome),
            }
        };
        tokio::time::timeout(streams::DIAL_TIMEOUT, asking).await.ok().flatten()
    }

    fn line(&self, node: &str) -> Option<Connection> {
        // A metered node has only one connection.
        if let Some(main) = self.responsive(node).filter(Connection::is_metered) {
            main.carry_many();
            return Some(main);
        }
        let line = self.shared.nodes.lock().lines.get(node).cloned();
        line.filter(|line| line.close_reason().is_none())
    }

    fn register_line(&self, line: &Connection) {
        line.carry_many();
        let peer = line.peer();
        let older = self.shared.nodes.lock().lines.insert(peer.name.clone(), line.clone());
        if let Some(older) = older.filter(|older| older.peer().key != peer.key) {
            older.close("the node has another key now");
        }
    }

    /// Forgets the node's connection for pods, if it has ended.
    pub(super) fn unregister_line(&self, node: &str) {
        let mut nodes = self.shared.nodes.lock();
        if nodes.lines.get(node).is_some_and(|line| line.close_reason().is_some()) {
            nodes.lines.remove(node);
        }
    }
}

/// Joins a stream to the one that `opening` opens, or responds why not.
async fn relay(
    mut stream: Stream,
    ask: &StreamRequest,
    opening: impl Future<Output = Result<impl ByteStream, StreamError>>,
) {
    let opened = async { Ok((StreamMemory::lease(ask)?, opening.await?)) };
    match opened.await {
        Ok((memory, mut onward)) => {
            if streams::confirm(&mut stream).await {
                // If either end breaks, the other one is closed too.
                drop(memory.carry(&mut stream, &mut onward).await);
            }
        }
        Err(fault) => streams::finish(stream, Err(fault)).await,
    }
}

#[async_trait]
impl PodRoute for Shared {
    fn is_direct(self: Arc<Self>, node: &str) -> bool {
        let is_here = self.nodes.lock().current(node).is_some();
        is_here || TunnelServer { shared: self }.others().iter().any(|server| server.name == node)
    }

    async fn open(self: Arc<Self>, ask: &StreamRequest) -> Result<Stream, StreamError> {
        // Only this process's own node calls this.
        if *ask == StreamRequest::Server {
            return Err(StreamError::new(Kind::Unsupported, "the API is on this machine"));
        }
        TunnelServer { shared: self }.onward(ask, ask.node().unwrap_or_default(), Role::Node).await
    }
}
