//! What to do next for a pod: the lifecycle, as a pure function.
//!
//! [`plan`] looks at the pod's object and at the node's [`PodState`] of it and returns which actions
//! to carry out and when to plan again. It marks the actions in the state, so that
//! none is ordered twice; each action ends in an [`super::Event`]. The order of a pod's life:
//! volumes, sandbox, init containers one after the other, then the other containers in their order; at its end
//! (see [`super::stop`]) containers, sandbox, volumes, and everything else that the node stores for it.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use sampan_client::EventType;
use sampan_cri::{ContainerId, SandboxId};

use super::backoff::later;
use super::health::Kind;
use super::resize;
use super::restart;
use super::spec::{self, Role};
use super::state::{
    ContainerHistory, FailureKind, Op, PodState, Record, Sandbox, SandboxInfo, Stage, Verdict, VolumeStage,
};
use super::stop;

/// How long a failed pull shows as `ErrImagePull` before it shows as `ImagePullBackOff`.
const PULL_FAILURE_SHOWN: Duration = Duration::from_secs(1);

/// An action of the kubelet for a pod.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Set the pod's volumes up.
    MountVolumes,
    /// Update the contents of the volumes.
    SyncVolumes,
    /// Remove the volumes.
    ReleaseVolumes,
    /// Create the sandbox.
    CreateSandbox {
        /// How many sandboxes the pod had before.
        attempt: u32,
    },
    /// Stop the sandbox.
    StopSandbox(SandboxInfo),
    /// Remove the empty sandbox of an earlier run of the node.
    RemoveSandbox(SandboxId),
    /// Pull the image, create the container, start it.
    Start {
        /// The container's name.
        name: String,
        /// How many containers of this name the pod had before.
        attempt: u32,
    },
    /// Cancel a start, if the container is not created yet.
    CancelStart {
        /// The container's name.
        name: String,
    },
    /// Remove a container that was created but not started, unless it has started meanwhile.
    DiscardUnstarted {
        /// The container's name.
        name: String,
        /// The container's ID.
        id: ContainerId,
    },
    /// Begin the `preStop` hook of a container that is stopped later.
    BeginPreStop {
        /// The container's name.
        name: String,
        /// The container's ID.
        id: ContainerId,
        /// The hook's time limit.
        grace: Duration,
    },
    /// Ask a container to end, and kill it after `grace`.
    Stop {
        /// The container's name.
        name: String,
        /// The container's ID.
        id: ContainerId,
        /// The grace period.
        grace: Duration,
    },
    /// Ask the node whether it has room for the resources that the pod's object names now.
    RequestResize,
    /// Change the resources of a running container.
    Resize {
        /// The container's name.
        name: String,
        /// The container's ID.
        id: ContainerId,
        /// The new resources.
        resources: Box<ResourceRequirements>,
    },
    /// Remove an ended container and its log.
    RemoveContainer {
        /// The container's name.
        name: String,
        /// Its record.
        record: Box<Record>,
    },
    /// Remove everything that the node stores for the pod.
    RemovePod,
    /// Delete the pod's object: nothing of the pod is left on the node.
    Finish,
    /// Record an event.
    RecordEvent {
        /// The container that it is about; `None`: the pod.
        container: Option<String>,
        /// Normal or a warning.
        kind: EventType,
        /// The reason, one CamelCase word.
        reason: &'static str,
        /// The message.
        message: String,
    },
}

/// The result of [`plan`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// What to do, in order; the actions may run in parallel.
    pub actions: Vec<Action>,
    /// When to plan again if no event comes before.
    pub wake: Option<Timestamp>,
}

impl Plan {
    pub(super) fn push(&mut self, action: Action) {
        self.actions.push(action);
    }

    pub(super) fn wake_at(&mut self, time: Timestamp) {
        self.wake = Some(self.wake.map_or(time, |known| known.min(time)));
    }
}

/// Decides what to do for a pod now.
pub fn plan(pod: &Pod, state: &mut PodState, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    if !state.completed && !state.settled && is_completed(pod, state) {
        state.completed = true;
    }
    check_deadline(pod, state, now, &mut plan);
    discard_unstarted(state, &mut plan);
    let ends = state.is_ending() || state.settled || state.halting.is_some() || spec::is_deleted(pod);
    if ends {
        stop::plan(pod, state, now, &mut plan);
    } else {
        resize::review(pod, state, now, &mut plan);
        advance(pod, state, now, &mut plan);
        resize::apply(pod, state, now, &mut plan);
    }
    if state.removal == super::state::Removal::None && state.halting.is_none() {
        trim(state, &mut plan);
    }
    plan
}

