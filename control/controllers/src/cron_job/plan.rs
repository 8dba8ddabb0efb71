//! Which jobs a cron job starts and forgets, and when it is to be looked at again.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec, CronJobStatus, Job};
use k8s_openapi::api::core::v1::{Node, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use sampan_api::cron::SCHEDULED;
use sampan_api::cron::{Schedule, time_zone};
use sampan_clock::{BUILT, Reading, is_set};

use super::offline::awaited_node;
use crate::pod_control::reference;

/// The reason of the event for a time at which no job starts because its nodes are offline.
pub(super) const NODE_OFFLINE: &str = "NodeOffline";

/// Timers stand still while a machine sleeps: how soon to look at the clock again.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// More missed times than this at once are worth an event.
const MANY_MISSED: usize = 100;

/// How far correct clocks may differ.
const MAX_SKEW: SignedDuration = SignedDuration::from_secs(60);

/// After a smaller jump forward, one job makes up for the times between, as after a machine was off.
const MAX_FORWARD_JUMP: SignedDuration = SignedDuration::from_hours(30 * 24);

/// The year 2020. Boards without a battery start in an earlier one.
const EARLIEST_PLAUSIBLE_TIME: Timestamp = Timestamp::constant(1_577_836_800, 0);

/// The state that a plan is based on.
#[derive(Clone, Debug)]
pub(super) struct Observed<'a> {
    pub(super) cron_job: &'a CronJob,
    /// The jobs that it controls.
    pub(super) jobs: Vec<Arc<Job>>,
    pub(super) nodes: &'a [Arc<Node>],
    /// The site to which its namespace is bound.
    pub(super) site: Option<&'a str>,
    pub(super) clock: Reading,
}

/// An event to record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PendingEvent {
    pub(super) is_warning: bool,
    pub(super) reason: &'static str,
    pub(super) message: String,
}

/// What to do, in this order.
#[derive(Clone, Debug, Default)]
pub(super) struct Plan {
    /// Events of the cron job.
    pub(super) notices: Vec<PendingEvent>,
    /// Jobs that have ended and are one too many, and those that a new one replaces.
    pub(super) delete: Vec<Arc<Job>>,
    /// The status, if it changes.
    pub(super) status: Option<CronJobStatus>,
    /// The time whose job is to be started.
    pub(super) start: Option<Timestamp>,
    /// When to run again although nothing changes.
    pub(super) again: Option<Duration>,
}

impl Plan {
    fn event(&mut self, is_warning: bool, reason: &'static str, message: impl Into<String>) {
        self.notices.push(PendingEvent { is_warning, reason, message: message.into() });
    }
}

/// Whether a job was started by the schedule, not by people (`kubectl create job --from`).
pub(crate) fn is_scheduled(job: &Job) -> bool {
    job.metadata.annotations.as_ref().is_some_and(|notes| notes.contains_key(SCHEDULED))
}

fn scheduled_time(job: &Job) -> Option<Timestamp> {
    job.metadata.annotations.as_ref()?.get(SCHEDULED)?.parse().ok()
}

/// How a job has ended: `Complete` or `Failed`.
fn end(job: &Job) -> Option<&str> {
    let conditions = job.status.as_ref()?.conditions.as_deref()?;
    let end = |kind: &str| matches!(kind, "Complete" | "Failed");
    conditions.iter().find(|one| one.status == "True" && end(&one.type_)).map(|one| one.type_.as_str())
}

pub(super) fn plan(observed: Observed<'_>) -> Plan {
    let Observed { cron_job, jobs, clock, .. } = &observed;
    let now = clock.now();
    let Some(spec) = &cron_job.spec else { return Plan::default() };
    let mut plan = Plan::default();
    let mut status = cron_job.status.clone().unwrap_or_default();
    follow(jobs, &mut status, &mut plan, now);
    plan.delete = history(spec, jobs, now);
    if cron_job.metadata.deletion_timestamp.is_none() && spec.suspend != Some(true) {
        start(&observed, spec, &mut status, &mut plan);
    }
    plan.status = (cron_job.status.as_ref() != Some(&status)).then_some(status);
    plan
}

