//! Every decision about one Release or site. Pure: [`plan`] names the next action, the shell adds its result to what the
//! turn has [`Seen`], and asks again, until the turn ends with changes of the status.
//!
//! A stage is in the status before its work begins, and each action can be repeated. So the shell may be cancelled between
//! any two actions, or within one, and a new leader needs nothing but the status.

mod access;
mod action;
mod apply;
mod catch_up;
mod change;
mod claims;
mod copies;
mod displaced;
mod guard;
mod holds;
mod hook_order;
mod hooks;
mod images;
mod inputs;
mod installed;
mod interruptions;
mod jobs;
mod logs;
mod look;
mod monitor;
mod protection;
mod reach;
mod rollback;
mod settings;
mod stamps;
mod starts;
mod supply;
mod switch;
mod touched;
mod trial;
mod turn;

use std::time::Duration;

pub(super) use self::action::{
    Action, Applying, Effect, Fault, FaultKind, Found, Heard, Obstacle, Query, Seen, Version,
};
pub(super) use self::change::{Change, apply_all};
pub(super) use self::claims::{has_claim, mounts, name_of, ordinal};
pub(super) use self::displaced::{displaced, exclusive};
pub(super) use self::guard::id_of;
pub(super) use self::hooks::HOOKS_ID;
pub(super) use self::look::{Look, ReadyPods, Workload};
pub(super) use self::settings::{groups, reads_at_start, with_refresh};
pub(super) use self::supply::{Supply, orders};
use self::turn::{Flow, Stop, TRIAL_PAUSE, Turn, attempt};
pub(super) use self::turn::{MIN_PAUSE, Memory, Situation, max_pause};
use crate::model::state::{PeerWait, PendingEvent, Report, Stage, Update};

/// What a turn is about. Each has a turn of its own, so that no more than two versions are in memory at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Concern {
    /// What earlier updates have left: an admission, rejections, guards and copies.
    Leftovers,
    /// The running release.
    Running,
    /// The update in progress, or else the nodes' images.
    Update,
}

impl Concern {
    /// All of them, in the order of their turns. A turn that ends without a pause begins the order anew.
    pub(super) const ALL: [Self; 3] = [Self::Leftovers, Self::Running, Self::Update];
}

/// What to do next.
pub(super) enum Plan {
    Act(Box<Action>),
    End(Box<Conclusion>),
}

/// The end of a turn.
pub(super) struct Conclusion {
    /// What to write to the status.
    pub(super) changes: Vec<Change>,
    /// Events that no change implies.
    pub(super) events: Vec<PendingEvent>,
    pub(super) memory: Memory,
    /// The time until the next turn, unless something changes.
    pub(super) pause: Duration,
    /// What has failed without the status telling of it.
    pub(super) fault: Option<String>,
}

/// See the module.
pub(super) fn plan(concern: Concern, at: Situation<'_>, memory: &Memory, seen: &Seen) -> Plan {
    let mut turn = Turn {
        at,
        seen,
        memory: memory.clone(),
        changes: Vec::new(),
        events: Vec::new(),
        pause: at.max_pause(),
    };
    let flow = match (concern, &at.status.next) {
        _ if jobs::lacks_record(at.status) => jobs::begin_record(&mut turn),
        (Concern::Leftovers, _) => tend_leftovers(&mut turn),
        (Concern::Running, _) => monitor::monitor(&mut turn),
        (Concern::Update, Some(next)) => advance(&mut turn, next),
        (Concern::Update, None) => images::settle_at_rest(&mut turn),
    };
    let fault = match flow {
        Err(Stop::Act(action)) => return Plan::Act(action),
        Err(Stop::Fault(fault)) => Some(fault.message),
        Ok(()) | Err(Stop::Report(_)) => None,
    };
    let Turn { changes, events, memory, pause, .. } = turn;
    Plan::End(Box::new(Conclusion { changes, events, memory, pause, fault }))
}

fn tend_leftovers(turn: &mut Turn<'_>) -> Flow<()> {
    stamps::complete_admission(turn)?;
    inputs::retry_rejected(turn)?;
    copies::recall(turn)?;
    guard::disarm(turn)?;
    copies::discard(turn)?;
    copies::forget_removed(turn)
}

/// Works on the update, and reports to its state machine.
fn advance(turn: &mut Turn<'_>, next: &Update) -> Flow<()> {
    if logs::keep(turn, next)? {
        turn.pause = Duration::ZERO;
        return Ok(());
    }
    let status = turn.at.status;
    let shortest = if turn.at.site.is_some() { TRIAL_PAUSE } else { MIN_PAUSE };
    turn.pause = (turn.age() / 10).clamp(shortest, turn.at.max_pause());
    let report = attempt(work(turn, next))?.unwrap_or_else(|report| report);

    let is_trial = matches!(next.stage, Stage::Trial(_) | Stage::Restoring) && !status.is_overdue();
    let is_timed = is_trial || next.hooks().is_some();
    if is_timed && let Some(trial) = &turn.memory.stage.trial {
        turn.changes.push(Change::Clock(Box::new(next.clone()), trial.clock(turn.at.instant)));
    }
    let has_waited = next.stage == Stage::Trial(PeerWait::Late) || turn.age() >= turn.at.spec.ready_timeout();
    let is_peer_late = is_timed && has_waited && matches!(report, Report::AwaitingPeer(_));
    turn.changes.push(Change::Advance(Box::new(next.clone()), report));
    if is_peer_late {
        // This wait may last for months, so the pause goes on growing.
        turn.changes.push(Change::PeerIsLate);
    } else if is_timed {
        turn.wake_within(TRIAL_PAUSE);
    }

    let is_same = |after: Update| after.since == next.since && (after.stage == next.stage || is_trial);
    if !turn.outcome().next.is_some_and(is_same) {
        turn.pause = Duration::ZERO;
    }
    Ok(())
}

fn work(turn: &mut Turn<'_>, next: &Update) -> Flow<Report> {
    stamps::stamp_update(turn, next)?;
    access::follow(turn, next)?;
    match &next.stage {
        Stage::Cleaning => images::remove_displaced(turn),
        Stage::Preparing => images::prepare(turn, &next.revision),
        Stage::Checking => inputs::check(turn, &next.revision),
        Stage::Waiting => switch::wait(turn, next),
        Stage::Copying(_) => copies::copy(turn, next),
        Stage::PreHooks(progress) => {
            let version = apply::tagged(turn, next)?;
            hooks::run(turn, next, progress, &version)
        }
        Stage::Applying => apply::apply(turn, next),
        Stage::Trial(_) => trial::verify(turn, next),
        Stage::PostHooks(progress) => {
            let version = turn.version(Some(&next.revision))?;
            hooks::run(turn, next, progress, &version)
        }
        Stage::Pruning => apply::conclude(turn, next),
        Stage::PreRollback(progress) => rollback::begin(turn, next, progress.as_ref()),
        Stage::Reverting => rollback::revert(turn, next),
        Stage::Restoring => rollback::restore(turn, next),
        Stage::PostRollback(progress) => rollback::end_with_hooks(turn, next, progress),
    }
}
