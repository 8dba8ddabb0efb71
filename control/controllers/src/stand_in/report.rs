//! What a node tells the servers about a workload for which it has acted alone.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::workload::Share;

/// The conditions of a pod that its node sets. Others, such as readiness gates, may have changed at the servers.
const NODE_CONDITIONS: [&str; 7] = [
    "PodReadyToStartContainers",
    "Initialized",
    "ContainersReady",
    "Ready",
    "PodResizePending",
    "PodResizeInProgress",
    sampan_api::next_images::CONDITION,
];

/// See the module. The servers take identities and statuses from it, but never the spec of a pod or a Job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// The share as the node has carried it on.
    pub(super) share: Share,
    /// The workload's pods on the node, without their specs.
    pub(super) pods: Vec<Pod>,
    /// The UIDs of the node's other pods in the namespace. A Job may have come to the node without its share.
    pub(super) others: BTreeSet<String>,
}

impl Report {
    /// The report on a share, given the node's pods in the workload's namespace.
    pub fn new(share: Share, pods: &[Pod]) -> Self {
        let (own, others): (Vec<&Pod>, Vec<&Pod>) =
            pods.iter().partition(|pod| share.workload.controls(&pod.metadata));
        let without_spec =
            |pod: &Pod| Pod { metadata: pod.metadata.clone(), spec: None, status: pod.status.clone() };
        Self {
            pods: own.into_iter().map(without_spec).collect(),
            others: others.into_iter().filter_map(|pod| pod.metadata.uid.clone()).collect(),
            share,
        }
    }

    /// Whether the node has the pod with this UID.
    pub(super) fn has(&self, uid: Option<&String>) -> bool {
        self.pods.iter().any(|pod| pod.metadata.uid.as_ref() == uid)
            || uid.is_some_and(|uid| self.others.contains(uid))
    }
}

/// The strategic merge patch that gives the servers' copy of a pod the status that it has on its node.
pub fn status_patch(pod: &Pod) -> Value {
    let mut status = pod.status.clone().unwrap_or_default();
    let is_own = |kind: &str, reason: Option<&str>| {
        NODE_CONDITIONS.contains(&kind)
            || sampan_api::problems::CONDITIONS.contains(&kind)
            || (kind == "DisruptionTarget" && reason == Some("TerminationByKubelet"))
    };
    let mut conditions = Vec::new();
    for one in status.conditions.take().unwrap_or_default() {
        if is_own(&one.type_, one.reason.as_deref()) {
            // A null removes the cause that the servers have given while the node was silent.
            conditions.push(json!({
                "type": one.type_, "status": one.status, "reason": one.reason, "message": one.message,
                "lastTransitionTime": one.last_transition_time, "observedGeneration": one.observed_generation,
            }));
        }
    }
    // A problem may have ended while the node had no server.
    for kind in sampan_api::problems::CONDITIONS {
        if conditions.iter().all(|condition| condition.get("type").and_then(Value::as_str) != Some(kind)) {
            conditions.push(json!({"$patch": "delete", "type": kind}));
        }
    }
    let mut status = json!(status);
    if let Some(members) = status.as_object_mut() {
        members.insert("conditions".to_owned(), conditions.into());
        // Addresses are merged by their values, so the old ones would stay.
        for field in ["podIPs", "hostIPs"] {
            if let Some(Value::Array(addresses)) = members.get_mut(field) {
                addresses.insert(0, json!({"$patch": "replace"}));
            }
        }
    }
    json!({"metadata": {"uid": pod.metadata.uid}, "status": status})
}
