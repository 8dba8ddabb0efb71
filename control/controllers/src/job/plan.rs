//! What a job lacks: pods to make and to delete, and whether it has come to its end.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{Job, JobSpec, JobStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use sampan_client::CachedPod;
use sampan_clock::Reading;

use super::pod::{Failures, ended_at, index, is_held, is_terminating, pause, replaces_only_ended};
use super::run::awaits_record;
use super::tally::Tally;
use super::verdict::{self, Verdict};
use crate::pods::{self, Readiness};
use crate::replicas::deletion_order;

/// At most so many pods are made or deleted in one go.
const BURST: usize = 500;

/// The state that a plan is based on.
#[derive(Clone, Debug)]
pub(super) struct Observed<'a> {
    pub(super) job: &'a Job,
    /// The pods that it controls.
    pub(super) pods: Vec<Arc<CachedPod>>,
    pub(super) clock: Reading,
}

/// An event to record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PendingEvent {
    pub(super) is_warning: bool,
    pub(super) reason: String,
    pub(super) message: String,
}

/// What is particular to a pod of an indexed job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IndexedPod {
    pub(super) index: u32,
    /// How often it failed before, where each index has a limit of its own.
    pub(super) failures: Option<Failures>,
}

/// The pods to make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Create {
    /// So many equal ones.
    Equal(usize),
    /// One for each of these parts.
    Parts(Vec<IndexedPod>),
}

impl Create {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Equal(count) => *count,
            Self::Parts(parts) => parts.len(),
        }
    }
}

/// What to do, in this order.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    /// Pods that are not needed and do not count: they lose their finalizers before they are deleted.
    pub(super) discard: Vec<Arc<CachedPod>>,
    /// Pods to delete because the job is at its end.
    pub(super) delete: Vec<Arc<CachedPod>>,
    /// Pods to make.
    pub(super) create: Create,
    /// The job's status, if it changes; it expects that all pods can be made.
    pub(super) status: Option<JobStatus>,
    /// Pods that are counted and lose their finalizers once the status is written.
    pub(super) release: Vec<Arc<CachedPod>>,
    /// Events of the job.
    pub(super) notices: Vec<PendingEvent>,
    /// Whether the job itself is deleted: it has ended long enough ago.
    pub(super) remove: bool,
    /// When to run again although nothing changes.
    pub(super) again: Option<Duration>,
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            discard: Vec::new(),
            delete: Vec::new(),
            create: Create::Equal(0),
            status: None,
            release: Vec::new(),
            notices: Vec::new(),
            remove: false,
            again: None,
        }
    }
}

pub(super) fn plan(observed: Observed<'_>) -> Plan {
    let Observed { job, pods, clock } = observed;
    let now = clock.now();
    let Some(spec) = &job.spec else { return Plan::default() };
    let mut status = job.status.clone().unwrap_or_default();
    if let Some(ended) = verdict::ended(&status) {
        // Whoever has applied the job must see its outcome first.
        let ttl = if awaits_record(job) { None } else { spec.ttl_seconds_after_finished };
        return plan_finished(ttl, clock.correct(ended), pods, now);
    }
    let mut plan = Plan::default();
    let suspended = spec.suspend == Some(true);
    if !suspended && status.start_time.is_none() {
        status.start_time = Some(Time(now));
    }
    let active: Vec<Arc<CachedPod>> = pods.iter().filter(|pod| pods::is_active(pod)).cloned().collect();
    let mut verdict = verdict::from_conditions(&status);
    let mut tally = Tally::new(job, &pods, verdict.as_ref().map(|verdict| verdict.end));
    if verdict.is_none() {
        verdict = verdict::find(job, &status, &pods, active.len(), &tally, &clock);
        if let Some(verdict) = &verdict {
            tally = Tally::new(job, &pods, Some(verdict.end));
        }
    }
    let deleting = job.metadata.deletion_timestamp.is_some();
    match &verdict {
        Some(_) => plan.delete = active.iter().take(BURST).cloned().collect(),
        None if deleting => {}
        None => {
            let needs = PodDemand { job, spec, pods: &pods, active: &active, tally: &tally, now };
            needs.decide(&mut plan);
            let condition = verdict::suspended(&mut status, suspended, now);
            plan.notices.extend(condition);
            plan.again = earlier(plan.again, verdict::deadline(spec, &status, &clock));
        }
    }
    count_running(&mut status, &pods, &active, &plan);
    tally.report(spec.completion_mode.as_deref() == Some("Indexed"), &mut status);
    if let Some(verdict) = &verdict {
        finish(job, &mut status, &tally, verdict, active.is_empty(), &mut plan, now);
    }
    plan.release = tally.release;
    plan.status = (job.status.as_ref() != Some(&status)).then_some(status);
    plan
}

