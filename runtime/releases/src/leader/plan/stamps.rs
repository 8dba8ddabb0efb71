//! Tells a site's nodes which version they have, so that they can report it after a restore; see `leader::restore`.

use std::time::Duration;

use super::action::{Effect, Obstacle, Query};
use super::change::Change;
use super::turn::{Flow, NODE_WAIT, Turn, pending};
use crate::model::calls::install::Task;
use crate::model::calls::stamps;
use crate::model::state::{Stage, Step, Update};

/// Stamps the version of an update before its objects can reach the site's nodes.
pub(super) fn stamp_update(turn: &mut Turn<'_>, next: &Update) -> Flow<()> {
    let status = turn.at.status;
    let is_due = match next.stage {
        // The stamp admits refused nodes. They would stop their pods, so they wait for the new objects, unless a hook
        // must run on them first.
        Stage::PreHooks(_) => true,
        Stage::Applying => !status.is_fenced(),
        _ => next.step() == Step::Verifying && status.ahead.is_some(),
    };
    if turn.at.site.is_none() || !is_due {
        return Ok(());
    }
    let version = &next.revision.bundle.version;
    if status.ahead.is_none() {
        turn.ensure(Effect::Stamp(version.clone(), stamps::Stage::Switching))?;
        return send(turn, version, stamps::Stage::Switching)?.map_or(Ok(()), pending);
    }
    // A site that catches up has lost its older workloads before the switch.
    turn.ensure(Effect::Stamp(version.clone(), stamps::Stage::Installed))?;
    admit_nodes(turn, next)?;
    // Nodes that were refused may take minutes to return, and still have the stamp that they reported.
    send(turn, version, stamps::Stage::Installed).map(drop)
}

/// Lets the site's nodes connect again. The ledger must have the update's version by now.
fn admit_nodes(turn: &mut Turn<'_>, next: &Update) -> Flow<()> {
    if turn.at.status.is_fenced() {
        // This comes first: a missing annotation would otherwise count as a permission to go back.
        turn.changes.push(Change::Admit);
        turn.pause = Duration::ZERO;
        return pending("the site's nodes are admitted");
    }
    if next.step() == Step::Applying {
        // The preparation could not give the nodes the images, which the hooks need.
        let version = turn.version(Some(&next.revision))?;
        turn.distribute(&version, Task::Stage)?.online()?;
    }
    Ok(())
}

/// Removes the annotation that refuses the site's nodes, once the status has admitted them. Another update may have begun since.
pub(super) fn complete_admission(turn: &Turn<'_>) -> Flow<()> {
    let reported = turn.at.site.and_then(|(_, assignment)| assignment.reported.as_ref());
    match &turn.at.status.ahead {
        Some(ahead) if ahead.is_admitted && reported == Some(&ahead.version) => {
            turn.ensure(Effect::AdmitNodes)
        }
        _ => Ok(()),
    }
}

/// Stamps the running version, for nodes that are new or have missed a rollback. Returns whether all that are ready have
/// the stamp.
pub(super) fn stamp_running(turn: &Turn<'_>) -> Flow<bool> {
    if turn.at.site.is_none() {
        return Ok(true);
    }
    let Some(current) = &turn.at.status.current else { return Ok(true) };
    let version = &current.bundle.version;
    turn.ensure(Effect::Stamp(version.clone(), stamps::Stage::Installed))?;
    Ok(send(turn, version, stamps::Stage::Installed)?.is_none())
}

/// Gives a stamp to the nodes that are ready; returns why one of them does not have it.
fn send(turn: &Turn<'_>, version: &str, stage: stamps::Stage) -> Flow<Option<String>> {
    let obstacles = turn.seen.unstamped.get(&(version.to_owned(), stage));
    let obstacles = turn.need(obstacles, || Query::SendStamp(version.to_owned(), stage))?;
    Ok(obstacles.iter().find_map(|obstacle| match obstacle {
        // A node whose disk is full or read-only must not keep away the release that may mend it.
        Obstacle::Failed(_) if turn.age() > NODE_WAIT => None,
        Obstacle::Failed(why) | Obstacle::Silent(why) => Some(why.clone()),
    }))
}
