//! The readiness of objects that have pods: by the counts in their status, and by those pods.

use sampan_api::next_images::{self, NextImages};
use sampan_api::selector::LabelSelector;
use serde_json::Value;

use crate::Readiness::{self, Failed, InProgress, Ready};
use crate::fields::{condition_with, explain, group_kind, is, is_deleted, is_set, items, number, text};
use crate::object::NOT_OBSERVED;
use crate::pod::{ContainerProblem, pod_readiness, worst_container_problem};
use crate::template::{newest_hash, replica_set_name};

const TEMPLATE_HASH: &str = "/metadata/labels/pod-template-hash";

/// The label selector of the pods of a workload or a Job, in the syntax of a query; `None` for other objects.
pub fn pod_selector(object: &Value) -> Option<String> {
    let selector = object.pointer("/spec/selector")?;
    let selector = match group_kind(object) {
        ("apps", "Deployment" | "StatefulSet" | "DaemonSet" | "ReplicaSet") | ("batch", "Job") => {
            LabelSelector::from_json(Some(selector)).ok()?
        }
        ("", "ReplicationController") => LabelSelector::from_set(
            selector.as_object()?.iter().filter_map(|(key, value)| Some((key.as_str(), value.as_str()?))),
        ),
        _ => return None,
    };
    Some(selector.to_string()).filter(|selector| !selector.is_empty())
}

/// Whether a pod that an object's selector matches is that object's: the selectors of workloads may overlap. A pod without
/// a controller counts if it would be adopted.
pub fn owns(object: &Value, pod: &Value) -> bool {
    let (kind, name) = (text(object, "/kind"), text(object, "/metadata/name"));
    let controller =
        items(pod, "/metadata/ownerReferences").iter().find(|owner| is_set(owner, "/controller"));
    match (controller.map(|owner| (text(owner, "/kind"), text(owner, "/name"))), kind) {
        (Some(owner), "Deployment") => {
            owner == ("ReplicaSet", replica_set_name(name, text(pod, TEMPLATE_HASH)).as_str())
        }
        (Some(owner), _) => owner == (kind, name),
        (None, "Deployment") => !text(pod, TEMPLATE_HASH).is_empty(),
        (None, _) => true,
    }
}

/// The readiness of a Deployment, StatefulSet, DaemonSet, ReplicaSet or ReplicationController.
pub(crate) fn workload(object: &Value, pods: &[Value]) -> Readiness {
    if number(object, "/status/observedGeneration") < number(object, "/metadata/generation") {
        return InProgress(NOT_OBSERVED.to_owned());
    }
    // Pods that have ended, such as evicted ones, are replaced and say nothing about the workload.
    let is_live = |pod: &&Value| {
        owns(object, pod)
            && !is_deleted(pod)
            && !["Failed", "Succeeded"].contains(&text(pod, "/status/phase"))
    };
    let live: Vec<_> = pods.iter().filter(is_live).map(|pod| (pod, pod_readiness(pod))).collect();
    let ready = live.iter().filter(|(_, verdict)| verdict.is_ready()).count();
    // The counts in the status follow the pods with a delay.
    let stale = || {
        let (ready, wanted) = (i64::try_from(ready).ok()?, desired_replicas(object));
        (!pods.is_empty() && ready < wanted).then(|| format!("{ready} of {wanted} pods are ready"))
    };
    let Some(shortfall) = shortfall(object).or_else(stale) else { return Ready };
    let with_pod = |(pod, verdict): &(&Value, Readiness)| {
        Some(format!("pod {}: {}; {shortfall}", text(pod, "/metadata/name"), verdict.cause()?))
    };
    let newest = if text(object, "/kind") == "Deployment" { newest_hash(object) } else { None };
    let current = || live.iter().filter(|(pod, _)| is_current(object, pod, newest.as_deref()));
    if let Some(cause) = current().filter(|(_, verdict)| matches!(verdict, Failed(_))).find_map(with_pod) {
        return Failed(cause);
    }
    let refusal = condition_with(object, "ReplicaFailure", "True")
        .map(|refusal| format!("{shortfall}: {}", explain(refusal, "pods cannot be created")));
    let pulling = || {
        let cause = live.iter().filter_map(|(pod, _)| missing_next_images(pod)).max()?.1;
        Some(format!("{cause}; {shortfall}"))
    };
    let cause = refusal.or_else(|| current().find_map(with_pod)).or_else(pulling);
    let cause = cause.or_else(|| live.iter().find_map(with_pod)).unwrap_or(shortfall);
    match condition_with(object, "Progressing", "False").map(|progress| text(progress, "/reason")) {
        Some("ProgressDeadlineExceeded") => Failed(format!("its progress deadline has passed: {cause}")),
        _ => InProgress(cause),
    }
}