fn earlier(one: Option<Duration>, other: Option<Duration>) -> Option<Duration> {
    one.into_iter().chain(other).min()
}

/// Ends the job: the reason is written to the status at once, the final condition once every pod is
/// counted.
fn finish(
    job: &Job,
    status: &mut JobStatus,
    tally: &Tally,
    verdict: &Verdict,
    none_active: bool,
    plan: &mut Plan,
    now: Timestamp,
) {
    let was_given = job.status.as_ref().is_some_and(|status| verdict::from_conditions(status).is_some());
    if !was_given {
        verdict::set_interim_condition(status, verdict, now);
    } else if none_active && tally.is_settled() && status.terminating.unwrap_or_default() == 0 {
        plan.notices.push(verdict::conclude(status, verdict, now));
    }
}

/// Plans for a job that has ended: it keeps no pods, and is deleted after its time to live.
fn plan_finished(ttl: Option<i32>, ended: Timestamp, pods: Vec<Arc<CachedPod>>, now: Timestamp) -> Plan {
    let release = pods.into_iter().filter(|pod| is_held(pod)).collect();
    let lifetime = ttl.map(|seconds| SignedDuration::from_secs(seconds.into()));
    let rest = lifetime.map(|lifetime| lifetime - now.duration_since(ended));
    let remove = rest.is_some_and(|rest| !rest.is_positive());
    let again = rest.and_then(|rest| Duration::try_from(rest).ok()).filter(|_| !remove);
    Plan { release, remove, again, ..Plan::default() }
}

/// How many pods run, once the plan is carried out.
fn count_running(status: &mut JobStatus, pods: &[Arc<CachedPod>], active: &[Arc<CachedPod>], plan: &Plan) {
    let number = |count: usize| i32::try_from(count).unwrap_or(i32::MAX);
    let some = |count: i32| Some(count).filter(|count| *count != 0);
    let goes =
        |pod: &Arc<CachedPod>| plan.discard.iter().chain(&plan.delete).any(|one| Arc::ptr_eq(one, pod));
    let stay: Vec<_> = if plan.discard.is_empty() && plan.delete.is_empty() {
        active.iter().collect()
    } else {
        active.iter().filter(|pod| !goes(pod)).collect()
    };
    let ready = stay.iter().filter(|pod| pods::readiness(pod) != Readiness::NotReady).count();
    let ending = pods.iter().filter(|pod| is_terminating(pod)).count() + active.len() - stay.len();
    status.active = some(number(stay.len() + plan.create.len()));
    status.ready = Some(number(ready));
    status.terminating = Some(number(ending));
}

/// What decides about the pods of a job that goes on.
struct PodDemand<'a> {
    job: &'a Job,
    spec: &'a JobSpec,
    pods: &'a [Arc<CachedPod>],
    active: &'a [Arc<CachedPod>],
    tally: &'a Tally,
    now: Timestamp,
}

