//! The server's part in connections between pods of different nodes: it passes them on. The node may be
//! this process's own, be connected here, or to another server; a request that another server passed on
//! is not passed on again.

use std::sync::{Arc, Weak};

use async_trait::async_trait;
use sampan_apiserver::NodeError;
use sampan_transport::{Connection, Purpose, Role, Stream};
use tokio::net::TcpStream;

use super::{Shared, TunnelServer};
use crate::ServerInfo;
use crate::streams::{self, Ask, Fault, Kind, PodRoute};

impl TunnelServer {
    /// The way from this process's own node to other nodes' pods.
    pub(super) fn way_of_own_node(&self) -> Weak<dyn PodRoute> {
        let shared: Weak<Shared> = Arc::downgrade(&self.shared);
        shared
    }

    /// Serves a stream of [`Purpose::Pod`] that a node or another server opened on `from`.
    pub async fn serve_pod(&self, stream: Stream, from: Connection) {
        self.serve_pod_of(stream, from, None).await;
    }

    /// The same, of a connection that was entered under this number as a node's own.
    pub(super) async fn serve_pod_of(&self, mut stream: Stream, from: Connection, id: Option<u64>) {
        let Some(ask) = streams::asked(&mut stream).await else { return };
        let outcome = match &ask {
            Ask::Known => Ok(()),
            Ask::Line | Ask::MakeLine => match id.filter(|_| ask == Ask::Line) {
                Some(id) => {
                    self.leave(&from.peer().name, id);
                    self.enter_line(&from);
                    Ok(())
                }
                None => Err(Fault::new(Kind::Unsupported, "this request is not supported by a server")),
            },
            Ask::Kubelet { .. } if from.peer().role != Role::Server => {
                Err(Fault::new(Kind::Forbidden, "only servers may send requests to kubelets"))
            }
            Ask::Server => match self.dial_api().await {
                Ok(api) => {
                    if streams::go_on(&mut stream).await {
                        drop(streams::carry(stream, api).await);
                    }
                    return;
                }
                Err(fault) => Err(fault),
            },
            ask if !ask.may_come_from(from.peer()) => Err(Fault::new(
                Kind::Forbidden,
                format!("{} may not send requests for another node", from.peer()),
            )),
            Ask::Tcp { node, .. }
            | Ask::Udp { node, .. }
            | Ask::Kubelet { node }
            | Ask::Packets { node, .. }
            | Ask::TcpFrom { node, .. } => {
                if let Some(own) = self.shared.local.get().filter(|own| own.name() == node) {
                    return own.serve(stream, &ask).await;
                }
                match self.onward(&ask, node, from.peer().role).await {
                    Ok(onward) => {
                        if streams::go_on(&mut stream).await {
                            // Either end may break; both then do.
                            drop(streams::carry(stream, onward).await);
                        }
                        return;
                    }
                    Err(fault) => Err(fault),
                }
            }
        };
        streams::finish(stream, outcome).await;
    }

    async fn dial_api(&self) -> Result<TcpStream, Fault> {
        let address = self.shared.api_address.get();
        let address = address.ok_or_else(|| Fault::new(Kind::Unreachable, "the server is still starting"))?;
        let api = TcpStream::connect(address).await?;
        api.set_nodelay(true)?;
        Ok(api)
    }

    /// A stream to a node's kubelet beside the node's own connection, for as much as a pod may say; none where
    /// a machine on the way is of an older release.
    pub(super) async fn beside(&self, node: &str) -> Result<Option<Stream>, NodeError> {
        let ask = Ask::Kubelet { node: node.to_owned() };
        match self.onward(&ask, node, Role::Node).await {
            Ok(stream) => Ok(Some(stream)),
            Err(Fault { kind: Kind::Unsupported | Kind::Unreachable, .. }) => Ok(None),
            Err(fault) => Err(NodeError::Failed { node: node.to_owned(), source: fault.into() }),
        }
    }

    /// A stream to a pod of another node, for a machine of this role.
    pub(super) async fn onward(&self, ask: &Ask, node: &str, asking: Role) -> Result<Stream, Fault> {
        match self.here(ask, node).await {
            Err(Fault { kind: Kind::NotHere, .. }) if asking == Role::Node => {}
            outcome => return outcome,
        }
        let others = self.others();
        let found =
            self.shared.node_locations.find(&others, node, |server| self.ask_server(server, ask)).await;
        found.unwrap_or_else(|| Err(Fault::unreachable(node)))
    }

    /// Over the node's connections to this server.
    async fn here(&self, ask: &Ask, node: &str) -> Result<Stream, Fault> {
        let not_here = || Fault::new(Kind::NotHere, format!("node {node:?} is not connected to this server"));
        if let Some(line) = self.line(node) {
            match streams::ask(&line, ask).await {
                // It has just ended.
                Err(Fault { kind: Kind::NotHere, .. }) => {}
                outcome => return outcome,
            }
        }
        let main = self.shared.nodes.lock().current(node).map(|entry| entry.connection.clone());
        streams::ask(&main.ok_or_else(not_here)?, &Ask::MakeLine).await?;
        streams::ask(&self.line(node).ok_or_else(not_here)?, ask).await
    }

    /// Another server's answer; `None` where it does not have the node.
    async fn ask_server(&self, server: &ServerInfo, ask: &Ask) -> Option<Result<Stream, Fault>> {
        let asking = async {
            let stream = self.shared.servers.open(server, Purpose::Pod).await.ok()?;
            match streams::ask_on(stream, ask).await {
                // One of an older release may be the one that has it; another one may be, too.
                Err(Fault { kind: Kind::NotHere | Kind::Unsupported, .. }) => None,
                outcome => Some(outcome),
            }
        };
        tokio::time::timeout(streams::DIAL_TIMEOUT, asking).await.ok().flatten()
    }

    fn line(&self, node: &str) -> Option<Connection> {
        let line = self.shared.nodes.lock().lines.get(node).cloned();
        line.filter(|line| line.close_reason().is_none())
    }

    fn enter_line(&self, line: &Connection) {
        line.carry_many();
        let peer = line.peer();
        let older = self.shared.nodes.lock().lines.insert(peer.name.clone(), line.clone());
        if let Some(older) = older.filter(|older| older.peer().key != peer.key) {
            older.close("the node has another key now");
        }
    }

    /// Forgets the node's connection for pods, if it has ended.
    pub(super) fn leave_line(&self, node: &str) {
        let mut nodes = self.shared.nodes.lock();
        if nodes.lines.get(node).is_some_and(|line| line.close_reason().is_some()) {
            nodes.lines.remove(node);
        }
    }
}

#[async_trait]
impl PodRoute for Shared {
    fn is_direct(self: Arc<Self>, node: &str) -> bool {
        let is_here = self.nodes.lock().current(node).is_some();
        is_here || TunnelServer { shared: self }.others().iter().any(|server| server.name == node)
    }

    async fn open(self: Arc<Self>, ask: &Ask) -> Result<Stream, Fault> {
        // Only this process's own node asks here.
        if *ask == Ask::Server {
            return Err(Fault::new(Kind::Unsupported, "the API is on this machine"));
        }
        TunnelServer { shared: self }.onward(ask, ask.node().unwrap_or_default(), Role::Node).await
    }
}
