//! The addresses by which other machines reach this node.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use nix::net::if_::InterfaceFlags;
use sampan_resources::ports::has_only_localhost;

use crate::Family;

/// The beginnings of the names of interfaces that lead to this machine's own containers and virtual machines.
const INTERNAL: [&str; 7] = ["sampan", "veth", "cni", "docker", "podman", "virbr", "lxc"];

/// The source address that the kernel would choose for a connection to the outside, IPv4 if it can. Without a default
/// route it is the first IPv4 address of a connected interface, and without a network the loopback address.
pub fn primary() -> IpAddr {
    let routed = of_family(Family::V4).or_else(|| of_family(Family::V6));
    routed.or_else(of_local_network).unwrap_or(Ipv4Addr::LOCALHOST.into())
}

fn of_local_network() -> Option<IpAddr> {
    nix::ifaddrs::getifaddrs().ok()?.find_map(|one| {
        let address = one.address?.as_sockaddr_in()?.ip();
        leads_to_other_machines(&one.interface_name, one.flags, address).then_some(address.into())
    })
}

/// Whether other machines may reach an address. For an address with a label, `interface` is that label.
fn leads_to_other_machines(interface: &str, flags: InterfaceFlags, address: Ipv4Addr) -> bool {
    flags.contains(InterfaceFlags::IFF_RUNNING)
        && !flags.contains(InterfaceFlags::IFF_LOOPBACK)
        && !address.is_link_local()
        && !is_internal(interface)
}

/// Whether an interface leads to this machine's own containers or virtual machines.
pub(crate) fn is_internal(interface: &str) -> bool {
    INTERNAL.iter().any(|prefix| interface.starts_with(prefix))
}

/// The kernel's choice in one family; `None` without a default route. No packet is sent.
pub fn of_family(family: Family) -> Option<IpAddr> {
    if has_only_localhost() {
        return (family == Family::V4).then_some(Ipv4Addr::LOCALHOST.into());
    }
    // Documentation addresses (RFC 5737, RFC 3849): only the kernel's choice of the source matters.
    let outside: IpAddr = match family {
        Family::V4 => Ipv4Addr::new(192, 0, 2, 1).into(),
        Family::V6 => Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into(),
    };
    let socket = UdpSocket::bind((family.unspecified(), 0)).ok()?;
    socket.connect((outside, 9)).ok()?;
    let address = socket.local_addr().ok()?.ip();
    // A machine with an IPv6 router but no address would use a link-local one, or one of a range that is local here.
    let is_internal =
        matches!(address, IpAddr::V6(ip) if ip.is_unicast_link_local() || interface_of(address)? == "lo");
    (!address.is_unspecified() && !is_internal).then_some(address)
}

/// The name of the interface that has an address.
pub(crate) fn interface_of(address: IpAddr) -> Option<String> {
    nix::ifaddrs::getifaddrs().ok()?.find_map(|one| {
        let own = one.address?;
        let own = own
            .as_sockaddr_in()
            .map(|own| IpAddr::V4(own.ip()))
            .or_else(|| Some(own.as_sockaddr_in6()?.ip().into()))?;
        (own == address).then_some(one.interface_name)
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_node_has_an_address_of_its_own() {
        let address = super::primary();
        assert!(!address.is_unspecified());
        assert!(std::net::UdpSocket::bind((address, 0)).is_ok(), "{address} is not ours");
    }

    #[test]
    fn only_connected_interfaces_to_the_outside_replace_a_default_route() {
        use super::{InterfaceFlags as Flags, leads_to_other_machines};
        for (interface, flags, address, expected) in [
            ("eth0", Flags::IFF_RUNNING, "192.0.2.1", true),
            ("eth0", Flags::IFF_UP, "192.0.2.1", false),
            ("eth0", Flags::IFF_RUNNING, "169.254.0.1", false),
            ("lo", Flags::IFF_RUNNING | Flags::IFF_LOOPBACK, "192.0.2.1", false),
            ("sampan0", Flags::IFF_RUNNING, "10.42.0.1", false),
            ("docker0", Flags::IFF_RUNNING, "172.17.0.1", false),
        ] {
            let found = leads_to_other_machines(interface, flags, address.parse().unwrap());
            assert_eq!(found, expected, "{interface} {address}");
        }
    }
}
