//! Builds a pod's status from the node's state of it. Pure.

use std::net::IpAddr;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{HostIP, Pod, PodIP, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use sampan_runs::Refusal;

use super::spec::{self, Role};
use super::state::{PodState, Sandbox};
use super::{conditions, container_status, ephemeral, phase, resources};

/// Builds the status for the API server. `before` is the status that was built last.
pub fn status(
    pod: &Pod,
    state: &PodState,
    before: Option<&PodStatus>,
    node: &[IpAddr],
    now: Timestamp,
) -> PodStatus {
    let reported = pod.status.clone().unwrap_or_default();
    let base = PodStatus {
        host_ip: node.first().map(ToString::to_string),
        host_ips: Some(node.iter().map(|ip| HostIP { ip: ip.to_string() }).collect()),
        start_time: reported.start_time.clone().or(Some(Time(whole_seconds(state.started_at)))),
        qos_class: reported.qos_class.clone().or_else(|| Some(resources::qos_class(pod).into())),
        nominated_node_name: reported.nominated_node_name.clone(),
        observed_generation: pod.metadata.generation,
        resource_claim_statuses: reported.resource_claim_statuses.clone(),
        ..Default::default()
    };
    if let Some(verdict) = state.verdict.as_ref().filter(|verdict| verdict.rejected) {
        let phase = if verdict.reason == Refusal::SUCCEEDED { "Succeeded" } else { "Failed" };
        // A restored database may have it as ready.
        let mut conditions = reported.conditions.clone();
        for condition in conditions.iter_mut().flatten() {
            if matches!(condition.type_.as_str(), "Ready" | "ContainersReady") {
                "False".clone_into(&mut condition.status);
            }
        }
        return PodStatus {
            conditions,
            phase: Some(phase.into()),
            reason: Some(verdict.reason.clone()),
            message: Some(verdict.message.clone()),
            host_ip: None,
            host_ips: None,
            ..base
        };
    }
    let (mut init, mut main) = (Vec::new(), Vec::new());
    for (role, container) in spec::containers(pod) {
        let status = container_status::status(pod, state, role, container, now);
        if role == Role::Main { main.push(status) } else { init.push(status) }
    }
    let phase = phase::phase(pod, state);
    let verdict = state.verdict.as_ref().filter(|_| phase == "Failed");
    let conditions = conditions::conditions(pod, state, &init, &main, phase);
    // A pod in the node's network has the node's present addresses, not those of its start.
    let follows_node = spec::host_network(pod) && matches!(state.sandbox, Sandbox::Ready(_));
    let addresses = if follows_node { node.to_vec() } else { addresses(state) };
    PodStatus {
        phase: Some(phase.into()),
        reason: verdict.map(|verdict| verdict.reason.clone()),
        message: verdict.map(|verdict| verdict.message.clone()),
        conditions: Some(conditions::with_timestamps(pod, before, conditions, whole_seconds(now))),
        init_container_statuses: Some(init).filter(|list| !list.is_empty()),
        container_statuses: Some(main),
        ephemeral_container_statuses: ephemeral::statuses(pod, state, now),
        pod_ip: addresses.first().map(ToString::to_string),
        pod_ips: Some(addresses.iter().map(|ip| PodIP { ip: ip.to_string() }).collect::<Vec<_>>())
            .filter(|list| !list.is_empty()),
        ..base
    }
}

/// The pod's addresses; an ended pod keeps those it had.
fn addresses(state: &PodState) -> Vec<IpAddr> {
    match &state.sandbox {
        Sandbox::Ready(facts) | Sandbox::Stopping(facts) | Sandbox::Stopped(facts) => facts.addresses.clone(),
        Sandbox::Absent | Sandbox::Creating | Sandbox::Failed { .. } => Vec::new(),
    }
}

/// Truncates a time to whole seconds, as the API's times are.
pub fn whole_seconds(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second()).unwrap_or(time)
}

#[cfg(test)]
#[path = "status_tests.rs"]
mod tests;
