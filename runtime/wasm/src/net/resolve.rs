//! The network of a node without a cluster network: names from the host's
//! resolver, and access to all addresses but the node's loopback services.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use async_trait::async_trait;
use ipnet::{IpNet, Ipv4Net};
use sampan_cri::{DnsConfig, PodRef};

use super::{PodConnectivity, Transport};

/// Why a name did not resolve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    /// The string is not a valid name.
    #[error("not a host name")]
    Invalid,
    /// The name does not exist or has no address.
    #[error("no such name")]
    Unresolvable,
    /// No resolver answered.
    #[error("the resolver does not respond")]
    Temporary,
}

/// The node's own resolver and routes.
#[derive(Clone, Debug)]
pub struct HostNetwork {
    /// The ranges of pods and services.
    pub ranges: Vec<IpNet>,
}

impl Default for HostNetwork {
    /// Pods in x.42.0.0/16, services in x.43.0.0/16, where x is 10 or 127.
    fn default() -> Self {
        let range = |first, second| Ipv4Net::new_assert(Ipv4Addr::new(first, second, 0, 0), 16).into();
        Self { ranges: vec![range(10, 42), range(10, 43), range(127, 42), range(127, 43)] }
    }
}

#[async_trait]
impl PodConnectivity for HostNetwork {
    async fn resolve(&self, _: &PodRef, _: &DnsConfig, name: &str) -> Result<Vec<IpAddr>, ResolveError> {
        // RFC 6761: names under .invalid do not exist, and no resolver is queried for them.
        if name.trim_end_matches('.').ends_with(".invalid") {
            return Err(ResolveError::Unresolvable);
        }
        let found = tokio::net::lookup_host((name, 0)).await.map_err(|_| ResolveError::Unresolvable)?;
        let mut addresses: Vec<IpAddr> = Vec::new();
        for address in found.map(|address| address.ip().to_canonical()) {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        if addresses.is_empty() { Err(ResolveError::Unresolvable) } else { Ok(addresses) }
    }

    fn is_cluster(&self, address: IpAddr) -> bool {
        self.ranges.iter().any(|range| range.contains(&address.to_canonical()))
    }

    fn may_connect(&self, _: &PodRef, remote: SocketAddr, _: Transport) -> bool {
        !super::destination(remote).ip().is_loopback() || self.is_cluster(remote.ip())
    }

    fn may_accept(&self, _: &PodRef, _: SocketAddr, _: Transport, _: &[u16]) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_matched_by_prefix() {
        let network =
            HostNetwork { ranges: vec!["127.42.3.0/24".parse().unwrap(), "fd42::/56".parse().unwrap()] };
        for (address, within) in
            [("127.42.3.255", true), ("127.42.4.0", false), ("fd42::7", true), ("fd43::7", false)]
        {
            assert_eq!(network.is_cluster(address.parse().unwrap()), within, "{address}");
        }
    }
}
