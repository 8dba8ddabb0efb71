//! Pods and their workloads, by the verdicts of `sampan_readiness`.

use jiff::SignedDuration;
use sampan_api::problems::{self as conditions, FAILING_CALLS_REASON, PROBLEM};
use sampan_readiness::{Readiness, has_failing_calls, has_invalid_settings, pod_readiness, readiness};
use serde_json::Value;

use super::fields::{
    after, condition, condition_with, controller, is, name_of, problem, text, time, transition,
};
use crate::Severity::{Failed, NotReady, Warning};
use crate::inspection::Relation;
use crate::{Inspection, Problem, Severity};

/// The reason of a pod that is not ready only because a broker, a device or a database is away.
const WAITING_FOR_PEER: &str = "WaitingForPeer";
/// The reason of a pod that has no node.
const UNSCHEDULABLE: &str = "Unschedulable";
/// How long the pod of a Job may take to start. Each run would be a problem for a moment otherwise.
const START_OF_RUN: SignedDuration = SignedDuration::from_mins(5);

pub(crate) fn pod(inspection: &mut Inspection, pod: &Value) {
    let Some((severity, reason, message)) = judge(inspection, pod) else { return };
    let name = name_of(pod);
    let describe = format!("'kubectl describe {}'", name.arguments());
    let cure = match reason {
        "InvalidSettings" => "correct the setting that the message names".to_owned(),
        "PodProblem" | WAITING_FOR_PEER => {
            "do what the message says; it ends when the program clears it".to_owned()
        }
        UNSCHEDULABLE => "give it a node with what the message names, or let it ask for less".to_owned(),
        "VolumeUnavailable" => {
            "provide what the message names; 'sampan snapshot restore --claim' brings back lost data"
                .to_owned()
        }
        "PodFailed" => format!("{describe} tells more; delete the pod when that is dealt with"),
        _ => format!("{describe} and its log tell more"),
    };
    let since = match reason {
        "InvalidSettings" | "PodProblem" | FAILING_CALLS_REASON => {
            condition(pod, PROBLEM).and_then(transition)
        }
        _ => condition_with(pod, "Ready", "False").and_then(transition),
    };
    if reason != "PodProblem" {
        inspection.owners.extend(
            workload_of(pod).map(|(kind, owner)| (name.namespace.clone(), kind.to_owned(), owner.to_owned())),
        );
    }
    let found = Problem {
        node: text(pod, "/spec/nodeName").to_owned(),
        since: since.or(time(pod, "/metadata/creationTimestamp")),
        ..problem(name, severity, reason, message, cure)
    };
    inspection.report(found, Relation::Runs);
}

/// Adds to the cure of a pod without a node that a node of its site is cordoned, as it is after a drain.
pub(crate) fn mention_cordon(inspection: &Inspection, problem: &mut Problem) {
    if problem.reason != UNSCHEDULABLE {
        return;
    }
    let is_near = |site: &Option<String>| site.as_deref().unwrap_or_default() == problem.site;
    let cordoned = inspection.nodes.iter().find(|(_, node)| node.is_cordoned && is_near(&node.site));
    if let Some((name, _)) = cordoned {
        problem.cure = format!(
            "uncordon node {name} when its maintenance is over ('kubectl uncordon {name}'), or {}",
            problem.cure
        );
    }
}

fn judge(inspection: &mut Inspection, pod: &Value) -> Option<(Severity, &'static str, String)> {
    let verdict = pod_readiness(pod);
    let is_run = controller(pod).is_some_and(|(kind, _)| kind == "Job");
    let cause = match verdict {
        Readiness::Ready => return Some((Warning, "PodProblem", sampan_readiness::problem(pod)?)),
        // A controller replaces a pod that has ended, or reports that it has given up.
        Readiness::Failed(cause) if text(pod, "/status/phase") == "Failed" => {
            return controller(pod).is_none().then_some((Warning, "PodFailed", cause));
        }
        Readiness::Failed(cause) if has_invalid_settings(pod) => {
            return Some((Failed, "InvalidSettings", cause));
        }
        Readiness::Failed(cause) if has_failing_calls(pod) => {
            return Some((NotReady, FAILING_CALLS_REASON, cause));
        }
        // The last container of a run has ended, and the phase follows.
        Readiness::Failed(_) if is_run && has_exited(pod) => return None,
        Readiness::Failed(cause) => return Some((Failed, "PodFailing", cause)),
        Readiness::InProgress(cause) => cause,
    };
    if is(pod, conditions::WAITING_FOR_PEER) {
        return Some((Warning, WAITING_FOR_PEER, cause));
    }
    if condition_with(pod, "PodScheduled", "False").is_some() {
        return Some((NotReady, UNSCHEDULABLE, cause));
    }
    let mount = condition_with(pod, "PodReadyToStartContainers", "False").map(|it| text(it, "/message"));
    if let Some(why) = mount.filter(|why| !why.is_empty()) {
        return Some((NotReady, "VolumeUnavailable", why.to_owned()));
    }
    if is_run {
        let created = time(pod, "/metadata/creationTimestamp")?;
        if text(pod, "/status/phase") == "Running" || !inspection.has_passed(after(created, START_OF_RUN)) {
            return None;
        }
    }
    Some((NotReady, "PodNotReady", cause))
}

fn has_exited(pod: &Value) -> bool {
    let containers = super::fields::items(pod, "/status/containerStatuses");
    !containers.is_empty() && containers.iter().all(|status| status.pointer("/state/terminated").is_some())
}

/// The kind and the name of the workload that users know a pod by.
fn workload_of(pod: &Value) -> Option<(&str, &str)> {
    match controller(pod)? {
        ("ReplicaSet", name) => {
            let deployment =
                name.strip_suffix(text(pod, "/metadata/labels/pod-template-hash"))?.strip_suffix('-')?;
            Some(("Deployment", deployment))
        }
        other => Some(other),
    }
}

pub(crate) fn workload(inspection: &mut Inspection, workload: &Value) {
    let (severity, cause) = match readiness(workload, &[]) {
        Readiness::Ready => return,
        Readiness::InProgress(cause) => (NotReady, cause),
        Readiness::Failed(cause) => (Failed, cause),
    };
    let name = name_of(workload);
    let cure = format!("'kubectl describe {}' tells more", name.arguments());
    let found = Problem {
        node: text(workload, "/spec/template/spec/nodeName").to_owned(),
        since: condition_with(workload, "Available", "False").and_then(transition),
        ..problem(name, severity, "WorkloadNotReady", cause, cure)
    };
    inspection.report(found, Relation::Workload);
}
