//! A container's status, as `kubectl describe` shows it. Pure.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    Container, ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting,
    ContainerStatus, Pod, VolumeMountStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::backoff::later;
use super::plan;
use super::spec::{self, Role};
use super::state::{ContainerHistory, Failure, FailureKind, PodState, Record, Stage};
use super::status::whole_seconds;

/// The scheme of container IDs that the runtime gives without one.
pub(super) const SCHEME: &str = "wasm";
/// Kubernetes' exit code and reason for a container of which the runtime knows no end.
pub(super) const UNKNOWN_EXIT: (i32, &str) = (137, "ContainerStatusUnknown");

/// The limit for the termination messages of all of a pod's containers together, in bytes.
const MAX_MESSAGES_BYTES: usize = 12 << 10;

/// The status of one container.
pub fn status(
    pod: &Pod,
    state: &PodState,
    role: Role,
    container: &Container,
    now: Timestamp,
) -> ContainerStatus {
    let history = state.containers.get(&container.name);
    let newest = history.and_then(ContainerHistory::newest);
    let given = state.allocation.given.get(&container.name).or(container.resources.as_ref());
    let has = history.and_then(|history| history.share.has.as_ref()).or(given);
    let (state, last_state) = states(pod, state, role, container, history, now);
    let completed = state.terminated.as_ref().is_some_and(|terminated| terminated.exit_code == 0);
    let (ready, started) = match role {
        Role::Init => (completed, state.running.is_some()),
        Role::Ephemeral => (false, false),
        Role::Sidecar | Role::Main => (
            history.is_some_and(ContainerHistory::is_ready),
            history.is_some_and(ContainerHistory::is_started),
        ),
    };
    ContainerStatus {
        name: container.name.clone(),
        image: newest
            .map_or_else(|| container.image.clone().unwrap_or_default(), |record| record.image.clone()),
        image_id: newest.map(|record| record.image_id.clone()).unwrap_or_default(),
        container_id: newest.map(container_id),
        ready,
        started: Some(started),
        restart_count: newest
            .map_or_else(|| history.map_or(0, |history| history.first_attempt), |record| record.attempt)
            .try_into()
            .unwrap_or(i32::MAX),
        state: Some(state),
        last_state: Some(last_state),
        allocated_resources: given
            .and_then(|resources| resources.requests.clone())
            .filter(|_| newest.is_some()),
        resources: newest.map(|_| has.cloned().unwrap_or_default()),
        volume_mounts: volume_mounts(container),
        ..Default::default()
    }
}

/// A container's ID in the API's form.
pub fn container_id(record: &Record) -> String {
    let id = &record.id.0;
    if id.contains("://") { id.clone() } else { format!("{SCHEME}://{id}") }
}

fn volume_mounts(container: &Container) -> Option<Vec<VolumeMountStatus>> {
    let mounts = container.volume_mounts.as_ref()?;
    Some(
        mounts
            .iter()
            .map(|mount| VolumeMountStatus {
                name: mount.name.clone(),
                mount_path: mount.mount_path.clone(),
                read_only: mount.read_only.filter(|read_only| *read_only),
                recursive_read_only: (mount.read_only == Some(true))
                    .then(|| mount.recursive_read_only.clone().unwrap_or_else(|| "Disabled".into())),
            })
            .collect(),
    )
}

fn states(
    pod: &Pod,
    state: &PodState,
    role: Role,
    container: &Container,
    history: Option<&ContainerHistory>,
    now: Timestamp,
) -> (ContainerState, ContainerState) {
    let newest = history.and_then(ContainerHistory::newest);
    let terminated = |record: &Record| terminated(record, max_message_bytes(pod));
    let previous = history.and_then(ContainerHistory::previous).map(terminated).unwrap_or_default();
    let Some((history, record)) = history.zip(newest) else {
        let failure = history.and_then(|history| history.failure.as_ref());
        let was_due = state.initialized || spec::init_containers(pod).next().is_none();
        if role == Role::Main && was_due && super::phase::has_ended(pod, state) {
            return (never_started(failure), ContainerState::default());
        }
        return (waiting(pod, state, role, container, failure, now), ContainerState::default());
    };
    match &record.stage {
        Stage::Created => (waiting(pod, state, role, container, history.failure.as_ref(), now), previous),
        Stage::Running { started_at } => (
            ContainerState {
                running: Some(ContainerStateRunning { started_at: Some(Time(whole_seconds(*started_at))) }),
                ..Default::default()
            },
            previous,
        ),
        Stage::Exited(exit) => {
            let restarts = !state.is_ending()
                && !spec::is_deleted(pod)
                && plan::wants_restart(pod, role, container, record);
            if restarts {
                let paused = history.crash_counted.as_ref() != Some(&record.id) && !record.interrupted;
                let until = history.crash.wait_until(exit.finished_at).filter(|until| paused && *until > now);
                if let Some((_, delay)) = until.zip(history.crash.delay()) {
                    return (crash_loop(pod, container, delay), terminated(record));
                }
                if let Some(failure) = &history.failure {
                    return (waiting(pod, state, role, container, Some(failure), now), terminated(record));
                }
                // The API would take this end for final, and refuse the status of the next run.
                if !super::restart::restarts(pod, role, container, exit.code) {
                    return (waiting(pod, state, role, container, None, now), terminated(record));
                }
            }
            (terminated(record), previous)
        }
    }
}

