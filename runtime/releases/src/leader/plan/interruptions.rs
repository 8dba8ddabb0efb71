//! Has a hook or a Job tried again that a power cut, a shutdown or a drain has ended.

use sampan_manifests::Target;
use sampan_runs::Outcome;

use super::change::Change;
use super::jobs;
use super::look::{Watched, exempt_name};
use super::turn::{Flow, Turn};
use crate::model::state::{Report, Stage, Update};

/// What follows from the failure of a hook or a Job; `None` if the release is to blame.
pub(super) fn of_run(turn: &Turn<'_>, next: &Update, run: &Target) -> Flow<Option<Report>> {
    let status = turn.at.status;
    let is_forward = matches!(next.stage, Stage::PreHooks(_) | Stage::Trial(_) | Stage::PostHooks(_));
    if !is_forward || !status.may_try_again(next) || !turn.look(run)?.was_interrupted {
        return Ok(None);
    }
    let why = format!("{run} was ended from outside, as by a power cut");
    let has_copy = status.copy_covering(next, run).is_some();
    Ok(Some(if has_copy { Report::Interrupted(why) } else { Report::RunAgain(why) }))
}

/// The same for the Jobs of a trial, one of which has failed.
pub(super) fn of_jobs(turn: &mut Turn<'_>, next: &Update, watched: &Watched) -> Flow<Option<Report>> {
    let runs = turn.outcome().runs.unwrap_or_default();
    let mut serial = runs.serial;
    let untouched = next.untouched();
    let mut found = None;
    for (job, inputs) in watched.jobs.iter().filter(|(job, _)| !untouched.contains(&exempt_name(job))) {
        let record = runs.find(&jobs::name_of(job), inputs);
        let Some(record) = record.filter(|record| record.outcome == Outcome::Failed) else { continue };
        match of_run(turn, next, job)? {
            Some(Report::RunAgain(why)) => {
                serial += 1;
                turn.changes.push(Change::Run(record.retry(serial)));
                found = Some(Report::RunAgain(why));
            }
            // This ends the update, whatever has happened to the others.
            verdict => return Ok(verdict),
        }
    }
    Ok(found)
}
