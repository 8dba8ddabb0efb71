//! Ends connections that containers in this process have made or accepted directly, when the policies no longer allow
//! them, and finds their sockets.
//!
//! The sockets belong to the WebAssembly runtime, which does not give access to them. But they are file descriptors
//! of this process, so they can be found among all its descriptors by their addresses.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{FromRawFd as _, OwnedFd, RawFd};

use rustix::net::{Shutdown, SocketType, getpeername, getsockname, shutdown, sockopt};
use sampan_resources::ports::{self, Transport};

use crate::service::Protocol;

/// A TCP connection of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connection {
    /// The address of this process's socket.
    pub local: SocketAddr,
    /// The address of the other end.
    pub remote: SocketAddr,
    /// Whether a listening socket of this process accepted the connection.
    pub accepted: bool,
}

impl Connection {
    /// With the cluster's addresses, if ports of 127.0.0.1 stand for those of its server.
    fn translated(self) -> Self {
        let server = if self.accepted { self.local } else { self.remote };
        if ports::open_address(Transport::Tcp, server) == server {
            return self;
        }
        let [local, remote] =
            [self.local, self.remote].map(|end| ports::cluster_address(Transport::Tcp, end));
        Self { local, remote, ..self }
    }
}

/// Ends the connections for which `forbidden` returns true. Returns their number.
///
/// # Errors
/// When this process cannot list its own descriptors.
pub fn end(forbidden: impl Fn(Connection) -> bool) -> io::Result<usize> {
    // The list is complete before the first copy is made: copies would appear in it, and be copied again.
    let numbers = crate::system::descriptors()?;
    let sockets = || numbers.iter().filter_map(|number| copy(*number, SocketType::STREAM));
    let listening: BTreeSet<SocketAddr> =
        sockets().filter(|(socket, _)| crate::system::is_listening(socket)).map(|(_, local)| local).collect();
    let mut ended = 0;
    for (socket, local) in sockets() {
        if let Some(remote) = peer(&socket)
            && forbidden(Connection { local, remote, accepted: listening.contains(&local) }.translated())
            && shutdown(&socket, Shutdown::Both).is_ok()
        {
            ended += 1;
        }
    }
    Ok(ended)
}

/// Whether this process has the socket from which a client on this machine sends.
pub(crate) fn is_own(client: SocketAddr, protocol: Protocol) -> bool {
    let (kind, transport) = match protocol {
        Protocol::Tcp => (SocketType::STREAM, Transport::Tcp),
        Protocol::Udp => (SocketType::DGRAM, Transport::Udp),
    };
    let is_it = |local: SocketAddr| {
        ports::cluster_address(transport, local) == client
            || (local.port() == client.port() && (local.ip().is_unspecified() || local.ip() == client.ip()))
    };
    all(kind).any(|(_, local)| is_it(local))
}

/// The addresses of this process's sockets that are connected to `remote` by TCP.
pub fn connected_to(remote: SocketAddr) -> Vec<SocketAddr> {
    let connected = all(SocketType::STREAM).filter(|(socket, _)| peer(socket) == Some(remote));
    connected.map(|(_, local)| ports::cluster_address(Transport::Tcp, local)).collect()
}

/// Copies of this process's sockets of a kind, one at a time; none if they cannot be listed.
fn all(kind: SocketType) -> impl Iterator<Item = (OwnedFd, SocketAddr)> {
    crate::system::descriptors().unwrap_or_default().into_iter().filter_map(move |number| copy(number, kind))
}

fn peer(socket: &OwnedFd) -> Option<SocketAddr> {
    getpeername(socket).ok().flatten()?.try_into().ok()
}

/// A copy of the descriptor of a socket of this kind, and its address. `None` for anything else: the descriptor may have
/// been closed.
fn copy(number: RawFd, kind: SocketType) -> Option<(OwnedFd, SocketAddr)> {
    let socket = duplicate(number)?;
    let local = getsockname(&socket).ok()?.try_into().ok()?;
    (sockopt::socket_type(&socket) == Ok(kind)).then_some((socket, local))
}

/// Duplicates whatever descriptor has this number now.
#[allow(unsafe_code, reason = "the safe way, `pidfd_getfd`, needs Linux 5.6")]
fn duplicate(number: RawFd) -> Option<OwnedFd> {
    // SAFETY: the call accesses no memory, does not change the descriptor, and fails if that is closed.
    let copy = unsafe { libc::fcntl(number, libc::F_DUPFD_CLOEXEC, 0) };
    // SAFETY: the copy is new, so nothing else owns it.
    (copy >= 0).then(|| unsafe { OwnedFd::from_raw_fd(copy) })
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::AsRawFd as _;
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn sockets_are_found_by_their_addresses() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (_accepted, remote) = listener.accept().unwrap();
        assert_eq!(connected_to(remote), [client.peer_addr().unwrap()]);
        assert!(is_own(remote, Protocol::Tcp));
        assert!(!is_own(SocketAddr::new([192, 0, 2, 1].into(), remote.port()), Protocol::Tcp));
        let sender = std::net::UdpSocket::bind("0.0.0.0:0").unwrap();
        assert!(is_own(([127, 0, 0, 1], sender.local_addr().unwrap().port()).into(), Protocol::Udp));
        assert!(!is_own(([127, 0, 0, 1], 1).into(), Protocol::Udp));
    }

    #[test]
    fn connections_are_found_and_ended_by_their_addresses() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (mut one, mut other) =
            (TcpStream::connect(address).unwrap(), TcpStream::connect(address).unwrap());
        let (_taken, _also) = (listener.accept().unwrap(), listener.accept().unwrap());
        let wanted = Connection { local: one.local_addr().unwrap(), remote: address, accepted: false };
        let name = std::fs::read_link(format!("/proc/self/fd/{}", other.as_raw_fd())).unwrap();
        let descriptors_of_other = || {
            let all = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
            all.filter(|entry| std::fs::read_link(entry.path()).is_ok_and(|to| to == name)).count()
        };
        let is_wanted = |connection| {
            let deadline = Instant::now() + Duration::from_secs(30);
            // Other tests of this process copy each socket too, but their copies go away.
            while connection == wanted && descriptors_of_other() != 1 {
                assert!(Instant::now() < deadline, "only one socket is copied at a time");
            }
            connection == wanted
        };
        assert_eq!(end(is_wanted).unwrap(), 1);
        assert_eq!(one.read(&mut [0]).unwrap(), 0, "it ends");
        other.set_nonblocking(true).unwrap();
        assert_eq!(other.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        let taken = Connection { local: address, remote: other.local_addr().unwrap(), accepted: true };
        assert_eq!(end(|connection| connection == taken).unwrap(), 1);
    }
}
