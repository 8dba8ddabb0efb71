//! Transports packets between this node's pods and those of other nodes, for [`sampan_network::Overlay`].
//!
//! There are one or more links ([`link`]) to each node with which packets are exchanged: over a direct connection, if
//! the machines can reach each other, or by way of the servers. One task per such node ([`peer`]) opens the links,
//! tests with probes whether the other node still responds, and sends packets over the best link that works. The task
//! ends when no packets were sent or received for a while. Either node may open a link, and both use it.

mod link;
mod peer;

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use sampan_network::Overlay;
use sampan_network::overlay::{MTU, Machine, PacketLinks};
use sampan_transport::{Connection, Role, Stream, Target};
use sampan_tunnel::streams::{self, Kind, StreamError, StreamRequest};
use tokio::sync::{mpsc, watch};

use crate::pods::deliver;
use crate::router::NodeRouter;
use link::PeerLink;
use peer::Peer;

/// The largest number of messages that wait for the task of their node.
const QUEUE_LENGTH: usize = 512;

/// The length of a queue of packets: `most`, or as many as fill about a sixteenth of a small machine's budget.
fn queue_length(most: usize) -> usize {
    most.min(sampan_http::buffers::Sizes::of_this_machine().budget() / 16 / 1500)
}

/// See the module's description. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Packets(Arc<Inner>);

struct Inner {
    node: NodeRouter,
    overlay: Overlay,
    /// The channels to the tasks, by the name of the other node.
    peers: Mutex<HashMap<String, mpsc::Sender<Message>>>,
    mtu: watch::Sender<u16>,
}

/// A message to the task of a node.
enum Message {
    /// Packets to send to the node.
    Packets(Vec<Bytes>),
    /// A link that the other node has opened.
    PeerLink(PeerLink),
}

impl Packets {
    pub(crate) fn new(node: NodeRouter, overlay: Overlay) -> Self {
        let (peers, mtu) = (Mutex::default(), watch::Sender::new(MTU));
        Self(Arc::new(Inner { node, overlay, peers, mtu }))
    }

    pub(crate) fn overlay(&self) -> &Overlay {
        &self.0.overlay
    }

    /// Uses a stream for packets that another node opened and this node accepted.
    pub(crate) fn accept(&self, from: &str, stream: Stream) {
        self.enqueue(from, Message::PeerLink(PeerLink::new(stream, from, &self.0.overlay)));
    }

    fn enqueue(&self, node: &str, message: Message) {
        let mut peers = self.0.peers.lock();
        let message = match peers.get(node) {
            None => message,
            Some(task) => match task.try_send(message) {
                // The task's queue is full: the packet is dropped, as on any network.
                Ok(()) | Err(mpsc::error::TrySendError::Full(_)) => return,
                Err(mpsc::error::TrySendError::Closed(message)) => message,
            },
        };
        let (task, inbox) = mpsc::channel(queue_length(QUEUE_LENGTH));
        drop(task.try_send(message));
        peers.insert(node.to_owned(), task);
        sampan_util::spawn(Peer::new(self.clone(), node).run(inbox));
    }

    /// Whether a connection comes from the machine that the node of that name has now. The certificate alone does not
    /// prove it: it may be older than the node's removal from the cluster.
    pub(crate) fn is_known(&self, connection: &Connection) -> bool {
        let peer = connection.peer();
        let nodes = self.0.overlay.nodes();
        let machine = nodes.get(&peer.name).and_then(|node| node.machine.as_ref());
        machine.is_some_and(|machine| machine.key == peer.key.to_string())
    }

    /// Opens a stream to a node by way of the servers. If the node is itself a server's, the stream ends at that
    /// server.
    async fn over_servers(&self, node: &str) -> Result<Stream, StreamError> {
        Ok(self.0.node.open(&self.stream_request(node)).await?)
    }

    /// Opens a stream over a new connection to the node's machine.
    async fn directly(&self, node: &str) -> Result<Stream, StreamError> {
        streams::ask(&self.connect(node).await?, &self.stream_request(node)).await
    }

    /// Opens a connection for pods to the node's machine. One to a server stays open after it was dropped.
    pub(crate) async fn connect(&self, node: &str) -> Result<Connection, StreamError> {
        let (endpoint, target) = self.0.node.endpoint().zip(self.target(node)).ok_or_else(|| {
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
            streams::ask(&connection, &StreamRequest::Line).await?;
        }
        if target.role == Role::Server {
            sampan_util::spawn(deliver::serve_line(connection.clone(), self.0.node.clone()));
        }
        Ok(connection)
    }

    fn stream_request(&self, node: &str) -> StreamRequest {
        StreamRequest::Packets { node: node.to_owned(), from: self.0.node.node().to_owned() }
    }

    fn target(&self, node: &str) -> Option<Target> {
        let nodes = self.0.overlay.nodes();
        // The addresses of another site are those of its own network, where they may mean other machines than here.
        let node = nodes.get(node).filter(|_| !self.0.overlay.is_at_another_site(node))?;
        let Machine { server, port, key } = node.machine.as_ref()?;
        let addresses = node.addresses.iter().map(|ip| std::net::SocketAddr::new(*ip, *port).to_string());
        Some(Target {
            addresses: addresses.collect(),
            role: if *server { Role::Server } else { Role::Node },
            key: Some(key.parse().ok()?),
            allow_tcp: false,
        })
    }
}

impl PacketLinks for Packets {
    fn send(&self, node: &str, packets: Vec<Bytes>) {
        self.enqueue(node, Message::Packets(packets));
    }

    fn mtu(&self) -> watch::Receiver<u16> {
        self.0.mtu.subscribe()
    }
}