/// The state of a container whose pod has ended while it waited for its first start.
fn never_started(failure: Option<&Failure>) -> ContainerState {
    let cause = failure.map(|failure| format!(": {}", failure.message)).unwrap_or_default();
    let terminated = ContainerStateTerminated {
        exit_code: UNKNOWN_EXIT.0,
        reason: Some(UNKNOWN_EXIT.1.to_owned()),
        message: Some(format!("the pod ended before the container was started{cause}")),
        ..Default::default()
    };
    ContainerState { terminated: Some(terminated), ..Default::default() }
}

fn crash_loop(pod: &Pod, container: &Container, delay: std::time::Duration) -> ContainerState {
    wait(
        "CrashLoopBackOff",
        Some(format!(
            "back-off {} restarting failed container={} pod={}",
            format_duration(delay),
            container.name,
            spec::format(pod)
        )),
    )
}

/// A duration of whole seconds in the form of Kubernetes' messages: `10s`, `2m40s`.
fn format_duration(delay: std::time::Duration) -> String {
    let seconds = delay.as_secs();
    if seconds < 60 { format!("{seconds}s") } else { format!("{}m{}s", seconds / 60, seconds % 60) }
}

fn waiting(
    pod: &Pod,
    state: &PodState,
    role: Role,
    container: &Container,
    failure: Option<&Failure>,
    now: Timestamp,
) -> ContainerState {
    if let Some(failure) = failure {
        let shown = later(failure.at, std::time::Duration::from_secs(1));
        if failure.kind == FailureKind::Pull && now >= shown {
            let image = container.image.as_deref().unwrap_or_default();
            return wait(
                "ImagePullBackOff",
                Some(format!("Back-off pulling image \"{image}\": ErrImagePull: {}", failure.message)),
            );
        }
        return wait(failure.kind.reason(), Some(failure.message.clone()));
    }
    let has_init = spec::init_containers(pod).next().is_some();
    let initializing = has_init && (role != Role::Main || !state.initialized);
    wait(if initializing { "PodInitializing" } else { "ContainerCreating" }, None)
}

fn wait(reason: &str, message: Option<String>) -> ContainerState {
    ContainerState {
        waiting: Some(ContainerStateWaiting { reason: Some(reason.into()), message }),
        ..Default::default()
    }
}

/// How long the termination message of each of a pod's containers may be, in bytes.
fn max_message_bytes(pod: &Pod) -> usize {
    let short_lived = spec::spec(pod).and_then(|spec| spec.ephemeral_containers.as_ref()).map_or(0, Vec::len);
    MAX_MESSAGES_BYTES / (spec::containers(pod).count() + short_lived).max(1)
}

fn terminated(record: &Record, room: usize) -> ContainerState {
    let Stage::Exited(exit) = &record.stage else { return ContainerState::default() };
    ContainerState {
        terminated: Some(ContainerStateTerminated {
            container_id: Some(container_id(record)),
            exit_code: exit.code,
            reason: Some(exit.reason.clone()).filter(|reason| !reason.is_empty()),
            message: exit
                .message
                .get(..exit.message.floor_char_boundary(room))
                .map(str::to_owned)
                .filter(|message| !message.is_empty()),
            signal: None,
            started_at: exit.started_at.map(whole_seconds).map(Time),
            finished_at: Some(Time(whole_seconds(exit.finished_at))),
        }),
        ..Default::default()
    }
}
