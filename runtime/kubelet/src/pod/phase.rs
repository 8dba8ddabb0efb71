//! A pod's phase. It is final only when the plan will start no container again, so it never goes back from there. Pure.

use k8s_openapi::api::core::v1::{Container, Pod};
use sampan_runs::End;

use super::plan::wants_restart;
use super::restart::{Policy, container_policy};
use super::spec::{self, Role};
use super::state::PodState;

/// The phase.
pub fn phase(pod: &Pod, state: &PodState) -> &'static str {
    if has_ended(pod, state) || has_run_out(pod, state) {
        let all_succeeded = spec::main_containers(pod).all(|container| has_succeeded(pod, state, container));
        return if all_succeeded && state.verdict.is_none() { "Succeeded" } else { "Failed" };
    }
    let all_begun = spec::main_containers(pod).all(|container| state.newest(&container.name).is_some());
    // Init containers run again in a new sandbox, as after a restart of the node.
    let is_initialized = spec::init_containers(pod)
        .filter(|(role, _)| *role == Role::Init)
        .all(|(_, init)| state.newest(&init.name).is_some_and(|record| record.has_succeeded()));
    if all_begun && is_initialized { "Running" } else { "Pending" }
}

/// How the pod's attempt at a run has ended. A pod that is stopped has failed, whatever its program answers.
pub fn end_of_attempt(pod: &Pod, state: &PodState) -> Option<End> {
    if state.halting.is_some() {
        // The node's next run knows which exits its shutdown has caused.
        return None;
    }
    let is_success = if state.settled {
        spec::reported_phase(pod) == "Succeeded"
    } else if state.completed {
        spec::main_containers(pod).all(|container| has_succeeded(pod, state, container))
    } else if state.is_ending() || spec::is_deleted(pod) {
        false
    } else {
        return None;
    };
    Some(if is_success { End::Succeeded } else { End::Failed })
}

/// Whether no container of the pod runs, or will run again.
pub(super) fn has_ended(pod: &Pod, state: &PodState) -> bool {
    (state.is_ending() || spec::is_deleted(pod)) && state.is_idle()
}

/// Whether all containers have ended, and no main one is due again. A start may still wait for its image, if a late runtime
/// has reported the end meanwhile; that start is given up.
fn has_run_out(pod: &Pod, state: &PodState) -> bool {
    let mut newest = state.containers.values().filter_map(|history| history.newest());
    let is_over = |container: &Container| {
        let record = state.newest(&container.name);
        record.is_some_and(|record| !wants_restart(pod, Role::Main, container, record))
    };
    newest.all(|record| record.exit().is_some()) && spec::main_containers(pod).all(is_over)
}

fn has_succeeded(pod: &Pod, state: &PodState, container: &Container) -> bool {
    let Some(record) = state.newest(&container.name) else { return false };
    let is_owed_a_restart =
        record.unhealthy && container_policy(pod, Role::Main, container) == Policy::OnFailure;
    record.has_succeeded() && !is_owed_a_restart
}
