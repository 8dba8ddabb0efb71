//! When a job is at its end, why, and what its conditions say about it.

use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{Job, JobCondition, JobSpec, JobStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use sampan_client::CachedPod;
use sampan_clock::Reading;
use sampan_runs::Refusal;

use super::plan::PendingEvent;
use super::pod::{ended_at, has_failed};
use super::policy::{self, Effect};
use super::tally::{End, Tally};
use crate::pods;

const DEADLINE_EXCEEDED: &str = "DeadlineExceeded";

/// Why a job ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    pub(super) end: End,
    reason: String,
    message: String,
}

impl Verdict {
    fn failed(reason: &str, message: impl Into<String>) -> Self {
        Self { end: End::Failed, reason: reason.to_owned(), message: message.into() }
    }

    pub(super) fn is_late(&self) -> bool {
        self.reason == DEADLINE_EXCEEDED
    }

    fn complete(reason: &str, message: impl Into<String>) -> Self {
        Self { end: End::Complete, reason: reason.to_owned(), message: message.into() }
    }
}

fn true_condition<'a>(status: &'a JobStatus, kind: &str) -> Option<&'a JobCondition> {
    status.conditions.iter().flatten().find(|condition| condition.type_ == kind && condition.status == "True")
}

/// When the job has ended for good.
pub(super) fn ended(status: &JobStatus) -> Option<Timestamp> {
    let condition = true_condition(status, "Complete").or_else(|| true_condition(status, "Failed"))?;
    Some(condition.last_transition_time.as_ref().map_or(Timestamp::UNIX_EPOCH, |time| time.0))
}

/// The verdict that the status holds already.
pub(super) fn from_conditions(status: &JobStatus) -> Option<Verdict> {
    let read = |kind: &str, end: End| {
        let condition = true_condition(status, kind)?;
        let text = |text: &Option<String>| text.clone().unwrap_or_default();
        Some(Verdict { end, reason: text(&condition.reason), message: text(&condition.message) })
    };
    read("FailureTarget", End::Failed).or_else(|| read("SuccessCriteriaMet", End::Complete))
}

/// Whether the job is at its end.
pub(super) fn find(
    job: &Job,
    status: &JobStatus,
    pods: &[Arc<CachedPod>],
    active: usize,
    tally: &Tally,
    clock: &Reading,
) -> Option<Verdict> {
    let spec = job.spec.as_ref()?;
    let enough = match spec.completions {
        Some(completions) => tally.succeeded >= completions,
        None => tally.succeeded > 0,
    };
    let is_complete = enough && active == 0;
    refused_by_node(pods)
        .or_else(|| failed_by_policy(job, pods))
        .or_else(|| exhausted(spec, pods, tally))
        .or_else(|| {
            let late = deadline(spec, status, clock).is_some_and(|rest| rest.is_zero());
            // A node may report the end of its pods long afterwards.
            let was_in_time = is_complete && have_ended_in_time(spec, status, pods);
            (late && !was_in_time)
                .then(|| Verdict::failed(DEADLINE_EXCEEDED, "Job was active longer than specified deadline"))
        })
        .or_else(|| failed_by_indexes(spec, tally))
        .or_else(|| {
            let rule = policy::matched_success_rule(job, &tally.completed)?;
            Some(Verdict::complete("SuccessPolicy", format!("Matched rules at index {rule}")))
        })
        .or_else(|| {
            let text = "Reached expected number of succeeded pods";
            is_complete.then(|| Verdict::complete("CompletionsReached", text))
        })
}

fn have_ended_in_time(spec: &JobSpec, status: &JobStatus, pods: &[Arc<CachedPod>]) -> bool {
    let (Some(limit), Some(begun)) = (spec.active_deadline_seconds, &status.start_time) else { return true };
    pods.iter().all(|pod| ended_at(pod).is_some_and(|end| end.duration_since(begun.0).as_secs() <= limit))
}

/// A node that knows the run better would refuse each further pod too.
fn refused_by_node(pods: &[Arc<CachedPod>]) -> Option<Verdict> {
    pods.iter().find_map(|pod| {
        let reason = pod.status.as_ref()?.reason.as_deref()?;
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let message = format!("The node has not started pod {name}; the pod's message says why");
        Refusal::FINAL.contains(&reason).then(|| Verdict::failed(reason, message))
    })
}

fn failed_by_policy(job: &Job, pods: &[Arc<CachedPod>]) -> Option<Verdict> {
    job.spec.as_ref()?.pod_failure_policy.as_ref()?;
    let failed = pods.iter().filter(|pod| has_failed(job, pod));
    failed.map(|pod| policy::effect(job, pod)).find_map(|effect| match effect {
        Effect::FailJob(message) => Some(Verdict::failed("PodFailurePolicy", message)),
        _ => None,
    })
}