/// Whether a past event was dated by a clock that was ahead of this one.
pub fn is_future(time: Timestamp, now: Timestamp) -> bool {
    time.duration_since(now) > MAX_SKEW
}

/// The order of past events. Those with a date in the future are from before the clock was set back, and so the oldest.
fn order(time: Option<&Time>, now: Timestamp) -> Option<(bool, Timestamp)> {
    time.map(|time| (!is_future(time.0, now), time.0))
}

/// The time after which the schedule continues. Nobody knows whether a clock that went back was wrong before or is wrong
/// now, so the schedule goes on. The nodes' records keep its runs from being repeated.
fn continues_after(last: Timestamp, clock: &Reading) -> Timestamp {
    let corrected = clock.correct(last);
    // An imported CronJob may really have run before this software was built.
    let is_imported = (EARLIEST_PLAUSIBLE_TIME..BUILT).contains(&last) && clock.offset().is_zero();
    let is_plausible = corrected.duration_since(last) < MAX_FORWARD_JUMP && !is_future(last, clock.now());
    if is_imported || is_plausible { last } else { corrected }
}

/// Notes which jobs run, and when one last succeeded.
fn follow(jobs: &[Arc<Job>], status: &mut CronJobStatus, plan: &mut Plan, now: Timestamp) {
    let before = status.active.take().unwrap_or_default();
    let was_active: HashSet<_> = before.iter().filter_map(|job| job.uid.as_ref()).collect();
    let mut active: Vec<ObjectReference> = Vec::new();
    for job in jobs {
        let known = job.metadata.uid.as_ref().is_some_and(|uid| was_active.contains(uid));
        match end(job) {
            None if is_scheduled(job) => active.push(reference(job.as_ref())),
            Some(end) if known => {
                let name = job.metadata.name.as_deref().unwrap_or_default();
                plan.event(false, "SawCompletedJob", format!("Saw completed job: {name}, condition: {end}"));
            }
            None | Some(_) => {}
        }
        let completed = job.status.as_ref().and_then(|status| status.completion_time.as_ref());
        if order(completed, now) > order(status.last_successful_time.as_ref(), now) {
            status.last_successful_time = completed.cloned();
        }
    }
    let there: HashSet<_> = jobs.iter().filter_map(|job| job.metadata.uid.as_ref()).collect();
    for lost in before.iter().filter(|job| job.uid.as_ref().is_none_or(|uid| !there.contains(uid))) {
        let name = lost.name.as_deref().unwrap_or_default();
        plan.event(false, "MissingJob", format!("Active job went missing: {name}"));
    }
    // Where nothing is new, versions that were noted stay: each change of a job would be a write.
    active.sort_by(|a, b| a.name.cmp(&b.name));
    let uids = |list: &[ObjectReference]| list.iter().map(|job| job.uid.clone()).collect::<Vec<_>>();
    status.active =
        Some(if uids(&active) == uids(&before) { before } else { active }).filter(|list| !list.is_empty());
}

/// Jobs that have ended beyond those that are kept: the oldest.
fn history(spec: &CronJobSpec, jobs: &[Arc<Job>], now: Timestamp) -> Vec<Arc<Job>> {
    let mut surplus = Vec::new();
    for (kind, limit) in
        [("Complete", spec.successful_jobs_history_limit), ("Failed", spec.failed_jobs_history_limit)]
    {
        let Some(limit) = limit.and_then(|limit| usize::try_from(limit).ok()) else { continue };
        let kept = |job: &&Arc<Job>| end(job) == Some(kind) && job.metadata.deletion_timestamp.is_none();
        let mut ended: Vec<_> = jobs.iter().filter(kept).cloned().collect();
        let started =
            |job: &Job| order(job.status.as_ref().and_then(|status| status.start_time.as_ref()), now);
        ended.sort_by_key(|job| (started(job), job.metadata.name.clone()));
        ended.truncate(ended.len().saturating_sub(limit));
        surplus.extend(ended);
    }
    surplus
}

