//! The verdict on a version's workloads: in its trial, after a rollback, and while it runs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use sampan_manifests::Target;
use sampan_readiness::Readiness;
use sampan_runs::{Outcome, Runs};

use super::action::{Effect, Heard, Query, Version};
use super::change::Change;
use super::look::{Look, Presence, ReadyPods, Watched, affects_readiness, exempt_name};
use super::turn::{Flow, Milestone, TRIAL_PAUSE, Turn};
use super::{guard, interruptions, jobs};
use crate::model::calls::guard::Progress;
use crate::model::calls::install::Task;
use crate::model::health::{Culprit, Limits, Sample, TimedTrial, Verdict};
use crate::model::serving::Depth;
use crate::model::state::{Report, Revision, Step, Tolerance, Update};

/// After this time a node that answers has received the objects of a switch.
const DELIVERY_TIME: Duration = Duration::from_secs(10);

/// The objects for which a version is not to blame, by their [`exempt_name`]s.
#[derive(Default)]
pub(super) struct Excused {
    pub(super) ignored: BTreeSet<String>,
    /// These may still get ready.
    pub(super) awaited: BTreeSet<String>,
    pub(super) tolerance: Tolerance,
}

pub(super) fn watched(turn: &Turn<'_>, version: &Version) -> Flow<Watched> {
    let all: BTreeSet<&Target> = turn.targets(version)?.iter().flatten().collect();
    Ok(Watched {
        targets: all.into_iter().filter(|target| affects_readiness(target)).cloned().collect(),
        jobs: jobs::of(turn, version).into_iter().map(|job| (job.target, job.inputs)).collect(),
    })
}

/// Why an object is not ready, and who is to blame.
struct Shortfall {
    why: String,
    culprit: Culprit,
    /// Whether it is a Job that has ended without success.
    is_final: bool,
}

/// The shortfall of a Job by its record, which gets the outcome that the look shows.
fn of_job(
    turn: &mut Turn<'_>,
    runs: &Runs,
    target: &Target,
    inputs: &str,
    look: &Look,
) -> Flow<Option<Shortfall>> {
    let ended = |cause: &str| Shortfall {
        why: format!("{target}: {cause}"),
        culprit: Culprit::Release,
        is_final: true,
    };
    let Some(stored) = runs.find(&jobs::name_of(target), inputs) else {
        return Ok(Some(ended("there is no record of its run")));
    };
    let status = turn.at.status;
    // Until the verdict, its pods may be needed for their logs.
    let may_go = !status.has_switched() || status.is_overdue();
    let mut record = jobs::observed(stored, look);
    if may_go && let Some(remade) = look.live_job().and_then(|live| record.mended_by(live)) {
        record = remade;
    }
    if record != *stored {
        turn.changes.push(Change::Run(record.clone()));
        turn.wake_within(TRIAL_PAUSE / 2);
    } else if may_go && look.live_job().is_some_and(|live| stored.holds(live)) {
        turn.ensure(Effect::MarkRecorded(target.clone()))?;
    }
    let is_live =
        look.presence == Presence::Unreadable || look.live_job().is_some_and(|live| record.owns(live));
    if record.outcome == Outcome::Open && is_live {
        return Ok(of_object(look));
    }
    Ok(match record.readiness(None, &[]) {
        Readiness::Ready => None,
        Readiness::Failed(cause) | Readiness::InProgress(cause) => Some(ended(&cause)),
    })
}

fn of_object(look: &Look) -> Option<Shortfall> {
    let (why, culprit) = look.unready.clone()?;
    Some(Shortfall { why, culprit, is_final: false })
}

/// One look at all objects of a version.
pub(super) fn sample(turn: &mut Turn<'_>, watched: &Watched, excused: &Excused) -> Flow<Sample> {
    let runs = turn.runs();
    let mut sample = Sample::default();
    let mut ready_pods = ReadyPods::new();
    let mut drain = None;
    for (target, look) in watched.targets.iter().zip(turn.looks(&watched.targets)?) {
        let name = exempt_name(target);
        let is_awaited = excused.awaited.contains(&name);
        let counts = !is_awaited && !excused.ignored.contains(&name);
        sample.is_partial |= look.presence == Presence::Unreadable;
        for (node, uid) in &look.ready_pods {
            ready_pods.entry(node.clone()).or_default().push(uid.clone());
        }
        if counts {
            sample.restarts.extend(look.restarts.iter().cloned());
        }
        let shortfall = match watched.jobs.get(target) {
            Some(inputs) => of_job(turn, &runs, target, inputs, look)?,
            None => of_object(look),
        };
        if excused.tolerance.until_ready.contains(&name)
            && shortfall.is_none()
            && !look.is_broken(turn.at.now)
        {
            turn.changes.push(Change::Recovered(name.clone()));
        }
        let Some(Shortfall { why, culprit, is_final }) = shortfall else { continue };
        if let Culprit::Drain(state) = &culprit {
            drain = Some(format!("{why}; {state}"));
        }
        if counts && is_final {
            sample.failed_job.get_or_insert_with(|| why.clone());
        }
        sample.has_other_cause |= !matches!(culprit, Culprit::Peer);
        let (cause, message) = match culprit {
            Culprit::Calls if excused.tolerance.failing_calls.contains(&name) => {
                (&mut sample.unready, why.clone())
            }
            Culprit::Release | Culprit::Calls if counts => (&mut sample.fault, why.clone()),
            Culprit::Release if is_awaited && !is_final => (&mut sample.bystander, why.clone()),
            Culprit::Peer if counts => (&mut sample.absent_peer, why.clone()),
            Culprit::Drain(state) if counts => (&mut sample.absent_peer, format!("{why}; {state}")),
            Culprit::Node(state) if counts => (&mut sample.delay, format!("{why}; {state}")),
            _ => (&mut sample.unready, why.clone()),
        };
        cause.get_or_insert(message);
        sample.unready.get_or_insert(why);
    }
    if let Some(drain) = drain {
        // The other workloads may fail only because they need the drained one, as an application needs its database.
        if sample.fault.take().is_some() {
            sample.absent_peer = Some(drain);
        }
        sample.restarts.clear();
        sample.is_partial = true;
    }
    // A site's nodes are asked by their guards, and thousands of metered links must not pay for each restart.
    let has_cause = sample.fault.is_some() || sample.delay.is_some() || sample.absent_peer.is_some();
    if !has_cause && turn.at.site.is_none() && !ready_pods.is_empty() {
        let unconfirmed = turn.seen.unconfirmed.get(&ready_pods);
        let unconfirmed = turn.need(unconfirmed, || Query::Confirm(ready_pods.clone()))?;
        sample.delay = unconfirmed.as_ref().map(|node| format!("node {node} has not confirmed its pods yet"));
        sample.is_unconfirmed = sample.delay.is_some();
        sample.unready = sample.unready.or_else(|| sample.delay.clone());
    }
    Ok(sample)
}

