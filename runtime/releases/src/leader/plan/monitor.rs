//! Follows the running release between updates: its readiness, its probation, and the objects that pruning has kept.

use std::sync::Arc;
use std::time::Duration;

use sampan_manifests::DataDeletion;

use super::action::{Effect, Heard, Version};
use super::change::Change;
use super::trial::Excused;
use super::turn::{Flow, MAX_PAUSE, Milestone, Monitored, Situation, Stop, TRIAL_PAUSE, Turn};
use super::{guard, trial};
use crate::model::calls::guard::Progress;
use crate::model::health::{Recovery, Sample};
use crate::model::serving::Depth;
use crate::model::state::{ProbationLimits, Stopwatch};

/// The pause during a probation, which also counts restarts that no status of a workload shows.
const PROBATION_PAUSE: Duration = Duration::from_secs(10);

/// Takes another look at the running release, and records it.
pub(super) fn monitor(turn: &mut Turn<'_>) -> Flow<()> {
    if turn.at.status.has_switched() {
        turn.memory.monitored = None;
        return Ok(());
    }
    match look(turn) {
        // Nothing is known of the running release, but that must not keep the next one away.
        Err(Stop::Fault(fault)) => {
            turn.changes.push(Change::Readiness(Some(fault.message)));
            turn.wake_within(MAX_PAUSE);
            Ok(())
        }
        flow => flow,
    }
}

fn look(turn: &mut Turn<'_>) -> Flow<()> {
    let Situation { status, spec, instant: now, .. } = turn.at;
    let mut monitored = match turn.memory.monitored.take().filter(|known| known.revision == status.current) {
        Some(monitored) => monitored,
        None => Monitored {
            revision: status.current.clone(),
            watched: Arc::new(trial::watched(turn, &turn.version(status.current.as_ref())?)?),
            since: now,
            stopwatch: Stopwatch::new(now),
            recovery: Recovery::default(),
            is_final: false,
        },
    };
    let watched = Arc::clone(&monitored.watched);
    if status.probation.is_none() && status.current.is_some() && !monitored.is_final {
        if !status.kept.is_empty() {
            let running = turn.version(status.current.as_ref())?;
            turn.ensure(Effect::Prune(running, Version::default(), DataDeletion::Delete))?;
        }
        turn.ensure(Effect::CompleteScaling(watched.targets.clone()))?;
        monitored.is_final = true;
        turn.memory.stage.reached.remove(&Milestone::Images);
    }

    let excused = status.probation.as_ref().map(|probation| Excused {
        ignored: probation.exempt.clone(),
        tolerance: probation.tolerance.clone(),
        ..Excused::default()
    });
    let mut sample = trial::sample(turn, &watched, &excused.unwrap_or_default())?;
    if sample.unready.is_none() && !status.served.is_empty() {
        sample.fault = turn.inspect(&watched.targets, Depth::Objects)?.regression(&status.served);
        sample.unready.clone_from(&sample.fault);
    }
    turn.changes.push(Change::Kept(turn.kept()?.to_vec()));
    let unready = monitored.recovery.unready(&sample, status.unready.as_ref(), spec.min_ready(), now);
    let is_recovering = unready != sample.unready;
    let awaits_peer = sample.absent_peer.is_some() && !sample.has_other_cause;
    turn.changes.push(if awaits_peer { Change::AbsentPeer(unready) } else { Change::Readiness(unready) });
    supervise(turn, &mut monitored, &sample)?;

    let after = turn.outcome();
    let in_probation = if turn.at.site.is_some() { turn.at.max_pause() } else { PROBATION_PAUSE };
    match (&after.probation, &sample.fault) {
        _ if after.has_switched() => turn.pause = Duration::ZERO,
        (Some(_), Some(_)) => turn.wake_within(TRIAL_PAUSE),
        (Some(_), None) => turn.wake_within((spec.probation() / 10).clamp(TRIAL_PAUSE / 2, in_probation)),
        (None, _) => {}
    }
    if sample.is_unconfirmed {
        // Most nodes respond soon after a start; the others are asked ever more rarely.
        turn.wake_within(((now - monitored.since) / 8).max(TRIAL_PAUSE / 2));
    }
    let has_new_leftovers = after.unneeded_copies().len() > status.unneeded_copies().len();
    let is_final_due = after.probation.is_none() && after.current.is_some() && !monitored.is_final;
    if is_recovering || has_new_leftovers || is_final_due {
        turn.wake_within(TRIAL_PAUSE / 2);
    }
    turn.memory.monitored = Some(monitored);
    Ok(())
}

/// Goes on with the probation.
fn supervise(turn: &mut Turn<'_>, monitored: &mut Monitored, sample: &Sample) -> Flow<()> {
    let Situation { status, spec, .. } = turn.at;
    let limits = ProbationLimits { period: spec.probation(), ready_timeout: spec.ready_timeout() };
    let lap = monitored.stopwatch.lap(sample, limits, turn.at.instant);
    if status.probation.is_none() {
        return Ok(());
    }
    let Some(current) = &status.current else { return Ok(()) };
    let mut outcome = status.clone();
    outcome.supervise(sample, lap, limits, turn.at.now);
    // A site's probation ends only when its nodes have said that they have not gone back, however late that is.
    let would_end = outcome.probation.is_none() && !outcome.has_switched();
    let heard = if would_end {
        guard::ask(turn, current, Progress::Ready)?
    } else {
        guard::ask_if_due(turn, current, Progress::Ready)?
    };
    match heard {
        Heard::WentBack(why) => turn.changes.push(Change::WentBack(why)),
        Heard::Silence(_) if would_end => {}
        _ => turn.changes.push(Change::Supervise(Box::new(sample.clone()), lap, limits)),
    }
    Ok(())
}
