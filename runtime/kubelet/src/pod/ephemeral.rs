//! Ephemeral containers: added to a running pod for debugging. They run once, in parallel to the pod's other
//! containers, and do not affect the pod's phase. Pure.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, ContainerStatus, EphemeralContainer, Pod};

use super::container_status;
use super::plan::{Plan, start_if_idle};
use super::spec::{self, Role};
use super::state::{PodState, VolumeStage};

/// The pod's ephemeral containers, converted to ordinary ones.
pub fn containers(pod: &Pod) -> impl Iterator<Item = Container> {
    let listed = spec::spec(pod).and_then(|spec| spec.ephemeral_containers.as_ref());
    listed.into_iter().flatten().map(as_container)
}

/// One of them by name.
pub fn container(pod: &Pod, name: &str) -> Option<Container> {
    containers(pod).find(|container| container.name == name)
}

/// Their names.
pub fn names(pod: &Pod) -> impl Iterator<Item = &str> {
    let listed = spec::spec(pod).and_then(|spec| spec.ephemeral_containers.as_ref());
    listed.into_iter().flatten().map(|container| container.name.as_str())
}

/// The container whose processes an ephemeral container sees (`targetContainerName`).
pub fn target<'a>(pod: &'a Pod, name: &str) -> Option<&'a str> {
    let listed = spec::spec(pod).and_then(|spec| spec.ephemeral_containers.as_ref());
    let found = listed.into_iter().flatten().find(|container| container.name == name)?;
    found.target_container_name.as_deref().filter(|target| !target.is_empty())
}

/// Fields that ephemeral containers may not have (ports, probes, hooks, resources) are left out.
fn as_container(ephemeral: &EphemeralContainer) -> Container {
    let from = ephemeral.clone();
    Container {
        name: from.name,
        image: from.image,
        image_pull_policy: from.image_pull_policy,
        command: from.command,
        args: from.args,
        env: from.env,
        env_from: from.env_from,
        working_dir: from.working_dir,
        volume_mounts: from.volume_mounts,
        security_context: from.security_context,
        stdin: from.stdin,
        stdin_once: from.stdin_once,
        tty: from.tty,
        termination_message_path: from.termination_message_path,
        termination_message_policy: from.termination_message_policy,
        ..Default::default()
    }
}

/// Starts the ephemeral containers that have not run yet.
pub(super) fn advance(pod: &Pod, state: &mut PodState, now: Timestamp, plan: &mut Plan) {
    for container in containers(pod) {
        // It may mount a volume that no container has used so far.
        let awaits_volumes = container.volume_mounts.is_some() && state.volumes.stage == VolumeStage::Syncing;
        if state.newest(&container.name).is_none() && !awaits_volumes {
            start_if_idle(pod, state, &container, now, plan);
        }
    }
}

/// Their statuses; `None` if the pod has no ephemeral containers.
pub(super) fn statuses(pod: &Pod, state: &PodState, now: Timestamp) -> Option<Vec<ContainerStatus>> {
    let all = containers(pod);
    let statuses: Vec<_> =
        all.map(|c| container_status::status(pod, state, Role::Ephemeral, &c, now)).collect();
    Some(statuses).filter(|statuses| !statuses.is_empty())
}
