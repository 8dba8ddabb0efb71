//! The local networks of this machine, and broadcasts on them. Traffic to an address of these networks passes no router, so
//! it costs nothing on a metered uplink.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};

use ipnet::IpNet;
use nix::ifaddrs::InterfaceAddress;
use nix::net::if_::{InterfaceFlags, if_nametoindex};
use socket2::{Domain, Socket, Type};
use tokio::net::UdpSocket;

use crate::node_address::is_internal;

/// The IPv6 group of all machines on a link.
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// What a node knows about another node of its site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// It sends its notes over a direct connection, from this address.
    Heard(IpAddr),
    /// It should be heard and is not, and no server knows better.
    Silent,
    /// Only the servers know its state: it is outside the LAN, behind a firewall, a server, or of an older version.
    Unknown,
}

/// The networks of this machine's interfaces at one moment, each with the index of its interface.
#[derive(Clone, Debug, Default)]
pub struct Lan(Vec<(u32, IpNet)>);

impl Lan {
    /// The networks in which other machines reach a socket that is bound to `bound`.
    pub fn of_socket(bound: IpAddr) -> Self {
        if bound.is_loopback() {
            return Self(IpNet::new(bound, 8).into_iter().map(|network| (0, network)).collect());
        }
        let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
        let mut networks: Vec<_> = interfaces.filter_map(|interface| network_of(&interface)).collect();
        networks.retain(|(_, network)| bound.is_unspecified() || network.addr() == bound);
        Self(networks)
    }

    /// Whether an address is reached without a router.
    pub fn contains(&self, address: IpAddr) -> bool {
        match address.to_canonical() {
            IpAddr::V6(address) if address.is_unicast_link_local() => !self.0.is_empty(),
            address => self.0.iter().any(|(_, network)| network.contains(&address)),
        }
    }

    /// The destinations that reach all machines of these networks.
    fn broadcasts(&self, port: u16) -> BTreeSet<SocketAddr> {
        let destination = |(interface, network): &(u32, IpNet)| match network {
            IpNet::V4(network) => SocketAddr::from((network.broadcast(), port)),
            IpNet::V6(_) => SocketAddrV6::new(ALL_NODES, port, 0, *interface).into(),
        };
        self.0.iter().map(destination).collect()
    }
}

fn network_of(interface: &InterfaceAddress) -> Option<(u32, IpNet)> {
    let (address, mask) = (interface.address?, interface.netmask?);
    let network = match address.as_sockaddr_in() {
        Some(address) => IpNet::with_netmask(address.ip().into(), mask.as_sockaddr_in()?.ip().into()),
        None => {
            IpNet::with_netmask(address.as_sockaddr_in6()?.ip().into(), mask.as_sockaddr_in6()?.ip().into())
        }
    };
    let network =
        network.ok().filter(|network| is_lan(&interface.interface_name, interface.flags, *network))?;
    // An address may have a label, such as `eth0:1`, in place of its interface's name.
    let name = interface.interface_name.split(':').next()?;
    Some((if_nametoindex(name).ok()?, network))
}

/// Whether an interface's address belongs to a LAN. Modems and tunnels have networks too, but all their traffic is uplink.
fn is_lan(interface: &str, flags: InterfaceFlags, network: IpNet) -> bool {
    let is_link_local = matches!(network.addr(), IpAddr::V6(address) if address.is_unicast_link_local());
    flags.contains(InterfaceFlags::IFF_RUNNING | InterfaceFlags::IFF_BROADCAST)
        && !flags.intersects(InterfaceFlags::IFF_POINTOPOINT | InterfaceFlags::IFF_NOARP)
        && network.prefix_len() < network.max_prefix_len()
        && !is_link_local
        && !is_internal(interface)
}

/// Sends and receives broadcasts at one UDP port, in both address families. Several processes can share the port.
#[derive(Debug)]
pub struct Broadcasts {
    port: u16,
    ipv4: UdpSocket,
    /// `None` on a machine without IPv6.
    ipv6: Option<UdpSocket>,
}

impl Broadcasts {
    /// Opens the port. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// When another program has the port for itself.
    pub fn bind(port: u16) -> io::Result<Self> {
        let ipv4 = bind((Ipv4Addr::UNSPECIFIED, port).into())?;
        Ok(Self { port, ipv4, ipv6: bind((Ipv6Addr::UNSPECIFIED, port).into()).ok() })
    }

    /// Sends a datagram to all machines of the networks.
    pub async fn send(&self, lan: &Lan, datagram: &[u8]) {
        for destination in lan.broadcasts(self.port) {
            let socket = if destination.is_ipv4() { Some(&self.ipv4) } else { self.ipv6.as_ref() };
            if let Some(socket) = socket
                && let Err(error) = socket.send_to(datagram, destination).await
            {
                tracing::debug!(%destination, %error, "failed to send a broadcast");
            }
        }
    }

    /// Receives the next datagram; returns its length and its sender. Cancellation-safe.
    ///
    /// # Errors
    /// When a socket fails.
    pub async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        loop {
            let socket = match &self.ipv6 {
                Some(ipv6) => tokio::select! {
                    ready = self.ipv4.readable() => ready.map(|()| &self.ipv4)?,
                    ready = ipv6.readable() => ready.map(|()| ipv6)?,
                },
                None => return self.ipv4.recv_from(buffer).await,
            };
            match socket.try_recv_from(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                received => return received,
            }
        }
    }
}

fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
    socket.set_reuse_address(true)?;
    if address.is_ipv4() {
        socket.set_broadcast(true)?;
    } else {
        socket.set_only_v6(true)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    UdpSocket::from_std(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modems_tunnels_and_containers_are_no_lan() {
        let ethernet = InterfaceFlags::IFF_RUNNING | InterfaceFlags::IFF_BROADCAST;
        let modem = InterfaceFlags::IFF_RUNNING | InterfaceFlags::IFF_POINTOPOINT;
        for (interface, flags, network, expected) in [
            ("eth0", ethernet, "192.0.2.7/24", true),
            ("eth0", ethernet, "2001:db8::7/64", true),
            ("eth0", ethernet, "192.0.2.7/32", false),
            ("eth0", ethernet, "fe80::7/64", false),
            ("eth0", InterfaceFlags::IFF_BROADCAST, "192.0.2.7/24", false),
            ("ppp0", modem, "10.64.0.7/8", false),
            ("wwan0", ethernet | InterfaceFlags::IFF_NOARP, "10.64.0.7/8", false),
            ("docker0", ethernet, "172.17.0.1/16", false),
        ] {
            assert_eq!(is_lan(interface, flags, network.parse().unwrap()), expected, "{interface} {network}");
        }
    }

    #[test]
    fn each_network_gets_one_broadcast() {
        let networks = ["192.0.2.7/24", "192.0.2.8/24", "2001:db8::7/64", "fd00::7/64"];
        let lan = Lan(networks.map(|network| (3, network.parse().unwrap())).into());
        let destinations: Vec<String> = lan.broadcasts(9).iter().map(ToString::to_string).collect();
        assert_eq!(destinations, ["192.0.2.255:9", "[ff02::1%3]:9"]);
        assert!(lan.contains("::ffff:192.0.2.9".parse().unwrap()));
        assert!(!lan.contains("192.0.3.9".parse().unwrap()));
    }
}
