//! What differs between Linux and other systems. The portable side changes nothing in the machine's network: what needs
//! netlink fails there, so pods get loopback addresses, which [`sampan_resources::ports`] translates.

#[cfg(target_os = "linux")]
mod linux;
mod portable;

use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use ipnet::Ipv4Net;
use socket2::Socket;
use tokio::sync::mpsc;

use crate::Cidrs;

const NEEDS_LINUX: &str = "changing the machine's network needs Linux";

/// Why this process cannot create routes.
#[derive(Debug, thiserror::Error)]
pub enum CannotRoute {
    /// The system is not Linux.
    #[error("{}", NEEDS_LINUX)]
    NeedsLinux,
    /// The process lacks the capability.
    #[error("this user may not set up routes (CAP_NET_ADMIN); root may")]
    NotPermitted,
    /// It is unknown whether the process has the capability.
    #[error("capabilities cannot be read")]
    Capabilities(#[source] io::Error),
}

/// Why there is no [`Device`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum DeviceError {
    /// The interface cannot be created.
    #[error("failed to create the TUN interface")]
    #[cfg(target_os = "linux")]
    Create(#[source] io::Error),
    /// The system has no such interfaces, or the interface gets no route.
    #[error(transparent)]
    SetUp(#[from] io::Error),
}

/// A subsystem of the kernel that is reached over netlink.
#[derive(Clone, Copy)]
pub(crate) enum Netlink {
    Route,
    Netfilter,
}

/// Keeps other nodes from a range of loopback addresses until it is dropped.
pub(crate) type Reservation = Box<dyn std::fmt::Debug + Send + Sync>;

/// Watches many sockets for data, without a task for each.
pub(crate) trait Poller: Send + Sync {
    fn add(&self, token: u64, socket: Arc<dyn AsFd + Send + Sync>) -> io::Result<()>;

    /// Stops watching a socket, which another thread may keep open a little longer.
    fn remove(&self, token: u64, socket: BorrowedFd<'_>) -> io::Result<()>;

    /// The tokens of some sockets that have data. A socket is returned again as long as it has more.
    fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<Vec<u64>>>;
}

/// The interface over which this process and the kernel exchange packets: those of the machine for pods of other nodes, and
/// those of such pods for this machine. The kernel removes the interface and its route when this is dropped.
#[async_trait]
pub(crate) trait Device: Send + Sync {
    /// Calls `take` with the packets that the machine sends to pods of other nodes, until the interface is removed.
    /// The packets of one call are the parts of one combined packet, so they have the same addresses.
    async fn read(&self, take: &mut (dyn FnMut(Vec<Bytes>) + Send)) -> io::Error;

    /// Writes the packets from other nodes to the interface.
    async fn write(&self, arrived: mpsc::Receiver<Bytes>);

    /// The index of the interface.
    fn index(&self) -> u32;
}

sampan_util::by_system! {
    /// Returns why this process cannot create routes, if it cannot.
    pub fn can_route() -> Result<(), CannotRoute>;

    /// Opens a netlink socket.
    pub(crate) fn netlink(subsystem: Netlink) -> io::Result<OwnedFd>;

    /// Makes a netlink socket receive the multicast groups of a mask.
    pub(crate) fn subscribe(socket: &OwnedFd, groups: u32) -> io::Result<()>;

    /// Enlarges a netlink socket's buffer for a request of this length in bytes.
    pub(crate) fn make_room_to_send(socket: &OwnedFd, length: usize) -> io::Result<()>;

    /// Opens a netlink socket for routes in another network namespace.
    pub(crate) fn netlink_in(namespace: &File) -> io::Result<OwnedFd>;

    /// Tells an interface's neighbours that the machine has an address now.
    pub(crate) fn announce(interface: &str, address: IpAddr) -> io::Result<()>;

    /// Asks an interface's network whether another machine has an address. Blocks for less than a second.
    pub(crate) fn is_address_in_use(interface: &str, address: IpAddr) -> io::Result<bool>;

    /// Creates a [`Device`], and the route for `cluster` through it. The first address of `own` is the source of packets
    /// that the machine itself, not a pod, sends to pods of other nodes.
    pub(crate) fn device(cluster: Cidrs, own: Cidrs, mtu: u16) -> Result<Box<dyn Device>, DeviceError>;

    /// Reserves a range of loopback addresses; `None` if another node has it.
    pub(crate) fn reserve(range: Ipv4Net) -> Option<Reservation>;

    /// The numbers of this process's descriptors that may be sockets.
    pub(crate) fn descriptors() -> io::Result<Vec<RawFd>>;

    /// Whether a TCP socket waits for connections.
    pub(crate) fn is_listening(socket: &OwnedFd) -> bool;

    /// A poller for the current tokio runtime.
    pub(crate) fn poller() -> io::Result<Box<dyn Poller>>;

    /// Makes a connection fail if its peer acknowledges no data for so long, where the system can. Zero removes the limit.
    pub(crate) fn set_user_timeout(socket: &Socket, timeout: Duration) -> io::Result<()>;
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::net::UdpSocket;

    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_poller_returns_a_socket_as_long_as_it_has_data() {
        for poller in [poller().unwrap(), portable::poller().unwrap()] {
            let sockets: Vec<_> =
                (0..200).map(|_| Arc::new(UdpSocket::bind("127.0.0.1:0").unwrap())).collect();
            for (token, socket) in (0..).zip(&sockets) {
                poller.add(token, socket.clone()).unwrap();
            }
            let ready = || poll_fn(|cx| poller.poll_ready(cx));
            let send = |to: usize| sockets[0].send_to(b"x", sockets[to].local_addr().unwrap()).unwrap();
            poller.remove(7, sockets[7].as_fd()).unwrap();
            assert_eq!([7, 150, 150].map(send), [1; 3]);
            for _ in 0..2 {
                assert_eq!(ready().await.unwrap(), [150]);
                sockets[150].recv(&mut [0]).unwrap();
            }
            assert!(ready().now_or_never().is_none());
        }
    }

    #[test]
    fn a_range_is_reserved_once() {
        // No other test and no search for a free range uses it.
        let range = "127.35.0.0/16".parse().unwrap();
        let first = portable::reserve(range).unwrap();
        assert!(portable::reserve(range).is_none());
        drop(first);
        assert!(portable::reserve(range).is_some());
    }
}
