//! Keeps the ends of the logs of a failed update's pods, before a rollback or a hook's policy deletes them.

use sampan_manifests::Target;

use super::action::Query;
use super::change::Change;
use super::look::exempt_name;
use super::turn::{Flow, Turn, attempt};
use super::{hooks, trial};
use crate::model::state::{FailureLogs, Stage, Undo, Update};

/// Returns whether the turn has recorded logs. Without any, the update goes on all the same.
pub(super) fn keep(turn: &mut Turn<'_>, next: &Update) -> Flow<bool> {
    let status = turn.at.status;
    let has_failed = match &next.stage {
        Stage::PreHooks(hooks) | Stage::PostHooks(hooks) => hooks.failure.is_some(),
        Stage::PreRollback(_) => next.undo == Undo::Failed,
        _ => status.is_overdue(),
    };
    let bundle = &next.revision.bundle;
    let serial = turn.runs().serial;
    let is_kept = status
        .failure_logs
        .as_ref()
        .is_some_and(|logs| logs.digest == bundle.digest && logs.serial == serial);
    if !has_failed || is_kept {
        return Ok(false);
    }
    let read =
        suspects(turn, next).and_then(|targets| turn.need(turn.seen.logs.clone(), || Query::Logs(targets)));
    let containers = attempt(read)?.unwrap_or_default();
    let logs =
        FailureLogs { version: bundle.version.clone(), digest: bundle.digest.clone(), serial, containers };
    turn.changes.push(Change::Logs(logs));
    Ok(true)
}

/// The hook that has failed, or else the objects that the update has touched.
fn suspects(turn: &Turn<'_>, next: &Update) -> Flow<Vec<Target>> {
    let version = turn.version(Some(&next.revision))?;
    if let Stage::PreHooks(progress) | Stage::PostHooks(progress) = &next.stage {
        return Ok(Vec::from_iter(hooks::present(turn, next, progress, &version)?));
    }
    let untouched = next.untouched();
    let mut targets = trial::watched(turn, &version)?.targets;
    targets.retain(|target| !untouched.contains(&exempt_name(target)));
    Ok(targets)
}
