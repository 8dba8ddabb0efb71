//! The addresses by which other machines reach this node.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use crate::Family;

/// The source address that the kernel would choose for a connection to the outside, IPv4 if it can. A machine
/// without a default route has only its loopback address.
pub fn primary() -> IpAddr {
    of_family(Family::V4).or_else(|| of_family(Family::V6)).unwrap_or(Ipv4Addr::LOCALHOST.into())
}

/// The same in one family; `None` without a default route. No packet is sent.
pub fn of_family(family: Family) -> Option<IpAddr> {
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
}
