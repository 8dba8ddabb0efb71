//! Predicates on a service's spec that defaulting, validation and allocation share.

use serde_json::Value;

use crate::validation::view::{flag, int, list, text, texts};

/// The cluster IP of a headless service, whose name resolves to its endpoints.
pub(super) const NONE: &str = "None";

/// Whether the type is one with an address in the cluster, or `None` instead of one.
pub(super) fn has_cluster_ip(spec: &Value) -> bool {
    matches!(text(spec, "type"), "ClusterIP" | "NodePort" | "LoadBalancer")
}

/// Whether it is a name for its endpoints, without an address of its own.
pub(super) fn is_headless(spec: &Value) -> bool {
    texts(spec, "clusterIPs").eq([NONE])
}

/// Whether each of its ports is opened on every node.
pub(super) fn needs_node_ports(spec: &Value) -> bool {
    match text(spec, "type") {
        "NodePort" => true,
        "LoadBalancer" => flag(spec, "allocateLoadBalancerNodePorts") != Some(false),
        _ => false,
    }
}

/// Whether a load balancer asks each node if it has endpoints.
pub(super) fn needs_health_port(spec: &Value) -> bool {
    text(spec, "type") == "LoadBalancer" && text(spec, "externalTrafficPolicy") == "Local"
}

/// Whether it is reached from outside the cluster.
pub(super) fn externally_accessible(spec: &Value) -> bool {
    match text(spec, "type") {
        "NodePort" | "LoadBalancer" => true,
        "ClusterIP" => !list(spec, "externalIPs").is_empty(),
        _ => false,
    }
}

/// The number of the node's port behind one of its ports; 0 for none.
pub(super) fn node_port(port: &Value) -> i64 {
    int(port, "nodePort").unwrap_or_default()
}
