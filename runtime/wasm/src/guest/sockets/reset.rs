//! The remote address of an accepted connection that its client has reset.
//!
//! `getpeername` fails for such a connection. wasi-libc asks for the address within `accept`, and aborts the program after
//! an error. So the connection gets the unspecified address, and fails when it is used.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The TCP ports on which a guest has listened. They identify its accepted sockets, because wasmtime neither tells a
/// socket's state nor has a hook for the sockets that a guest of WASI 0.3 accepts.
#[derive(Default)]
pub(crate) struct ListeningPorts(BTreeSet<u16>);

impl ListeningPorts {
    /// Records the local address of a listening socket.
    pub(super) fn insert(&mut self, local: SocketAddr) {
        self.0.insert(local.port());
    }

    /// Whether a socket's local address has one of these ports.
    pub(super) fn contains(&self, local: SocketAddr) -> bool {
        self.0.contains(&local.port())
    }

    /// The substitute for the remote address of a socket that has none and does not listen, if it has one of these ports.
    pub(super) fn substitute_peer(&self, local: SocketAddr) -> Option<SocketAddr> {
        let unspecified = match local {
            SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
            SocketAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
        };
        self.contains(local).then_some(SocketAddr::new(unspecified, 0))
    }
}

/// Whether a remote address is a substitute. No real peer has the port 0.
pub(super) fn is_substitute(peer: SocketAddr) -> bool {
    peer.port() == 0
}
