//! Finds a pod's owner, and who continues its work when it ends for good.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, ListParams};
use sampan_cri::{ContainerId, Owner, Succession};

use crate::context::Context;
use crate::pod::spec;

/// How long the end of a container waits for the API server.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The most pods that are inspected.
const MAX_PEERS: u32 = 64;
/// The label that a Deployment adds to its pods, and whose value it appends to the names of its ReplicaSets.
const TEMPLATE_HASH: &str = "pod-template-hash";
/// The labels in which the pods of one workload differ.
const OWN_LABELS: [&str; 6] = [
    TEMPLATE_HASH,
    "controller-revision-hash",
    "pod-template-generation",
    "statefulset.kubernetes.io/pod-name",
    "apps.kubernetes.io/pod-index",
    "batch.kubernetes.io/job-completion-index",
];
/// So many characters of an owner's name begin the names of its pods, however long it is.
const KEPT_PREFIX: usize = 50;

/// The controller of a pod. A node may not read ReplicaSets, so the pod's label tells whether its ReplicaSet belongs to
/// a Deployment.
pub(super) fn owner(pod: &Pod) -> Option<Owner> {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    let owner = owners.find(|owner| owner.controller == Some(true) && owner.kind != "Node")?;
    let hash = pod.metadata.labels.as_ref().and_then(|labels| labels.get(TEMPLATE_HASH));
    let deployment = hash.and_then(|hash| owner.name.strip_suffix(hash.as_str())?.strip_suffix('-'));
    Some(match deployment.filter(|_| owner.kind == "ReplicaSet") {
        Some(name) => Owner { kind: "Deployment".to_owned(), name: name.to_owned() },
        None => Owner { kind: owner.kind.clone(), name: owner.name.clone() },
    })
}

/// Tells the runtime that a container will not run again, if that matters to it.
pub async fn retire(context: &Context, pod: &Pod, id: &ContainerId) {
    let runtime = &context.config.runtime;
    if runtime.has_sessions(id) {
        let found = tokio::time::timeout(TIMEOUT, Box::pin(succession(context, pod))).await;
        runtime.retire_container(id, found.ok().and_then(Result::ok).unwrap_or(Succession::Unknown));
    }
}

async fn succession(context: &Context, pod: &Pod) -> kube::Result<Succession> {
    let (client, node) = (&context.config.client, &context.config.node_name);
    let selected = spec::spec(pod).and_then(|spec| spec.node_selector.as_ref());
    let others =
        ListParams::default().fields(&format!("metadata.name!={node}")).labels(&selector(selected)).limit(1);
    let others = Api::<Node>::all(client.clone()).list_metadata(&others).await?;
    if others.items.is_empty() && others.metadata.continue_.is_none_or(|token| token.is_empty()) {
        return Ok(Succession::ThisNode);
    }
    // Of other nodes' pods, a node may read this view alone.
    let kind = GroupVersionKind::gvk("sampan.dev", "v1", "PodAddress");
    let resource = ApiResource::from_gvk_with_plural(&kind, "podaddresses");
    let pods = Api::<DynamicObject>::namespaced_with(client.clone(), spec::namespace(pod), &resource);
    let alike = ListParams::default().labels(&selector(pod.metadata.labels.as_ref())).limit(MAX_PEERS);
    Ok(decide(pod, node, &pods.list(&alike).await?.items))
}

fn selector(labels: Option<&BTreeMap<String, String>>) -> String {
    let common = labels.into_iter().flatten().filter(|(key, _)| !OWN_LABELS.contains(&key.as_str()));
    common.map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

/// `alike`: the pods that have the same labels.
fn decide(pod: &Pod, node: &str, alike: &[DynamicObject]) -> Succession {
    let Some(owner) = owner(pod) else { return Succession::Unknown };
    let prefix: String = format!("{}-", owner.name).chars().take(KEPT_PREFIX).collect();
    let mut is_local = owner.kind == "DaemonSet";
    for other in alike {
        let name = other.metadata.name.as_deref().unwrap_or_default();
        if name == spec::name(pod)
            || !name.starts_with(&prefix)
            || other.metadata.deletion_timestamp.is_some()
        {
            continue;
        }
        let field =
            |pointer| other.data.pointer(pointer).and_then(|value| value.as_str()).unwrap_or_default();
        match (field("/spec/nodeName") == node, field("/status/phase")) {
            (false, "Running") => return Succession::Peers,
            (true, "Running" | "Pending") => is_local = true,
            _ => {}
        }
    }
    if is_local { Succession::ThisNode } else { Succession::Unknown }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(kind: &str, name: &str, hash: Option<&str>) -> Pod {
        let owner = json!({"apiVersion": "v1", "kind": kind, "name": name, "uid": "1", "controller": true});
        let labels = hash.map(|hash| json!({TEMPLATE_HASH: hash, "app": "a"}));
        let metadata = json!({"name": "alarm-own", "ownerReferences": [owner], "labels": labels});
        serde_json::from_value(json!({"metadata": metadata})).unwrap()
    }

    #[test]
    fn the_owner_is_the_controller_and_of_a_replica_set_its_deployment() {
        for (pod, expected) in [
            (pod("ReplicaSet", "alarm-5d8", Some("5d8")), Some("Deployment alarm")),
            (pod("ReplicaSet", "alarm-bcdfghjklm", None), Some("ReplicaSet alarm-bcdfghjklm")),
            (pod("DaemonSet", "alarm-5d8", Some("5d8")), Some("DaemonSet alarm-5d8")),
            (pod("Node", "a", None), None),
            (Pod::default(), None),
        ] {
            assert_eq!(
                owner(&pod).map(|owner| format!("{} {}", owner.kind, owner.name)).as_deref(),
                expected
            );
        }
        assert_eq!(selector(pod("ReplicaSet", "alarm-5d8", Some("5d8")).metadata.labels.as_ref()), "app=a");
    }

    #[test]
    fn only_running_pods_of_the_workload_on_other_nodes_are_peers() {
        let now = Some("2026-01-01T00:00:00Z");
        for (kind, (name, node, phase, deleted), expected) in [
            ("Job", ("alarm-1", "b", "Running", None), Succession::Peers),
            ("Job", ("alarm-1", "b", "Running", now), Succession::Unknown),
            ("Job", ("alarm-1", "b", "Pending", None), Succession::Unknown),
            ("Job", ("other-1", "b", "Running", None), Succession::Unknown),
            ("Job", ("alarm-own", "a", "Running", None), Succession::Unknown),
            ("Job", ("alarm-1", "a", "Pending", None), Succession::ThisNode),
            ("DaemonSet", ("alarm-1", "b", "Failed", None), Succession::ThisNode),
        ] {
            let metadata = json!({"name": name, "deletionTimestamp": deleted});
            let other = json!({"metadata": metadata, "spec": {"nodeName": node}, "status": {"phase": phase}});
            let alike = [serde_json::from_value(other).unwrap()];
            assert_eq!(decide(&pod(kind, "alarm", None), "a", &alike), expected, "{name} {node} {phase}");
        }
    }
}
