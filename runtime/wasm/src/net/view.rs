//! The addresses that a guest sees of its sockets, and the checks around a bind.
//!
//! A socket for a pod's loopback address has the pod's own address. So the pod remembers by which of the two names each port
//! was last used, and a guest gets that name back.

use std::collections::{HashMap, HashSet};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use sampan_resources::ports;
use tokio::net::TcpStream;

use super::loopback::localhost;
use super::{PodNet, Transport, is_any, is_localhost};

/// A loopback address that no node gives to a pod or a service.
const UNUSED: Ipv4Addr = Ipv4Addr::new(127, 255, 255, 254);

/// The pod's ports that a guest has last named with the loopback address.
#[derive(Default)]
pub(super) struct LoopbackPorts(Mutex<HashSet<u16>>);

impl LoopbackPorts {
    fn set(&self, port: u16, named: IpAddr) {
        let mut ports = self.0.lock();
        if is_localhost(named) {
            ports.insert(port);
        } else {
            ports.remove(&port);
        }
    }

    fn contains(&self, port: u16) -> bool {
        self.0.lock().contains(&port)
    }
}

/// What guests have named, by the address that this machine has in its place. A UDP client accepts a reply only from the
/// address that it has sent to.
#[derive(Default)]
pub(super) struct NamedPeers(Mutex<HashMap<SocketAddr, SocketAddr>>);

impl NamedPeers {
    /// With more, all are forgotten. Each is recorded again with its next datagram.
    const MAX_PEERS: usize = 1024;

    pub(super) fn record(&self, actual: SocketAddr, named: SocketAddr) {
        let mut peers = self.0.lock();
        if peers.len() >= Self::MAX_PEERS {
            peers.clear();
        }
        peers.insert(actual, named);
    }

    fn named(&self, actual: SocketAddr) -> SocketAddr {
        self.0.lock().get(&actual).copied().unwrap_or(actual)
    }
}

/// The ports of one protocol at which a pod's guests have waited for clients.
#[derive(Default)]
pub(super) struct ServedPorts(RwLock<Vec<u16>>);

impl ServedPorts {
    pub(super) fn add(&self, port: u16) {
        let mut ports = self.0.write();
        if let Err(at) = ports.binary_search(&port) {
            ports.insert(at, port);
        }
    }

    pub(super) fn list(&self) -> RwLockReadGuard<'_, Vec<u16>> {
        self.0.read()
    }
}

impl PodNet {
    /// The address that the socket of a guest's bind gets, from the result of [`PodNet::bind_address`].
    ///
    /// # Errors
    /// When the node has no port for it.
    pub(crate) fn socket_address(&self, public: SocketAddr) -> io::Result<SocketAddr> {
        if self.host_network { Ok(public) } else { self.network.socket_address(public) }
    }

    /// The address that one end of the pod's socket stands for.
    pub(crate) fn cluster_address(&self, end: SocketAddr, transport: Transport) -> SocketAddr {
        if self.host_network {
            ports::open_address(transport, end)
        } else {
            ports::cluster_address(transport, end)
        }
    }

    /// The address to which a connection of the pod was made.
    pub(crate) fn peer_of(&self, stream: &TcpStream) -> io::Result<SocketAddr> {
        Ok(self.cluster_address(stream.peer_addr()?, Transport::Tcp))
    }

    /// What a guest sees as the sender of a datagram.
    pub(crate) fn shown_sender(&self, sender: SocketAddr) -> SocketAddr {
        self.shown_remote(self.cluster_address(sender, Transport::Udp), None, Transport::Udp)
    }

    /// A guest's bind has succeeded: `named` is what it has asked for, `target` what the socket was to get, and `bound`
    /// what that has. `owner` keeps the address open.
    pub(crate) fn after_bind(
        &self,
        named: SocketAddr,
        target: SocketAddr,
        bound: SocketAddr,
        transport: Transport,
        owner: &ports::Owner,
    ) {
        if transport == Transport::Tcp {
            super::descriptors::set_no_delay(bound.port());
        }
        if transport == Transport::Udp && !self.host_network {
            if named.port() != 0 {
                self.udp_ports.add(named.port());
            } else if is_any(target) {
                self.network.record_datagram_socket(bound.port());
            }
            if !is_any(named) && self.addresses.contains(&target.ip()) {
                self.sends_from_own_address.store(true, Relaxed);
            }
        }
        // A pod's client on the wildcard address gets replies at the pod's address, if that is translated.
        if is_any(target)
            && !self.host_network
            && let Some(own) = self.own(target.ip())
            && ports::is_translated(own)
        {
            ports::record(transport, SocketAddr::new(own, 0), bound, Some(owner));
            self.record_bind(named.ip(), bound);
        } else {
            let address = ports::record(transport, target, bound, Some(owner));
            self.record_bind(named.ip(), address);
        }
    }

