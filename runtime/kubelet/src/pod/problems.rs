//! Turns the problems that containers' programs report into conditions and events. Pure.

use k8s_openapi::api::core::v1::Pod;
use sampan_api::problems::{
    CALLS_FAILING, FAILING_CALLS_REASON, INVALID_SETTINGS, PROBLEM, WAITING_FOR_PEER,
};
use sampan_client::EventType;
use sampan_cri::{ContainerId, Problem, ProblemCause};

use super::conditions::Condition;
use super::spec::{self, Role};
use super::state::{ContainerHistory, PodState, Record};

/// The most bytes of the condition's message. The events have each problem whole.
const MAX_MESSAGE_BYTES: usize = 2048;

/// The problems of one run of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Problems {
    container: Option<ContainerId>,
    list: Vec<Problem>,
}

/// An event about a container's problem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProblemEvent {
    /// A warning for a new or changed problem, and a normal event for its end.
    pub type_: EventType,
    /// Its reason.
    pub reason: String,
    /// Its message.
    pub message: String,
}

impl Problems {
    /// Takes what the newest container reports now, and returns the events about the changes.
    pub fn update(&mut self, container: &ContainerId, list: Vec<Problem>) -> Vec<ProblemEvent> {
        if self.container.as_ref() != Some(container) {
            // The problems of an earlier run have ended with it, which does not say that they are resolved.
            self.container = Some(container.clone());
            self.list.clear();
        }
        let mut events = Vec::new();
        for problem in list.iter().filter(|problem| !self.list.contains(problem)) {
            events.push(ProblemEvent {
                type_: EventType::Warning,
                reason: problem.reason.clone(),
                message: problem.message.clone(),
            });
        }
        for earlier in &self.list {
            if list.iter().all(|problem| problem.reason != earlier.reason) {
                events.push(ProblemEvent {
                    type_: EventType::Normal,
                    reason: "ProblemResolved".to_owned(),
                    message: format!("The problem {} is resolved", earlier.reason),
                });
            }
        }
        self.list = list;
        events
    }
}

/// The conditions for the problems of a pod's running containers.
pub fn conditions<'a>(pod: &Pod, state: &'a PodState) -> Vec<Condition<'a>> {
    let mut problems = Vec::new();
    for (name, history) in &state.containers {
        problems.extend(current(history).iter().map(|problem| (name, problem)));
    }
    problems.sort_by_key(|(_, problem)| std::cmp::Reverse(problem.cause));
    let Some((_, worst)) = problems.first() else { return Vec::new() };

    let has_several_containers = state.containers.len() > 1;
    let describe = |(container, problem): &(&String, &Problem)| {
        if has_several_containers {
            format!("container {container}: {}", problem.message)
        } else {
            problem.message.clone()
        }
    };
    let mut message = problems.iter().map(describe).collect::<Vec<_>>().join("; ");
    message.truncate(message.floor_char_boundary(MAX_MESSAGE_BYTES));

    let marker = |type_| Condition { type_, is_true: true, reason: "", message: String::new() };
    let mut conditions = vec![Condition { reason: &worst.reason, message, ..marker(PROBLEM) }];
    if worst.cause == ProblemCause::Settings {
        conditions.push(marker(INVALID_SETTINGS));
    } else if is_waiting_for_peer(pod, state) {
        conditions.push(marker(WAITING_FOR_PEER));
    } else if problems.iter().any(|(_, problem)| problem.reason == FAILING_CALLS_REASON)
        && problems.iter().all(|(_, problem)| problem.cause != ProblemCause::Peer)
    {
        conditions.push(marker(CALLS_FAILING));
    }
    conditions
}

fn current(history: &ContainerHistory) -> &[Problem] {
    if history.newest().is_some_and(Record::is_running) { &history.problems.list } else { &[] }
}

fn is_waiting_for_peer(pod: &Pod, state: &PodState) -> bool {
    let mut is_waiting = false;
    for (role, container) in spec::containers(pod) {
        if !matches!(role, Role::Main | Role::Sidecar) {
            continue;
        }
        let Some(history) = state.containers.get(container.name.as_str()) else { return false };
        if history.is_ready() {
            continue;
        }
        if current(history).iter().all(|problem| problem.cause != ProblemCause::Peer) {
            return false;
        }
        is_waiting = true;
    }
    is_waiting
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_is_one_event_and_a_restart_resolves_nothing() {
        let mut problems = Problems::default();
        let mut update = |container: &str, list: &[(&str, &str)]| {
            let problem = |(reason, message): &(&str, &str)| Problem {
                reason: (*reason).to_owned(),
                cause: ProblemCause::Other,
                message: (*message).to_owned(),
            };
            let events = problems.update(&ContainerId(container.into()), list.iter().map(problem).collect());
            events.into_iter().map(|event| format!("{}: {}", event.reason, event.message)).collect::<Vec<_>>()
        };
        assert_eq!(update("1", &[("Full", "a")]), ["Full: a"]);
        assert_eq!(update("1", &[("Full", "a"), ("Stuck", "b")]), ["Stuck: b"]);
        assert_eq!(
            update("1", &[("Stuck", "c")]),
            ["Stuck: c", "ProblemResolved: The problem Full is resolved"]
        );
        assert!(update("2", &[]).is_empty());
    }
}