/// Removes the containers whose start an earlier run of the node has left unfinished. A runtime that outlives the node
/// neither starts nor stops them.
fn discard_unstarted(state: &mut PodState, plan: &mut Plan) {
    for (name, history) in &mut state.containers {
        let Some(record) = history.records.last() else { continue };
        if history.op.is_some() || record.stage != Stage::Created {
            continue;
        }
        plan.push(Action::DiscardUnstarted { name: name.clone(), id: record.id.clone() });
        history.op = Some(Op::Starting { cancelled: false });
        // The runtime may still complete the start.
        history.share = resize::AppliedResources::new(state.allocation.given.get(name).cloned());
    }
}

/// Fails a pod that has run longer than its `activeDeadlineSeconds`.
fn check_deadline(pod: &Pod, state: &mut PodState, now: Timestamp, plan: &mut Plan) {
    let Some(seconds) = spec::spec(pod).and_then(|spec| spec.active_deadline_seconds) else {
        return;
    };
    if state.is_ending() || state.settled || state.halting.is_some() || spec::is_deleted(pod) {
        return;
    }
    let deadline = later(state.active_since, Duration::from_secs(u64::try_from(seconds).unwrap_or(0)));
    if now < deadline {
        plan.wake_at(deadline);
        return;
    }
    let message = "Pod was active on the node longer than the specified deadline".to_owned();
    plan.push(Action::RecordEvent {
        container: None,
        kind: EventType::Normal,
        reason: "DeadlineExceeded",
        message: message.clone(),
    });
    state.verdict =
        Some(Verdict { reason: "DeadlineExceeded".into(), message, rejected: false, grace: None });
}

/// Whether the pod's containers have completed and none will run again.
fn is_completed(pod: &Pod, state: &PodState) -> bool {
    let init_failed = !state.initialized
        && spec::init_containers(pod).any(|(role, container)| {
            role == Role::Init
                && state.newest(&container.name).is_some_and(|record| {
                    record.exit().is_some()
                        && !record.has_succeeded()
                        && !wants_restart(pod, role, container, record)
                        && no_op(state, &container.name)
                })
        });
    // A new sandbox needs the init containers again, since their output may be gone. Without restarts, the pod ends.
    let init_lost = restart::pod_policy(pod) == restart::Policy::Never
        && !state.initialized
        && spec::init_containers(pod).any(|(role, init)| {
            role == Role::Init
                && state.newest(&init.name).is_some_and(Record::has_succeeded)
                && state.current(&init.name).is_none()
        });
    init_failed || init_lost || {
        let mut any = false;
        let all = spec::main_containers(pod).all(|container| {
            any = true;
            state.newest(&container.name).is_some_and(|record| {
                record.exit().is_some()
                    && no_op(state, &container.name)
                    && !wants_restart(pod, Role::Main, container, record)
            })
        });
        any && all
    }
}

fn no_op(state: &PodState, name: &str) -> bool {
    state.containers.get(name).is_none_or(|history| history.op.is_none())
}

/// Whether an ended container is to run again.
pub(super) fn wants_restart(pod: &Pod, role: Role, container: &Container, record: &Record) -> bool {
    let Some(exit) = record.exit() else { return false };
    // A container that was stopped for its new image gets it whatever its restart policy.
    if record.unhealthy && is_outdated(container, record) {
        return true;
    }
    if record.interrupted || record.unhealthy {
        return restart::container_policy(pod, role, container) != restart::Policy::Never;
    }
    restart::restarts(pod, role, container, exit.code)
}

/// Whether a container was made from another image than the pod names now.
fn is_outdated(container: &Container, record: &Record) -> bool {
    container.image.as_ref().is_some_and(|image| *image != record.image)
}

/// Stops a running container that must not go on: its image was changed, a probe failed, or its new
/// resources need a restart.
fn stop_outdated(
    pod: &Pod,
    state: &mut PodState,
    (role, container): (Role, &Container),
    now: Timestamp,
    plan: &mut Plan,
) {
    let given = state.allocation.given.get(&container.name);
    let Some(history) = state.containers.get_mut(&container.name) else { return };
    let is_edit_due = super::sub_path_edits::take_due(pod, history, now, plan);
    let Some(record) = history.records.last_mut() else { return };
    if history.op.is_some() || !record.is_running() {
        return;
    }
    let restarts = restart::container_policy(pod, role, container) != restart::Policy::Never;
    let outdated = is_edit_due && restarts;
    let name = container.name.clone();
    let then = |sure| if restarts || sure { ", will be restarted" } else { "" };
    let (why, grace) = if is_outdated(container, record) {
        (format!("definition changed{}", then(true)), spec::grace_period(pod))
    } else if let Some(kind) = history.health.as_ref().and_then(|health| health.failed()) {
        (format!("failed {} probe{}", kind.lowercase_name(), then(false)), probe_grace(pod, container, kind))
    } else if given.is_some_and(|given| history.share.needs_restart(container, given)) {
        ("resize requires restart".to_owned(), spec::grace_period(pod))
    } else if outdated {
        (format!("has subPath mounts whose files changed{}", then(true)), spec::grace_period(pod))
    } else {
        return;
    };
    // It is restarted whatever its exit code.
    record.unhealthy = true;
    let id = record.id.clone();
    history.op = Some(Op::Stopping { deadline: later(now, grace) });
    plan.push(Action::RecordEvent {
        container: Some(name.clone()),
        kind: EventType::Normal,
        reason: "Killing",
        message: format!("Container {name} {why}"),
    });
    plan.push(Action::Stop { name, id, grace });
}

