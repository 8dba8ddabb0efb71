//! Has nodes copy a release's claims before an update, put the copies back at a rollback, and remove them when
//! no rollback can come any more. See [`sampan_volumes::data`] for the nodes' side.

use std::collections::BTreeMap;
use std::time::Duration;

use sampan_api::phases::ReleaseReason;
use sampan_rollout::objects::escape;
use sampan_volumes::data::{Outcome, PodName, Task};
use serde_json::{Value, json};

use super::action::{Effect, Heard, Obstacle, Query};
use super::change::Change;
use super::guard;
use super::turn::{Flow, MIN_PAUSE, Milestone, Situation, Turn, attempt, failed, pending};
use crate::model::calls::guard::Progress;
use crate::model::state::{ClaimDirectory, DataCopy, KeptData, Report, Stage, Step, Undo, Update};
use crate::model::workloads::is;

fn paths_by_node(copy: &DataCopy) -> BTreeMap<&str, Vec<String>> {
    let mut nodes = BTreeMap::<&str, Vec<String>>::new();
    for directory in &copy.claims {
        nodes.entry(&directory.node).or_default().push(directory.path.clone());
    }
    nodes
}

pub(super) fn call(turn: &Turn<'_>, node: &str, task: &Task) -> Flow<Result<Outcome, Obstacle>> {
    let found = turn.seen.claim_tasks.get(&(node.to_owned(), task.clone())).cloned();
    turn.need(found, || Query::CallClaims(node.to_owned(), task.clone()))
}

pub(super) fn node<'a>(turn: &Turn<'a>, name: &str) -> Flow<Option<&'a Value>> {
    turn.get(format!("/api/v1/nodes/{}", escape(name)))
}

/// Goes on once the nodes have found room for a copy.
pub(super) fn check_room(turn: &Turn<'_>, copy: &DataCopy) -> Flow<()> {
    for (node, paths) in paths_by_node(copy) {
        match call(turn, node, &Task::CheckRoom { paths })? {
            Ok(Outcome::Done) => {}
            Ok(_) => return pending(format!("node {node} measures the claims")),
            Err(Obstacle::Silent(why)) => return pending(format!("the claims cannot be copied yet: {why}")),
            Err(Obstacle::Failed(why)) => {
                return failed(format!(
                    "the claims cannot be copied: {why}; with 'copyClaims: false' an update goes without a copy"
                ));
            }
        }
    }
    Ok(())
}

/// Has the nodes copy the claims, one after the other.
pub(super) fn copy(turn: &mut Turn<'_>, next: &Update) -> Flow<Report> {
    let Some(copy) = turn.at.status.copy_of(next) else { return Ok(Report::Done) };
    let is_late = turn.age() > turn.at.spec.ready_timeout();
    for ClaimDirectory { claim, node, path } in &copy.claims {
        if turn.memory.stage.claims.contains(claim) {
            continue;
        }
        let cannot = |why: &str| failed(format!("the claim {claim} cannot be copied: {why}"));
        match call(turn, node, &Task::Copy { copy: copy.name.clone(), path: path.clone() })? {
            Ok(Outcome::Done) => {
                turn.memory.stage.claims.insert(claim.clone());
            }
            Ok(Outcome::Busy(pods)) => {
                if let Some(PodName { name, .. }) = pods.iter().find(|pod| !pod.is_replaced) {
                    return cannot(&format!(
                        "pod {name} keeps writing to it, and nothing would create it again"
                    ));
                }
                turn.ensure(Effect::DeletePods(pods))?;
                return pending(format!("the pods of the claim {claim} are stopped for its copy"));
            }
            Ok(_) => return pending(format!("node {node} copies the claim {claim}")),
            Err(Obstacle::Silent(why)) if !is_late => return pending(why),
            Err(Obstacle::Silent(why) | Obstacle::Failed(why)) => return cannot(&why),
        }
    }
    Ok(Report::Done)
}

