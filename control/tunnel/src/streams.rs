//! Streams to pods and kubelets of other nodes: from the requesting node to the server that it is connected
//! to, perhaps over another server, to the pod's node, which connects to its own pod.
//!
//! A stream begins with a [`StreamRequest`]. Each peer forwards or handles it, and the response returns over the same
//! route, in one round trip. Then bytes pass through unchanged. The end of one direction is forwarded, and a stream
//! that breaks at one hop breaks along the whole route.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use async_trait::async_trait;
use sampan_http::ByteStream;
use sampan_http::buffers::copy::{IDLE_CONNECTION, copy_bidirectional};
use sampan_http::buffers::{Allowance, Allowances, Pools, Reservation};
use sampan_resources::Consumer;
use sampan_transport::frame::{self, FrameError};
use sampan_transport::{Connection, PeerIdentity, Purpose, Role, Stream};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

/// Maximum size of a message, in bytes; a node's name and an address are short.
const LIMIT: usize = 4 << 10;
/// The time limit for a response, which includes the time in which the pod's node connects to the pod.
pub const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a machine checks whether an open stream is still allowed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The request with which a stream begins. Variants and fields are only ever appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamRequest {
    /// A node of version 0.7 asks this before it opens its connection for pod traffic.
    Known,
    /// A node marks a new connection as its connection for pod traffic.
    Line,
    /// A server tells a node to open a connection for pod traffic.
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
    /// A server's request to a node's kubelet that upgrades to another protocol, and so may carry as much data as
    /// a pod's stream.
    Kubelet {
        /// The kubelet's node.
        node: String,
    },
    /// A connection to the API port of the server that receives the request: for clients in pods, which speak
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
    /// The same for datagrams.
    UdpFrom {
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

impl StreamRequest {
    /// The node whose pod or kubelet is to be reached, where there is one.
    pub fn node(&self) -> Option<&str> {
        match self {
            Self::Known | Self::Line | Self::MakeLine | Self::Server => None,
            Self::Tcp { node, .. }
            | Self::Udp { node, .. }
            | Self::Kubelet { node }
            | Self::Packets { node, .. }
            | Self::TcpFrom { node, .. }
            | Self::UdpFrom { node, .. } => Some(node),
        }
    }

    /// The node that the request claims to come from, in requests where that matters. If a node sent the request, the
    /// receiver must check that this is the node's own name.
    pub fn from(&self) -> Option<&str> {
        match self {
            Self::Packets { from, .. } | Self::TcpFrom { from, .. } | Self::UdpFrom { from, .. } => {
                Some(from)
            }
            _ => None,
        }
    }

    /// Whether a peer may send this request: a node only in its own name, a server also for nodes that it has checked.
    pub fn may_come_from(&self, peer: &PeerIdentity) -> bool {
        peer.role == Role::Server || self.from().is_none_or(|from| from == peer.name)
    }
}

/// The response to a [`StreamRequest`]. Variants are only ever appended.
#[derive(Debug, Serialize, Deserialize)]
enum StreamResponse {
    /// The request succeeded. Where it was for a pod, the pod's data follows.
    Done,
    /// The request failed.
    Failed(StreamError),
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{why}")]
pub struct StreamError {
    /// The category of the error.
    pub kind: Kind,
    /// The error message.
    pub why: String,
}

/// The category of a [`StreamError`], by what the caller can do about it. Variants are only ever appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// The node is not connected to this server; it may be to another one.
    NotHere,
    /// There is currently no route to the node.
    Unreachable,
    /// Nothing listens at the address.
    Refused,
    /// The pod did not respond.
    TimedOut,
    /// A machine on the route runs a release that does not support the request.
    Unsupported,
    /// The request is not permitted, for example because the address belongs to no pod of that node.
    Forbidden,
    /// Any other error.
    Other,
}

impl StreamError {
    /// Creates an error of this kind.
    pub fn new(kind: Kind, why: impl Into<String>) -> Self {
        Self { kind, why: why.into() }
    }

    /// The request would leave the sender's site, and is not for an endpoint of a shared Service.
    pub fn leaves_site(from: &str, to: &str) -> Self {
        Self::new(
            Kind::Forbidden,
            format!(
                "node {to:?} is outside the site of node {from:?}, which reaches only shared Services there"
            ),
        )
    }

    /// No server that can be reached has a connection to the node.
    pub fn unreachable(node: &str) -> Self {
        Self::new(
            Kind::Unreachable,
            format!("node {node:?} is not connected to any server that can be reached"),
        )
    }
}

impl From<StreamError> for io::Error {
    fn from(fault: StreamError) -> Self {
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

impl From<io::Error> for StreamError {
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
    /// Sends the request on a new stream, and returns the stream if the request succeeds.
    async fn open(self: Arc<Self>, ask: &StreamRequest) -> Result<Stream, StreamError>;

    /// Whether streams to this node pass no third machine.
    fn is_direct(self: Arc<Self>, node: &str) -> bool;
}

/// Opens a stream on a connection and sends the request. If the connection ends before the response, the error is
/// [`Kind::NotHere`]: its peer may be somewhere else by now.
pub async fn ask(connection: &Connection, ask: &StreamRequest) -> Result<Stream, StreamError> {
    let lost = |error: &dyn std::error::Error| StreamError::new(Kind::NotHere, error.to_string());
    let opening = async {
        let stream = connection.open(Purpose::Pod).await.map_err(|error| lost(&error))?;
        ask_on(stream, ask).await
    };
    timeout(DIAL_TIMEOUT, opening).await.unwrap_or_else(|_| {
        Err(StreamError::new(Kind::TimedOut, format!("{} does not respond", connection.peer())))
    })
}

/// Sends the request on a stream that was just opened, and waits for the response.
pub async fn ask_on(mut stream: Stream, ask: &StreamRequest) -> Result<Stream, StreamError> {
    let lost = |error: FrameError| match error {
        FrameError::Io(error) if error.kind() == io::ErrorKind::Unsupported => {
            StreamError::new(Kind::Unsupported, error.to_string())
        }
        error => StreamError::new(Kind::NotHere, error.to_string()),
    };
    frame::write(&mut stream, ask, LIMIT).await.map_err(lost)?;
    match frame::read(&mut stream, LIMIT).await.map_err(lost)? {
        Some(StreamResponse::Done) => Ok(stream),
        Some(StreamResponse::Failed(fault)) => Err(fault),
        None => Err(StreamError::new(Kind::NotHere, "the stream ended before a response")),
    }
}

/// The request at the beginning of a stream that a peer opened; `None` if it does not come in time, or
/// is newer than this build.
pub async fn read_request(stream: &mut Stream) -> Option<StreamRequest> {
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

/// Responds that the request succeeded; returns false if the response could not be sent.
pub async fn confirm(stream: &mut Stream) -> bool {
    frame::write(stream, &StreamResponse::Done, LIMIT).await.is_ok()
}

/// Sends the response and closes the stream.
pub async fn finish(mut stream: Stream, outcome: Result<(), StreamError>) {
    let answer = outcome.map_or_else(StreamResponse::Failed, |()| StreamResponse::Done);
    if frame::write(&mut stream, &answer, LIMIT).await.is_ok() {
        // Dropping the stream before its end would discard the response.
        drop(stream.shutdown().await);
    }
}

/// Serves a stream unless `check` refuses it, and breaks it off when `check` refuses it later.
pub async fn while_allowed<Fut: Future<Output = ()>>(
    stream: Stream,
    check: impl Fn() -> Result<(), StreamError>,
    serve: impl FnOnce(Stream) -> Fut,
) {
    if let Err(refusal) = check() {
        tracing::debug!(%refusal, "refused a stream to a pod");
        return finish(stream, Err(refusal)).await;
    }
    let mut serving = std::pin::pin!(serve(stream));
    while timeout(RECHECK_INTERVAL, &mut serving).await.is_err() {
        if let Err(refusal) = check() {
            return tracing::debug!(%refusal, "closed a stream to a pod");
        }
    }
}

/// The memory of a stream that this machine relays or delivers.
#[derive(Debug)]
pub struct StreamMemory {
    allowance: Allowance,
    _idle: Reservation,
}

impl StreamMemory {
    /// Leases it. The streams to each port of a pod have a share of their own, and so have the others.
    pub fn lease(request: &StreamRequest) -> Result<Self, StreamError> {
        static DESTINATIONS: LazyLock<Allowances<Option<SocketAddr>>> =
            LazyLock::new(|| Allowances::new(Pools::of(Consumer::Links)));
        let allowance = DESTINATIONS.get(&match request {
            StreamRequest::Tcp { to, .. }
            | StreamRequest::TcpFrom { to, .. }
            | StreamRequest::Udp { to, .. }
            | StreamRequest::UdpFrom { to, .. } => Some(*to),
            _ => None,
        });
        let idle = allowance.connections().take(IDLE_CONNECTION).ok_or_else(|| {
            StreamError::new(Kind::Other, "a machine on the route has no memory for another connection")
        })?;
        Ok(Self { allowance, _idle: idle })
    }

    /// Copies bytes in both directions until both have ended, one end breaks, or a receiver stalls beyond the budget.
    pub async fn carry(self, near: &mut dyn ByteStream, far: &mut dyn ByteStream) -> io::Result<()> {
        copy_bidirectional(near, far, &self.allowance).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_is_the_same_kind_of_error_at_the_end_of_the_way() {
        for kind in
            [io::ErrorKind::ConnectionRefused, io::ErrorKind::TimedOut, io::ErrorKind::HostUnreachable]
        {
            let there = StreamError::from(io::Error::from(kind));
            assert_eq!(io::Error::from(there).kind(), kind);
        }
        let error = io::Error::from(StreamError::new(Kind::NotHere, "x"));
        assert_eq!((error.kind(), error.to_string()), (io::ErrorKind::HostUnreachable, "x".to_owned()));
    }

    #[test]
    fn messages_are_on_the_wire_as_they_were() {
        let to = "10.42.1.2:80".parse().unwrap();
        let ask = StreamRequest::Tcp { node: "n".into(), to };
        assert_eq!(postcard::to_vec(&ask).unwrap(), [3, 1, b'n', 0, 10, 42, 1, 2, 80]);
        let fault = StreamResponse::Failed(StreamError::new(Kind::Refused, "w"));
        assert_eq!(postcard::to_vec(&fault).unwrap(), [1, 2, 1, b'w']);
    }
}