/// How long a container may take to end after a failed probe: the probe's own grace period, else the pod's.
fn probe_grace(pod: &Pod, container: &Container, kind: Kind) -> Duration {
    let own = kind.of(container).and_then(|probe| probe.termination_grace_period_seconds);
    own.and_then(|own| u64::try_from(own).ok()).map_or_else(|| spec::grace_period(pod), Duration::from_secs)
}

/// Plans the next step of a pod that is not ending.
fn advance(pod: &Pod, state: &mut PodState, now: Timestamp, plan: &mut Plan) {
    if !volumes_ready(state, now, plan) || !sandbox_ready(state, now, plan) {
        return;
    }
    super::ephemeral::advance(pod, state, now, plan);
    if !state.initialized && !initialize(pod, state, now, plan) {
        return;
    }
    state.initialized = true;
    let mut is_earlier_starting = false;
    for (role, container) in spec::containers(pod) {
        let runs_now = match role {
            Role::Init | Role::Ephemeral => continue,
            Role::Sidecar => true,
            Role::Main => state
                .newest(&container.name)
                .is_none_or(|record| record.exit().is_none() || wants_restart(pod, role, container, record)),
        };
        // A container's first start in a sandbox waits for those before it, with their `postStart` hooks.
        let is_first_start = state.current(&container.name).is_none();
        if !runs_now || (is_first_start && is_earlier_starting) {
            continue;
        }
        stop_outdated(pod, state, (role, container), now, plan);
        start_if_idle(pod, state, container, now, plan);
        let history = state.container_mut(&container.name);
        is_earlier_starting |= is_first_start && history.op.is_some() && history.failure.is_none();
    }
}

fn volumes_ready(state: &mut PodState, now: Timestamp, plan: &mut Plan) -> bool {
    let volumes = &mut state.volumes;
    match volumes.stage {
        VolumeStage::Pending => {
            volumes.stage = VolumeStage::Mounting;
            volumes.stale = false;
            plan.push(Action::MountVolumes);
            false
        }
        VolumeStage::Failed { retry_at } if retry_at <= now => {
            volumes.stage = VolumeStage::Mounting;
            volumes.stale = false;
            plan.push(Action::MountVolumes);
            false
        }
        VolumeStage::Failed { retry_at } => {
            plan.wake_at(retry_at);
            false
        }
        VolumeStage::Mounted => {
            let due = volumes.resync_at.is_some_and(|at| at <= now);
            if volumes.stale || due {
                volumes.stage = VolumeStage::Syncing;
                volumes.stale = false;
                volumes.resync_at = None;
                plan.push(Action::SyncVolumes);
            } else if let Some(at) = volumes.resync_at {
                plan.wake_at(at);
            }
            true
        }
        VolumeStage::Syncing => true,
        VolumeStage::Mounting | VolumeStage::Releasing | VolumeStage::Released => false,
    }
}

fn sandbox_ready(state: &mut PodState, now: Timestamp, plan: &mut Plan) -> bool {
    match &state.sandbox {
        Sandbox::Ready(_) => true,
        Sandbox::Failed { retry_at } if *retry_at > now => {
            plan.wake_at(*retry_at);
            false
        }
        Sandbox::Absent | Sandbox::Failed { .. } => {
            state.sandbox = Sandbox::Creating;
            plan.push(Action::CreateSandbox { attempt: state.sandboxes_made });
            false
        }
        Sandbox::Creating | Sandbox::Stopping(_) | Sandbox::Stopped(_) => false,
    }
}

