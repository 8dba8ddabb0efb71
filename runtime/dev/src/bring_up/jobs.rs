//! Applies a Job by the table of [`sampan_runs`]. The record of its run is the live Job's own until that has ended, so
//! deleting a Job is how a user asks for another run.

use k8s_openapi::jiff::Timestamp;
use sampan_manifests::{Applier, ApplyError, DryRun, Outcome, Target};
use sampan_runs::{Case, JobRecord, Occasion, Run, Treatment, treatment};
use serde_json::Value;

use super::stops;

/// Applies a Job in a cluster that began at `started`. Returns the record of its run, and the API's warnings.
pub(super) async fn apply(
    applier: &Applier,
    target: &Target,
    job: &Value,
    started: Timestamp,
) -> Result<(JobRecord, Outcome, Vec<String>), ApplyError> {
    let inputs = sampan_runs::inputs(job, [], "");
    let live = applier.get(target).await?;
    let mut found = None;
    if let Some(live) = &live {
        let pods = sampan_process::live::pods_of(applier, live).await?;
        // The stop of the last cluster is no outcome.
        let was_stopped = stops::have_ended_by_stop(&pods, started);
        if !was_stopped && applier.change_job(target, job, DryRun::Server).await?.is_some() {
            found = Some(JobRecord::of_found(live, inputs.clone(), &pods));
        }
    }

    if let Some(record) = found {
        let state = record.state(live.as_ref());
        let is_suspended = job.pointer("/spec/suspend") == Some(&Value::Bool(true));
        let case = Case { occasion: Occasion::NoChange, record: Some(record.outcome), state, is_suspended };
        let is_leaving =
            live.as_ref().is_some_and(|live| live.pointer("/metadata/deletionTimestamp").is_some());
        if treatment(case) == Treatment::Keep && !is_leaving {
            let changed = applier.change_job(target, job, DryRun::None).await?;
            let (outcome, warnings) = changed.unwrap_or((Outcome::Unchanged, Vec::new()));
            return Ok((record, outcome, warnings));
        }
    }

    let record = JobRecord::new(sampan_runs::job_name(job), inputs, 1);
    let mut job = job.clone();
    record.run(Run::OF_JOB).annotate(&mut job);
    let is_replaced = live.is_some();
    if is_replaced {
        applier.delete(target).await?;
    }
    let (_, outcome, warnings) = applier.apply(&job).await?;
    Ok((record, if is_replaced { Outcome::Replaced } else { outcome }, warnings))
}