impl PodDemand<'_> {
    fn decide(&self, plan: &mut Plan) {
        let (wanted, there) = (self.desired_active(), self.active.len());
        plan.discard = self.surplus(there.saturating_sub(wanted));
        // Either some go or some come: what goes may have the index of what is to come.
        if !plan.discard.is_empty() {
            plan.discard.truncate(BURST);
            return;
        }
        let ending = self.pods.iter().filter(|pod| is_terminating(pod)).count();
        let ending = if replaces_only_ended(self.job) { ending } else { 0 };
        let missing = wanted.saturating_sub(there + ending).min(BURST);
        if missing == 0 {
            return;
        }
        if self.spec.backoff_limit_per_index.is_none()
            && let Some(pause) = self.pause()
        {
            plan.again = Some(pause);
            return;
        }
        if self.is_indexed() {
            self.parts(missing, plan);
        } else {
            plan.create = Create::Equal(missing);
        }
    }

    fn is_indexed(&self) -> bool {
        self.spec.completion_mode.as_deref() == Some("Indexed")
    }

    /// How many pods should run.
    fn desired_active(&self) -> usize {
        if self.spec.suspend == Some(true) {
            return 0;
        }
        let number = |count: Option<i32>| usize::try_from(count.unwrap_or(1)).unwrap_or_default();
        let parallelism = number(self.spec.parallelism);
        let succeeded = usize::try_from(self.tally.succeeded).unwrap_or_default();
        match self.spec.completions {
            Some(completions) => {
                let failed_indexes =
                    self.tally.failed_indexes.as_ref().map_or(0, sampan_api::indexes::Indexes::len);
                number(Some(completions)).saturating_sub(succeeded + failed_indexes).min(parallelism)
            }
            // Once one has succeeded, the others only finish.
            None if succeeded > 0 => self.active.len(),
            None => parallelism,
        }
    }

    /// Pods that are not needed: those beyond a number, and those whose index another pod has or is not wanted.
    fn surplus(&self, too_many: usize) -> Vec<Arc<CachedPod>> {
        if !self.is_indexed() || self.spec.suspend == Some(true) {
            return deletion_order(self.active.to_vec(), too_many, &HashMap::new(), self.now);
        }
        let mut pods = self.active.to_vec();
        pods.sort_by_key(|pod| (index(pod), pod.metadata.creation_timestamp.as_ref().map(|time| time.0)));
        let limit = self.spec.completions.and_then(|count| u32::try_from(count).ok()).unwrap_or_default();
        let mut seen = BTreeSet::new();
        let (mut keep, mut surplus) = (Vec::new(), Vec::new());
        for pod in pods {
            let place = index(&pod).filter(|index| *index < limit && !self.tally.completed.contains(*index));
            let is_first = place.is_some_and(|place| seen.insert(place));
            if is_first { keep.push(pod) } else { surplus.push(pod) }
        }
        let more = too_many.saturating_sub(surplus.len());
        surplus.extend(keep.into_iter().rev().take(more));
        surplus
    }

    /// How long to wait since the last failure; failures before the last success do not matter.
    fn pause(&self) -> Option<Duration> {
        let ended = |phase: &str| -> Vec<Timestamp> {
            // Pods that were deleted do not count as failures.
            let deleted = |pod: &CachedPod| pod.metadata.deletion_timestamp.is_some();
            let pods = self.pods.iter().filter(|pod| pods::phase(pod) == phase && !deleted(pod));
            pods.filter_map(|pod| ended_at(pod)).collect()
        };
        let success = ended("Succeeded").into_iter().max();
        let failures: Vec<_> = ended("Failed").into_iter().filter(|at| Some(*at) > success).collect();
        pause(u32::try_from(failures.len()).unwrap_or(u32::MAX), failures.into_iter().max()?, self.now)
    }

    /// The lowest indexes that no pod works on yet.
    fn parts(&self, missing: usize, plan: &mut Plan) {
        let only_ended = replaces_only_ended(self.job);
        let busy = |pod: &&Arc<CachedPod>| pods::is_active(pod) || (only_ended && is_terminating(pod));
        let taken: BTreeSet<u32> = self.pods.iter().filter(busy).filter_map(|pod| index(pod)).collect();
        let failed_indexes =
            |index: u32| self.tally.failed_indexes.as_ref().is_some_and(|all| all.contains(index));
        let completions =
            self.spec.completions.and_then(|count| u32::try_from(count).ok()).unwrap_or_default();
        let open = (0..completions).filter(|index| {
            !taken.contains(index) && !failed_indexes(*index) && !self.tally.completed.contains(*index)
        });
        let mut parts = Vec::new();
        for index in open.take(missing) {
            if self.spec.backoff_limit_per_index.is_none() {
                parts.push(IndexedPod { index, failures: None });
                continue;
            }
            let before = self.tally.replaced.get(&index);
            let failures = before.map(|pod| Failures::after(self.job, pod)).unwrap_or_default();
            let last = before.and_then(|pod| ended_at(pod)).unwrap_or(self.now);
            match pause(failures.sum(), last, self.now) {
                Some(rest) => plan.again = earlier(plan.again, Some(rest)),
                None => parts.push(IndexedPod { index, failures: Some(failures) }),
            }
        }
        plan.create = Create::Parts(parts);
    }
}
