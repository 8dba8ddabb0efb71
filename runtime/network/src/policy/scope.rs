//! Which pods of other nodes can matter to the cluster's policies. Pure.
//!
//! A pod that no policy selects and no rule names is treated like any address outside the cluster, so a node need not know
//! it. That does not hold for egress rules: a port's name needs the destination's pod, whatever its labels.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::json;

/// The longest value of the parameter, in bytes; it is part of a URL.
const LONGEST: usize = 2048;

/// The API's parameter `sampanPods` for these policies; `None` if all pods matter.
pub(super) fn pods(policies: &[Arc<NetworkPolicy>]) -> Option<String> {
    let mut terms = BTreeSet::new();
    let mut add = |namespace: &str, labels: Option<&LabelSelector>| {
        terms.insert(json!([namespace, labels.cloned().unwrap_or_default()]).to_string());
    };
    for policy in policies {
        let spec = policy.spec.as_ref()?;
        if spec.policy_types.iter().flatten().any(|kind| kind == "Egress") {
            return None;
        }
        let own = policy.metadata.namespace.as_deref().unwrap_or_default();
        add(own, spec.pod_selector.as_ref());
        let peers = spec.ingress.iter().flatten().flat_map(|rule| rule.from.iter().flatten());
        for peer in peers.filter(|peer| peer.ip_block.is_none()) {
            add(if peer.namespace_selector.is_some() { "" } else { own }, peer.pod_selector.as_ref());
        }
    }
    let text = format!("[{}]", Vec::from_iter(terms).join(","));
    (text.len() <= LONGEST).then_some(text)
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn selected_pods_and_peers_matter_and_with_egress_rules_all() {
        let of = |spec: Value| {
            let policy = json!({"metadata": {"namespace": "a"}, "spec": spec});
            let text = pods(&[Arc::new(serde_json::from_value(policy).unwrap())])?;
            serde_json::from_str::<Value>(&text).ok()
        };
        let app = |name: &str| json!({"matchLabels": {"app": name}});
        let from = json!([
            {"podSelector": app("web")},
            {"namespaceSelector": {}, "podSelector": app("probe")},
            {"ipBlock": {"cidr": "10.0.0.0/8"}},
        ]);
        assert_eq!(
            of(json!({"podSelector": app("db"), "policyTypes": ["Ingress"], "ingress": [{"from": from}]})),
            Some(json!([["", app("probe")], ["a", app("db")], ["a", app("web")]]))
        );
        assert_eq!(of(json!({"podSelector": {}, "policyTypes": ["Ingress"]})), Some(json!([["a", {}]])));
        assert_eq!(of(json!({"podSelector": app("db"), "policyTypes": ["Ingress", "Egress"]})), None);
    }
}
