//! Keeps a pod's loopback ports private, although their sockets have the pod's address.
//!
//! A source address does not prove that a client is the pod: the machine's programs and the node's proxies can have the
//! pod's address as their source too. So the pod registers the address and port of each of its clients, and a socket on the
//! loopback address serves only those. Clients are compared as the kernel reports them to their peers.

mod tcp;
#[cfg(test)]
mod tests;
mod udp;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub(super) use self::tcp::TcpBindings;
pub(crate) use self::tcp::{ExpectedClient, TcpBinding};
pub(super) use self::udp::{SenderLease, UdpSenders};

/// The loopback address of the same family.
pub(super) fn localhost(like: IpAddr) -> IpAddr {
    if like.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() }
}