/// Whether pods failed, or containers were restarted, too often.
fn exhausted(spec: &JobSpec, pods: &[Arc<CachedPod>], tally: &Tally) -> Option<Verdict> {
    let limit = spec.backoff_limit.unwrap_or(6);
    let in_place =
        spec.template.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref()) == Some("OnFailure");
    let restarts = || -> i32 {
        let running = pods.iter().filter(|pod| matches!(pods::phase(pod), "Running" | "Pending"));
        let lists = running.filter_map(|pod| pod.status.as_ref()).flat_map(|status| {
            status.container_statuses.iter().chain(&status.init_container_statuses).flatten()
        });
        lists.map(|container| container.restart_count).sum()
    };
    let too_often = tally.failed > limit || (in_place && restarts() >= limit.max(1));
    too_often.then(|| Verdict::failed("BackoffLimitExceeded", "Job has reached the specified backoff limit"))
}

fn failed_by_indexes(spec: &JobSpec, tally: &Tally) -> Option<Verdict> {
    let failed_indexes = tally.failed_indexes.as_ref()?.len();
    let most = spec.max_failed_indexes.and_then(|most| usize::try_from(most).ok());
    if most.is_some_and(|most| failed_indexes > most) {
        let text = "Job has exceeded the specified maximal number of failed indexes";
        return Some(Verdict::failed("MaxFailedIndexesExceeded", text));
    }
    let all = spec.completions.and_then(|count| usize::try_from(count).ok())?;
    let over = failed_indexes > 0 && failed_indexes + tally.completed.len() >= all;
    over.then(|| Verdict::failed("FailedIndexes", "Job has failed indexes"))
}

/// How long the job may still take; nothing if it may take any time.
pub(super) fn deadline(spec: &JobSpec, status: &JobStatus, clock: &Reading) -> Option<Duration> {
    let limit = SignedDuration::from_secs(spec.active_deadline_seconds?);
    let begun = status.start_time.as_ref().filter(|_| spec.suspend != Some(true))?.0;
    Some(Duration::try_from(limit.saturating_sub(clock.age(begun))).unwrap_or_default())
}

/// Notes whether the job is suspended; returns an event where that is new.
pub(super) fn suspended(status: &mut JobStatus, suspended: bool, now: Timestamp) -> Option<PendingEvent> {
    let held = status.conditions.iter().flatten().find(|condition| condition.type_ == "Suspended");
    let before = held.map(|condition| condition.status == "True");
    if before.unwrap_or_default() == suspended {
        return None;
    }
    let (is, reason, event, message) = if suspended {
        // The time that it may take begins anew when it goes on.
        status.start_time = None;
        ("True", "JobSuspended", "Suspended", "Job suspended")
    } else {
        ("False", "JobResumed", "Resumed", "Job resumed")
    };
    set(status, "Suspended", is, reason, message, now);
    Some(PendingEvent { is_warning: false, reason: event.to_owned(), message: message.to_owned() })
}

/// Writes the verdict down before it is carried out.
pub(super) fn set_interim_condition(status: &mut JobStatus, verdict: &Verdict, now: Timestamp) {
    let kind = match verdict.end {
        End::Complete => "SuccessCriteriaMet",
        End::Failed => "FailureTarget",
    };
    set(status, kind, "True", &verdict.reason, &verdict.message, now);
}

/// Ends the job.
pub(super) fn conclude(status: &mut JobStatus, verdict: &Verdict, now: Timestamp) -> PendingEvent {
    match verdict.end {
        End::Complete => {
            set(status, "Complete", "True", &verdict.reason, &verdict.message, now);
            status.completion_time = Some(Time(now));
            PendingEvent {
                is_warning: false,
                reason: "Completed".to_owned(),
                message: "Job completed".to_owned(),
            }
        }
        End::Failed => {
            set(status, "Failed", "True", &verdict.reason, &verdict.message, now);
            PendingEvent {
                is_warning: true,
                reason: verdict.reason.clone(),
                message: verdict.message.clone(),
            }
        }
    }
}

fn set(status: &mut JobStatus, kind: &str, is: &str, reason: &str, message: &str, now: Timestamp) {
    let conditions = status.conditions.get_or_insert_default();
    conditions.retain(|condition| condition.type_ != kind);
    conditions.push(JobCondition {
        type_: kind.to_owned(),
        status: is.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_probe_time: Some(Time(now)),
        last_transition_time: Some(Time(now)),
    });
}