/// Decides whether a job's time has come.
fn start(observed: &Observed<'_>, spec: &CronJobSpec, status: &mut CronJobStatus, plan: &mut Plan) {
    let Observed { cron_job, jobs, nodes, site, clock } = observed;
    let now = clock.now();
    let zone = match &spec.time_zone {
        None => TimeZone::UTC,
        Some(name) => match time_zone(name) {
            Some(zone) => zone,
            None => {
                return plan.event(
                    true,
                    "UnknownTimeZone",
                    format!("invalid timeZone: {name:?}: unknown time zone {name}"),
                );
            }
        },
    };
    let schedule = match Schedule::parse(&spec.schedule) {
        Ok(schedule) => schedule,
        Err(why) => {
            let message = format!("unparseable schedule: {:?} : {why}", spec.schedule);
            return plan.event(true, "UnparseableSchedule", message);
        }
    };
    let last = status.last_schedule_time.as_ref().or(cron_job.metadata.creation_timestamp.as_ref());
    if last.is_some_and(|last| is_set(last.0)) && !is_set(now) {
        // A clock that is not set yet has nothing to say about a real date.
        plan.again = Some(CLOCK_CHECK_INTERVAL);
        return plan.event(true, "ClockNotSet", "Not starting jobs because the clock is not set");
    }
    let last = last.map_or(now, |time| continues_after(time.0, clock));
    let allowed = spec.starting_deadline_seconds.map(SignedDuration::from_secs);
    let earliest =
        allowed.and_then(|allowed| now.checked_sub(allowed).ok()).map_or(last, |earliest| earliest.max(last));
    let Some(due) = schedule.latest(earliest, now, &zone) else {
        plan.again = until(schedule.next(now.max(last), &zone), now);
        return;
    };
    plan.again = until(schedule.next(due, &zone), now);
    // The write of the status may have failed after the job was created. `Replace` must not run that job a second time.
    if jobs.iter().any(|job| scheduled_time(job) == Some(due)) {
        status.last_schedule_time = Some(Time(due));
        return;
    }
    if let Some(node) = awaited_node(cron_job, *site, nodes) {
        let text = format!("Not starting job because node {node} is offline and no other can run its pods");
        return plan.event(true, NODE_OFFLINE, text);
    }
    let missed = std::iter::successors(schedule.next(earliest, &zone), |at| schedule.next(*at, &zone));
    if missed.take_while(|at| *at <= now).take(MANY_MISSED + 1).count() > MANY_MISSED {
        let text =
            "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
        plan.event(true, "TooManyMissedTimes", text);
    }
    match spec.concurrency_policy.as_deref() {
        Some("Forbid") if status.active.is_some() => {
            let text = "Not starting job because prior execution is running and concurrency policy is Forbid";
            return plan.event(false, "JobAlreadyActive", text);
        }
        Some("Replace") if status.active.take().is_some() => {
            plan.delete.extend(jobs.iter().filter(|job| is_scheduled(job) && end(job).is_none()).cloned());
        }
        _ => {}
    }
    plan.start = Some(due);
}

/// How long it is until a time.
fn until(next: Option<Timestamp>, now: Timestamp) -> Option<Duration> {
    next.map(|next| {
        Duration::try_from(next.duration_since(now)).unwrap_or_default().min(CLOCK_CHECK_INTERVAL)
    })
}

/// The status once a job of that time is started.
pub(super) fn started(status: &CronJobStatus, job: &Job, due: Timestamp) -> CronJobStatus {
    let mut status = status.clone();
    let active = status.active.get_or_insert_default();
    if active.iter().all(|held| held.uid != job.metadata.uid) {
        active.push(reference(job));
        active.sort_by(|a, b| a.name.cmp(&b.name));
    }
    status.last_schedule_time = Some(Time(due));
    status
}
