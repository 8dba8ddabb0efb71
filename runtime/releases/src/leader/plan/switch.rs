//! The last stage before the switch: waits for the window, for holds and for disk space, and then records what the hooks,
//! the verdict and a rollback need to know about the time before.

use std::collections::BTreeSet;
use std::time::Duration;

use sampan_api::phases::ReleaseReason;
use sampan_kinds::window::Window;
use sampan_manifests::Target;
use sampan_runs::{Outcome, Runs};

use super::action::{Found, Query, Version};
use super::change::Change;
use super::installed::{Trace, find_trace};
use super::look::{affects_readiness, exempt_name};
use super::trial::Excused;
use super::turn::{Flow, MAX_CHECK_AGE, SITE_PAUSE, Situation, Turn, pending};
use super::{catch_up, guard, holds, jobs, protection, touched};
use crate::model::health::Culprit;
use crate::model::serving::{Baseline, Depth};
use crate::model::state::{Basis, Report, Switch, Update, elapsed};
use crate::model::workloads::{images_for, is, text};

/// How long the switch waits for a workload that it may break, and that is not ready. A check lasts longer.
const RECOVERY_WAIT: Duration = Duration::from_secs(40);

pub(super) fn wait(turn: &mut Turn<'_>, next: &Update) -> Flow<Report> {
    let Situation { status, now, .. } = turn.at;
    if status.awaits_wave {
        return pending("the site waits for its wave");
    }
    let opening = turn.at.window().next_opening(now).map_err(|error| Report::Pending(error.to_string()))?;
    if let Some(opens) = opening {
        turn.pause = match turn.at.site {
            Some(_) => elapsed(now, opens).min(SITE_PAUSE),
            None => Window::pause(now, opens),
        };
        return pending(format!("the maintenance window opens at {opens}"));
    }
    let is_stale = turn.memory.checked.is_none_or(|checked| turn.at.instant - checked > MAX_CHECK_AGE);
    if status.is_fenced() {
        return if is_stale { Ok(Report::Stale) } else { catch_up::switch(turn, next) };
    }

    let holders = holds::holders(turn, &next.revision)?;
    let held_for = next.held_since.map(|since| elapsed(since, now)).unwrap_or_default();
    let left = turn.at.spec.hold_timeout().saturating_sub(held_for);
    if !left.is_zero()
        && let Some(holders) = &holders
    {
        turn.wake_within(left);
        return Ok(Report::Held(format!("the update is held by {holders}")));
    }
    if status.is_downgrade_of_data(&next.revision) {
        turn.changes.push(Change::Withdraw);
        return pending("the running version goes back with its data first");
    }
    let version = turn.version(Some(&next.revision))?;
    let previous = turn.version(status.current.as_ref())?;
    let changed = touched::changed(&version, &previous);
    check_pressure(turn, &version, &changed)?;
    // The work below may itself take longer than a check lasts.
    if is_stale && turn.seen.found.is_none() {
        return Ok(Report::Stale);
    }
    if let Some(holders) = holders {
        turn.warn(
            ReleaseReason::HoldExpired,
            format!("the update begins although it is held by {holders}: holdTimeout has passed"),
        );
    }

    let mut switch = prepare(turn, &version, &previous, &changed)?;
    protection::prepare(turn, next, [&version, &previous], &changed, &mut switch)?;
    if switch.copy.is_some() {
        await_earlier_runs(turn, &version, &switch.runs)?;
    }
    if status.fallback().is_some() {
        guard::arm(turn, &version, &previous, &switch)?;
    }
    Ok(Report::Cleared(Box::new(switch)))
}

/// Gives the Jobs of an earlier update a moment to end. Nobody could tell whether the copy has their work.
fn await_earlier_runs(turn: &Turn<'_>, version: &Version, runs: &Runs) -> Flow<()> {
    if turn.age() >= RECOVERY_WAIT.min(turn.at.spec.ready_timeout()) {
        return Ok(());
    }
    let is_running = |job: &&jobs::Job| {
        let record = runs.find(&jobs::name_of(&job.target), &job.inputs);
        !job.is_suspended && record.is_some_and(|it| it.outcome == Outcome::Open && it.serial < runs.serial)
    };
    match jobs::of(turn, version).iter().find(is_running) {
        Some(job) => pending(format!(
            "{} still runs, and gets a moment to end before the claims are copied",
            job.target
        )),
        None => Ok(()),
    }
}

/// Waits while a node admits no pods, if the switch would end working ones there and start no others. A release that removes
/// or repairs the cause goes on.
fn check_pressure(turn: &Turn<'_>, version: &Version, changed: &[bool]) -> Flow<()> {
    let pressed: Vec<_> =
        turn.nodes()?.iter().filter(|node| is(node, "Ready") && is(node, "DiskPressure")).collect();
    if pressed.is_empty() {
        return Ok(());
    }
    for ((object, target), is_changed) in version.objects.iter().zip(turn.targets(version)?).zip(changed) {
        let alone = std::slice::from_ref(object);
        let node =
            pressed.iter().find(|node| !images_for(alone, &version.bindings, node, &|_| true).is_empty());
        if let (Some(node), Some(target), true) = (node, target, *is_changed)
            && !turn.look(target)?.is_broken(turn.at.now)
        {
            let name = text(node, "/metadata/name");
            return pending(format!(
                "node {name} is short of disk space, and would start no pod of {target}; free some, or cordon the node"
            ));
        }
    }
    Ok(())
}

