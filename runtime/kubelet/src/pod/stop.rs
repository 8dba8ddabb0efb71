//! A pod's end, as part of the pure lifecycle: containers first, then sidecars in reverse
//! order, the sandbox, the volumes, and (for a deleted pod) everything else that the node stores for it.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

use super::backoff::later;
use super::plan::{Action, Plan};
use super::spec::{self, Role};
use super::state::{Drain, Ending, EndpointState, Op, PodState, Removal, Sandbox, Stage, VolumeStage};

/// The least time between asking a container to end and killing it.
const MIN_GRACE_PERIOD: Duration = Duration::from_secs(2);

/// The longest wait for a deleted pod to leave its services' endpoints.
const ENDPOINT_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the endpoints are checked during that wait.
const ENDPOINT_INTERVAL: Duration = Duration::from_millis(25);
/// How long it may take after that until every node knows the new endpoints.
const PROPAGATION_DELAY: Duration = Duration::from_millis(300);

/// Plans the next step of an ending pod.
pub(super) fn plan(pod: &Pod, state: &mut PodState, now: Timestamp, plan: &mut Plan) {
    let deadline = deadline(pod, state, now);
    if still_serves(pod, state, deadline, now, plan) {
        return;
    }
    if !stop_containers(pod, state, deadline, now, plan) {
        return;
    }
    match &state.sandbox {
        Sandbox::Ready(facts) => {
            let facts = facts.clone();
            plan.push(Action::StopSandbox(facts.clone()));
            state.sandbox = Sandbox::Stopping(facts);
            return;
        }
        Sandbox::Creating | Sandbox::Stopping(_) => return,
        Sandbox::Absent | Sandbox::Failed { .. } | Sandbox::Stopped(_) => {}
    }
    // A node that shuts down keeps what its pods need to start again.
    let leaves = state.gone || spec::is_deleted(pod);
    if state.halting.is_some() && !leaves {
        return;
    }
    match state.volumes.stage {
        VolumeStage::Mounting | VolumeStage::Syncing | VolumeStage::Releasing => return,
        VolumeStage::Released => {}
        VolumeStage::Pending | VolumeStage::Failed { .. } | VolumeStage::Mounted => {
            state.volumes.stage = VolumeStage::Releasing;
            plan.push(Action::ReleaseVolumes);
            return;
        }
    }
    if !leaves {
        return;
    }
    match state.removal {
        Removal::None => {
            state.removal = Removal::Busy;
            plan.push(Action::RemovePod);
        }
        Removal::Done => {
            state.removal = Removal::Reported;
            plan.push(Action::Finish);
        }
        Removal::Busy | Removal::Reported => {}
    }
}

/// When containers that still run are killed. A second request may shorten the time, never lengthen it.
fn deadline(pod: &Pod, state: &mut PodState, now: Timestamp) -> Timestamp {
    let own = spec::grace_period(pod);
    let grace = state.verdict.as_ref().and_then(|verdict| verdict.grace).map_or(own, |less| less.min(own));
    let ending = state.ending.get_or_insert(Ending { grace, deadline: later(now, grace) });
    if grace < ending.grace {
        ending.deadline = ending.deadline.min(later(now, grace));
        ending.grace = grace;
    }
    if let Some(halt) = state.halting {
        ending.deadline = ending.deadline.min(halt);
    }
    ending.deadline
}

/// Whether a deleted pod still serves, because clients may have it as an endpoint.
fn still_serves(
    pod: &Pod,
    state: &mut PodState,
    deadline: Timestamp,
    now: Timestamp,
    plan: &mut Plan,
) -> bool {
    let hurried = state.gone || state.halting.is_some() || state.verdict.is_some();
    let runs = state.containers.values().any(|history| history.op.is_none() && history.is_ready());
    if !spec::is_deleted(pod) || hurried || !runs {
        state.drain = Drain::Done;
    }
    state.drain = match (state.drain, state.endpoint_state) {
        (Drain::Unknown, EndpointState::Ready) => {
            // Half of the grace period is kept for the containers' own end.
            let most = remaining(deadline, now) / 2;
            Drain::Listed { until: later(now, most.min(ENDPOINT_TIMEOUT)) }
        }
        (Drain::Unknown | Drain::Listed { .. }, EndpointState::Terminating) => {
            Drain::Leaving { until: later(now, PROPAGATION_DELAY.min(remaining(deadline, now) / 2)) }
        }
        (Drain::Unknown | Drain::Listed { .. }, EndpointState::Absent) => Drain::Done,
        (drain, _) => drain,
    };
    match state.drain {
        Drain::Listed { until } if now < until.min(deadline) => {
            plan.wake_at(later(now, ENDPOINT_INTERVAL).min(until))
        }
        Drain::Leaving { until } if now < until.min(deadline) => plan.wake_at(until.min(deadline)),
        _ => {
            state.drain = Drain::Done;
            return false;
        }
    }
    true
}

