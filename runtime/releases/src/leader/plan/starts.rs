//! Whether the pods of a workload's newest revision have begun their work. Pure.

use jiff::Timestamp;
use sampan_readiness::by_revision;
use serde_json::Value;

use crate::model::workloads::{is, is_observed, items, text};

/// The most that any of these pods has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Start {
    /// None of their containers has run.
    None,
    /// Only init containers have run, and they mount no claim.
    Preparation,
    /// It is a CronJob, which last made a Job at this time.
    Scheduled(Timestamp),
    Work,
    /// The statuses do not tell.
    #[default]
    Unknown,
}

/// Whether a container's program has run. The runtime reports one that it could not start as terminated.
fn has_run(status: &Value) -> bool {
    let ends = ["/state/terminated", "/lastState/terminated"].map(|pointer| status.pointer(pointer));
    status.pointer("/state/running").is_some()
        || ends.into_iter().flatten().any(|end| text(end, "/reason") != "StartError")
}

fn mounts_claim(pod: &Value, init_container: &str) -> bool {
    let is_claim = |mount: &Value| {
        let mut volumes = items(pod, "/spec/volumes").iter();
        volumes
            .any(|it| text(it, "/name") == text(mount, "/name") && it.get("persistentVolumeClaim").is_some())
    };
    let named = items(pod, "/spec/initContainers").iter().filter(|it| text(it, "/name") == init_container);
    named.flat_map(|container| items(container, "/volumeMounts")).any(is_claim)
}

fn of_pod(pod: &Value) -> Start {
    if items(pod, "/status/containerStatuses").iter().any(has_run) {
        return Start::Work;
    }
    let started = items(pod, "/status/initContainerStatuses").iter().filter(|status| has_run(status));
    let start =
        |status| if mounts_claim(pod, text(status, "/name")) { Start::Work } else { Start::Preparation };
    // The node may have refused a pod because it had run before.
    let is_refused = !text(pod, "/status/reason").is_empty();
    let otherwise = if is_refused { Start::Unknown } else { Start::None };
    started.map(start).max().unwrap_or(otherwise)
}

impl Start {
    pub(super) fn of(live: &Value, pods: &[Value]) -> Self {
        let count = |pointer| live.pointer(pointer).and_then(Value::as_u64).unwrap_or_default();
        let (current, outdated) = by_revision(live, pods);
        let is_complete = match text(live, "/kind") {
            "CronJob" => {
                let last = sampan_api::time::parse(text(live, "/status/lastScheduleTime"));
                return last.map_or(Self::None, Self::Scheduled);
            }
            "Pod" => true,
            // A Job counts the pods that it has deleted, too.
            "Job" => {
                let counted = ["/status/succeeded", "/status/failed", "/status/terminating"].map(count);
                let uncounted =
                    ["/status/uncountedTerminatedPods/succeeded", "/status/uncountedTerminatedPods/failed"];
                let uncounted = uncounted.map(|list| items(live, list).len() as u64);
                let is_ending = pods.is_empty() && is(live, "FailureTarget");
                !is_ending && counted.iter().chain(&uncounted).sum::<u64>() <= pods.len() as u64
            }
            "Deployment" | "StatefulSet" => is_observed(live),
            // Only the counts of a DaemonSet tell its revisions apart.
            "DaemonSet" => is_observed(live) && outdated.is_empty(),
            _ => false,
        };
        if !is_complete {
            return Self::Unknown;
        }
        current.into_iter().map(of_pod).max().unwrap_or(Self::None)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_has_begun_its_work_once_a_program_has_run_with_its_claims() {
        let ended = |reason| json!([{"name": "main", "lastState": {"terminated": {"reason": reason}}}]);
        let running = |name| json!([{"name": name, "state": {"running": {}}}]);
        for (status, expected) in [
            (json!({}), Start::None),
            (json!({"containerStatuses": [{"state": {"waiting": {}}}]}), Start::None),
            (json!({"containerStatuses": ended("StartError")}), Start::None),
            (json!({"containerStatuses": ended("Error")}), Start::Work),
            (json!({"containerStatuses": running("main")}), Start::Work),
            (json!({"initContainerStatuses": running("wait")}), Start::Preparation),
            (json!({"initContainerStatuses": running("migrate")}), Start::Work),
            (json!({"reason": "AlreadyFailed"}), Start::Unknown),
        ] {
            let spec = json!({
                "initContainers": [{"name": "wait"}, {"name": "migrate", "volumeMounts": [{"name": "data"}]}],
                "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
            });
            let pod = json!({"kind": "Pod", "spec": spec, "status": status});
            assert_eq!(Start::of(&pod, std::slice::from_ref(&pod)), expected, "{status}");
        }
    }

    #[test]
    fn a_job_whose_pods_are_gone_may_have_worked() {
        let of = |status: Value| Start::of(&json!({"kind": "Job", "status": status}), &[]);
        assert_eq!([of(json!({})), of(json!({"failed": 1}))], [Start::None, Start::Unknown]);
    }
}
