//! Streams to pods and kubelets of other nodes: from the node that asks to the server that it is connected
//! to, perhaps over another server, to the pod's node, which connects to its own pod.
//!
//! A stream begins with an [`Ask`]. Each peer passes it on or does it, and the answer comes back the same way:
//! one round trip. Then bytes go through as they are; an end in one direction is passed on, and a stream that
//! breaks breaks the whole way.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use sampan_transport::frame::{self, FrameError};
use sampan_transport::{Connection, PeerIdentity, Purpose, Role, Stream};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// The longest message: the name of a node and an address are short.
const LIMIT: usize = 4 << 10;
/// How long an answer may take: the pod's node dials meanwhile.
pub const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// What a connection holds in each direction between two reads.
const BUFFER: usize = 32 << 10;

/// What a stream is for. Variants and fields are only ever appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// Whether such streams are known at all. An older peer refuses the stream.
    Known,
    /// From a node on a new connection: this one is for pods.
    Line,
    /// From a server on a node's connection: make one for pods.
    MakeLine,
    /// A TCP connection to a pod.
    Tcp {
        /// The pod's node.
        node: String,
        /// The pod's address and port.
        to: SocketAddr,
    },
    /// Datagrams to and from a pod.
    Udp {
        /// The pod's node.
        node: String,
        /// The pod's address and port.
        to: SocketAddr,
    },
    /// A request of a server to a node's kubelet that goes on with another protocol: as much may come as
    /// from a pod.
    Kubelet {
        /// The kubelet's node.
        node: String,
    },
    /// A connection to the port at which the asked server serves the API: for clients in pods, which speak
    /// TLS with it themselves.
    Server,
    /// Packets between the pods of two nodes, in both directions: each one follows its length, two bytes in big-endian
    /// order.
    Packets {
        /// The node that receives the request.
        node: String,
        /// The node that sends the request.
        from: String,
    },
    /// A connection to a pod, which must see the client's own address.
    TcpFrom {
        /// The pod's node.
        node: String,
        /// The pod's address and port.
        to: SocketAddr,
        /// The client's node.
        from: String,
        /// The client's address, from its node's range of pod addresses.
        client: IpAddr,
    },
}

impl Ask {
    /// The node whose pod or kubelet is to be reached, where there is one.
    pub fn node(&self) -> Option<&str> {
        match self {
            Self::Known | Self::Line | Self::MakeLine | Self::Server => None,
            Self::Tcp { node, .. }
            | Self::Udp { node, .. }
            | Self::Kubelet { node }
            | Self::Packets { node, .. }
            | Self::TcpFrom { node, .. } => Some(node),
        }
    }

    /// The node that the request claims to come from, in requests where that matters. If a node sent the request, the
    /// receiver must check that this is the node's own name.
    pub fn from(&self) -> Option<&str> {
        match self {
            Self::Packets { from, .. } | Self::TcpFrom { from, .. } => Some(from),
            _ => None,
        }
    }

    /// Whether a peer may send this request: a node only in its own name, a server also for nodes that it has checked.
    pub fn may_come_from(&self, peer: &PeerIdentity) -> bool {
        peer.role == Role::Server || self.from().is_none_or(|from| from == peer.name)
    }
}

/// The answer to it. Variants are only ever appended.
#[derive(Debug, Serialize, Deserialize)]
enum Answer {
    /// The request succeeded. Where it was for a pod, the pod's data follows.
    Done,
    /// The request failed.
    Failed(Fault),
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{why}")]
pub struct Fault {
    /// What can be done about it.
    pub kind: Kind,
    /// What went wrong, for people.
    pub why: String,
}

/// What can be done about it. Variants are only ever appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// The node is not connected to this server; it may be to another one.
    NotHere,
    /// There is no way to the node now.
    Unreachable,
    /// Nothing listens there.
    Refused,
    /// The pod did not answer.
    TimedOut,
    /// A machine in between is too old for this.
    Unsupported,
    /// The address is none of a pod of that node.
    Forbidden,
    /// Anything else.
    Other,
}

impl Fault {
    /// A failure of this kind.
    pub fn new(kind: Kind, why: impl Into<String>) -> Self {
        Self { kind, why: why.into() }
    }

    /// No server that can be reached has a connection to the node.
    pub fn unreachable(node: &str) -> Self {
        Self::new(
            Kind::Unreachable,
            format!("node {node:?} is not connected to any server that can be reached"),
        )
    }
}

impl From<Fault> for io::Error {
    fn from(fault: Fault) -> Self {
        let kind = match fault.kind {
            Kind::NotHere | Kind::Unreachable => io::ErrorKind::HostUnreachable,
            Kind::Refused => io::ErrorKind::ConnectionRefused,
            Kind::TimedOut => io::ErrorKind::TimedOut,
            Kind::Unsupported => io::ErrorKind::Unsupported,
            Kind::Forbidden => io::ErrorKind::PermissionDenied,
            Kind::Other => io::ErrorKind::Other,
        };
        Self::new(kind, fault)
    }
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        let kind = match error.kind() {
            io::ErrorKind::ConnectionRefused => Kind::Refused,
            io::ErrorKind::TimedOut => Kind::TimedOut,
            io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable => Kind::Unreachable,
            _ => Kind::Other,
        };
        Self::new(kind, error.to_string())
    }
}