/// The verdict of the stage's trial after another sample.
pub(super) fn observe(turn: &mut Turn<'_>, next: &Update, sample: Sample, min_ready: Duration) -> Report {
    let limits = Limits { timeout: turn.at.spec.ready_timeout(), min_ready };
    let now = turn.at.instant;
    // The time has run out while a node was away, which says nothing about the version.
    let is_excused = sample.fault.is_none()
        && sample.delay.is_some()
        && next.step() <= Step::Verifying
        && turn.at.status.fallback().is_some()
        && turn.at.status.may_try_again(next);
    let trial = turn.memory.stage.trial.get_or_insert_with(|| TimedTrial::new(next.clock, now));
    match trial.observe(sample, limits, now) {
        Verdict::Open(why) => Report::Pending(why),
        Verdict::AwaitingPeer(why) => Report::AwaitingPeer(why),
        Verdict::Passed => Report::Done,
        Verdict::Failed(why) if is_excused => Report::Interrupted(why),
        Verdict::Failed(why) => Report::Failed(why),
    }
}

/// The objects that the stage waits for. Nodes that have joined since the preparation get their images.
pub(super) fn begin(turn: &mut Turn<'_>, revision: &Revision) -> Flow<Arc<Watched>> {
    if !turn.has_reached(Milestone::Images) {
        let version = turn.version(Some(revision))?;
        if turn.distribute(&version, Task::Stage)?.online().is_ok() {
            turn.reach(Milestone::Images);
        }
    }
    if let Some(known) = &turn.memory.stage.watched {
        return Ok(Arc::clone(known));
    }
    let found = Arc::new(watched(turn, &turn.version(Some(revision))?)?);
    turn.memory.stage.watched = Some(Arc::clone(&found));
    Ok(found)
}

/// Takes another look in the trial of an update.
pub(super) fn verify(turn: &mut Turn<'_>, next: &Update) -> Flow<Report> {
    let watched = begin(turn, &next.revision)?;
    let min_ready = turn.at.spec.min_ready();
    let excused = Excused {
        ignored: next.exempt.clone(),
        awaited: next.unchanged.clone(),
        tolerance: next.tolerance.clone(),
    };
    let sample = sample(turn, &watched, &excused)?;
    let restarts = sample.restarts.clone();
    let of_jobs =
        interruptions::of_jobs(turn, next, &watched)?.or(sample.failed_job.clone().map(Report::Failed));
    let mut report = of_jobs.unwrap_or_else(|| observe(turn, next, sample, min_ready));
    // Ports are tried only for a verdict, because each connection may cost a call over a metered link.
    if report == Report::Done
        && let Some(why) = turn.inspect(&watched.targets, Depth::Connections)?.fault(&next.baseline)
    {
        let dead = Sample { fault: Some(why), restarts: restarts.clone(), ..Sample::default() };
        report = observe(turn, next, dead, min_ready);
    }

    // The statuses of a node that has lost its link stay as they were for minutes, and waves go on by this verdict.
    let is_verdict = matches!(report, Report::Done | Report::Failed(_));
    let has_arrived = report == Report::Done || turn.age() > DELIVERY_TIME;
    let progress = if has_arrived { Progress::Applied } else { Progress::Switching };
    let heard = if is_verdict {
        guard::ask(turn, &next.revision, progress)?
    } else {
        guard::ask_if_due(turn, &next.revision, progress)?
    };
    Ok(match heard {
        Heard::WentBack(why) => guard::verdict(why),
        Heard::Silence(why) if is_verdict => {
            observe(turn, next, Sample { delay: Some(why), restarts, ..Sample::default() }, min_ready)
        }
        _ => report,
    })
}

/// Records what is true of the version that runs after an update, before the update ends and the status shows it.
pub(super) fn record_end(turn: &mut Turn<'_>, version: &Version, source_change: Option<String>) -> Flow<()> {
    let watched = watched(turn, version)?;
    let unready = sample(turn, &watched, &Excused::default())?.unready;
    let served = turn.inspect(&watched.targets, Depth::Objects)?.baseline(&BTreeSet::new()).worked;
    turn.changes.push(Change::Kept(turn.kept()?.to_vec()));
    turn.changes.push(Change::Ended { served, unready, source_change });
    Ok(())
}