/// Stops the containers in order; true when all have ended.
fn stop_containers(
    pod: &Pod,
    state: &mut PodState,
    deadline: Timestamp,
    now: Timestamp,
    plan: &mut Plan,
) -> bool {
    for (name, history) in &mut state.containers {
        if let Some(Op::Starting { cancelled: cancelled @ false }) = &mut history.op {
            *cancelled = true;
            plan.push(Action::CancelStart { name: name.clone() });
        }
    }
    let (sidecars, rest): (Vec<&str>, Vec<&str>) = roles(pod, state);
    for name in &rest {
        stop_container(state, name, deadline, now, plan);
    }
    for name in &sidecars {
        begin_pre_stop(pod, state, name, remaining(deadline, now), plan);
    }
    let is_idle = |state: &PodState, name: &str| {
        state.containers.get(name).is_none_or(super::state::ContainerHistory::is_idle)
    };
    if !rest.iter().all(|name| is_idle(state, name)) {
        return false;
    }
    if let Some(last) = sidecars.iter().rev().find(|name| !is_idle(state, name)) {
        stop_container(state, last, deadline, now, plan);
        return false;
    }
    state.is_idle()
}

/// A sidecar's hook does not wait for the sidecar's turn: it may be what lets the other containers end.
fn begin_pre_stop(pod: &Pod, state: &mut PodState, name: &str, grace: Duration, plan: &mut Plan) {
    let hook =
        spec::container(pod, name).and_then(|(_, container)| container.lifecycle.as_ref()?.pre_stop.as_ref());
    let history = state.container_mut(name);
    if hook.is_none() || history.pre_stop_begun || history.op.is_some() {
        return;
    }
    if let Some(record) = history.newest().filter(|record| record.is_running()) {
        plan.push(Action::BeginPreStop { name: name.to_owned(), id: record.id.clone(), grace });
        history.pre_stop_begun = true;
    }
}

/// The pod's sidecars in order, and all its other containers, ephemeral ones too.
fn roles<'a>(pod: &'a Pod, state: &PodState) -> (Vec<&'a str>, Vec<&'a str>) {
    let known = spec::containers(pod).filter(|(_, container)| state.containers.contains_key(&container.name));
    let (sidecars, rest): (Vec<_>, Vec<_>) = known.partition(|(role, _)| *role == Role::Sidecar);
    let names = |list: Vec<(Role, &'a k8s_openapi::api::core::v1::Container)>| {
        list.into_iter().map(|(_, container)| container.name.as_str()).collect()
    };
    let ephemeral = super::ephemeral::names(pod).filter(|name| state.containers.contains_key(*name));
    (names(sidecars), names(rest).into_iter().chain(ephemeral).collect())
}

/// Asks one container to end, or shortens the grace period of an earlier request.
fn stop_container(state: &mut PodState, name: &str, deadline: Timestamp, now: Timestamp, plan: &mut Plan) {
    let Some(history) = state.containers.get_mut(name) else { return };
    let Some(record) = history.records.last() else { return };
    let hurried = match history.op {
        Some(Op::Starting { .. }) => return,
        Some(Op::Stopping { deadline: before }) if before <= deadline => return,
        Some(Op::Stopping { .. }) => true,
        None => false,
    };
    let grace = match record.stage {
        Stage::Exited(_) => return,
        Stage::Created => Duration::ZERO,
        Stage::Running { .. } => remaining(deadline, now),
    };
    let (id, name) = (record.id.clone(), name.to_owned());
    history.op = Some(Op::Stopping { deadline });
    if !hurried {
        plan.push(Action::RecordEvent {
            container: Some(name.clone()),
            kind: sampan_client::EventType::Normal,
            reason: "Killing",
            message: format!("Stopping container {name}"),
        });
    }
    plan.push(Action::Stop { name, id, grace });
}

fn remaining(deadline: Timestamp, now: Timestamp) -> Duration {
    Duration::try_from(deadline.duration_since(now)).unwrap_or(Duration::ZERO).max(MIN_GRACE_PERIOD)
}
