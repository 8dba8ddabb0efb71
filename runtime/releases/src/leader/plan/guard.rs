//! The leader's side of the guards on a site's nodes, which go back alone if the link fails. `node::guard` is the other side.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sampan_agent::stand_in::ObjectName;
use sampan_readiness::service;
use serde_json::{Value, json};

use super::action::{Heard, Query, Version};
use super::look::{affects_readiness, exempt_name};
use super::settings::{by_name, has_new_settings};
use super::turn::{Flow, Turn, pending};
use crate::model::calls::guard::{INTERRUPTED, Progress, Task, Terms};
use crate::model::calls::ports::{GuardedPort, name_of};
use crate::model::state::{DataCopy, Report, Revision, Step, Switch};
use crate::model::workloads::text;
use crate::model::{hashes, serving};

/// The nodes are asked at most this often while nothing depends on their answer.
const ASK_INTERVAL: Duration = Duration::from_secs(15);

/// Identifies a revision to nodes.
pub(crate) fn id_of(revision: &Revision) -> String {
    hashes::key(&json!([revision.bundle.digest, revision.variables]))
}

/// An object without its metadata, whose changes nodes need not see.
fn content(object: &Value) -> Vec<(&String, &Value)> {
    object.as_object().into_iter().flatten().filter(|(key, _)| *key != "metadata").collect()
}

fn call(turn: &Turn<'_>, task: Task) -> Flow<Heard> {
    turn.need(turn.seen.guards.get(&task).cloned(), || Query::CallGuards(task))
}

/// What a node puts back if it goes back alone. It cannot know which of the site's pods have started.
fn for_nodes(copy: &DataCopy) -> Option<DataCopy> {
    let claims = Vec::from_iter(copy.reachable_claims().cloned());
    (!claims.is_empty()).then(|| DataCopy { claims, writers: None, ..copy.clone() })
}

/// Has a site's nodes keep the `previous` version, just before the switch.
pub(super) fn arm(turn: &mut Turn<'_>, version: &Version, previous: &Version, switch: &Switch) -> Flow<()> {
    let (Some((namespace, _)), Some(revision)) = (turn.at.site, &version.revision) else { return Ok(()) };
    let objects = &version.objects;
    let mut judged = BTreeSet::new();
    let mut ports = Vec::new();
    for (object, target) in objects.iter().zip(turn.targets(version)?) {
        let Some(target) = target else { continue };
        let name = exempt_name(target);
        let excused = [&switch.exempt, &switch.unchanged, &switch.tolerance.failing_calls];
        if affects_readiness(target) && !excused.iter().any(|names| names.contains(&name)) {
            judged.insert(name_of(object));
        }
        if text(object, "/kind") == "Service" && !service::needs_no_pods(object) {
            let has_worked =
                |port: &&Value| switch.baseline.worked.contains(&serving::key(target, &service::part(port)));
            let worked = service::ports(object).iter().filter(has_worked);
            ports.extend(worked.map(|port| GuardedPort::new(object, port, objects)));
        }
    }
    let earlier: BTreeMap<ObjectName, &Value> =
        previous.objects.iter().map(|before| (name_of(before), before)).collect();
    let new_sources = by_name(objects);
    let old_sources = by_name(&previous.objects);
    let is_changed = |object: &&Value| {
        let is_same = earlier.get(&name_of(object)).is_some_and(|before| content(before) == content(object));
        !is_same || has_new_settings(object, &new_sources, &old_sources)
    };
    let all: BTreeSet<ObjectName> = objects.iter().chain(&previous.objects).map(name_of).collect();
    let spec = turn.at.spec;
    let terms = Terms {
        ports,
        copy: switch.copy.as_ref().and_then(for_nodes),
        id: id_of(revision),
        version: revision.bundle.version.clone(),
        namespace: namespace.to_owned(),
        objects: all.into_iter().collect(),
        changed: objects.iter().filter(is_changed).map(name_of).collect(),
        judged: judged.into_iter().collect(),
        ready_timeout: spec.ready_timeout().as_secs(),
        min_ready: spec.min_ready().as_secs(),
        probation: spec.probation().as_secs(),
    };
    // The nodes have just answered, so the next question can wait.
    turn.memory.are_guards_disarmed = false;
    turn.memory.guards_asked = Some(turn.at.instant);
    match call(turn, Task::Arm(terms))? {
        Heard::Nothing => Ok(()),
        Heard::Silence(why) | Heard::WentBack(why) => pending(why),
    }
}

/// Asks a site's nodes whether they have gone back from a revision.
pub(super) fn ask(turn: &mut Turn<'_>, revision: &Revision, progress: Progress) -> Flow<Heard> {
    if turn.at.site.is_none() {
        return Ok(Heard::Nothing);
    }
    turn.memory.guards_asked = Some(turn.at.instant);
    call(turn, Task::Ask { id: id_of(revision), progress })
}

/// What it means for an update that a node has gone back for this reason.
pub(super) fn verdict(why: String) -> Report {
    // A neighbour's reason comes after the neighbour's name.
    if why.ends_with(INTERRUPTED) { Report::Interrupted(why) } else { Report::Failed(why) }
}

/// Does [`ask`] from time to time, while no verdict depends on the answer.
pub(super) fn ask_if_due(turn: &mut Turn<'_>, revision: &Revision, progress: Progress) -> Flow<Heard> {
    let is_due = turn.memory.guards_asked.is_none_or(|asked| turn.at.instant - asked >= ASK_INTERVAL);
    if is_due { ask(turn, revision, progress) } else { Ok(Heard::Nothing) }
}

/// Releases the guards when there is nothing to go back from any more. A node that has gone back follows the servers again
/// from then on, so the previous version's objects must be back first.
pub(super) fn disarm(turn: &mut Turn<'_>) -> Flow<()> {
    let status = turn.at.status;
    let is_restored = status.next.as_ref().is_some_and(|next| next.step() == Step::Restoring);
    if !is_restored && (status.has_switched() || status.probation.is_some()) {
        turn.memory.are_guards_disarmed = false;
    } else if turn.at.site.is_some() && !turn.memory.are_guards_disarmed {
        turn.memory.are_guards_disarmed = call(turn, Task::Disarm)? == Heard::Nothing;
    }
    Ok(())
}
