//! Connections to pods of other nodes: the interface between the node's proxy and the agent.
//!
//! A pod's address may be valid on the pod's own node only (in a rootless cluster every
//! node has the same loopback addresses), so a destination always consists of a node and an address.
//! Endpoints of this node, and those without a node, are dialled directly and do not use this interface.
//!
//! The proxy uses streams, directly between the machines or through a server. Pods themselves reach other nodes by
//! packets.

use std::io;
use std::net::{IpAddr, SocketAddr};

use async_trait::async_trait;
pub use sampan_http::{BoxedStream, ByteStream};

/// Datagrams to and from one address, as with a connected UDP socket: they may be lost, and arrive
/// complete or not at all. Dropping it frees the address that the pod sees as the sender.
#[async_trait]
pub trait Datagrams: Send + Sync + 'static {
    /// Sends one datagram; waits while too many are being sent.
    ///
    /// # Errors
    /// When the path to the pod is broken, or the datagram is longer than UDP can carry.
    async fn send(&self, datagram: &[u8]) -> io::Result<()>;

    /// Receives the next datagram; bytes that do not fit into `buffer` are dropped. Cancellation-safe.
    ///
    /// # Errors
    /// When the path to the pod is broken.
    async fn receive(&self, buffer: &mut [u8]) -> io::Result<usize>;
}

/// A channel for datagrams to a pod.
pub type BoxedDatagrams = Box<dyn Datagrams>;

/// Connects this node to the pods of others. The errors are those of a dial: [`ConnectionRefused`] if
/// no program listens, [`HostUnreachable`] if there is no connection to the node at present (another endpoint may
/// work), [`Unsupported`] if the node's version does not support it.
///
/// [`ConnectionRefused`]: io::ErrorKind::ConnectionRefused
/// [`HostUnreachable`]: io::ErrorKind::HostUnreachable
/// [`Unsupported`]: io::ErrorKind::Unsupported
#[async_trait]
pub trait RemotePods: Send + Sync + 'static {
    /// Connects to a TCP port of one of `node`'s pods.
    ///
    /// # Errors
    /// See [`RemotePods`].
    async fn connect(&self, node: &str, to: SocketAddr) -> io::Result<BoxedStream>;

    /// The same for a client that has an address of its node's pods; the pod sees this address as the connection's
    /// source.
    ///
    /// # Errors
    /// See [`RemotePods`].
    async fn connect_from(&self, node: &str, to: SocketAddr, _client: IpAddr) -> io::Result<BoxedStream> {
        self.connect(node, to).await
    }

    /// Connects to the API port of a server, over the connection through which this node reaches it.
    ///
    /// # Errors
    /// See [`RemotePods`]; [`io::ErrorKind::Unsupported`] if the node must dial the server itself.
    async fn api(&self) -> io::Result<BoxedStream> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Opens a channel for datagrams to a UDP port of one of `node`'s pods. Where it can, the pod sees the address of
    /// `client` as their source.
    ///
    /// # Errors
    /// See [`RemotePods`].
    async fn datagrams(
        &self,
        node: &str,
        to: SocketAddr,
        client: Option<IpAddr>,
    ) -> io::Result<BoxedDatagrams>;
}
