//! A pod's conditions, with Kubernetes' reasons and messages. Pure.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodCondition, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::spec::{self, Role};
use super::state::{NextImagesResult, PodState, Sandbox, Verdict, VolumeStage};
use super::{problems, resize};

/// A condition without its times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition<'a> {
    /// Its type.
    pub type_: &'static str,
    /// Whether its status is `True`.
    pub is_true: bool,
    /// The reason, one word.
    pub reason: &'a str,
    /// The message.
    pub message: String,
}

impl Condition<'_> {
    fn yes(type_: &'static str) -> Self {
        Self { type_, is_true: true, reason: "", message: String::new() }
    }

    fn no(type_: &'static str, reason: &'static str, message: impl Into<String>) -> Self {
        Self { type_, is_true: false, reason, message: message.into() }
    }
}

/// The conditions that the kubelet sets.
pub fn conditions<'a>(
    pod: &Pod,
    state: &'a PodState,
    init: &[ContainerStatus],
    main: &[ContainerStatus],
    phase: &str,
) -> Vec<Condition<'a>> {
    let containers_ready = containers_ready(pod, init, main, phase);
    let mut list = vec![
        ready_to_start(state),
        initialized(pod, init, main, phase),
        ready(pod, &containers_ready),
        containers_ready,
        Condition::yes("PodScheduled"),
    ];
    list.extend(problems::conditions(pod, state));
    if let Some(refusal) = state.allocation.refusal() {
        let message = refusal.message().to_owned();
        list.push(Condition { reason: refusal.reason(), message, ..Condition::yes("PodResizePending") });
    }
    if let Some(failure) = resize::in_progress(state) {
        let reason = if failure.is_empty() { "" } else { "Error" };
        list.push(Condition { reason, message: failure.to_owned(), ..Condition::yes("PodResizeInProgress") });
    }
    if let Some(NextImagesResult { revision, error }) = &state.next_images {
        let (is_true, message) = (error.is_none(), error.clone().unwrap_or_default());
        list.push(Condition {
            type_: sampan_api::next_images::CONDITION,
            is_true,
            reason: revision,
            message,
        });
    }
    if let Some(Verdict { reason, message, .. }) = &state.verdict
        && reason == Verdict::EVICTED
    {
        list.push(Condition {
            type_: "DisruptionTarget",
            is_true: true,
            reason: "TerminationByKubelet",
            message: message.clone(),
        });
    }
    list
}

fn ready_to_start(state: &PodState) -> Condition<'static> {
    const TYPE: &str = "PodReadyToStartContainers";
    let mounted = matches!(state.volumes.stage, VolumeStage::Mounted | VolumeStage::Syncing);
    if mounted && matches!(state.sandbox, Sandbox::Ready(_)) {
        Condition::yes(TYPE)
    } else {
        // Kubernetes tells this only in an event, which expires.
        Condition::no(TYPE, "", if mounted { "" } else { &state.volumes.failure })
    }
}

fn initialized(
    pod: &Pod,
    init: &[ContainerStatus],
    main: &[ContainerStatus],
    phase: &str,
) -> Condition<'static> {
    const TYPE: &str = "Initialized";
    let (mut unknown, mut incomplete) = (Vec::new(), Vec::new());
    for (role, container) in spec::init_containers(pod) {
        match init.iter().find(|status| status.name == container.name) {
            None => unknown.push(container.name.as_str()),
            Some(status) if role == Role::Sidecar && status.started == Some(true) => {}
            Some(status) if role == Role::Init && status.ready => {}
            Some(_) => incomplete.push(container.name.as_str()),
        }
    }
    if phase == "Succeeded" && unknown.is_empty() {
        return Condition { reason: "PodCompleted", ..Condition::yes(TYPE) };
    }
    // Once one of the main containers has started, the init containers have completed.
    let begun = main.iter().any(|status| {
        status.state.as_ref().is_some_and(|state| state.running.is_some() || state.terminated.is_some())
            || status.last_state.as_ref().is_some_and(|state| state.terminated.is_some())
    });
    if begun {
        return Condition::yes(TYPE);
    }
    match unready_message(&unknown, &incomplete, "incomplete") {
        Some(message) => Condition::no(TYPE, "ContainersNotInitialized", message),
        None => Condition::yes(TYPE),
    }
}

