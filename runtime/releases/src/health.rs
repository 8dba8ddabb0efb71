//! Whether workloads are ready, and whether they have been for long enough. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

use crate::state::Report;
use crate::workloads::{condition, is, items, text};

/// How long a new leader watches before it fails an update, however old that is: pods restart with their machine.
const GRACE: Duration = Duration::from_secs(120);
/// How much longer an update may take while its nodes are offline or out of disk space.
const MAX_EXTENSION: Duration = Duration::from_secs(3600);

/// Why a live object is not ready; `None` if it is.
pub(crate) fn unready(object: &Value) -> Option<String> {
    let number = |pointer: &str| object.pointer(pointer).and_then(Value::as_i64).unwrap_or_default();
    let count = |what: &str, pointer: &str, wanted: i64| {
        (number(pointer) < wanted).then(|| format!("{} of {wanted} pods are {what}", number(pointer)))
    };
    let unseen = (number("/status/observedGeneration") < number("/metadata/generation"))
        .then(|| "its controller has not seen the change".to_owned());
    let replicas = number("/spec/replicas");
    let is_set = |pointer: &str| object.pointer(pointer) == Some(&Value::Bool(true));
    let is_manual = text(object, "/spec/updateStrategy/type") == "OnDelete";
    let group = text(object, "/apiVersion").split_once('/').map_or("", |(group, _)| group);
    match (group, text(object, "/kind")) {
        ("apps", "Deployment") if is_set("/spec/paused") => None,
        ("apps", "Deployment") => unseen
            .or_else(|| count("updated", "/status/updatedReplicas", replicas))
            .or_else(|| {
                (number("/status/replicas") > number("/status/updatedReplicas"))
                    .then(|| "the new pods have not replaced the old ones".to_owned())
            })
            .or_else(|| count("available", "/status/availableReplicas", replicas)),
        ("apps", "StatefulSet") => {
            let updated =
                if is_manual { 0 } else { replicas - number("/spec/updateStrategy/rollingUpdate/partition") };
            unseen
                .or_else(|| count("updated", "/status/updatedReplicas", updated))
                .or_else(|| count("ready", "/status/readyReplicas", replicas))
        }
        ("apps", "DaemonSet") => {
            let wanted = number("/status/desiredNumberScheduled");
            unseen
                .or_else(|| {
                    count("updated", "/status/updatedNumberScheduled", if is_manual { 0 } else { wanted })
                })
                .or_else(|| count("available", "/status/numberAvailable", wanted))
        }
        ("apps", "ReplicaSet") | ("", "ReplicationController") => {
            unseen.or_else(|| count("available", "/status/availableReplicas", replicas))
        }
        ("batch", "Job") if is(object, "Complete") || is_set("/spec/suspend") => None,
        ("batch", "Job") if is(object, "Failed") => Some("it has failed".to_owned()),
        ("batch", "Job") => Some("it is not complete".to_owned()),
        ("", "Pod") if is(object, "Ready") || text(object, "/status/phase") == "Succeeded" => None,
        ("", "Pod") => Some(pod_trouble(object).unwrap_or_else(|| "it is not ready".to_owned())),
        // A bundle may contain its own Release.
        ("sampan.dev", _) => None,
        _ => condition(object, "Ready")
            .filter(|_| !is(object, "Ready"))
            .map(|ready| format!("its condition Ready is not true: {}", text(ready, "/message"))),
    }
}

/// What keeps a pod from being ready, as far as its status tells.
pub(crate) fn pod_trouble(pod: &Value) -> Option<String> {
    if is(pod, "Ready") || text(pod, "/status/phase") == "Succeeded" {
        return None;
    }
    let of_container = |status: &Value| {
        let code = ["/state/terminated/exitCode", "/lastState/terminated/exitCode"].iter();
        let code = code.filter_map(|pointer| status.pointer(pointer)?.as_i64()).find(|code| *code != 0);
        let why = match (code, text(status, "/state/waiting/reason")) {
            (Some(code), _) => format!("exited with code {code}"),
            (None, "" | "PodInitializing") => return None,
            (None, reason) => format!("is waiting: {reason}"),
        };
        Some(format!("container {} {why}", text(status, "/name")))
    };
    let unscheduled = condition(pod, "PodScheduled").filter(|_| !is(pod, "PodScheduled"));
    let why =
        containers(pod).find_map(of_container).or_else(|| Some(text(unscheduled?, "/message").to_owned()));
    Some(why.unwrap_or_else(|| "a container is not ready".to_owned()))
}

fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    items(pod, "/status/initContainerStatuses").iter().chain(items(pod, "/status/containerStatuses"))
}

/// How often a pod's containers have restarted.
pub(crate) fn restarts(pod: &Value) -> i64 {
    containers(pod).filter_map(|status| status.get("restartCount")?.as_i64()).sum()
}

/// One look at a release's workloads.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sample {
    /// The first object that is not ready, with the reason.
    pub(crate) unready: Option<String>,
    /// The restarts of pods, by their names.
    pub(crate) restarts: BTreeMap<String, i64>,
    /// A fault of a node for which the release is not to blame.
    pub(crate) disturbance: Option<String>,
}

/// The time limits of a trial.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) timeout: Duration,
    pub(crate) min_ready: Duration,
}

/// What this leader has seen of the workloads during a step.
pub(crate) struct Trial {
    begun: Instant,
    last_disturbed: Option<Instant>,
    ready_since: Option<Instant>,
    restarts: BTreeMap<String, i64>,
}

