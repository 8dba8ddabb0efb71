//! Follows which writers of an update have got at their claims, so that a rollback puts back only those. What is not known
//! to be untouched counts as written.

use sampan_manifests::Target;
use sampan_volumes::data::{Outcome, Task};

use super::action::{Effect, Heard};
use super::change::Change;
use super::hook_order::in_order;
use super::starts::Start;
use super::turn::{Flow, Turn, pending};
use super::{copies, guard, hooks};
use crate::model::calls::guard::Progress;
use crate::model::state::{Access, DataCopy, Hooks, Stage, Update, Writer};

/// Whether a writer that was applied has started; `None` if the look does not tell.
fn has_started(writer: &Writer, start: Start) -> Option<bool> {
    match (start, writer.access) {
        (Start::None, _) => Some(false),
        (Start::Preparation, _) => Some(writer.is_remote),
        (Start::Scheduled(last), Access::Possible(since)) => Some(last.as_second() >= since.as_second()),
        (Start::Work, _) => Some(true),
        (Start::Scheduled(_) | Start::Unknown, _) => None,
    }
}

fn record(turn: &mut Turn<'_>, copy: &DataCopy, writer: &Writer, access: Access) {
    if writer.access != access {
        turn.changes.push(Change::Access(copy.name.clone(), writer.target.clone(), access));
    }
}

fn writers(copy: &DataCopy) -> impl Iterator<Item = &Writer> {
    copy.writers.iter().flatten()
}

fn is_open(writer: &&Writer) -> bool {
    matches!(writer.access, Access::Possible(_))
}

/// Records what the stage does to the writers. It ends the turn if one is about to be applied and is not recorded yet.
pub(super) fn follow(turn: &mut Turn<'_>, next: &Update) -> Flow<()> {
    let Some(copy) = turn.at.status.copy_of(next).filter(|copy| writers(copy).next().is_some()) else {
        return Ok(());
    };
    match &next.stage {
        Stage::PreHooks(progress) | Stage::PostHooks(progress) => follow_hooks(turn, next, copy, progress),
        Stage::Applying => {
            let targets = turn.targets(&turn.version(Some(&next.revision))?)?;
            announce(turn, copy, &Vec::from_iter(targets.iter().flatten()))
        }
        Stage::Trial(_) => {
            // A pod that has run may be replaced by one that never does. A Job keeps its pods.
            for writer in writers(copy).filter(is_open).filter(|writer| !writer.target.is("batch", "Job")) {
                if has_started(writer, turn.look(&writer.target)?.start) == Some(true) {
                    record(turn, copy, writer, Access::Certain);
                }
            }
            Ok(())
        }
        Stage::Pruning => {
            // Nobody follows the pods from here on.
            for writer in writers(copy).filter(is_open) {
                record(turn, copy, writer, Access::Certain);
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

fn follow_hooks(turn: &mut Turn<'_>, next: &Update, copy: &DataCopy, progress: &Hooks) -> Flow<()> {
    let version = turn.version(Some(&next.revision))?;
    let order = in_order(&version, progress.event, next.basis);
    for (number, (position, ..)) in order.iter().enumerate().take(progress.done + 1) {
        let (target, _) = hooks::read(turn, &version, *position)?;
        let Some(writer) = writers(copy).find(|writer| writer.target == *target) else { continue };
        if number < progress.done {
            record(turn, copy, writer, Access::Certain);
        } else if progress.failure.is_none() {
            announce(turn, copy, &[target])?;
        } else if is_open(&writer) && is_idle(turn, writer)? {
            dismiss(turn, copy, writer)?;
        }
    }
    Ok(())
}

/// Goes on once the status knows that these objects may have started.
fn announce(turn: &mut Turn<'_>, copy: &DataCopy, targets: &[&Target]) -> Flow<()> {
    let is_new = |writer: &&Writer| writer.access == Access::None && targets.contains(&&writer.target);
    let new: Vec<&Writer> = writers(copy).filter(is_new).collect();
    if new.is_empty() {
        return Ok(());
    }
    for writer in new {
        record(turn, copy, writer, Access::Possible(turn.at.now));
    }
    turn.pause = std::time::Duration::ZERO;
    pending("the writers of the claims are recorded")
}

fn is_idle(turn: &Turn<'_>, writer: &Writer) -> Flow<bool> {
    Ok(has_started(writer, turn.look(&writer.target)?.start) == Some(false))
}

/// Records that a writer has not started.
fn dismiss(turn: &mut Turn<'_>, copy: &DataCopy, writer: &Writer) -> Flow<()> {
    if writer.target.runs_once() {
        // No rollback prunes a hook, and this one must not start once the previous version is back.
        turn.ensure(Effect::DeleteHook(writer.target.clone()))?;
    }
    record(turn, copy, writer, Access::None);
    Ok(())
}

/// Takes the last look at the writers, just before a rollback removes them.
pub(super) fn conclude(turn: &mut Turn<'_>, next: &Update) -> Flow<()> {
    let Some(copy) = turn.at.status.copy_of(next) else { return Ok(()) };
    if writers(copy).all(|writer| writer.access == Access::Certain) {
        return Ok(());
    }
    // A node that goes back alone puts back all that the writers can reach, and the other nodes must follow it.
    let mut may_be_back = guard::ask(turn, &next.revision, Progress::Applied)? != Heard::Nothing;
    for directory in &copy.claims {
        let recalled = copies::call(turn, &directory.node, &Task::Recall { copy: copy.name.clone() })?;
        may_be_back |= recalled == Ok(Outcome::PutBack);
    }
    for writer in writers(copy) {
        if may_be_back {
            record(turn, copy, writer, Access::Certain);
        } else if is_open(&writer) && is_idle(turn, writer)? {
            dismiss(turn, copy, writer)?;
        }
    }
    Ok(())
}