fn containers_ready(
    pod: &Pod,
    init: &[ContainerStatus],
    main: &[ContainerStatus],
    phase: &str,
) -> Condition<'static> {
    const TYPE: &str = "ContainersReady";
    match phase {
        "Succeeded" => return Condition::no(TYPE, "PodCompleted", ""),
        "Failed" => return Condition::no(TYPE, "PodFailed", ""),
        _ => {}
    }
    let (mut unknown, mut unready) = (Vec::new(), Vec::new());
    for (role, container) in spec::containers(pod) {
        let status = match role {
            Role::Init | Role::Ephemeral => continue,
            Role::Sidecar => init.iter().find(|status| status.name == container.name),
            Role::Main => main.iter().find(|status| status.name == container.name),
        };
        match status {
            None => unknown.push(container.name.as_str()),
            Some(status) if !status.ready => unready.push(container.name.as_str()),
            Some(_) => {}
        }
    }
    match unready_message(&unknown, &unready, "unready") {
        Some(message) => Condition::no(TYPE, "ContainersNotReady", message),
        None => Condition::yes(TYPE),
    }
}

fn ready(pod: &Pod, containers: &Condition<'static>) -> Condition<'static> {
    const TYPE: &str = "Ready";
    if !containers.is_true {
        return Condition { type_: TYPE, ..containers.clone() };
    }
    let gates = spec::spec(pod).and_then(|spec| spec.readiness_gates.as_ref());
    let known = pod.status.as_ref().and_then(|status| status.conditions.as_ref());
    let unmet: Vec<String> = gates
        .into_iter()
        .flatten()
        .filter_map(|gate| {
            let name = &gate.condition_type;
            match known.into_iter().flatten().find(|condition| condition.type_ == *name) {
                None => {
                    Some(format!("corresponding condition of pod readiness gate \"{name}\" does not exist."))
                }
                Some(condition) if condition.status != "True" => Some(format!(
                    "the status of pod readiness gate \"{name}\" is not \"True\", but {}",
                    condition.status
                )),
                Some(_) => None,
            }
        })
        .collect();
    if unmet.is_empty() {
        Condition::yes(TYPE)
    } else {
        Condition::no(TYPE, "ReadinessGatesNotReady", unmet.join(", "))
    }
}

fn unready_message(unknown: &[&str], unready: &[&str], word: &str) -> Option<String> {
    let mut parts = Vec::new();
    if !unknown.is_empty() {
        parts.push(format!("containers with unknown status: [{}]", unknown.join(" ")));
    }
    if !unready.is_empty() {
        parts.push(format!("containers with {word} status: [{}]", unready.join(" ")));
    }
    (!parts.is_empty()).then(|| parts.join(", "))
}

/// The conditions for the status. A condition that is the same in `before` (the last status that was built) or
/// in the API server's copy keeps its times. Conditions that other components set are not touched.
pub fn with_timestamps(
    pod: &Pod,
    before: Option<&PodStatus>,
    wanted: Vec<Condition<'_>>,
    now: Timestamp,
) -> Vec<PodCondition> {
    let known =
        before.or(pod.status.as_ref()).and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    wanted
        .into_iter()
        .map(|condition| {
            let status = if condition.is_true { "True" } else { "False" };
            let since = known
                .iter()
                .find(|known| known.type_ == condition.type_ && known.status == status)
                .and_then(|known| known.last_transition_time.clone());
            PodCondition {
                type_: condition.type_.into(),
                status: status.into(),
                reason: (!condition.reason.is_empty()).then(|| condition.reason.into()),
                message: (!condition.message.is_empty()).then_some(condition.message),
                last_probe_time: None,
                last_transition_time: Some(since.unwrap_or(Time(now))),
                observed_generation: pod.metadata.generation,
            }
        })
        .collect()
}
