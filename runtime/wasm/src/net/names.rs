//! The names in a pod's `/etc/hosts`, which need no resolver.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The addresses of `name` (in lower case) from the pod's own names; empty if it has none.
pub(super) fn own_names(
    name: &str,
    hostname: &str,
    addresses: &[IpAddr],
    aliases: &[(IpAddr, Vec<String>)],
) -> Vec<IpAddr> {
    if name == "localhost" {
        let ipv6 = addresses.iter().any(IpAddr::is_ipv6).then_some(IpAddr::V6(Ipv6Addr::LOCALHOST));
        let ipv4 = (ipv6.is_none() || addresses.iter().any(IpAddr::is_ipv4))
            .then_some(IpAddr::V4(Ipv4Addr::LOCALHOST));
        return ipv4.into_iter().chain(ipv6).collect();
    }
    if name.eq_ignore_ascii_case(hostname) {
        return addresses.to_vec();
    }
    let named = |names: &Vec<String>| names.iter().any(|alias| alias.eq_ignore_ascii_case(name));
    aliases.iter().filter(|(_, names)| named(names)).map(|(address, _)| *address).collect()
}
