//! The columns that `kubectl get services` shows.

use jiff::Timestamp;
use serde_json::Value;

use super::spec::node_port;
use crate::replicas::columns::labels;
use crate::strategy::Column;
use crate::strategy::columns::{AGE, NAME, age, column, name, or, wide};
use crate::validation::view::{int, list, member, text, texts, walk};

/// The columns.
pub(super) const COLUMNS: &[Column] = &[
    NAME,
    column(
        "Type",
        "type determines how the Service is exposed. Defaults to ClusterIP. Valid options are ExternalName, ClusterIP, NodePort, and LoadBalancer.",
    ),
    column(
        "Cluster-IP",
        "clusterIP is the IP address of the service and is usually assigned randomly. Valid values are \"None\", empty string (\"\"), or a valid IP address.",
    ),
    column(
        "External-IP",
        "externalIPs is a list of IP addresses for which nodes in the cluster will also accept traffic for this service.",
    ),
    column("Port(s)", "The list of ports that are exposed by this service."),
    AGE,
    wide(
        "Selector",
        "Route service traffic to pods with label keys and values matching this selector. Ignored if type is ExternalName.",
    ),
];

/// The cells of one object.
pub(super) fn cells(object: &Value, now: Timestamp) -> Vec<Value> {
    let spec = member(object, "spec");
    vec![
        name(object),
        text(spec, "type").into(),
        or(texts(spec, "clusterIPs").next().unwrap_or_default(), "<none>"),
        external(object),
        or(&ports(spec), "<none>"),
        age(object, now),
        labels(spec, "selector"),
    ]
}

fn ports(spec: &Value) -> String {
    let ports = list(spec, "ports").iter().map(|port| {
        let number = int(port, "port").unwrap_or_default();
        let protocol = text(port, "protocol");
        match node_port(port) {
            0 => format!("{number}/{protocol}"),
            node => format!("{number}:{node}/{protocol}"),
        }
    });
    ports.collect::<Vec<_>>().join(",")
}

fn external(object: &Value) -> Value {
    let spec = member(object, "spec");
    let given = texts(spec, "externalIPs").collect::<Vec<_>>().join(",");
    match text(spec, "type") {
        "ClusterIP" | "NodePort" => or(&given, "<none>"),
        "ExternalName" => text(spec, "externalName").into(),
        "LoadBalancer" => {
            let points = list(walk(object, &["status", "loadBalancer"]), "ingress").iter();
            let mut all: Vec<&str> = points
                .map(|p| if text(p, "ip").is_empty() { text(p, "hostname") } else { text(p, "ip") })
                .collect();
            all.extend(texts(spec, "externalIPs"));
            or(&all.join(","), "<pending>")
        }
        _ => "<unknown>".into(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_type_shows_how_it_is_reached() {
        for (spec, expected) in [
            (
                json!({"type": "ClusterIP", "clusterIPs": ["10.43.0.5"], "selector": {"app": "web"},
                    "ports": [{"port": 80, "protocol": "TCP"}, {"port": 53, "protocol": "UDP"}]}),
                json!(["ClusterIP", "10.43.0.5", "<none>", "80/TCP,53/UDP", "app=web"]),
            ),
            (
                json!({"type": "NodePort", "clusterIPs": ["10.43.0.5"], "ports": [{"port": 80, "nodePort": 30080, "protocol": "TCP"}]}),
                json!(["NodePort", "10.43.0.5", "<none>", "80:30080/TCP", "<none>"]),
            ),
            (
                json!({"type": "ExternalName", "externalName": "a.b"}),
                json!(["ExternalName", "<none>", "a.b", "<none>", "<none>"]),
            ),
            (
                json!({"type": "LoadBalancer", "clusterIPs": ["10.43.0.5"]}),
                json!(["LoadBalancer", "10.43.0.5", "<pending>", "<none>", "<none>"]),
            ),
        ] {
            let mut cells = cells(&json!({"spec": spec}), Timestamp::UNIX_EPOCH);
            cells.remove(5);
            cells.remove(0);
            assert_eq!(Value::from(cells), expected, "{spec}");
        }
    }
}
