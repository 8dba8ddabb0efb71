//! What a job reads from one of its pods.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use sampan_client::CachedPod;

use super::policy::{self, Effect};
use crate::pods;

/// Keeps a pod until its job has counted it.
pub(crate) const FINALIZER: &str = "batch.kubernetes.io/job-tracking";
/// Annotation and label: which part of an indexed job a pod does.
pub(super) const INDEX: &str = "batch.kubernetes.io/job-completion-index";
/// How often pods of the same index failed before this one.
pub(super) const FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
/// How often that did not count.
pub(super) const IGNORED_FAILURES: &str = "batch.kubernetes.io/job-index-ignored-failure-count";

/// The first pause after a failure; it doubles with each one.
const PAUSE: Duration = Duration::from_secs(10);
const MAX_BACKOFF: Duration = Duration::from_secs(600);

/// Whether a pod is held by the finalizer of jobs.
pub(crate) fn is_held(pod: &CachedPod) -> bool {
    pod.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == FINALIZER)
}

fn annotation_number(pod: &CachedPod, name: &str) -> Option<u32> {
    pod.metadata.annotations.as_ref()?.get(name)?.parse().ok()
}

/// The part of an indexed job that a pod does.
pub(super) fn index(pod: &CachedPod) -> Option<u32> {
    annotation_number(pod, INDEX)
}

/// Whether a pod is being ended.
pub(super) fn is_terminating(pod: &CachedPod) -> bool {
    pod.metadata.deletion_timestamp.is_some() && !pods::has_ended(pod)
}

/// Whether a job makes a new pod only when the one before has ended, not when its deletion begins.
pub(super) fn replaces_only_ended(job: &Job) -> bool {
    let policy = job.spec.as_ref().and_then(|spec| spec.pod_replacement_policy.as_deref());
    policy == Some("Failed")
}

/// Whether a pod has failed. One that was deleted before any node had it never gets to say so.
pub(super) fn has_failed(job: &Job, pod: &CachedPod) -> bool {
    let bound =
        pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).is_some_and(|node| !node.is_empty());
    pods::phase(pod) == "Failed" || (is_terminating(pod) && !(replaces_only_ended(job) && bound))
}

/// How often pods of one index failed: those that count, and those that do not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Failures {
    pub(super) counted: u32,
    pub(super) ignored: u32,
}

impl Failures {
    /// Before a pod was made.
    pub(super) fn before(pod: &CachedPod) -> Self {
        Self {
            counted: annotation_number(pod, FAILURES).unwrap_or(0),
            ignored: annotation_number(pod, IGNORED_FAILURES).unwrap_or(0),
        }
    }

    /// Once a pod has failed too.
    pub(super) fn after(job: &Job, pod: &CachedPod) -> Self {
        let mut failures = Self::before(pod);
        match policy::effect(job, pod) {
            Effect::Ignore => failures.ignored += 1,
            Effect::Count | Effect::FailIndex | Effect::FailJob(_) => failures.counted += 1,
        }
        failures
    }

    pub(super) fn sum(self) -> u32 {
        self.counted.saturating_add(self.ignored)
    }
}

/// When a pod ended: the last of its containers, else the time at which it was no longer ready, else its deletion.
pub(super) fn ended_at(pod: &CachedPod) -> Option<Timestamp> {
    let status = pod.status.as_ref()?;
    let statuses = status.container_statuses.iter().flatten();
    let ends =
        statuses.filter_map(|container| container.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref());
    let unready = || {
        let ready = status.conditions.iter().flatten().find(|condition| condition.type_ == "Ready")?;
        ready.last_transition_time.as_ref()
    };
    let end = ends.max_by_key(|end| end.0).or_else(unready).or(pod.metadata.deletion_timestamp.as_ref());
    end.or(pod.metadata.creation_timestamp.as_ref()).map(|time| time.0)
}

/// How much longer to wait after so many failures, of which the last was at `last`.
pub(super) fn pause(failures: u32, last: Timestamp, now: Timestamp) -> Option<Duration> {
    let pause = sampan_util::backoff::exponential(PAUSE, MAX_BACKOFF, failures.checked_sub(1)?);
    let waited = sampan_clock::elapsed(last, now);
    pause.checked_sub(waited).filter(|rest| !rest.is_zero())
}