/// Runs init containers in order; true when all have completed (and the sidecars run).
fn initialize(pod: &Pod, state: &mut PodState, now: Timestamp, plan: &mut Plan) -> bool {
    let has_begun = |name: &str| state.current(name).is_some() || !no_op(state, name);
    let begun = spec::init_containers(pod).enumerate().filter(|(_, (_, init))| has_begun(&init.name));
    let reached = begun.last().map_or(0, |(index, _)| index);
    for (index, (role, container)) in spec::init_containers(pod).enumerate() {
        let name = &container.name;
        if role == Role::Sidecar {
            stop_outdated(pod, state, (role, container), now, plan);
            start_if_idle(pod, state, container, now, plan);
            // The restart of a sidecar holds nothing up once a later container has begun.
            let is_up = no_op(state, name) && state.container_mut(name).is_started();
            if !is_up && index >= reached {
                return false;
            }
            continue;
        }
        if !state.current(name).is_some_and(Record::has_succeeded) {
            start_if_idle(pod, state, container, now, plan);
            return false;
        }
    }
    true
}

/// Starts a container that is neither running nor starting, unless it must wait for its back-off.
pub(super) fn start_if_idle(
    pod: &Pod,
    state: &mut PodState,
    container: &Container,
    now: Timestamp,
    plan: &mut Plan,
) {
    let given = state.allocation.given.get(&container.name).cloned();
    let history = state.container_mut(&container.name);
    if history.tried_image != container.image {
        // Neither the pull of the earlier image nor its back-off may hold up a corrected one.
        history.failure = None;
        history.pull = Default::default();
        if history.tried_image.is_some() && history.op == Some(Op::Starting { cancelled: false }) {
            history.op = Some(Op::Starting { cancelled: true });
            plan.push(Action::CancelStart { name: container.name.clone() });
        }
    }
    if !history.is_idle() || must_wait(pod, history, container, now, plan) {
        return;
    }
    let attempt = history.newest().map_or(history.first_attempt, |record| record.attempt.saturating_add(1));
    history.op = Some(Op::Starting { cancelled: false });
    history.tried_image.clone_from(&container.image);
    history.share = resize::AppliedResources::new(given);
    plan.push(Action::Start { name: container.name.clone(), attempt });
}

/// Whether the container must wait before its next start; if so, records one event about it.
fn must_wait(
    pod: &Pod,
    history: &mut ContainerHistory,
    container: &Container,
    now: Timestamp,
    plan: &mut Plan,
) -> bool {
    if let Some(failure) = &mut history.failure
        && failure.retry_at > now
    {
        plan.wake_at(failure.retry_at);
        if failure.kind == FailureKind::Pull && !failure.reported {
            let shown = later(failure.at, PULL_FAILURE_SHOWN);
            if now < shown {
                plan.wake_at(shown);
            } else {
                failure.reported = true;
                record_pull_backoff(container, plan);
            }
        }
        return true;
    }
    let Some(record) = history.records.last() else { return false };
    let Some(exit) = record.exit() else { return false };
    let paid = history.crash_counted.as_ref() == Some(&record.id);
    if record.interrupted || paid || is_outdated(container, record) {
        return false;
    }
    if let Some(until) = history.crash.wait_until(exit.finished_at)
        && until > now
    {
        plan.wake_at(until);
        if history.reported.as_ref() != Some(&record.id) {
            history.reported = Some(record.id.clone());
            plan.push(Action::RecordEvent {
                container: Some(container.name.clone()),
                kind: EventType::Warning,
                reason: "BackOff",
                message: format!(
                    "Back-off restarting failed container {} in pod {}",
                    container.name,
                    spec::format(pod)
                ),
            });
        }
        return true;
    }
    history.crash.advance(exit.finished_at, now);
    history.crash_counted = Some(record.id.clone());
    false
}

fn record_pull_backoff(container: &Container, plan: &mut Plan) {
    let image = container.image.as_deref().unwrap_or_default();
    plan.push(Action::RecordEvent {
        container: Some(container.name.clone()),
        kind: EventType::Normal,
        reason: "BackOff",
        message: format!("Back-off pulling image \"{image}\""),
    });
    plan.push(Action::RecordEvent {
        container: Some(container.name.clone()),
        kind: EventType::Warning,
        reason: "Failed",
        message: "Error: ImagePullBackOff".into(),
    });
}

/// Removes all but the newest two containers of each name, and empty sandboxes of earlier runs of the
/// node.
fn trim(state: &mut PodState, plan: &mut Plan) {
    for (name, history) in &mut state.containers {
        while history.records.len() > 2
            && history.records.first().is_some_and(|oldest| oldest.exit().is_some())
        {
            let record = Box::new(history.records.remove(0));
            plan.push(Action::RemoveContainer { name: name.clone(), record });
        }
    }
    let held: Vec<SandboxId> = state
        .containers
        .values()
        .flat_map(|history| &history.records)
        .map(|record| record.sandbox.clone())
        .collect();
    state.former_sandboxes.retain(|sandbox| {
        let keep = held.contains(sandbox);
        if !keep {
            plan.push(Action::RemoveSandbox(sandbox.clone()));
        }
        keep
    });
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
