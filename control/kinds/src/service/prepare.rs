//! What a client may leave out when it changes a service, and what no longer applies after a change of
//! its type.

use serde_json::{Value, json};

use super::spec::{externally_accessible, has_cluster_ip, needs_health_port, needs_node_ports, node_port};
use crate::validation::view::{int, list, member, remove, restore, set, text};

/// Prepares the spec for a creation.
pub(super) fn create(spec: &mut Value) {
    if list(spec, "clusterIPs").is_empty() && !text(spec, "clusterIP").is_empty() {
        let address = json!([text(spec, "clusterIP")]);
        set(spec, &["clusterIPs"], address);
    }
}

/// Prepares the spec for an update.
pub(super) fn update(spec: &mut Value, old: &Value) {
    drop_what_no_longer_applies(spec, old);
    keep_addresses(spec, old);
    keep_node_ports(spec, old);
    if needs_health_port(old) && needs_health_port(spec) && int(spec, "healthCheckNodePort").is_none() {
        restore(spec, old, "healthCheckNodePort");
    }
}

/// Removes what only the old type had, unless the client changed it: then it is kept.
fn drop_what_no_longer_applies(spec: &mut Value, old: &Value) {
    let unchanged = |spec: &Value, name: &str| member(spec, name) == member(old, name);
    if has_cluster_ip(old) && !has_cluster_ip(spec) {
        for name in ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy", "internalTrafficPolicy"] {
            if unchanged(spec, name) {
                remove(spec, name);
            }
        }
    }
    let opens = |spec: &Value| matches!(text(spec, "type"), "NodePort" | "LoadBalancer");
    let had: Vec<i64> = list(old, "ports").iter().map(node_port).collect();
    let adds_none = list(spec, "ports").iter().map(node_port).all(|port| port == 0 || had.contains(&port));
    if opens(old) && !opens(spec) && adds_none {
        for port in spec.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten() {
            remove(port, "nodePort");
        }
    }
    let balanced = |spec: &Value| text(spec, "type") == "LoadBalancer";
    for (applied, applies, name) in [
        (needs_health_port(old), needs_health_port(spec), "healthCheckNodePort"),
        (balanced(old), balanced(spec), "allocateLoadBalancerNodePorts"),
        (balanced(old), balanced(spec), "loadBalancerClass"),
        (externally_accessible(old), externally_accessible(spec), "externalTrafficPolicy"),
    ] {
        if applied && !applies && unchanged(spec, name) {
            remove(spec, name);
        }
    }
}

/// A client who knows only `clusterIP`, or neither, keeps the addresses that there are.
fn keep_addresses(spec: &mut Value, old: &Value) {
    if !has_cluster_ip(spec) {
        if list(spec, "clusterIPs").is_empty() && !text(spec, "clusterIP").is_empty() {
            let address = json!([text(spec, "clusterIP")]);
            set(spec, &["clusterIPs"], address);
        }
        return;
    }
    let (address, before) = (text(spec, "clusterIP").to_owned(), text(old, "clusterIP").to_owned());
    if has_cluster_ip(old) && address.is_empty() {
        restore(spec, old, "clusterIP");
        if list(spec, "clusterIPs").is_empty() {
            restore(spec, old, "clusterIPs");
        }
    } else if list(spec, "clusterIPs").is_empty() && address == before && has_cluster_ip(old) {
        restore(spec, old, "clusterIPs");
    } else if !address.is_empty()
        && (list(spec, "clusterIPs").is_empty()
            || address != before && member(spec, "clusterIPs") == member(old, "clusterIPs"))
    {
        set(spec, &["clusterIPs"], json!([address]));
    }
}

/// A port that names no port of the node keeps the one that it had, by its name.
fn keep_node_ports(spec: &mut Value, old: &Value) {
    if !needs_node_ports(old) || !needs_node_ports(spec) {
        return;
    }
    let given: Vec<i64> = list(spec, "ports").iter().map(node_port).collect();
    let mut used: Vec<i64> =
        list(old, "ports").iter().map(node_port).filter(|number| given.contains(number)).collect();
    for port in spec.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten() {
        let before = list(old, "ports").iter().find(|before| text(before, "name") == text(port, "name"));
        let number = before.map(node_port).unwrap_or_default();
        if node_port(port) == 0 && number != 0 && !used.contains(&number) {
            set(port, &["nodePort"], number.into());
            used.push(number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_allocated_need_not_be_repeated() {
        let old = json!({"type": "NodePort", "clusterIP": "10.43.0.5", "clusterIPs": ["10.43.0.5"],
            "ports": [{"name": "a", "port": 80, "nodePort": 30001}, {"name": "b", "port": 81, "nodePort": 30002}]});
        let mut spec =
            json!({"type": "NodePort", "ports": [{"name": "b", "port": 90}, {"name": "c", "port": 91}]});
        update(&mut spec, &old);
        assert_eq!(spec["clusterIPs"], json!(["10.43.0.5"]));
        assert_eq!(
            spec["ports"],
            json!([{"name": "b", "port": 90, "nodePort": 30002}, {"name": "c", "port": 91}])
        );
    }

    #[test]
    fn a_change_of_type_drops_what_the_new_one_has_not() {
        let old = json!({"type": "NodePort", "clusterIP": "10.43.0.5", "clusterIPs": ["10.43.0.5"],
            "externalTrafficPolicy": "Cluster", "ipFamilies": ["IPv4"], "ipFamilyPolicy": "SingleStack",
            "ports": [{"port": 80, "nodePort": 30001}]});
        let mut spec = old.clone();
        spec["type"] = json!("ClusterIP");
        update(&mut spec, &old);
        assert_eq!(spec["ports"], json!([{"port": 80}]));
        assert!(spec.get("externalTrafficPolicy").is_none());
        assert_eq!(spec["clusterIP"], "10.43.0.5");
        let mut spec = old.clone();
        spec["type"] = json!("ExternalName");
        update(&mut spec, &old);
        assert_eq!(spec, json!({"type": "ExternalName", "ports": [{"port": 80}]}));
    }
}