/// Whether all that keeps an object's pods from being ready is a peer that is away, such as a broker or a device. `pods`
/// are its own; a Pod is its own.
pub fn waits_for_peer(object: &Value, pods: &[Value]) -> bool {
    let (current, outdated) = by_revision(object, pods);
    pods_wait_for_peer(current, outdated)
}

/// Splits an object's own pods into those that are known to stay, and those that a rollout will replace.
pub fn by_revision<'a>(object: &Value, pods: &'a [Value]) -> (Vec<&'a Value>, Vec<&'a Value>) {
    let newest = if text(object, "/kind") == "Deployment" { newest_hash(object) } else { None };
    pods.iter().partition(|pod| is_current(object, pod, newest.as_deref()))
}

/// The same for the pods of a workload's newest revision, and those that a rollout will replace.
pub fn pods_wait_for_peer<'a>(
    current: impl IntoIterator<Item = &'a Value>,
    outdated: impl IntoIterator<Item = &'a Value>,
) -> bool {
    let is_unready = |pod: &&Value| {
        !is_deleted(pod) && text(pod, "/status/phase") != "Failed" && !pod_readiness(pod).is_ready()
    };
    let mut unready: Vec<_> = current.into_iter().filter(is_unready).collect();
    // A rollout that waits for a new pod replaces the old ones later, whatever is wrong with them.
    if unready.is_empty() {
        unready.extend(outdated.into_iter().filter(is_unready));
    }
    !unready.is_empty() && unready.iter().all(|pod| is(pod, sampan_api::problems::WAITING_FOR_PEER))
}

/// Why an old pod keeps running: whether a pull for its successor has failed, and the cause.
fn missing_next_images(pod: &Value) -> Option<(bool, String)> {
    let request = pod.pointer("/metadata/annotations")?.get(next_images::ANNOTATION)?.as_str()?;
    let revision = NextImages::parse(request)?.revision;
    let reported = |status| {
        condition_with(pod, next_images::CONDITION, status)
            .filter(|result| text(result, "/reason") == revision)
    };
    let node = text(pod, "/spec/nodeName");
    match (reported("True"), reported("False")) {
        (Some(_), _) => None,
        (None, Some(failure)) => {
            Some((true, format!("node {node} cannot pull {}", text(failure, "/message"))))
        }
        (None, None) => Some((false, format!("node {node} does not have the new images yet"))),
    }
}

/// How many pods must be ready.
fn desired_replicas(object: &Value) -> i64 {
    let replicas = object.pointer("/spec/replicas").and_then(Value::as_i64).unwrap_or(1);
    match text(object, "/kind") {
        "DaemonSet" => number(object, "/status/desiredNumberScheduled"),
        // One that was created paused has no pods.
        "Deployment" if is_set(object, "/spec/paused") => replicas.min(number(object, "/status/replicas")),
        _ => replicas,
    }
}

/// What the counts in the status lack.
fn shortfall(object: &Value) -> Option<String> {
    let status = |field: &str| number(object, &format!("/status/{field}"));
    let count = |what: &str, field: &str, wanted: i64| {
        (status(field) < wanted).then(|| format!("{} of {wanted} pods are {what}", status(field)))
    };
    let wanted = desired_replicas(object);
    let updated = match text(object, "/spec/updateStrategy/type") {
        "OnDelete" => 0,
        _ => wanted - number(object, "/spec/updateStrategy/rollingUpdate/partition"),
    };
    match text(object, "/kind") {
        "Deployment" if !is_set(object, "/spec/paused") => count("updated", "updatedReplicas", wanted)
            .or_else(|| {
                (status("replicas") > status("updatedReplicas"))
                    .then(|| "the new pods have not replaced the old ones".to_owned())
            })
            .or_else(|| count("available", "availableReplicas", wanted)),
        "StatefulSet" => {
            count("updated", "updatedReplicas", updated).or_else(|| count("ready", "readyReplicas", wanted))
        }
        "DaemonSet" => count("updated", "updatedNumberScheduled", updated)
            .or_else(|| count("available", "numberAvailable", wanted)),
        _ => count("available", "availableReplicas", wanted),
    }
}

