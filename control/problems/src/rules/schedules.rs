//! Jobs that have failed, and CronJobs whose last run has failed or has not begun.

use std::collections::BTreeMap;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use sampan_api::cron::{Schedule, time_zone};
use serde_json::Value;

use super::fields::{
    after, condition_with, controller, explain, items, name_of, problem, text, time, transition,
};
use crate::Severity::Warning;
use crate::inspection::Relation;
use crate::{Inspection, ObjectName, Problem};

/// How late a run may begin.
const GRACE: SignedDuration = SignedDuration::from_mins(5);
/// How far correct clocks may differ.
const MAX_SKEW: SignedDuration = SignedDuration::from_secs(60);
/// How long the controller may need to see that a Job has succeeded, in seconds.
const NOTICE_SECONDS: i64 = 10;

/// What is known of the CronJobs, by namespace and name.
#[derive(Debug, Default)]
pub(crate) struct Schedules(BTreeMap<(String, String), Runs>);

#[derive(Debug, Default)]
struct Runs {
    /// The CronJob; `None` if it is suspended or gone.
    object: Option<ObjectName>,
    last_success: Option<Timestamp>,
    /// When each of its remaining Jobs has failed, and why.
    failures: Vec<(Timestamp, String)>,
    /// The time of a run that has not begun, and whether an earlier one is in its way.
    missed: Option<(Timestamp, bool)>,
}

impl Schedules {
    pub(crate) fn job(inspection: &mut Inspection, job: &Value) {
        let Some(failure) = condition_with(job, "Failed", "True") else { return };
        let name = name_of(job);
        let why = explain(failure, "it has failed");
        if let Some(("CronJob", owner)) = controller(job) {
            let runs = inspection.schedules.0.entry((name.namespace, owner.to_owned())).or_default();
            runs.failures.push((past(transition(failure), inspection.now).unwrap_or_default(), why));
            return;
        }
        let cure = format!(
            "read 'kubectl logs job/{} -n {}', and delete the Job when that is dealt with",
            name.name, name.namespace
        );
        let found = Problem { since: transition(failure), ..problem(name, Warning, "JobFailed", why, cure) };
        inspection.report(found, Relation::None);
    }

    pub(crate) fn cron_job(inspection: &mut Inspection, cron_job: &Value) {
        if cron_job.pointer("/spec/suspend") == Some(&Value::Bool(true)) {
            return;
        }
        let last_run = time(cron_job, "/status/lastScheduleTime");
        let last_success = past(time(cron_job, "/status/lastSuccessfulTime"), inspection.now);
        let is_active = !items(cron_job, "/status/active").is_empty();
        let due = next_run(cron_job, last_run.or(time(cron_job, "/metadata/creationTimestamp")));
        let missed = due.filter(|due| inspection.has_passed(after(*due, GRACE)));

        let last_run = past(last_run, inspection.now);
        let name = name_of(cron_job);
        let runs = inspection.schedules.0.entry((name.namespace.clone(), name.name.clone())).or_default();
        runs.object = Some(name);
        runs.last_success = last_success;
        runs.missed = missed.map(|due| (due, is_active));
        if let Some(last_run) =
            last_run.filter(|run| !is_active && Some(*run) > last_success && forgets_failures(cron_job))
        {
            runs.failures.push((last_run, "it has recorded no success".to_owned()));
        }
    }

    /// Reports the CronJobs, once their Jobs and the nodes are known.
    pub(crate) fn report(inspection: &mut Inspection) {
        let is_away = |site: Option<&String>| {
            let nodes = inspection.nodes.values().filter(|node| node.site.as_ref() == site);
            let is_cut_off = site.is_some() && nodes.clone().all(|node| !node.is_online);
            is_cut_off || nodes.clone().any(|node| !node.is_online && node.is_autonomous)
        };
        let mut found = Vec::new();
        for runs in inspection.schedules.0.values() {
            let Some(object) = &runs.object else { continue };
            found.extend(failing(object, runs));
            // A node that stands in runs its schedules, and tells of that when it returns.
            if let Some((due, is_active)) = runs.missed
                && !is_away(inspection.site_of_namespace(&object.namespace))
            {
                found.push(missed(object, due, is_active));
            }
        }
        for problem in found {
            inspection.report(problem, Relation::None);
        }
    }
}

/// A date in the future is from before a clock was set back, and so older than all others, as it is for the controller.
fn past(time: Option<Timestamp>, now: Timestamp) -> Option<Timestamp> {
    time.filter(|time| *time <= after(now, MAX_SKEW))
}

fn next_run(cron_job: &Value, last: Option<Timestamp>) -> Option<Timestamp> {
    // A date from a clock that was not set says nothing about what is due.
    let last = last.filter(|last| sampan_clock::is_set(*last))?;
    let zone = match text(cron_job, "/spec/timeZone") {
        "" => TimeZone::UTC,
        name => time_zone(name)?,
    };
    Schedule::parse(text(cron_job, "/spec/schedule")).ok()?.next(last, &zone)
}

/// Whether its failed Jobs are deleted, while its successes are still seen.
fn forgets_failures(cron_job: &Value) -> bool {
    let number = |pointer| cron_job.pointer(pointer).and_then(Value::as_i64);
    match number("/spec/jobTemplate/spec/ttlSecondsAfterFinished") {
        Some(seconds) => seconds >= NOTICE_SECONDS,
        None => number("/spec/failedJobsHistoryLimit") == Some(0),
    }
}

fn failing(object: &ObjectName, runs: &Runs) -> Option<Problem> {
    let failures = runs.failures.iter().filter(|(time, _)| Some(*time) > runs.last_success);
    let (since, _) = failures.clone().min()?;
    let (_, why) = failures.max()?;
    let ObjectName { namespace, name, .. } = object;
    let cure = format!(
        "read the log of its last Job. The next run that succeeds ends this; \
         'kubectl create job retry --from=cronjob/{name} -n {namespace}' starts one now"
    );
    let message = format!("its last run has failed: {why}");
    Some(Problem {
        since: Some(*since),
        ..problem(object.clone(), Warning, "ScheduleFailing", message, cure)
    })
}

fn missed(object: &ObjectName, due: Timestamp, is_active: bool) -> Problem {
    let cure = if is_active {
        "an earlier run has not ended: delete its Job, and give the Jobs an activeDeadlineSeconds".to_owned()
    } else {
        format!(
            "'kubectl describe {}' has the cause in its events; the next run ends this",
            object.arguments()
        )
    };
    let message = format!("its run of {due} has not begun");
    Problem { since: Some(due), ..problem(object.clone(), Warning, "ScheduleMissed", message, cure) }
}
