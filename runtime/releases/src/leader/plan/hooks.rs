//! Runs Helm's hooks for one event, one after the other. The status records each outcome before a policy deletes the
//! evidence, and each hook carries the identity of its run, so it runs once.

use std::time::Duration;

use sampan_api::phases::ReleaseReason;
use sampan_bundle::{DeletePolicy, Hook, HookEvent};
use sampan_manifests::Target;
use sampan_readiness::{Readiness, readiness};
use sampan_runs::{Case, Direction, JobState, Occasion, Outcome, Run, Treatment, treatment};
use serde_json::Value;

use super::action::{Effect, Heard, Query, Version};
use super::hook_order::in_order;
use super::turn::{Flow, Turn, attempt, failed};
use super::{guard, interruptions, jobs, trial};
use crate::model::calls::guard::Progress;
use crate::model::health::{Culprit, Sample};
use crate::model::state::{Hooks, Report, Stage, Step, Update};
use crate::model::workloads::{is, text};

/// The annotation of a hook's object with the [`Hooks::id`] for which it was created.
pub(crate) const HOOKS_ID: &str = "sampan.dev/hook-run";

/// Whether a policy asks for the deletion of a hook's object. A Job or a Pod cannot run again otherwise.
fn deletes(hook: &Hook, policy: DeletePolicy, target: &Target) -> bool {
    let is_implied =
        policy == DeletePolicy::BeforeHookCreation && (hook.policies.is_empty() || target.runs_once());
    is_implied || hook.policies.contains(&policy)
}

/// Whether a hook's object was created for these hooks, and not for earlier ones.
fn is_of(progress: &Hooks, live: &Value) -> bool {
    sampan_api::meta::ObjectMeta::of(live).annotation(HOOKS_ID) == Some(&progress.id())
}

/// How far a hook has come. As in Helm, only Jobs and Pods are awaited, and only their own status ends the wait.
fn outcome(target: &Target, live: &Value) -> Readiness {
    let cause = || readiness(live, &[]).cause().unwrap_or("it has not ended").to_owned();
    let phase = text(live, "/status/phase");
    if !target.runs_once() || is(live, "Complete") || phase == "Succeeded" {
        Readiness::Ready
    } else if is(live, "Failed") || phase == "Failed" {
        Readiness::Failed(cause())
    } else {
        Readiness::InProgress(cause())
    }
}

/// The address and the live object of the hook at a position.
pub(super) fn read<'a>(
    turn: &Turn<'a>,
    version: &Version,
    position: usize,
) -> Flow<&'a (Target, Option<Value>)> {
    turn.need(turn.seen.hooks.get(&position), || Query::Hook(version.clone(), position))
}

/// The hook that runs, or has failed.
pub(super) fn present(
    turn: &Turn<'_>,
    next: &Update,
    progress: &Hooks,
    version: &Version,
) -> Flow<Option<Target>> {
    let hooks = in_order(version, progress.event, next.basis);
    let Some((position, ..)) = hooks.get(progress.done) else { return Ok(None) };
    Ok(Some(read(turn, version, *position)?.0.clone()))
}

/// The identity of a hook's run: its object and its place in the update to one revision. A restored server may take an
/// installation for an upgrade, or the reverse.
fn run_of(turn: &Turn<'_>, next: &Update, progress: &Hooks, target: &Target) -> Run {
    let (place, direction) = match progress.event {
        HookEvent::PreRollback => ("before-rollback", Direction::Back),
        HookEvent::PostRollback => ("after-rollback", Direction::Back),
        HookEvent::PreInstall | HookEvent::PreUpgrade => ("before", Direction::Forward),
        _ => ("after", Direction::Forward),
    };
    let copy =
        if direction == Direction::Forward { turn.at.status.copy_covering(next, target) } else { None };
    // A site that is ahead continues an update whose number only its nodes know. The lowest one matches any of their records.
    let is_catching_up = turn.at.status.ahead.is_some() && turn.at.status.fallback().is_none();
    let serial = if is_catching_up { 0 } else { turn.runs().serial };
    Run {
        series: jobs::series(turn),
        name: format!("{place}/{target}/{}", guard::id_of(&next.revision)),
        serial,
        resumes: progress.resumes,
        due: Some(progress.since),
        direction: Some(direction),
        copy,
        ..Run::default()
    }
}

