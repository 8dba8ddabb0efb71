//! Publishes what the endpoints of the node's pods follow from. It is the node's own state, never a status from the API.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use sampan_network::service::{NamedPort, PodSummary};

use super::slots::Inner;
use super::{Manager, Slot};
use crate::pod::spec::{self, Role};

impl Manager {
    /// Called under the pod's lock, so that an older state never replaces a newer one.
    pub(super) fn publish_summary(&self, slot: &Slot, inner: &Inner) {
        let status = if inner.state.gone { None } else { inner.reported.as_ref() };
        let mut summary = status.and_then(|status| summarize(&inner.pod, status));
        // The status of a pod that ends with the node is not updated, since the pod starts again with the node.
        if inner.state.halting.is_some()
            && let Some(summary) = &mut summary
        {
            summary.is_ready = false;
        }
        self.context.config.services.own_pods.send_if_modified(|pods| {
            if pods.get(&slot.uid).map(Arc::as_ref) == summary.as_ref() {
                return false;
            }
            match summary {
                Some(summary) => pods.insert(slot.uid.clone(), Arc::new(summary)),
                None => pods.remove(&slot.uid),
            };
            true
        });
    }
}

/// `None` if the pod has no address, or has ended.
fn summarize(pod: &Pod, status: &PodStatus) -> Option<PodSummary> {
    if spec::is_terminal(status.phase.as_deref().unwrap_or_default()) {
        return None;
    }
    let addresses = status.pod_ips.as_ref()?.iter().filter_map(|held| held.ip.parse().ok());
    let sidecars = spec::init_containers(pod).filter(|(role, _)| *role == Role::Sidecar);
    let serving = spec::main_containers(pod).chain(sidecars.map(|(_, container)| container));
    let ports = serving.flat_map(|container| container.ports.iter().flatten()).filter_map(|port| {
        Some(NamedPort {
            name: port.name.clone()?,
            protocol: port.protocol.clone(),
            number: port.container_port,
        })
    });
    let mut conditions = status.conditions.iter().flatten();
    Some(PodSummary {
        namespace: spec::namespace(pod).to_owned(),
        name: spec::name(pod).to_owned(),
        uid: spec::uid(pod).to_owned(),
        labels: pod.metadata.labels.clone().unwrap_or_default(),
        hostname: spec::spec(pod)?.hostname.clone(),
        subdomain: spec::spec(pod)?.subdomain.clone(),
        ports: ports.collect(),
        addresses: addresses.collect(),
        is_ready: conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True"),
        is_terminating: spec::is_deleted(pod),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_summary_follows_the_nodes_status_and_not_the_one_in_the_api() {
        let ports = |number: i32| json!([{"name": "web", "containerPort": number}, {"containerPort": 9}]);
        let pod: Pod = from_value(json!({
            "spec": {"containers": [{"name": "main", "ports": ports(1)}], "initContainers": [
                {"name": "init", "ports": ports(2)}, {"name": "sidecar", "restartPolicy": "Always", "ports": ports(3)},
            ]},
            "status": {"podIPs": [{"ip": "10.42.0.9"}], "conditions": [{"type": "Ready", "status": "True"}]},
        }))
        .unwrap();
        let with = |status| summarize(&pod, &from_value(status).unwrap());
        let summary = with(json!({"phase": "Running", "podIPs": [{"ip": "10.42.0.2"}]})).unwrap();
        assert_eq!((summary.addresses, summary.is_ready), (vec![[10, 42, 0, 2].into()], false));
        assert_eq!(summary.ports.iter().map(|port| port.number).collect::<Vec<_>>(), [1, 3]);
        assert_eq!(with(json!({"phase": "Pending"})), None);
        assert_eq!(with(json!({"phase": "Failed", "podIPs": [{"ip": "10.42.0.2"}]})), None);
    }
}
