//! Transports packets between this node's pods and those of other nodes, for [`sampan_network::Overlay`].
//!
//! There are one or more links ([`link`]) to each node with which packets are exchanged: over a direct connection, if
//! the machines can reach each other, or by way of the servers. One task per such node ([`peer`]) opens the links,
//! tests with probes whether the other node still responds, and sends packets over the best link that works. The task
//! ends when no packets were sent or received for a while. Either node may open a link, and both use it. A direct
//! connection is one of QUIC, on which packets are datagrams. The servers relay them as messages on a stream.

mod link;
mod peer;

use std::collections::HashMap;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use sampan_network::Overlay;
use sampan_network::overlay::{MTU, PacketLinks};
use sampan_transport::Stream;
use sampan_tunnel::streams::StreamError;
use tokio::sync::{mpsc, watch};

use link::PeerLink;
use peer::Peer;

/// The largest number of messages that wait for the task of their node.
const QUEUE_LENGTH: usize = 512;

/// The length of a queue of packets: `most`, or as many as fill about a sixteenth of a small machine's budget.
fn queue_length(most: usize) -> usize {
    most.min(sampan_http::buffers::Sizes::of_this_machine().budget() / 16 / 1500)
}

/// Opens the streams of links.
#[async_trait]
pub(crate) trait Dialer: Send + Sync {
    /// Opens a stream over a new connection to the node's machine.
    async fn directly(&self, node: &str) -> Result<Stream, StreamError>;

    /// Opens a stream to a node by way of the servers. If the node is itself a server's, the stream ends at that
    /// server.
    async fn over_servers(&self, node: &str) -> Result<Stream, StreamError>;

    /// Whether this machine's traffic to the servers costs money.
    fn is_metered(&self) -> bool;
}

/// See the module's description. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Packets(Arc<Inner>);

struct Inner {
    dialer: Box<dyn Dialer>,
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
    /// The node's machine was found, perhaps at a new address.
    Located,
}

impl Packets {
    pub(crate) fn new(dialer: Box<dyn Dialer>, overlay: Overlay) -> Self {
        let (peers, mtu) = (Mutex::default(), watch::Sender::new(MTU));
        Self(Arc::new(Inner { dialer, overlay, peers, mtu }))
    }

    pub(crate) fn overlay(&self) -> &Overlay {
        &self.0.overlay
    }

    /// Uses a stream for packets that another node opened and this node accepted.
    pub(crate) fn accept(&self, from: &str, stream: Stream) {
        self.enqueue(from, Message::PeerLink(PeerLink::new(stream, from, &self.0.overlay)));
    }

    /// Tries at once to open a direct link to a node, if packets are being sent to it.
    pub(crate) fn retry(&self, node: &str) {
        if let Some(task) = self.0.peers.lock().get(node) {
            drop(task.try_send(Message::Located));
        }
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
}

impl PacketLinks for Packets {
    fn send(&self, node: &str, packets: Vec<Bytes>) {
        self.enqueue(node, Message::Packets(packets));
    }

    fn mtu(&self) -> watch::Receiver<u16> {
        self.0.mtu.subscribe()
    }
}