/// Works on the next hook of a version. The report is `Done` when all have succeeded and are cleaned up.
pub(super) fn run(turn: &mut Turn<'_>, next: &Update, progress: &Hooks, version: &Version) -> Flow<Report> {
    let hooks = in_order(version, progress.event, next.basis);
    let current = if progress.failure.is_some() { None } else { hooks.get(progress.done) };
    let Some((position, _, hook)) = current else {
        for (number, (position, _, hook)) in hooks.iter().enumerate().take(progress.done + 1).rev() {
            let policy =
                if number < progress.done { DeletePolicy::HookSucceeded } else { DeletePolicy::HookFailed };
            match attempt(clean_up(turn, version, *position, hook, policy))? {
                Ok(()) => {}
                Err(Report::Failed(why)) => {
                    turn.warn(ReleaseReason::ObjectSkipped, format!("failed to clean up {why}"))
                }
                Err(report) => return Ok(report),
            }
        }
        return progress.failure.clone().map_or(Ok(Report::Done), failed);
    };

    let started = attempt(start(turn, next, progress, version, (*position, hook)))?;
    if started.is_ok()
        && let (target, Some(live)) = read(turn, version, *position)?
        && is_of(progress, live)
        && let Some(report) = interruptions::on_copied_data(turn, next, target)?
    {
        return Ok(report);
    }
    let report = match started {
        Ok((_, Readiness::Ready)) => Report::Done,
        Ok((target, state)) => {
            // The look also names what is wrong with the pods, and knows whether a node is to blame.
            let unready = turn.look(target)?.unready.clone();
            let (why, culprit) =
                unready.unwrap_or_else(|| (format!("{target}: it has not ended"), Culprit::Release));
            match (state, culprit) {
                (Readiness::Failed(_), _) => {
                    interruptions::after_failure(turn, next, target)?.unwrap_or(Report::Failed(why))
                }
                (_, Culprit::Drain(node)) => {
                    let drained = Sample { absent_peer: Some(format!("{why}; {node}")), ..Sample::default() };
                    trial::observe(turn, next, drained, Duration::ZERO)
                }
                (_, Culprit::Node(node)) => {
                    let delayed = Sample { delay: Some(format!("{why}; {node}")), ..Sample::default() };
                    trial::observe(turn, next, delayed, Duration::ZERO)
                }
                _ => trial::observe(
                    turn,
                    next,
                    Sample { fault: Some(why), ..Sample::default() },
                    Duration::ZERO,
                ),
            }
        }
        Err(Report::Pending(why)) => {
            trial::observe(turn, next, Sample { fault: Some(why), ..Sample::default() }, Duration::ZERO)
        }
        Err(report) => report,
    };
    // A node that has gone back alone starts no hook of the update.
    if matches!(report, Report::Failed(_))
        && next.step() <= Step::Verifying
        && let Heard::WentBack(why) = guard::ask(turn, &next.revision, Progress::Switching)?
    {
        return Ok(guard::verdict(why));
    }
    let event = progress.event;
    Ok(match report {
        Report::Done => Report::Hooks(Hooks { done: progress.done + 1, ..progress.clone() }),
        Report::Failed(why) => {
            let failure = Some(format!("a {event} hook has failed: {why}"));
            Report::Hooks(Hooks { failure, ..progress.clone() })
        }
        Report::Pending(why) => Report::Pending(format!("waiting for a {event} hook: {why}")),
        report => report,
    })
}

/// Creates the hook at a position unless that has happened. Returns how far it has come.
fn start<'a>(
    turn: &Turn<'a>,
    next: &Update,
    progress: &Hooks,
    version: &Version,
    (position, hook): (usize, &Hook),
) -> Flow<(&'a Target, Readiness)> {
    let create_prerequisites = || match next.stage {
        Stage::PreHooks(_) => turn.ensure(Effect::CreatePrerequisites(version.clone())),
        _ => Ok(()),
    };
    if turn.memory.stage.trial.is_none() {
        // The definition of the hook's kind may be among them.
        create_prerequisites()?;
    }
    let (target, live) = read(turn, version, position)?;
    let id = progress.id();
    let state = match live {
        None => JobState::Absent,
        Some(live) if is_of(progress, live) => JobState::Active,
        Some(live) if live.pointer("/metadata/deletionTimestamp").is_some() => JobState::Leaving,
        Some(_) if deletes(hook, DeletePolicy::BeforeHookCreation, target) => JobState::Other,
        // The hook is applied over it.
        Some(_) => JobState::Absent,
    };
    let case = Case { occasion: Occasion::Turn, record: Some(Outcome::Open), state, is_suspended: false };
    match (treatment(case), live) {
        (Treatment::Keep, Some(live)) => return Ok((target, outcome(target, live))),
        (Treatment::Wait, _) => return Ok((target, Readiness::InProgress(String::new()))),
        (Treatment::Delete, _) => turn.ensure(Effect::DeleteHook(target.clone()))?,
        _ => {}
    }
    create_prerequisites()?;
    turn.ensure(Effect::CreateHook(version.clone(), position, id, run_of(turn, next, progress, target)))?;
    Ok((target, if target.runs_once() { Readiness::InProgress(String::new()) } else { Readiness::Ready }))
}

/// Deletes a hook's object if it has this policy; otherwise a Job's time to live begins.
fn clean_up(
    turn: &Turn<'_>,
    version: &Version,
    position: usize,
    hook: &Hook,
    policy: DeletePolicy,
) -> Flow<()> {
    let (target, Some(_)) = read(turn, version, position)? else { return Ok(()) };
    if deletes(hook, policy, target) {
        turn.ensure(Effect::DeleteHook(target.clone()))
    } else if target.is("batch", "Job") {
        turn.ensure(Effect::MarkRecorded(target.clone()))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_object_is_deleted_by_its_policies_or_else_before_it_runs_again() {
        use DeletePolicy::*;
        for (kind, policies, expected) in [
            ("Secret", vec![], [true, false, false]),
            ("Secret", vec![HookSucceeded], [false, true, false]),
            ("Secret", vec![BeforeHookCreation, HookFailed], [true, false, true]),
            ("Pod", vec![HookSucceeded], [true, true, false]),
        ] {
            let target = json!({"apiVersion": "v1", "kind": kind, "name": "a", "plural": ""});
            let (hook, target) =
                (Hook { policies, ..Hook::default() }, serde_json::from_value(target).unwrap());
            let found =
                [BeforeHookCreation, HookSucceeded, HookFailed].map(|policy| deletes(&hook, policy, &target));
            assert_eq!(found, expected, "{kind} {hook:?}");
        }
    }
}
