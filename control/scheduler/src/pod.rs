//! A pod that looks for a node, with what is computed once for all nodes.

use std::sync::Arc;

use sampan_client::CachedPod;
use sampan_client::pod::CachedSpec;

use crate::resources::{Amounts, pod_requests, pod_requests_for_scoring};

/// See the module.
#[derive(Clone, Debug)]
pub struct PodInfo {
    /// The pod.
    pub pod: Arc<CachedPod>,
    /// What it asks for.
    pub requests: Amounts,
    /// The same with defaults for containers without requests.
    pub scoring: Amounts,
    /// Ports of the node that it wants.
    pub ports: Vec<HostPort>,
}

impl PodInfo {
    /// Reads a pod.
    pub fn new(pod: Arc<CachedPod>) -> Self {
        Self {
            requests: pod_requests(&pod),
            scoring: pod_requests_for_scoring(&pod),
            ports: host_ports(&pod),
            pod,
        }
    }

    /// Its spec, if it has one (the API accepts none without).
    pub fn spec(&self) -> Option<&CachedSpec> {
        self.pod.spec.as_ref()
    }
}

/// A pod's priority; 0 where none is set.
pub fn priority(pod: &CachedPod) -> i32 {
    pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0)
}

/// A port of a node that a pod takes: protocol, address, port.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct HostPort {
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: String,
    /// The address bound; `0.0.0.0` is all.
    pub address: String,
    /// The port.
    pub port: i32,
}

impl HostPort {
    /// Whether two pods cannot have both.
    pub fn conflicts(&self, other: &Self) -> bool {
        self.port == other.port
            && self.protocol == other.protocol
            && (self.address == other.address || self.is_any() || other.is_any())
    }

    fn is_any(&self) -> bool {
        self.address == "0.0.0.0" || self.address == "::"
    }
}

/// Host ports that a pod asks for.
pub fn host_ports(pod: &CachedPod) -> Vec<HostPort> {
    let Some(spec) = &pod.spec else { return Vec::new() };
    let sidecars =
        spec.init_containers.iter().flatten().filter(|c| c.restart_policy.as_deref() == Some("Always"));
    spec.containers
        .iter()
        .chain(sidecars)
        .flat_map(|container| container.ports.iter().flatten())
        .filter_map(|port| {
            let host_port = port.host_port.filter(|p| *p > 0)?;
            Some(HostPort {
                protocol: port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
                address: port
                    .host_ip
                    .clone()
                    .filter(|ip| !ip.is_empty())
                    .unwrap_or_else(|| "0.0.0.0".to_owned()),
                port: host_port,
            })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_ports_conflict_by_protocol_and_address() {
        let port = |protocol: &str, address: &str| HostPort {
            protocol: protocol.into(),
            address: address.into(),
            port: 80,
        };
        let cases = [
            (port("TCP", "0.0.0.0"), port("TCP", "127.0.0.1"), true),
            (port("TCP", "10.0.0.1"), port("TCP", "127.0.0.1"), false),
            (port("TCP", "0.0.0.0"), port("UDP", "0.0.0.0"), false),
        ];
        for (a, b, expected) in cases {
            assert_eq!(a.conflicts(&b), expected, "{a:?} {b:?}");
        }
    }
}
