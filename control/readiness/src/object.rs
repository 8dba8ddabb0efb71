//! The readiness of any object: a rule for each kind that has one, and kstatus' conventions for all others.

use sampan_api::phases::ReleasePhase;
use serde_json::Value;

use crate::Readiness::{self, Failed, InProgress, Ready};
use crate::fields::{condition, condition_with, explain, group_kind, is, is_deleted, number, text};
use crate::pod::pod_readiness;
use crate::workload::{job, workload};

pub(crate) const NOT_OBSERVED: &str = "its controller has not seen the change";
/// The annotations of a claim whose volume is being provisioned.
const PROVISIONING: [&str; 2] = [
    "/metadata/annotations/volume.kubernetes.io~1selected-node",
    "/metadata/annotations/volume.kubernetes.io~1storage-provisioner",
];

/// The readiness of a live object, which must have its `apiVersion` and `kind`.
///
/// `pods` are those that [`crate::pod_selector`] selects; those that the object does not own ([`crate::owns`]) are ignored.
/// Without pods, the object's status alone decides: then a crash is only [`Readiness::InProgress`], and is not named.
///
/// A Release is judged by its condition like any other object. So a bundle that contains its own Release must not wait
/// for that one.
pub fn readiness(object: &Value, pods: &[Value]) -> Readiness {
    if is_deleted(object) && !deletes_itself(object) {
        return InProgress("it is being deleted".to_owned());
    }
    match group_kind(object) {
        ("", "Pod") => pod_readiness(object),
        ("apps", "Deployment" | "StatefulSet" | "DaemonSet" | "ReplicaSet")
        | ("", "ReplicationController") => workload(object, pods),
        ("batch", "Job") => job(object, pods),
        ("", "Node") => node_readiness(object),
        ("", "PersistentVolumeClaim") => claim(object),
        ("", "PersistentVolume") if text(object, "/status/phase") == "Failed" => {
            Failed(explain(object.get("status").unwrap_or(&Value::Null), "the volume has failed"))
        }
        ("apiextensions.k8s.io", "CustomResourceDefinition") => definition(object),
        ("sampan.dev", "Release") => release(object),
        ("sampan.dev", "Plan") => plan(object),
        _ => by_convention(object),
    }
}

/// Whether this is a complete Job with a time to live. Its deletion, which lasts until its pods are gone, is no fault.
fn deletes_itself(object: &Value) -> bool {
    let has_ttl = object.pointer("/spec/ttlSecondsAfterFinished").is_some_and(Value::is_number);
    group_kind(object) == ("batch", "Job") && has_ttl && is(object, "Complete")
}

/// The readiness of a node, of which only the status is read.
pub fn node_readiness(node: &Value) -> Readiness {
    match condition(node, "Ready") {
        _ if is(node, "Ready") => Ready,
        Some(ready) => InProgress(explain(ready, "it is not ready")),
        None => InProgress("it has not reported yet".to_owned()),
    }
}

/// A pending claim for which nothing is being provisioned may wait for its first consumer, so it is ready. If a pod needs
/// it, that pod is what is not ready.
fn claim(object: &Value) -> Readiness {
    match text(object, "/status/phase") {
        "Bound" => Ready,
        "Lost" => Failed("its volume is lost".to_owned()),
        _ if PROVISIONING.iter().any(|annotation| object.pointer(annotation).is_some()) => {
            InProgress("its volume is being provisioned".to_owned())
        }
        _ => Ready,
    }
}

fn definition(object: &Value) -> Readiness {
    match condition_with(object, "NamesAccepted", "False") {
        Some(refusal) => Failed(explain(refusal, "its names are not accepted")),
        None if is(object, "Established") => Ready,
        None => InProgress("it is not established".to_owned()),
    }
}

fn release(object: &Value) -> Readiness {
    let Some(ready) = condition(object, "Ready").filter(|_| !is_unseen(object)) else {
        return InProgress(NOT_OBSERVED.to_owned());
    };
    let phase: ReleasePhase = text(ready, "/reason").parse().unwrap_or_default();
    if is(object, "Ready") {
        Ready
    } else if phase.is_stuck() {
        Failed(explain(ready, ""))
    } else {
        InProgress(explain(ready, "it is not ready"))
    }
}

fn plan(object: &Value) -> Readiness {
    let status = object.get("status").unwrap_or(&Value::Null);
    if is_unseen(object) {
        InProgress(NOT_OBSERVED.to_owned())
    } else if is(object, "Complete") {
        Ready
    } else if is(object, "Failed") {
        Failed(explain(status, "it has failed"))
    } else {
        InProgress(explain(status, "it is not complete"))
    }
}

/// An object without these fields and conditions is ready as soon as it exists.
fn by_convention(object: &Value) -> Readiness {
    let ready = condition(object, "Ready");
    let is_stale = |ready: &Value| is_behind(ready.get("observedGeneration"), object);
    if is_unseen(object) || ready.is_some_and(is_stale) {
        InProgress(NOT_OBSERVED.to_owned())
    } else if let Some(stalled) = condition_with(object, "Stalled", "True") {
        Failed(explain(stalled, "it is stalled"))
    } else if let Some(reconciling) = condition_with(object, "Reconciling", "True") {
        InProgress(explain(reconciling, "it is being reconciled"))
    } else if let Some(ready) = ready.filter(|_| !is(object, "Ready")) {
        InProgress(explain(ready, "its condition Ready is not true"))
    } else {
        Ready
    }
}

/// Whether the status says that it describes an earlier spec.
fn is_unseen(object: &Value) -> bool {
    is_behind(object.pointer("/status/observedGeneration"), object)
}

fn is_behind(observed: Option<&Value>, object: &Value) -> bool {
    observed.and_then(Value::as_i64).is_some_and(|observed| observed < number(object, "/metadata/generation"))
}
