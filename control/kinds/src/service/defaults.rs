//! Defaults of services.

use sampan_api::defaults::fill::{self, Object, child, each, made, text};
use serde_json::Value;

use super::spec::{externally_accessible, has_cluster_ip};

/// How long a client stays with its endpoint, in seconds: three hours.
const AFFINITY: i32 = 10_800;

/// Sets the defaults.
pub(crate) fn apply(object: &mut Object) {
    let Some(spec) = made(object, "spec") else { return };
    fill::zero(spec, "sessionAffinity", "None");
    match text(spec, "sessionAffinity") {
        "None" => drop(spec.remove("sessionAffinityConfig")),
        "ClientIP" => {
            let config = made(spec, "sessionAffinityConfig").and_then(|config| made(config, "clientIP"));
            if let Some(config) = config {
                fill::absent(config, "timeoutSeconds", AFFINITY);
            }
        }
        _ => {}
    }
    fill::zero(spec, "type", "ClusterIP");
    for port in each(spec, "ports") {
        fill::zero(port, "protocol", "TCP");
        if let Some(number) = port.get("port").cloned() {
            fill::zero(port, "targetPort", number);
        }
    }
    let view = Value::Object(spec.clone());
    if externally_accessible(&view) {
        fill::zero(spec, "externalTrafficPolicy", "Cluster");
    }
    if has_cluster_ip(&view) {
        fill::absent(spec, "internalTrafficPolicy", "Cluster");
    }
    if text(spec, "type") == "LoadBalancer" {
        fill::absent(spec, "allocateLoadBalancerNodePorts", true);
        let ingress = child(object, "status").and_then(|status| child(status, "loadBalancer"));
        for point in ingress.into_iter().flat_map(|balancer| each(balancer, "ingress")) {
            if !text(point, "ip").is_empty() {
                fill::absent(point, "ipMode", "VIP");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_type_gets_what_it_needs() {
        let completed = |spec: Value| {
            let mut object = json!({"spec": spec});
            apply(object.as_object_mut().unwrap());
            object["spec"].take()
        };
        assert_eq!(
            completed(json!({"ports": [{"port": 80}, {"port": 53, "protocol": "UDP", "targetPort": "dns"}]})),
            json!({"type": "ClusterIP", "sessionAffinity": "None", "internalTrafficPolicy": "Cluster", "ports": [
                {"port": 80, "protocol": "TCP", "targetPort": 80}, {"port": 53, "protocol": "UDP", "targetPort": "dns"}]})
        );
        assert_eq!(completed(json!({"type": "NodePort"}))["externalTrafficPolicy"], "Cluster");
        assert_eq!(completed(json!({"type": "LoadBalancer"}))["allocateLoadBalancerNodePorts"], true);
        let external = completed(json!({"type": "ExternalName", "externalName": "a.b"}));
        assert_eq!(
            external,
            json!({"type": "ExternalName", "externalName": "a.b", "sessionAffinity": "None"})
        );
        assert_eq!(
            completed(json!({"sessionAffinity": "ClientIP"}))["sessionAffinityConfig"],
            json!({"clientIP": {"timeoutSeconds": 10800}})
        );
    }
}
