//! [`Machines`]: opens connections to the machines of other nodes, and streams by way of the servers.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};

use async_trait::async_trait;
use parking_lot::Mutex;
use sampan_network::overlay::Machine;
use sampan_transport::{Connection, Endpoint, Role, Stream, Target};

use super::own::OwnPods;
use super::{Kind, PodRoute, StreamError, StreamRequest, deliver};
use crate::packets::Dialer;

/// See the module's description. Cheap to clone. Each part is set once; later values are ignored.
#[derive(Clone, Default)]
pub(crate) struct Machines {
    own: OwnPods,
    endpoint: Arc<OnceLock<Endpoint>>,
    route: Arc<OnceLock<Weak<dyn PodRoute>>>,
    /// Where the site's other nodes are heard. Their Node objects are out of date while there is no server.
    located: Arc<Mutex<HashMap<String, SocketAddr>>>,
}

impl Machines {
    pub(crate) fn new(own: OwnPods) -> Self {
        Self { own, ..Self::default() }
    }

    pub(crate) fn set_endpoint(&self, endpoint: Endpoint) {
        drop(self.endpoint.set(endpoint));
    }

    pub(crate) fn endpoint(&self) -> Option<&Endpoint> {
        self.endpoint.get()
    }

    pub(crate) fn set_route(&self, route: Weak<dyn PodRoute>) {
        drop(self.route.set(route));
    }

    /// Records where a node is heard; `None` if it no longer is.
    pub(crate) fn locate(&self, node: &str, address: Option<SocketAddr>) {
        let mut located = self.located.lock();
        match address {
            Some(address) => located.insert(node.to_owned(), address),
            None => located.remove(node),
        };
    }

    /// The route by way of the servers. There is none if the cluster has only one machine, or the server is still starting.
    pub(crate) fn route(&self) -> io::Result<Arc<dyn PodRoute>> {
        let none = || io::Error::new(io::ErrorKind::HostUnreachable, "there is no connection to other nodes");
        self.route.get().and_then(Weak::upgrade).ok_or_else(none)
    }

    /// Whether a connection comes from the machine that the node of that name has now. The certificate alone does not
    /// prove it: it may be older than the node's removal from the cluster.
    pub(crate) fn is_known(&self, connection: &Connection) -> bool {
        let Some(packets) = self.own.packets() else { return false };
        let peer = connection.peer();
        let nodes = packets.overlay().nodes();
        let machine = nodes.get(&peer.name).and_then(|node| node.machine.as_ref());
        machine.is_some_and(|machine| machine.key == peer.key.to_string())
    }

    /// Opens a connection for pods to the node's machine. One to a server stays open after it was dropped.
    pub(crate) async fn connect(&self, node: &str) -> Result<Connection, StreamError> {
        let (endpoint, target) = self.endpoint().zip(self.target(node)).ok_or_else(|| {
            StreamError::new(Kind::Unreachable, "the node advertises no address for direct connections")
        })?;
        if target.role == Role::Server && endpoint.is_metered() {
            return Err(StreamError::new(
                Kind::Unreachable,
                "a metered node has only one connection to the servers",
            ));
        }
        let connected = endpoint.connect(&target).await;
        let connection = connected.map_err(|error| StreamError::new(Kind::Unreachable, error.to_string()))?;
        connection.carry_many();
        if target.role == Role::Server && endpoint.identity().own().role == Role::Node {
            // Without this request, the server would take the connection for this node's main connection.
            super::ask(&connection, &StreamRequest::Line).await?;
        }
        if target.role == Role::Server {
            sampan_util::spawn(deliver::serve_line(connection.clone(), self.own.clone()));
        }
        Ok(connection)
    }

    fn target(&self, node: &str) -> Option<Target> {
        let packets = self.own.packets()?;
        let overlay = packets.overlay();
        let nodes = overlay.nodes();
        // The addresses of another site are those of its own network, where they may mean other machines than here.
        if overlay.is_at_another_site(node) {
            return None;
        }
        let node = nodes.get(node)?;
        let Machine { server, port, key, .. } = node.machine.as_ref()?;
        let located = self.located.lock().get(&node.name).copied();
        let advertised = node.addresses.iter().map(|ip| SocketAddr::new(*ip, *port));
        Some(Target {
            addresses: located.into_iter().chain(advertised).map(|address| address.to_string()).collect(),
            role: if *server { Role::Server } else { Role::Node },
            key: Some(key.parse().ok()?),
            allow_tcp: false,
        })
    }

    fn packets_request(&self, node: &str) -> StreamRequest {
        StreamRequest::Packets { node: node.to_owned(), from: self.own.node().to_owned() }
    }
}

#[async_trait]
impl Dialer for Machines {
    async fn directly(&self, node: &str) -> Result<Stream, StreamError> {
        super::ask(&self.connect(node).await?, &self.packets_request(node)).await
    }

    async fn over_servers(&self, node: &str) -> Result<Stream, StreamError> {
        self.route()?.open(&self.packets_request(node)).await
    }

    fn is_metered(&self) -> bool {
        self.endpoint().is_some_and(Endpoint::is_metered)
    }
}
