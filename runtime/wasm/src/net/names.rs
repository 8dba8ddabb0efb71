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
        let has_ipv4 = addresses.iter().any(IpAddr::is_ipv4);
        let has_ipv6 = addresses.iter().any(IpAddr::is_ipv6);
        let mut loopback = Vec::new();
        if has_ipv4 || !has_ipv6 {
            loopback.push(IpAddr::V4(Ipv4Addr::LOCALHOST));
        }
        if has_ipv6 {
            loopback.push(IpAddr::V6(Ipv6Addr::LOCALHOST));
        }
        return loopback;
    }
    if name.eq_ignore_ascii_case(hostname) {
        return addresses.to_vec();
    }
    let named = |names: &Vec<String>| names.iter().any(|alias| alias.eq_ignore_ascii_case(name));
    aliases.iter().filter(|(_, names)| named(names)).map(|(address, _)| *address).collect()
}