/// Fails the update or the probation whose copy a node has put back, as before a restore of the database: its data lacks the
/// work that the status records. Each leader asks once.
pub(super) fn recall(turn: &mut Turn<'_>) -> Flow<()> {
    let status = turn.at.status;
    let switched = if status.has_switched() { status.next.as_ref() } else { None };
    let name = match switched {
        Some(next) if next.step() > Step::Verifying || matches!(next.stage, Stage::Copying(_)) => None,
        Some(next) => next.copy.as_ref(),
        None => status.probation.as_ref().and_then(|probation| probation.copy.as_ref()),
    };
    let Some(copy) = status.copies.iter().find(|copy| Some(&copy.name) == name) else { return Ok(()) };
    if turn.memory.recalled.as_ref() == name {
        return Ok(());
    }
    for node in paths_by_node(copy).into_keys() {
        match call(turn, node, &Task::Recall { copy: copy.name.clone() })? {
            Ok(Outcome::PutBack) => {
                let Some(revision) = switched.map(|next| &next.revision).or(status.current.as_ref()) else {
                    break;
                };
                let why = match guard::ask(turn, revision, Progress::Switching)? {
                    Heard::WentBack(why) => why,
                    _ => format!("node {node} has already put back the data from before it"),
                };
                turn.changes.push(match switched {
                    Some(next) => Change::Advance(Box::new(next.clone()), guard::verdict(why)),
                    None => Change::WentBack(why),
                });
                turn.pause = Duration::ZERO;
                return Ok(());
            }
            Err(Obstacle::Silent(_)) => return Ok(()),
            Ok(_) | Err(Obstacle::Failed(_)) => {}
        }
    }
    turn.memory.recalled = name.cloned();
    Ok(())
}

/// Removes the copies that no rollback needs, from the nodes that are ready.
pub(super) fn discard(turn: &mut Turn<'_>) -> Flow<()> {
    let status = turn.at.status;
    if status.has_switched() {
        return Ok(());
    }
    for copy in status.unneeded_copies() {
        let mut is_gone = true;
        // A copy that is kept is only forgotten.
        let nodes = if copy.is_kept { BTreeMap::new() } else { paths_by_node(copy) };
        for name in nodes.into_keys() {
            let Some(node) = node(turn, name)? else { continue };
            let task = Task::Discard { copy: copy.name.clone() };
            let outcome = if is(node, "Ready") { call(turn, name, &task)?.ok() } else { None };
            is_gone &= outcome == Some(Outcome::Done);
            if outcome == Some(Outcome::Working) {
                turn.wake_within(MIN_PAUSE);
            }
        }
        if is_gone {
            turn.changes.push(Change::CopyGone(copy.name.clone()));
        }
    }
    Ok(())
}

/// Forgets the kept data that somebody has removed from its node.
pub(super) fn forget_removed(turn: &mut Turn<'_>) -> Flow<()> {
    let Situation { status, instant: now, .. } = turn.at;
    let is_due = turn.memory.kept_data_checked.is_none_or(|checked| now - checked >= turn.at.max_pause());
    // A node that is slow to respond must not hold up an update.
    if !is_due || status.next.is_some() {
        return Ok(());
    }
    for KeptData { directory, .. } in &status.kept_data {
        let is_gone = match node(turn, &directory.node)? {
            Some(node) if is(node, "Ready") => attempt(turn.directories(&directory.node))?
                .is_ok_and(|listed| listed.iter().all(|one| one.path != directory.path)),
            Some(_) => false,
            None => true,
        };
        if is_gone {
            turn.changes.push(Change::KeptDataGone(directory.clone()));
        }
    }
    turn.memory.kept_data_checked = Some(now);
    Ok(())
}

/// Keeps new pods from the claims whose copies are to be put back, and returns these claims.
pub(super) fn close(turn: &mut Turn<'_>, next: &Update) -> Flow<Vec<ClaimDirectory>> {
    let Some(copy) = turn.at.status.copy_of(next) else { return Ok(Vec::new()) };
    let mut open = Vec::new();
    for directory in copy.used_claims() {
        if next.undo == Undo::Abandoned {
            // Nothing has failed, and pods may have written for months since the copy.
            let why = "that version has not failed".to_owned();
            turn.changes.push(Change::ClaimLeft(Box::new(next.clone()), directory.claim.clone(), why));
            continue;
        }
        let task = Task::Close { copy: copy.name.clone(), path: directory.path.clone() };
        if step_claim(turn, next, directory, &task)?.is_some() {
            open.push(directory.clone());
        }
    }
    Ok(open)
}