fn prepare(turn: &mut Turn<'_>, version: &Version, previous: &Version, changed: &[bool]) -> Flow<Switch> {
    let found = turn.need(turn.seen.found.as_ref(), || Query::Snapshot(version.clone(), previous.clone()))?;
    let trace = find_trace(turn, version, found)?;
    let (pre_hooks, post_hooks) = turn.at.status.hook_events(trace != Trace::Nothing);
    let runs = jobs::request(turn, version, previous, &|position| changed.get(position) != Some(&false))?;
    let excused = excuse(turn, version, (previous, changed), &runs)?;

    let secrets = turn.seen.changed_secrets.clone();
    let mut changed_secrets =
        turn.need(secrets, || Query::ChangedSecrets(version.clone(), [pre_hooks, post_hooks]))?;
    changed_secrets.extend(version.ignored_edits.iter().map(|edit| format!("Warning: {edit}")));
    if trace == Trace::Data {
        for secret in version.objects.iter().filter(|object| sampan_manifests::has_generated_keys(object)) {
            let (namespace, name) = (text(secret, "/metadata/namespace"), text(secret, "/metadata/name"));
            changed_secrets.push(format!(
                "Warning: the Secret {namespace}/{name} is generated although claims have earlier data. If it was ever \
                 edited, or the cluster has new keys, its values differ from those that the data needs"
            ));
        }
    }
    Ok(Switch {
        snapshot: found.key.clone(),
        pre_hooks,
        post_hooks,
        exempt: excused.ignored,
        unchanged: excused.awaited,
        tolerance: excused.tolerance,
        baseline: baseline(turn, version, (previous, changed), found)?,
        runs,
        basis: if trace == Trace::Data { Basis::RecoveredData } else { Basis::Objects },
        copy: None,
        is_repeatable: false,
        remarks: changed_secrets.into_iter().map(|message| (ReleaseReason::SecretChanged, message)).collect(),
    })
}

/// The objects for which the update is not to blame.
fn excuse(
    turn: &Turn<'_>,
    version: &Version,
    (previous, changed): (&Version, &[bool]),
    runs: &Runs,
) -> Flow<Excused> {
    let affected = touched::affected(version, previous, changed);
    let jobs = jobs::of(turn, version);
    let mut judged = Vec::new();
    for (position, target) in turn.targets(version)?.iter().enumerate() {
        judged.extend(
            target.iter().filter(|target| affects_readiness(target)).map(|target| (position, target)),
        );
    }

    let targets: Vec<Target> = judged.iter().map(|(_, target)| Target::clone(target)).collect();
    let has_fallback = turn.at.status.fallback().is_some();
    let may_wait = has_fallback && turn.age() < RECOVERY_WAIT.min(turn.at.spec.ready_timeout());
    let mut excused = Excused::default();
    for ((position, target), look) in judged.into_iter().zip(turn.looks(&targets)?) {
        let name = exempt_name(target);
        if look.blames(&Culprit::Calls) || look.has_stuck_message {
            excused.tolerance.failing_calls.insert(name.clone());
        }
        let job = jobs.iter().find(|job| job.position == position);
        if changed.get(position) != Some(&false) || job.is_some_and(|job| jobs::is_requested(runs, job)) {
            continue;
        }
        let is_affected = affected.get(position) == Some(&true);
        if is_affected && may_wait && look.blames(&Culprit::Release) {
            // A probe that happens to fail now must not excuse what a migration then does to the workload.
            return pending(format!("{target} is not ready, and gets a moment to recover"));
        }
        let is_broken =
            job.map_or_else(|| look.is_broken(turn.at.now), |job| jobs::is_broken(runs, job, look));
        if is_broken {
            excused.tolerance.until_ready.extend(is_affected.then(|| name.clone()));
            excused.ignored.insert(name);
        } else if !is_affected && has_fallback {
            // Without another version to go back to, the verdict is on the whole application.
            excused.awaited.insert(name);
        }
    }
    Ok(excused)
}

/// What works before the switch. Objects that the release takes over count like those of the running version.
fn baseline(
    turn: &Turn<'_>,
    version: &Version,
    (previous, changed): (&Version, &[bool]),
    found: &Found,
) -> Flow<Baseline> {
    let status = turn.at.status;
    if status.is_repeat() && status.last_update_failed {
        // A first release that has failed is no baseline for itself.
        return Ok(Baseline::default());
    }
    let running: BTreeSet<&Target> = turn.targets(previous)?.iter().flatten().chain(&found.targets).collect();
    let running: Vec<Target> =
        running.into_iter().filter(|target| affects_readiness(target)).cloned().collect();
    let targets = turn.targets(version)?.iter().zip(changed);
    let unchanged =
        targets.filter(|(_, is_changed)| !**is_changed).filter_map(|(target, _)| target.clone()).collect();
    Ok(turn.inspect(&running, Depth::Connections)?.baseline(&unchanged))
}
