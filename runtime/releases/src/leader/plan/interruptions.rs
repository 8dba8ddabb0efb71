//! Has a hook or a Job tried again that a power cut, a shutdown or a drain has ended.

use sampan_manifests::Target;
use sampan_runs::Outcome;

use super::change::Change;
use super::jobs;
use super::look::{Watched, exempt_name};
use super::turn::{Flow, Turn};
use crate::model::state::{Report, Stage, Update};

fn is_repeatable(next: &Update) -> bool {
    next.is_repeatable && matches!(next.stage, Stage::PreHooks(_) | Stage::Trial(_) | Stage::PostHooks(_))
}

fn cause(run: &Target) -> String {
    format!("{run} was ended from outside, as by a power cut")
}

/// Ends the update if a run with copied claims has lost an attempt. Its own retry would work on half-migrated data, even if
/// it succeeds.
pub(super) fn on_copied_data(turn: &Turn<'_>, next: &Update, run: &Target) -> Flow<Option<Report>> {
    let has_copy = turn.at.status.copy_of(next).is_some_and(|copy| copy.protects(run));
    let is_spoilt = is_repeatable(next) && has_copy && turn.look(run)?.has_lost_attempt;
    Ok(is_spoilt.then(|| Report::Interrupted(cause(run))))
}

/// Has a failed run without earlier data run again, unless the release is to blame.
pub(super) fn after_failure(turn: &Turn<'_>, next: &Update, run: &Target) -> Flow<Option<Report>> {
    let is_due = is_repeatable(next) && turn.at.status.may_try_again(next) && turn.look(run)?.was_interrupted;
    Ok(is_due.then(|| Report::RunAgain(cause(run))))
}

/// Does both for the Jobs of a trial.
pub(super) fn of_jobs(turn: &mut Turn<'_>, next: &Update, watched: &Watched) -> Flow<Option<Report>> {
    let runs = turn.outcome().runs.unwrap_or_default();
    let untouched = next.untouched();
    let mut failed = Vec::new();
    for (job, inputs) in watched.jobs.iter().filter(|(job, _)| !untouched.contains(&exempt_name(job))) {
        let Some(record) = runs.find(&jobs::name_of(job), inputs) else { continue };
        if turn.look(job)?.live_job().is_some_and(|live| record.owns(live))
            && let Some(report) = on_copied_data(turn, next, job)?
        {
            return Ok(Some(report));
        }
        if record.outcome == Outcome::Failed {
            failed.push((job, record));
        }
    }

    let mut retries = Vec::new();
    let mut found = None;
    for (serial, (job, record)) in (runs.serial + 1..).zip(failed) {
        found = after_failure(turn, next, job)?;
        if found.is_none() {
            // One real failure ends the update.
            return Ok(None);
        }
        retries.push(Change::Run(record.retry(serial)));
    }
    turn.changes.extend(retries);
    Ok(found)
}