/// Puts the copies of these claims back. The previous version's objects must have been applied.
pub(super) fn put_back(turn: &mut Turn<'_>, next: &Update, claims: &[ClaimDirectory]) -> Flow<()> {
    if !turn.has_reached(Milestone::PodsRemoved) {
        // A closed claim keeps away only the pods that mount it. One on a silent node must not hold up the rollback for ever.
        let writers = turn.at.status.copy_of(next).into_iter().flat_map(|copy| copy.writers.iter().flatten());
        let is_in_time = turn.age() < turn.at.spec.ready_timeout();
        let remote =
            writers.filter(|writer| writer.is_remote && is_in_time).map(|writer| writer.target.clone());
        let stopped = turn.need(turn.seen.stopped.as_ref(), || {
            Query::RemoveFailedPods(claims.to_vec(), remote.collect())
        })?;
        let Some(stopped) = stopped else { return pending("the failed version's pods are being stopped") };
        for object in stopped {
            let message =
                format!("The rollback has deleted {object}, which used a claim that gets its copy back");
            turn.remark(&next.revision, ReleaseReason::Stopped, message);
        }
        turn.reach(Milestone::PodsRemoved);
    }
    let mut obstacle = None;
    for directory in claims {
        let task =
            Task::Replace { copy: next.copy.clone().unwrap_or_default(), path: directory.path.clone() };
        obstacle = step_claim(turn, next, directory, &task)?.or(obstacle);
    }
    obstacle.map_or(Ok(()), pending)
}

/// Has a claim's node do one task of a rollback. Returns why its copy is not back yet, unless it never will be.
fn step_claim(
    turn: &mut Turn<'_>,
    next: &Update,
    directory: &ClaimDirectory,
    task: &Task,
) -> Flow<Option<String>> {
    let ClaimDirectory { claim, node: name, .. } = directory;
    if turn.memory.stage.claims.contains(claim) {
        return Ok(None);
    }
    let outcome = match node(turn, name)? {
        Some(node) if is(node, "Ready") => match call(turn, name, task)? {
            // The failed version may have filled the disk, and its pods are only just ending.
            Err(Obstacle::Failed(why)) if turn.age() < turn.at.spec.ready_timeout() => {
                Err(Obstacle::Silent(why))
            }
            outcome => outcome,
        },
        // The node may be drained for maintenance. Without its copy, a version that has not failed would be barred.
        Some(_) if next.undo == Undo::Withdrawn => {
            Err(Obstacle::Silent(format!("node {name} is offline; remove it to go on without the copy")))
        }
        Some(node) if node.pointer("/spec/unschedulable") != Some(&json!(true)) => {
            Err(Obstacle::Silent(format!("node {name} is offline; cordon it to go on without the copy")))
        }
        _ => Err(Obstacle::Failed(format!("node {name} is gone, or offline and cordoned"))),
    };
    let update = Box::new(next.clone());
    let change = match outcome {
        Ok(Outcome::Done) => Change::ClaimRestored(update, None),
        Ok(Outcome::Replaced(path)) => {
            Change::ClaimRestored(update, Some(ClaimDirectory { path, ..directory.clone() }))
        }
        Ok(Outcome::NoCopy) => {
            Change::ClaimLeft(update, claim.clone(), format!("node {name} has no copy of it"))
        }
        Err(Obstacle::Failed(why)) => Change::ClaimLeft(update, claim.clone(), why),
        Err(Obstacle::Silent(why)) => {
            return Ok(Some(format!("the claim {claim} waits for its copy: {why}")));
        }
        Ok(outcome) => {
            // These have got the directory while the node had forgotten that it is closed.
            if let (Outcome::Busy(pods), Task::Replace { .. }) = (outcome, task) {
                turn.ensure(Effect::DeletePods(pods))?;
            }
            return Ok(Some(format!("the claim {claim} gets its copy when its pods have ended")));
        }
    };
    turn.changes.push(change);
    turn.memory.stage.claims.insert(claim.clone());
    Ok(None)
}