/// Whether a pod is known to stay. One that a rollout is about to replace does not fail the workload: the rollout may be
/// the repair.
fn is_current(object: &Value, pod: &Value, newest_hash: Option<&str>) -> bool {
    let status = |field: &str| number(object, &format!("/status/{field}"));
    if is_set(object, "/spec/paused") || text(object, "/spec/updateStrategy/type") == "OnDelete" {
        return true;
    }
    match text(object, "/kind") {
        // A ReplicaSet that was named before a collision has another hash; then only the counts tell.
        "Deployment" => {
            newest_hash == Some(text(pod, TEMPLATE_HASH))
                || status("updatedReplicas") >= status("replicas").max(1)
        }
        "StatefulSet" => {
            let ordinal = text(pod, "/metadata/name").rsplit('-').next().and_then(|end| end.parse().ok());
            let partition = number(object, "/spec/updateStrategy/rollingUpdate/partition");
            text(pod, "/metadata/labels/controller-revision-hash") == text(object, "/status/updateRevision")
                || ordinal.is_some_and(|ordinal: i64| ordinal < partition)
        }
        "DaemonSet" => status("updatedNumberScheduled") >= status("currentNumberScheduled").max(1),
        _ => true,
    }
}

/// The readiness of a Job. Its own limits decide how often its containers may crash.
pub(crate) fn job(object: &Value, pods: &[Value]) -> Readiness {
    if is(object, "Complete") {
        return Ready;
    }
    let mut own: Vec<_> = pods.iter().filter(|pod| owns(object, pod) && !is_deleted(pod)).collect();
    own.sort_by_key(|pod| std::cmp::Reverse(text(pod, "/metadata/creationTimestamp")));
    let describe = |state: &str, pod: Option<&&Value>| {
        let verdict = pod.map(|pod| (text(pod, "/metadata/name"), pod_readiness(pod)));
        match verdict.as_ref().and_then(|(name, verdict)| Some((name, verdict.cause()?))) {
            Some((name, cause)) => format!("{state}: pod {name}: {cause}"),
            None => state.to_owned(),
        }
    };
    let unready = own.iter().find(|pod| !pod_readiness(pod).is_ready());
    if let Some(failure) =
        ["Failed", "FailureTarget"].iter().find_map(|it| condition_with(object, it, "True"))
    {
        return Failed(describe(&explain(failure, "it has failed"), unready));
    }
    if is_set(object, "/spec/suspend") {
        return Ready;
    }
    match own.iter().find(|pod| matches!(worst_container_problem(pod), Some(ContainerProblem::CannotRun(_))))
    {
        Some(pod) => Failed(describe("it is not complete", Some(pod))),
        None => InProgress(describe("it is not complete", unready)),
    }
}

/// Whether a pod keeps its StatefulSet from being updated: it is of an earlier revision, and the controller waits for it to
/// get ready, perhaps for ever.
#[must_use]
pub fn is_stuck(workload: &Value, pod: &Value) -> bool {
    let is_observed =
        workload.pointer("/status/observedGeneration") == workload.pointer("/metadata/generation");
    let is_outdated =
        text(pod, "/metadata/labels/controller-revision-hash") != text(workload, "/status/updateRevision");
    let mut conditions = crate::fields::items(pod, "/status/conditions").iter();
    let is_ready = conditions.any(|it| (text(it, "/type"), text(it, "/status")) == ("Ready", "True"));
    text(workload, "/kind") == "StatefulSet" && is_observed && is_outdated && !is_ready
}
