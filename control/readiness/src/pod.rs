//! The readiness of a pod, and what is wrong with its containers.

use sampan_api::problems::{CALLS_FAILING, INVALID_SETTINGS, PROBLEM};
use serde_json::Value;

use crate::Readiness::{self, Failed, InProgress, Ready};
use crate::fields::{condition_with, explain, is, is_deleted, items, number, text};

const PULL_ERROR: &str = "ErrImagePull";
/// The waiting reasons, besides those of a failed pull, of a container that cannot run as it is specified.
const CANNOT_RUN: [&str; 7] = [
    "ErrImageNeverPull",
    "InvalidImageName",
    "ImageInspectError",
    sampan_api::images::NOT_SUPPORTED,
    "CreateContainerError",
    "RunContainerError",
    "PostStartHookError",
];
/// The reasons of a container that ended with its node, through no fault of its own.
pub const INTERRUPTED: [&str; 2] = ["Unknown", "ContainerStatusUnknown"];

/// What keeps a container from being ready, the least severe first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ContainerProblem {
    Waiting(String),
    Crashing(String),
    CannotRun(String),
}

/// The readiness of a pod. It needs no `kind`, which the items of a list lack.
pub fn pod_readiness(pod: &Value) -> Readiness {
    let verdict = runtime_readiness(pod);
    let Some(problem) = problem(pod) else { return verdict };
    match verdict {
        Ready | InProgress(_) if has_own_problem(pod) && !is_deleted(pod) => Failed(problem),
        InProgress(cause) => InProgress(format!("{cause}: {problem}")),
        verdict => verdict,
    }
}

/// The problems that a pod's programs report, as one line.
pub fn problem(pod: &Value) -> Option<String> {
    // The servers may have ended the pod while its node was silent.
    if matches!(text(pod, "/status/phase"), "Succeeded" | "Failed") {
        return None;
    }
    condition_with(pod, PROBLEM, "True").map(|condition| explain(condition, "it reports a problem"))
}

/// Whether one of the problems that a pod's programs report is with its own settings.
pub fn has_invalid_settings(pod: &Value) -> bool {
    is(pod, INVALID_SETTINGS) && problem(pod).is_some()
}

/// Whether a pod's requests, messages or scheduled calls keep failing, although no peer is away.
pub fn has_failing_calls(pod: &Value) -> bool {
    is(pod, CALLS_FAILING) && problem(pod).is_some()
}

/// Whether a pod has a problem by which it has failed, whatever its condition `Ready` says.
pub fn has_own_problem(pod: &Value) -> bool {
    has_invalid_settings(pod) || has_failing_calls(pod)
}

/// The readiness of a pod without regard to the problems that its programs report. It tells whether the node does its
/// part, so an upgrade of the node is judged by it.
pub fn runtime_readiness(pod: &Value) -> Readiness {
    let phase = text(pod, "/status/phase");
    if is_deleted(pod) {
        return InProgress("it is being deleted".to_owned());
    }
    if phase == "Succeeded" || (phase != "Failed" && is(pod, "Ready")) {
        return Ready;
    }
    // An eviction is the cause of the exit codes that follow it.
    let own = pod.get("status").map(|status| explain(status, "")).filter(|own| !own.is_empty());
    match (worst_container_problem(pod), own) {
        (_, Some(own)) if phase == "Failed" => Failed(own),
        (Some(ContainerProblem::Crashing(cause) | ContainerProblem::CannotRun(cause)), _) => Failed(cause),
        _ if phase == "Failed" && is_interrupted(pod) => {
            Failed("a restart of its node has ended it".to_owned())
        }
        _ if phase == "Failed" => Failed("the pod has failed".to_owned()),
        (Some(ContainerProblem::Waiting(cause)), _) | (None, Some(cause)) => InProgress(cause),
        (None, None) => InProgress(progress(pod)),
    }
}

fn is_interrupted(pod: &Value) -> bool {
    let mut containers =
        items(pod, "/status/initContainerStatuses").iter().chain(items(pod, "/status/containerStatuses"));
    containers.any(|status| INTERRUPTED.contains(&text(status, "/state/terminated/reason")))
}

/// How often a pod's containers have restarted.
pub fn restarts(pod: &Value) -> i64 {
    containers(pod).map(|status| number(status, "/restartCount")).sum()
}

fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    items(pod, "/status/initContainerStatuses").iter().chain(items(pod, "/status/containerStatuses"))
}

/// The most severe trouble of a pod's containers.
pub(crate) fn worst_container_problem(pod: &Value) -> Option<ContainerProblem> {
    containers(pod).filter_map(container_problem).max()
}

fn container_problem(status: &Value) -> Option<ContainerProblem> {
    let name = text(status, "/name");
    let crash = |pointer: &str| {
        let exit = status.pointer(pointer)?;
        let code = number(exit, "/exitCode");
        (code != 0 && !INTERRUPTED.contains(&text(exit, "/reason"))).then(|| match explain(exit, "") {
            why if why.is_empty() => format!("container {name} exited with code {code}"),
            why => format!("container {name} exited with code {code} ({why})"),
        })
    };
    let Some(waiting) = status.pointer("/state/waiting") else {
        // A container that runs again may be recovering.
        let earlier = || crash("/lastState/terminated").filter(|_| status.get("ready") != Some(&true.into()));
        return crash("/state/terminated")
            .map(ContainerProblem::Crashing)
            .or_else(|| earlier().map(ContainerProblem::Waiting));
    };
    match text(waiting, "/reason") {
        "" | "ContainerCreating" | "PodInitializing" => {
            crash("/lastState/terminated").map(ContainerProblem::Waiting)
        }
        "CrashLoopBackOff" => Some(ContainerProblem::Crashing(
            crash("/lastState/terminated")
                .unwrap_or_else(|| format!("container {name} keeps exiting, and is restarted each time")),
        )),
        PULL_ERROR | "ImagePullBackOff" => {
            // Between two attempts, the message ends with the error of the last one. So the cause stays the same.
            let whole = explain(waiting, "");
            let error = whole.find(PULL_ERROR).and_then(|at| whole.get(at..)).unwrap_or(&whole);
            Some(ContainerProblem::CannotRun(format!(
                "container {name}, image {}: {error}",
                text(status, "/image")
            )))
        }
        reason => {
            let cause = format!("container {name}: {}", explain(waiting, ""));
            Some(if CANNOT_RUN.contains(&reason) {
                ContainerProblem::CannotRun(cause)
            } else {
                ContainerProblem::Waiting(cause)
            })
        }
    }
}

/// How far a pod without trouble in its containers has come.
fn progress(pod: &Value) -> String {
    if let Some(unscheduled) = condition_with(pod, "PodScheduled", "False") {
        return format!("unschedulable: {}", text(unscheduled, "/message"));
    }
    let is_unready = |status: &&Value| {
        status.pointer("/state/running").is_some() && status.get("ready") != Some(&true.into())
    };
    match (containers(pod).find(is_unready), text(pod, "/status/phase")) {
        (Some(status), _) => format!("container {} runs, but is not ready", text(status, "/name")),
        (None, "Running") => condition_with(pod, "Ready", "False")
            .map_or_else(|| "it is not ready".to_owned(), |ready| explain(ready, "it is not ready")),
        (None, _) => "it is starting".to_owned(),
    }
}
