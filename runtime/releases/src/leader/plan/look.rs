//! What a plan knows of one live object with its pods. The shell makes each look at once, so no turn holds all pods.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use sampan_api::problems::PROBLEM;
use sampan_manifests::Target;
use serde_json::Value;

use super::starts::Start;
use crate::model::endings::{has_lost_attempt, was_interrupted};
use crate::model::health::{self, Culprit, Exit, Restarts};
use crate::model::workloads::{condition, is, text};

/// Kinds that are always ready, and may be large.
const ALWAYS_READY_KINDS: [&str; 3] = ["ConfigMap", "Secret", "CustomResourceDefinition"];
/// A workload counts as broken for so long after a repeated crash: between two crashes it may look ready.
const AFTER_CRASH: Duration = Duration::from_secs(600);

/// The UIDs of the pods that are said to be ready, by their nodes.
pub(crate) type ReadyPods = BTreeMap<String, Vec<String>>;

/// The objects of a version that take part in its readiness.
#[derive(Debug, Default)]
pub(super) struct Watched {
    pub(super) targets: Vec<Target>,
    /// The digests of the inputs of the Jobs among them.
    pub(super) jobs: BTreeMap<Target, String>,
}

/// A live object with those of its pods that are not being deleted. A Pod is its own.
#[derive(Clone, Debug)]
pub(crate) struct Workload {
    pub(crate) live: Value,
    pub(crate) pods: Vec<Value>,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Look {
    /// Why the object is not ready, as a sentence that names it, and who is to blame.
    pub(super) unready: Option<(String, Culprit)>,
    pub(super) presence: Presence,
    /// The restarts of its pods, by their names.
    pub(super) restarts: Vec<(String, Restarts)>,
    /// The node and the UID of each pod that is said to be ready.
    pub(super) ready_pods: Vec<(String, String)>,
    pub(super) start: Start,
    /// Whether it is a Job or a Pod whose failures all came from outside.
    pub(super) was_interrupted: bool,
    /// Whether any did.
    pub(super) has_lost_attempt: bool,
    /// Whether a message that keeps failing holds up one of its pods. Any later version will get that message first.
    pub(super) has_stuck_message: bool,
    last_crash: Option<Timestamp>,
    /// A Job as it is, for its record.
    pub(super) job: Option<Workload>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Presence {
    #[default]
    Present,
    Missing,
    /// The release may have broken the webhook that converts it.
    Unreadable,
}

/// Whether an object takes part in the readiness of its release. A bundle may contain its own Release.
pub(super) fn affects_readiness(target: &Target) -> bool {
    !ALWAYS_READY_KINDS.contains(&target.kind.as_str()) && target.group() != "sampan.dev"
}

/// An object in the lists of those for which an update is not to blame.
pub(super) fn exempt_name(target: &Target) -> String {
    format!("{}/{target}", target.namespace.as_deref().unwrap_or_default())
}

fn has_stuck_message(pod: &Value) -> bool {
    // A script without a claim cannot set the message aside, and reports that instead.
    let reason = condition(pod, PROBLEM).map(|problem| text(problem, "/reason"));
    is(pod, PROBLEM) && matches!(reason, Some("TopicStuck" | "StorageFull"))
}

impl Look {
    pub(crate) fn missing(target: &Target) -> Self {
        let unready = Some((format!("{target} does not exist"), Culprit::Release));
        Self { unready, presence: Presence::Missing, ..Self::default() }
    }

    pub(crate) fn unreadable(target: &Target, why: &str) -> Self {
        let unready = Some((format!("{target} cannot be read: {why}"), Culprit::Release));
        Self { unready, presence: Presence::Unreadable, ..Self::default() }
    }

    /// The look at a live object. `culprit` counts if it is not ready; see [`health::blame`].
    pub(crate) fn of(target: &Target, workload: Workload, culprit: Culprit) -> Self {
        let verdict = sampan_readiness::readiness(&workload.live, &workload.pods);
        // The statuses of the pods on a node that is away may be out of date.
        let start = match Start::of(&workload.live, &workload.pods) {
            Start::None | Start::Preparation if matches!(culprit, Culprit::Node(_)) => Start::Unknown,
            start => start,
        };
        let mut look = Self {
            start,
            has_stuck_message: workload.pods.iter().any(has_stuck_message),
            has_lost_attempt: target.runs_once() && has_lost_attempt(&workload.live, &workload.pods),
            was_interrupted: target.runs_once() && was_interrupted(&workload.live, &workload.pods),
            unready: verdict.cause().map(|cause| (format!("{target}: {cause}"), culprit)),
            ..Self::default()
        };
        for pod in
            workload.pods.iter().filter(|pod| is(pod, "Ready") && text(pod, "/status/phase") == "Running")
        {
            look.ready_pods
                .push((text(pod, "/spec/nodeName").to_owned(), text(pod, "/metadata/uid").to_owned()));
        }
        if target.is("batch", "Job") {
            // A Job's own limits say how often its pods may fail.
            return Self { job: Some(workload), ..look };
        }
        for pod in &workload.pods {
            let restarts = Restarts::of(pod);
            if restarts.last == Exit::Crash && restarts.count > 1 {
                let ended = health::last_exit(pod)
                    .and_then(|exit| sampan_api::time::parse(text(exit, "/finishedAt")));
                look.last_crash = look.last_crash.max(ended);
            }
            let name = format!("{}/{}", text(pod, "/metadata/namespace"), text(pod, "/metadata/name"));
            look.restarts.push((name, restarts));
        }
        look
    }

    /// Whether the object exists and is not ready, or one of its containers has crashed again lately.
    pub(super) fn is_broken(&self, now: Timestamp) -> bool {
        let has_crashed =
            self.last_crash.is_some_and(|ended| sampan_clock::elapsed(ended, now) < AFTER_CRASH);
        self.presence != Presence::Missing && (self.unready.is_some() || has_crashed)
    }

    /// Whether this is to blame for an object that exists and is not ready.
    pub(super) fn blames(&self, culprit: &Culprit) -> bool {
        self.presence == Presence::Present && self.unready.as_ref().is_some_and(|(_, found)| found == culprit)
    }

    pub(super) fn live_job(&self) -> Option<&Value> {
        self.job.as_ref().map(|job| &job.live)
    }
}
