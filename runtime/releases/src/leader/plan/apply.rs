//! The stages that change what runs: applying a version's objects, and pruning the old ones after its trial.

use sampan_api::phases::ReleaseReason;
use sampan_manifests::DataDeletion;
use sampan_runs::Occasion;

use super::action::{Applying, Effect, FaultKind, Query, Version};
use super::displaced::displaced;
use super::turn::{Flow, Milestone, Stop, Turn, failed};
use super::{claims, jobs, trial};
use crate::model::calls::install::Task;
use crate::model::serving::Depth;
use crate::model::state::{Naming, Report, Update};

/// The update's version, once its images have the names by which its objects call them.
pub(super) fn tagged(turn: &Turn<'_>, next: &Update) -> Flow<Version> {
    let version = turn.version(Some(&next.revision))?;
    if next.revision.naming == Naming::Tags {
        turn.distribute(&version, Task::Tag)?.online()?;
    }
    Ok(version)
}

pub(super) fn apply(turn: &mut Turn<'_>, next: &Update) -> Flow<Report> {
    let status = turn.at.status;
    jobs::record_ends(turn)?;
    let version = tagged(turn, next)?;
    let applying = match status.fallback() {
        _ if status.is_repeat() => Applying::Again,
        Some(_) => Applying::OnTrial,
        None => Applying::ForGood,
    };
    let is_late = turn.age() > turn.at.spec.ready_timeout() && !status.is_repeat();
    match apply_objects(turn, next, &version, applying) {
        // The release may have broken the webhook itself.
        Err(Stop::Fault(fault)) if is_late && fault.kind == FaultKind::Webhook => failed(fault.message),
        applied => applied.map(|()| Report::Done),
    }
}

fn apply_objects(turn: &mut Turn<'_>, next: &Update, version: &Version, applying: Applying) -> Flow<()> {
    if !turn.has_reached(Milestone::Objects) {
        let previous = turn.version(turn.at.status.fallback())?;
        if !displaced(version, &previous).is_empty() {
            turn.ensure(Effect::Displace(version.clone(), previous))?;
        }
        turn.ensure(Effect::Apply(version.clone(), applying))?;
        turn.reach(Milestone::Objects);
    }
    jobs::treat(turn, next, version, Occasion::Turn)
}

/// Prunes what a version does not have. Returns the version before it.
fn prune(turn: &Turn<'_>, version: &Version) -> Flow<Version> {
    let status = turn.at.status;
    let previous = turn.version(status.fallback())?;
    let begins_probation = status.fallback().is_some() && !turn.at.spec.probation().is_zero();
    // A probation may go back to a release that needs the data.
    let deletion = if begins_probation || status.probation.is_some() {
        DataDeletion::Defer
    } else {
        DataDeletion::Delete
    };
    turn.ensure(Effect::Prune(version.clone(), previous.clone(), deletion))?;
    Ok(previous)
}

/// Prunes, and records what the user of a successful update should know.
pub(super) fn conclude(turn: &mut Turn<'_>, next: &Update) -> Flow<Report> {
    let version = turn.version(Some(&next.revision))?;
    let previous = prune(turn, &version)?;
    claims::name_left(turn, &next.revision, &previous, &version)?;
    let watched = trial::watched(turn, &version)?;
    for (.., message) in turn.inspect(&watched.targets, Depth::Connections)?.broken() {
        turn.remark(&next.revision, ReleaseReason::WillNotWork, format!("Warning: {message}"));
    }
    let changes_source = turn.need(turn.seen.changes_source, || Query::ChangesSource(version.clone()))?;
    let source_change = changes_source.then(|| "a change of the source is being tried".to_owned());
    trial::record_end(turn, &version, source_change)?;
    if !turn.at.status.is_repeat() {
        jobs::retire_others(turn, &version);
    }
    Ok(Report::Done)
}
