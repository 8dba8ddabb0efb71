//! The names in a pod's `/etc/hosts`, which need no resolver.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use sampan_cri::SandboxConfig;

/// The names of a pod's addresses. The cluster's DNS has the full name only while the pod is ready.
pub(super) fn host_names(config: &SandboxConfig) -> Vec<String> {
    let mut names = vec![config.hostname.clone()];
    if !config.host_network
        && let Some(full_name) = &config.linux.full_name
    {
        names.push(full_name.clone());
        // With `setHostnameAsFQDN`, the host name is the full name.
        names.extend(config.hostname.split_once('.').map(|(short, _)| short.to_owned()));
    }
    names
}

/// The addresses of `name` (in lower case) from the pod's own names; empty if it has none.
pub(super) fn own_names(
    name: &str,
    host_names: &[String],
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
    let named = |names: &[String]| names.iter().any(|known| known.eq_ignore_ascii_case(name));
    if named(host_names) {
        return addresses.to_vec();
    }
    aliases.iter().filter(|(_, names)| named(names)).map(|(address, _)| *address).collect()
}