impl Trial {
    pub(crate) fn new(now: Instant) -> Self {
        Self { begun: now, last_disturbed: None, ready_since: None, restarts: BTreeMap::new() }
    }

    /// The verdict after another sample. `age` is the age of the step by the wall clock, which includes earlier leaders.
    pub(crate) fn observe(&mut self, sample: Sample, limits: Limits, age: Duration, now: Instant) -> Report {
        let restarted = sample
            .restarts
            .iter()
            .find(|(pod, count)| self.restarts.get(*pod).is_some_and(|before| before < *count));
        let trouble = sample.unready.or_else(|| restarted.map(|(pod, _)| format!("pod {pod} has restarted")));
        self.restarts = sample.restarts;
        let Some(trouble) = trouble else {
            // Workloads that got ready in time may complete this period after the limit.
            let ready_for = now - *self.ready_since.get_or_insert(now);
            let pending = || Report::Pending("the workloads are ready, and must stay so".to_owned());
            return if ready_for >= limits.min_ready { Report::Done } else { pending() };
        };
        self.ready_since = None;
        let watched = now - self.begun;
        let is_late = watched >= limits.timeout || (age >= limits.timeout && watched >= GRACE);
        let may_extend = watched < limits.timeout + MAX_EXTENSION;
        if let Some(disturbance) = sample.disturbance.filter(|_| may_extend) {
            self.last_disturbed = Some(now);
            return Report::Pending(format!("{trouble}; {disturbance}"));
        }
        let is_recovering = may_extend && self.last_disturbed.is_some_and(|at| now - at < limits.timeout);
        if is_late && !is_recovering {
            Report::Failed(format!("not ready within {}s: {trouble}", limits.timeout.as_secs()))
        } else {
            Report::Pending(trouble)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_kind_of_workload_has_its_own_readiness() {
        let done = |kind: &str| json!({"conditions": [{"type": kind, "status": "True"}]});
        for (api_version, kind, status, is_ready) in [
            (
                "apps/v1",
                "Deployment",
                json!({"replicas": 1, "updatedReplicas": 1, "availableReplicas": 1}),
                true,
            ),
            (
                "apps/v1",
                "Deployment",
                json!({"replicas": 2, "updatedReplicas": 1, "availableReplicas": 1}),
                false,
            ),
            ("apps/v1", "StatefulSet", json!({"updatedReplicas": 1, "readyReplicas": 1}), true),
            ("apps/v1", "StatefulSet", json!({"readyReplicas": 1}), false),
            ("apps/v1", "DaemonSet", json!({"desiredNumberScheduled": 1, "numberAvailable": 1}), false),
            ("apps/v1", "DaemonSet", json!({}), true),
            ("apps/v1", "ReplicaSet", json!({}), false),
            ("batch/v1", "Job", done("Complete"), true),
            ("batch/v1", "Job", done("Failed"), false),
            ("v1", "Pod", done("Ready"), true),
            ("v1", "Pod", json!({"phase": "Running"}), false),
            ("v1", "ConfigMap", json!({}), true),
            ("a.example/v1", "Boat", json!({"conditions": [{"type": "Ready", "status": "False"}]}), false),
            ("sampan.dev/v1", "Release", json!({"conditions": [{"type": "Ready", "status": "False"}]}), true),
        ] {
            let object =
                json!({"apiVersion": api_version, "kind": kind, "spec": {"replicas": 1}, "status": status});
            assert_eq!(unready(&object).is_none(), is_ready, "{object}");
        }
        let unseen = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"generation": 2}});
        assert!(unready(&unseen).is_some());
    }

    /// Feeds a sample a second to a trial with a timeout of 300 s; returns when it ends and whether it succeeds.
    fn run(age: u64, sample: impl Fn(u64) -> Sample) -> (u64, bool) {
        let (start, seconds) = (Instant::now(), Duration::from_secs);
        let limits = Limits { timeout: seconds(300), min_ready: seconds(15) };
        let mut trial = Trial::new(start);
        let verdict = |at| match trial.observe(sample(at), limits, seconds(age + at), start + seconds(at)) {
            Report::Pending(_) => None,
            report => Some((at, report == Report::Done)),
        };
        (0..10_000).find_map(verdict).unwrap()
    }

    fn unready_if(is_unready: bool) -> Sample {
        Sample { unready: is_unready.then(|| "down".to_owned()), ..Sample::default() }
    }

    #[test]
    fn workloads_must_get_ready_in_time_and_stay_so() {
        assert_eq!(run(0, |at| unready_if(at < 5)), (20, true));
        assert_eq!(run(0, |at| unready_if(at < 299)), (314, true));
        assert_eq!(run(0, |_| unready_if(true)), (300, false));
        assert_eq!(run(0, |at| unready_if(at % 10 == 0)), (300, false));
        let restarting = |at: u64| Sample {
            restarts: [("p".to_owned(), (at / 10).cast_signed())].into(),
            ..Sample::default()
        };
        assert_eq!(run(0, restarting), (300, false));
    }

    #[test]
    fn outages_do_not_count_against_a_release() {
        assert_eq!(run(9000, |at| unready_if(at < 60)), (75, true));
        assert_eq!(run(9000, |_| unready_if(true)), (120, false));
        let offline = |until: u64| {
            move |at: u64| Sample {
                disturbance: (at <= until).then(|| "offline".to_owned()),
                ..unready_if(true)
            }
        };
        assert_eq!(run(0, offline(1000)), (1300, false));
        assert_eq!(run(0, offline(9000)), (3900, false));
    }
}