    /// A socket was bound to `bound`, because the guest has named `named`: to bind it, or as a destination.
    pub(crate) fn record_bind(&self, named: IpAddr, bound: SocketAddr) {
        if !self.host_network && self.addresses.contains(&bound.ip()) {
            self.loopback_ports.set(self.network.public_address(bound).port(), named);
        }
    }

    /// A guest connects or sends to an address.
    pub(super) fn record_destination(&self, named: SocketAddr) {
        if !self.host_network && (is_localhost(named.ip()) || self.addresses.contains(&named.ip())) {
            self.loopback_ports.set(named.port(), named.ip());
        }
    }

    /// What a guest sees as the address of a socket that is bound to `bound`, and perhaps connected.
    pub(crate) fn shown_local(
        &self,
        bound: SocketAddr,
        remote: Option<SocketAddr>,
        by: Transport,
    ) -> SocketAddr {
        if self.host_network { bound } else { self.shown(self.network.public_address(bound), remote, by) }
    }

    /// What a guest sees as the address of a peer. `bound` is the address of a socket that is connected to it.
    pub(crate) fn shown_remote(
        &self,
        remote: SocketAddr,
        bound: Option<SocketAddr>,
        by: Transport,
    ) -> SocketAddr {
        if self.host_network || !self.is_own(remote.ip()) {
            return if by == Transport::Udp { self.named_peers.named(remote) } else { remote };
        }
        // A socket on the wildcard address has the machine's address as its source, even towards its own pod.
        let own = bound.filter(|bound| self.is_own(bound.ip()));
        self.shown(remote, own.map(|bound| self.network.public_address(bound)), by)
    }

    /// One end of a socket. Of a connection, both ends have the loopback address or neither has.
    fn shown(&self, end: SocketAddr, other: Option<SocketAddr>, by: Transport) -> SocketAddr {
        let ends = || [end].into_iter().chain(other);
        let named_port = |end| match by {
            Transport::Tcp => self.tcp_bindings.named_port(end),
            Transport::Udp => None,
        };
        let is_named =
            || ends().any(|end| self.loopback_ports.contains(end.port()) || named_port(end).is_some());
        let is_stand_in = !self.addresses.contains(&end.ip());
        if !ends().all(|end| self.is_own(end.ip())) || !(is_stand_in || is_named()) {
            return end;
        }
        SocketAddr::new(localhost(end.ip()), named_port(end).unwrap_or(end.port()))
    }

    /// A message for users if a bind to the pod's address fails because of a program of the machine.
    pub(crate) fn explain_conflict(&self, address: SocketAddr, transport: Transport) -> Option<String> {
        if self.host_network || !self.addresses.contains(&address.ip()) || ports::is_translated(address.ip())
        {
            return None;
        }
        let port = address.port();
        // Only a socket on the wildcard address can conflict with a bind to an unused address.
        let (error, protocol) = match transport {
            Transport::Tcp => (TcpListener::bind((UNUSED, port)).err()?, "TCP"),
            Transport::Udp => (UdpSocket::bind((UNUSED, port)).err()?, "UDP"),
        };
        if error.kind() != ErrorKind::AddrInUse {
            return None;
        }
        Some(format!(
            "another program of this machine uses {protocol} port {port} on all addresses; use another port, bind \
             that program to the machine's own addresses, or run the node as root on a kernel with nftables"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{address, net};
    use super::*;

    #[test]
    fn a_guest_gets_back_the_name_that_it_has_used_for_its_pod() {
        let net = net(false);
        let server = address("127.42.0.7:80");
        let client = address("127.42.0.7:40000");
        let other = address("127.42.0.9:5");
        net.record_bind(Ipv4Addr::UNSPECIFIED.into(), server);
        assert_eq!(
            (
                net.shown_local(server, None, Transport::Tcp),
                net.shown_remote(client, Some(server), Transport::Tcp)
            ),
            (server, client)
        );
        net.record_destination(address("127.0.0.1:80"));
        assert_eq!(net.shown_local(client, Some(server), Transport::Tcp), address("127.0.0.1:40000"));
        assert_eq!(net.shown_remote(client, Some(server), Transport::Tcp), address("127.0.0.1:40000"));
        assert_eq!(net.shown_remote(server, None, Transport::Tcp), address("127.0.0.1:80"));
        assert_eq!(
            (
                net.shown_local(server, Some(other), Transport::Tcp),
                net.shown_remote(other, Some(server), Transport::Tcp)
            ),
            (server, other)
        );
        net.record_destination(server);
        assert_eq!(net.shown_remote(server, Some(client), Transport::Tcp), server);
    }

    #[test]
    fn a_port_of_the_machines_program_is_named_as_the_cause() {
        for (ip, is_the_cause) in [("0.0.0.0", true), ("127.42.0.7", false)] {
            let holder = UdpSocket::bind((ip, 0)).unwrap();
            let port = holder.local_addr().unwrap().port();
            let message = net(false).explain_conflict(([127, 42, 0, 7], port).into(), Transport::Udp);
            assert_eq!(message.is_some_and(|text| text.contains(&format!("UDP port {port} "))), is_the_cause);
        }
    }
}