/// The route from a node to the pods of others: over the server that it is connected to, or from within a
/// server.
#[async_trait]
pub trait PodRoute: Send + Sync + 'static {
    /// A stream on which `ask` was answered well.
    async fn open(self: Arc<Self>, ask: &Ask) -> Result<Stream, Fault>;

    /// Whether streams to this node pass no third machine.
    fn is_direct(self: Arc<Self>, node: &str) -> bool;
}

/// Opens a stream on a connection and asks. A connection that has ended, or does before the answer, is
/// [`Kind::NotHere`]: its peer may be somewhere else by now.
pub async fn ask(connection: &Connection, ask: &Ask) -> Result<Stream, Fault> {
    let lost = |error: &dyn std::error::Error| Fault::new(Kind::NotHere, error.to_string());
    let opening = async {
        let stream = connection.open(Purpose::Pod).await.map_err(|error| lost(&error))?;
        ask_on(stream, ask).await
    };
    timeout(DIAL_TIMEOUT, opening).await.unwrap_or_else(|_| {
        Err(Fault::new(Kind::TimedOut, format!("{} does not respond", connection.peer())))
    })
}

/// Asks on a stream that was just opened.
pub async fn ask_on(mut stream: Stream, ask: &Ask) -> Result<Stream, Fault> {
    let lost = |error: FrameError| match error {
        FrameError::Io(error) if error.kind() == io::ErrorKind::Unsupported => {
            Fault::new(Kind::Unsupported, error.to_string())
        }
        error => Fault::new(Kind::NotHere, error.to_string()),
    };
    frame::write(&mut stream, ask, LIMIT).await.map_err(lost)?;
    match frame::read(&mut stream, LIMIT).await.map_err(lost)? {
        Some(Answer::Done) => Ok(stream),
        Some(Answer::Failed(fault)) => Err(fault),
        None => Err(Fault::new(Kind::NotHere, "the stream ended before a response")),
    }
}

/// The request at the beginning of a stream that a peer opened; `None` if it does not come in time, or
/// is newer than this build.
pub async fn asked(stream: &mut Stream) -> Option<Ask> {
    match timeout(DIAL_TIMEOUT, frame::read(stream, LIMIT)).await {
        Ok(Ok(ask)) => ask,
        Ok(Err(error)) => {
            tracing::debug!(
                error = &error as &dyn std::error::Error,
                "a stream to a pod has no valid request"
            );
            None
        }
        Err(_) => None,
    }
}

/// Answers that the request succeeded; false where the answer could not be sent.
pub async fn go_on(stream: &mut Stream) -> bool {
    frame::write(stream, &Answer::Done, LIMIT).await.is_ok()
}

/// Answers on a stream that has no more to carry.
pub async fn finish(mut stream: Stream, outcome: Result<(), Fault>) {
    let answer = outcome.map_or_else(Answer::Failed, |()| Answer::Done);
    if frame::write(&mut stream, &answer, LIMIT).await.is_ok() {
        // Dropping the stream before its end would discard the answer.
        drop(stream.shutdown().await);
    }
}

/// Carries bytes both ways until both have ended, or one end breaks.
pub async fn carry<A, B>(mut near: A, mut far: B) -> io::Result<()>
where
    A: AsyncRead + AsyncWrite + Unpin,
    B: AsyncRead + AsyncWrite + Unpin,
{
    tokio::io::copy_bidirectional_with_sizes(&mut near, &mut far, BUFFER, BUFFER).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_is_the_same_kind_of_error_at_the_end_of_the_way() {
        for kind in
            [io::ErrorKind::ConnectionRefused, io::ErrorKind::TimedOut, io::ErrorKind::HostUnreachable]
        {
            let there = Fault::from(io::Error::from(kind));
            assert_eq!(io::Error::from(there).kind(), kind);
        }
        let error = io::Error::from(Fault::new(Kind::NotHere, "x"));
        assert_eq!((error.kind(), error.to_string()), (io::ErrorKind::HostUnreachable, "x".to_owned()));
    }

    #[test]
    fn messages_are_on_the_wire_as_they_were() {
        let to = "10.42.1.2:80".parse().unwrap();
        let ask = Ask::Tcp { node: "n".into(), to };
        assert_eq!(postcard::to_stdvec(&ask).unwrap(), [3, 1, b'n', 0, 10, 42, 1, 2, 80]);
        let fault = Answer::Failed(Fault::new(Kind::Refused, "w"));
        assert_eq!(postcard::to_stdvec(&fault).unwrap(), [1, 2, 1, b'w']);
    }
}
