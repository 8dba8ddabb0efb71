//! A CronJob on the node that stands in for this controller.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use sampan_client::EventType;

use super::new_job;
use super::plan::{Observed, is_future, plan, started};
use crate::job;
use crate::pod_control::reference;
use crate::stand_in::Scene;

/// The time for which the Job with this name was started.
pub(crate) fn time_of(cron_job: &CronJob, job: &str) -> Option<Timestamp> {
    let digits = job.strip_prefix(cron_job.metadata.name.as_deref()?)?.strip_prefix('-')?;
    // The number must be written as the controller writes it. Shorter ones are users' own, such as in `backup-1`.
    let minutes: i64 = digits.parse().ok().filter(|minutes: &i64| minutes.to_string() == digits)?;
    Timestamp::from_second(minutes.checked_mul(60)?).ok().filter(|time| sampan_clock::is_set(*time))
}

/// Notes a run that the node has seen, though the servers' status may not have told it yet.
pub(crate) fn note_started(cron_job: &mut CronJob, time: Option<Timestamp>, now: Timestamp) {
    let last = &mut cron_job.status.get_or_insert_default().last_schedule_time;
    let past = time.filter(|time| !is_future(*time, now));
    *last = last.take().max(past.map(Time));
}

/// Carries out one plan of each Job, and then one of the CronJob.
pub(crate) fn step(cron_job: &mut CronJob, jobs: &mut Vec<Job>, scene: &mut Scene<'_>) {
    for one in jobs.iter_mut() {
        job::alone::step(one, scene);
    }
    let shared = jobs.iter().cloned().map(Arc::new).collect();
    let plan = plan(Observed { cron_job, jobs: shared, nodes: &[], site: None, clock: scene.clock.clone() });
    let about = reference(cron_job);
    for notice in plan.notices {
        let kind = if notice.is_warning { EventType::Warning } else { EventType::Normal };
        scene.notice(about.clone(), kind, notice.reason, notice.message);
    }
    for ended in &plan.delete {
        for pod in scene.pods_of(&ended.metadata) {
            scene.end(&pod);
            scene.release(&pod);
        }
        jobs.retain(|one| one.metadata.uid != ended.metadata.uid);
        let name = ended.metadata.name.as_deref().unwrap_or_default();
        scene.notice(about.clone(), EventType::Normal, "SuccessfulDelete", format!("Deleted job {name}"));
    }
    let mut status = plan.status.or_else(|| cron_job.status.clone()).unwrap_or_default();
    if let Some(due) = plan.start
        && let Some(mut new) = new_job(cron_job, due)
    {
        if let Some(held) = jobs.iter().find(|held| held.metadata.name == new.metadata.name) {
            status = started(&status, held, due);
        } else {
            scene.christen(&mut new.metadata);
            let name = new.metadata.name.as_deref().unwrap_or_default();
            scene.notice(about, EventType::Normal, "SuccessfulCreate", format!("Created job {name}"));
            status = started(&status, &new, due);
            jobs.push(new);
        }
    }
    cron_job.status = Some(status);
    scene.again(plan.again);
}
