//! The stages of a rollback. As in Helm, the hooks are those of the version that comes back. Unlike there, one that fails
//! does not stop the rollback: nobody may be there to complete it.

use std::time::Duration;

use sampan_api::phases::ReleaseReason;
use sampan_bundle::HookEvent;
use sampan_runs::Occasion;

use super::action::{Effect, Heard, Query, Version};
use super::hook_order::has_hooks;
use super::look::Watched;
use super::trial::Excused;
use super::turn::{Flow, MAX_CHECK_AGE, Turn, attempt, pending};
use super::{access, claims, copies, guard, hooks, jobs, trial};
use crate::model::calls::guard::Progress;
use crate::model::calls::install::Task;
use crate::model::state::{Hooks, Naming, Report, Tolerance, Undo, Update};

/// The version that comes back, once its images have their names again.
fn previous(turn: &Turn<'_>, next: &Update) -> Flow<Version> {
    let previous = turn.version(turn.at.status.fallback())?;
    if previous.revision.is_some() && next.revision.naming == Naming::Tags {
        let tagged = turn.distribute(&previous, Task::Tag)?.online();
        // A node that fails here gets its tags when the update is over.
        if turn.age() < MAX_CHECK_AGE {
            tagged?;
        }
    }
    Ok(previous)
}

/// Runs the hooks `pre-rollback`, and finds out which claims get their copies.
pub(super) fn begin(turn: &mut Turn<'_>, next: &Update, progress: Option<&Hooks>) -> Flow<Report> {
    let report = begin_with_hooks(turn, next, progress)?;
    if report == Report::Done {
        access::conclude(turn, next)?;
    }
    Ok(report)
}

fn begin_with_hooks(turn: &mut Turn<'_>, next: &Update, progress: Option<&Hooks>) -> Flow<Report> {
    if let Some(progress) = progress {
        let previous = previous(turn, next)?;
        return run_hooks(turn, next, progress, &previous);
    }
    // Nothing has failed, so there is no reason to disturb the site outside its window.
    if next.undo == Undo::Abandoned
        && let Ok(Some(opens)) = turn.at.window().next_opening(turn.at.now)
    {
        return pending(format!("the maintenance window opens at {opens}"));
    }
    if !has_hooks(&turn.version(turn.at.status.fallback())?.rendering, HookEvent::PreRollback) {
        return Ok(Report::Done);
    }
    // A node that has gone back alone has put its copies back. A hook would undo a migration that the data lacks.
    if turn.at.status.copy_of(next).is_some()
        && matches!(guard::ask(turn, &next.revision, Progress::Applied)?, Heard::WentBack(_))
    {
        return Ok(Report::Done);
    }
    Ok(Report::Hooks(Hooks::new(HookEvent::PreRollback, turn.at.now)))
}

/// Restores the previous version's objects and data.
pub(super) fn revert(turn: &mut Turn<'_>, next: &Update) -> Flow<Report> {
    jobs::record_ends(turn)?;
    let previous = previous(turn, next)?;
    let claims = copies::close(turn, next)?;
    turn.ensure(Effect::Revert(previous.clone(), next.snapshot.clone()))?;
    match attempt(jobs::treat(turn, next, &previous, Occasion::Rollback))? {
        Ok(()) => {}
        Err(Report::Failed(why)) => {
            turn.warn(ReleaseReason::ObjectSkipped, format!("failed to restore {why}"))
        }
        Err(report) => return Ok(report),
    }
    if claims.is_empty() {
        return Ok(Report::Done);
    }
    copies::put_back(turn, next, &claims)?;
    // The next turn applies the objects once more, for the pods among them.
    pending("the claims have their copies")
}

/// Waits for the previous version's workloads.
pub(super) fn restore(turn: &mut Turn<'_>, next: &Update) -> Flow<Report> {
    let Some(revision) = turn.at.status.fallback() else { return end(turn, next, &Version::default()) };
    // A rollback runs no Job again, so a failed one would only delay it.
    let mut targets = trial::begin(turn, revision)?.targets.clone();
    targets.retain(|target| !target.is("batch", "Job"));
    turn.ensure(Effect::ReplaceStuckPods(targets.clone()))?;
    let tolerance = Tolerance { failing_calls: next.tolerance.failing_calls.clone(), ..Tolerance::default() };
    let excused = Excused { ignored: next.untouched(), tolerance, ..Excused::default() };
    let sample = trial::sample(turn, &Watched { targets, ..Watched::default() }, &excused)?;
    let shortfall = match trial::observe(turn, next, sample, Duration::ZERO) {
        // Nothing follows from a verdict on this version, and the next one must not wait.
        Report::Done | Report::AwaitingPeer(_) => None,
        Report::Failed(why) => Some(why),
        report => return Ok(report),
    };

    let previous = turn.version(Some(revision))?;
    let has_policies = turn.need(turn.seen.has_policies, || Query::RestorePolicies(previous.clone()))?;
    if !has_policies && turn.age() < turn.at.spec.ready_timeout() {
        return pending("the failed version's replicas have not ended yet");
    }
    if let Some(why) = shortfall {
        turn.warn(
            ReleaseReason::NotReady,
            format!("version {} is restored, but {why}", revision.bundle.version),
        );
    }
    // They also run for workloads that are not ready, which may need them.
    if has_hooks(&previous, HookEvent::PostRollback) {
        return Ok(Report::Hooks(Hooks::new(HookEvent::PostRollback, turn.at.now)));
    }
    end(turn, next, &previous)
}

/// Runs the hooks `post-rollback`.
pub(super) fn end_with_hooks(turn: &mut Turn<'_>, next: &Update, progress: &Hooks) -> Flow<Report> {
    let previous = turn.version(turn.at.status.fallback())?;
    match run_hooks(turn, next, progress, &previous)? {
        Report::Done => end(turn, next, &previous),
        report => Ok(report),
    }
}

fn run_hooks(turn: &mut Turn<'_>, next: &Update, progress: &Hooks, previous: &Version) -> Flow<Report> {
    match attempt(hooks::run(turn, next, progress, previous))? {
        Err(Report::Failed(why)) => {
            turn.remark(
                &next.revision,
                ReleaseReason::HookFailed,
                format!("The rollback goes on, although {why}"),
            );
            Ok(Report::Done)
        }
        Ok(report) | Err(report) => Ok(report),
    }
}

fn end(turn: &mut Turn<'_>, next: &Update, previous: &Version) -> Flow<Report> {
    // A version that cannot be read any more must not keep its rollback from ending.
    if let Ok(failed) = attempt(turn.version(Some(&next.revision)))? {
        claims::name_left(turn, &next.revision, &failed, previous)?;
    }
    trial::record_end(turn, previous, turn.at.status.source_change.clone())?;
    Ok(Report::Done)
}
