//! The objects that an update removes and that have what its new ones need, such as the host port of a renamed workload.
//! These go at the switch, and all others only after the trial. Pure.

use std::collections::BTreeSet;

use serde_json::Value;

use super::touched::{by_identity, identity};
use crate::model::package::Rendering;
use crate::model::workloads::{items, pod_specs, text};

/// What only one object can have at a time, each as a string.
pub(crate) fn exclusive(object: &Value) -> BTreeSet<String> {
    if (text(object, "/apiVersion"), text(object, "/kind")) == ("v1", "Service") {
        return of_service(object);
    }
    let mut specs = Vec::new();
    pod_specs(object, &mut specs);
    let mut found = BTreeSet::new();
    for spec in specs {
        let has_host_network = spec.get("hostNetwork") == Some(&Value::Bool(true));
        if has_host_network {
            // Its programs need not declare their ports.
            found.insert("the host's network".to_owned());
        }
        for container in items(spec, "/containers").iter().chain(items(spec, "/initContainers")) {
            let field = if has_host_network { "containerPort" } else { "hostPort" };
            found.extend(items(container, "/ports").iter().filter_map(|port| host_port(port, field)));
            let limits = container.pointer("/resources/limits").and_then(Value::as_object);
            let devices =
                limits.into_iter().flatten().map(|(name, _)| name).filter(|name| name.contains('/'));
            found.extend(devices.map(|name| format!("device {name}")));
        }
    }
    found
}

fn of_service(service: &Value) -> BTreeSet<String> {
    let ports = items(service, "/spec/ports").iter();
    let node_ports = ports.clone().filter_map(|port| number(port, "nodePort"));
    let mut found: BTreeSet<String> = node_ports.map(|number| format!("node port {number}")).collect();
    if text(service, "/spec/type") == "LoadBalancer" {
        found.extend(ports.filter_map(|port| host_port(port, "port")));
    }
    let address = text(service, "/spec/clusterIP");
    if !matches!(address, "" | "None") {
        found.insert(format!("address {address}"));
    }
    found
}

fn number(port: &Value, field: &str) -> Option<u64> {
    port.get(field)?.as_u64().filter(|number| *number != 0)
}

fn host_port(port: &Value, field: &str) -> Option<String> {
    let protocol = port.get("protocol").and_then(Value::as_str).unwrap_or("TCP");
    Some(format!("host port {}/{protocol}", number(port, field)?))
}

/// The objects of `previous` that must go before those of `version` can work.
pub(crate) fn displaced<'a>(version: &Rendering, previous: &'a Rendering) -> Vec<&'a Value> {
    let (earlier, kept) = (by_identity(previous), by_identity(version));
    let mut needed = BTreeSet::new();
    for object in &version.objects {
        let held = earlier.get(&identity(object)).copied().map(exclusive).unwrap_or_default();
        needed.extend(exclusive(object).difference(&held).cloned());
    }
    let is_displaced =
        |before: &&Value| !kept.contains_key(&identity(before)) && !exclusive(before).is_disjoint(&needed);
    previous.objects.iter().filter(is_displaced).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_removed_object_with_what_a_new_one_needs_is_displaced() {
        let pod = |name: &str, port: u16| {
            let containers = json!([{"ports": [{"containerPort": 80, "hostPort": port}]}]);
            json!({"kind": "Pod", "metadata": {"name": name}, "spec": {"containers": containers}})
        };
        let service = |name: &str, port: u16| json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": {"ports": [{"nodePort": port}]}});
        for (before, after, count) in [
            (pod("old", 80), pod("new", 80), 1),
            (pod("old", 80), pod("new", 81), 0),
            (pod("old", 0), pod("new", 0), 0),
            (pod("old", 80), pod("old", 80), 0),
            (service("old", 30080), service("new", 30080), 1),
            (service("old", 30080), service("new", 30081), 0),
        ] {
            let [mut previous, mut version] = [Rendering::default(), Rendering::default()];
            previous.objects.push(before);
            version.objects.push(after);
            assert_eq!(displaced(&version, &previous).len(), count, "{:?}", version.objects);
        }
    }
}
