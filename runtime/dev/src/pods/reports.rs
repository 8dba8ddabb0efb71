//! Decides from the successive statuses of a pod what the user is told: each crash, back-off, loss of readiness and
//! recovery, once. Pure.

use std::collections::HashMap;

use k8s_openapi::jiff::Timestamp;
use sampan_readiness::{INTERRUPTED, pod_readiness, problem};
use serde_json::Value;

use sampan_process::live::{items, text};

/// The lists of a pod's containers, each with that of their statuses.
pub(super) const CONTAINERS: [(&str, &str); 2] = [
    ("/spec/initContainers", "/status/initContainerStatuses"),
    ("/spec/containers", "/status/containerStatuses"),
];
/// The most characters of a termination message in a report.
const MAX_MESSAGE: usize = 200;

/// A change of a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Report {
    /// A container has exited or waits for its restart, or the pod was ended.
    Failure(String),
    /// A container runs on, but is no longer ready. Only the pod's events have the cause.
    Unready(String),
    /// Its programs report other problems than before, or none any more.
    Problem(Option<String>),
    /// The pod is ready after a failure, or after it was not.
    Recovery,
}

/// What has been reported about one pod.
#[derive(Debug, Default)]
pub(super) struct Reporter {
    containers: HashMap<String, History>,
    needs_recovery: bool,
    problem: Option<String>,
    /// Whether the pod was last seen in another phase than `Failed`.
    was_alive: bool,
}

/// A container's runs are numbered by its restart count.
#[derive(Debug, Default)]
struct History {
    image: String,
    /// The exits of earlier runs are reported, or need no report.
    next_exit: u64,
    /// The run whose exit was reported, until its back-off is.
    crashed: Option<u64>,
    /// The run that was ready in the last status.
    ready: Option<u64>,
}

impl Reporter {
    /// Takes the next version of the pod. Exits before `since` are not reported.
    pub(super) fn observe(&mut self, pod: &Value, since: Timestamp) -> Vec<Report> {
        let mut reports = Vec::new();
        if !text(pod, "/metadata/deletionTimestamp").is_empty() {
            return reports;
        }
        for (specs, statuses) in CONTAINERS {
            for status in items(pod, statuses) {
                let name = text(status, "/name");
                if let Some(spec) = items(pod, specs).iter().find(|spec| text(spec, "/name") == name) {
                    let history = self.containers.entry(name.to_owned()).or_default();
                    history.observe(spec, status, since, &mut reports);
                }
            }
        }
        let phase = text(pod, "/status/phase");
        let was_alive = std::mem::replace(&mut self.was_alive, phase != "Failed");
        // An eviction or a deadline.
        if let Some(status) = pod.get("status").filter(|status| !text(status, "/reason").is_empty())
            && was_alive
            && phase == "Failed"
        {
            reports.push(Report::Failure(format!("it has failed ({})", cause(status))));
        }
        self.needs_recovery |= !reports.is_empty();
        let problem = problem(pod);
        if problem != self.problem {
            self.problem.clone_from(&problem);
            // Problems also end with their container, which is reported for itself.
            if problem.is_some() || pod_readiness(pod).is_ready() {
                reports.push(Report::Problem(problem));
            }
        }
        if self.needs_recovery && phase == "Running" && pod_readiness(pod).is_ready() {
            self.needs_recovery = false;
            reports.push(Report::Recovery);
        }
        reports
    }
}

impl History {
    fn observe(&mut self, spec: &Value, status: &Value, since: Timestamp, reports: &mut Vec<Report>) {
        let (name, run) = (text(status, "/name"), restart_count(status));
        let image = std::mem::replace(&mut self.image, text(spec, "/image").to_owned());
        if !image.is_empty() && image != self.image {
            // The kubelet ends the container, to start the new image.
            (self.next_exit, self.ready) = (run + 1, None);
        }
        // During a back-off, the last state is that of the newest run.
        let last = status.pointer("/lastState/terminated").map(|exit| {
            let is_newest = text(exit, "/containerID") == text(status, "/containerID");
            (if is_newest { run } else { run.saturating_sub(1) }, exit)
        });
        // A success, and the end of a sidecar with its pod, are no failures unless a restart follows.
        let current = status.pointer("/state/terminated");
        let current = current.filter(|exit| exit_code(exit) != 0 && text(spec, "/restartPolicy") != "Always");
        for (ended, exit) in last.into_iter().chain(current.map(|exit| (run, exit))) {
            if ended >= self.next_exit
                && !has_ended_before(exit, since)
                && !INTERRUPTED.contains(&text(exit, "/reason"))
            {
                (self.next_exit, self.crashed) = (ended + 1, Some(ended));
                let again = if ended > 0 { format!(" after restart {ended}") } else { String::new() };
                let (code, cause) = (exit_code(exit), cause(exit));
                reports.push(Report::Failure(format!(
                    "container {name} exited with code {code} ({cause}){again}"
                )));
            }
        }
        if text(status, "/state/waiting/reason") == "CrashLoopBackOff"
            && self.crashed.take_if(|crashed| *crashed == run).is_some()
        {
            // The rest of the message names the container and the pod again.
            let delay =
                text(status, "/state/waiting/message").split(" restarting").next().unwrap_or_default();
            reports.push(Report::Failure(format!(
                "container {name} restarts later (CrashLoopBackOff: {delay})"
            )));
        }
        let is_running = status.pointer("/state/running").is_some();
        let is_ready = is_running && status.get("ready") == Some(&Value::Bool(true));
        if is_running && !is_ready && self.ready == Some(run) {
            reports.push(Report::Unready(format!("container {name} is no longer ready")));
        }
        self.ready = (is_ready && run >= self.next_exit).then_some(run);
    }
}

/// The line about a Job that has failed at `since` or later.
pub(super) fn failed_job(job: &Value, since: Timestamp) -> Option<String> {
    let is_failure =
        |condition: &&Value| (text(condition, "/type"), text(condition, "/status")) == ("Failed", "True");
    let failure = items(job, "/status/conditions").iter().find(is_failure)?;
    (!is_before(failure, "/lastTransitionTime", since))
        .then(|| format!("job.batch/{} failed: {}", text(job, "/metadata/name"), cause(failure)))
}

pub(super) fn restart_count(status: &Value) -> u64 {
    status.get("restartCount").and_then(Value::as_u64).unwrap_or_default()
}

/// Whether there is a timestamp at a JSON pointer, and it is in an earlier second than `since`.
pub(super) fn is_before(value: &Value, pointer: &str, since: Timestamp) -> bool {
    sampan_api::time::parse(text(value, pointer)).is_some_and(|at| at.as_second() < since.as_second())
}

/// Timestamps have whole seconds. A run that ended in the second of `since` and began before it was stopped with the last cluster.
fn has_ended_before(exit: &Value, since: Timestamp) -> bool {
    let finished = sampan_api::time::parse(text(exit, "/finishedAt"));
    let is_same_second = finished.is_some_and(|at| at.as_second() == since.as_second());
    is_before(exit, if is_same_second { "/startedAt" } else { "/finishedAt" }, since)
}

fn exit_code(exit: &Value) -> i64 {
    exit.get("exitCode").and_then(Value::as_i64).unwrap_or_default()
}

/// The reason with the last line of the message, which names the trap after a backtrace.
fn cause(value: &Value) -> String {
    let last = text(value, "/message").trim().lines().next_back().unwrap_or_default();
    let message: String = last.trim().chars().take(MAX_MESSAGE).collect();
    let parts = [text(value, "/reason"), &message];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(": ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const NOW: &str = "2026-01-01T00:00:10Z";
    const EARLIER: &str = "2026-01-01T00:00:09Z";

    fn exit(run: u64, code: i64, reason: &str) -> Value {
        json!({"terminated": {"containerID": run.to_string(), "exitCode": code, "reason": reason, "finishedAt": NOW}})
    }

    fn pod(run: u64, state: &Value, last: &Value, is_ready: bool) -> Value {
        let status = json!({
            "name": "c", "containerID": run.to_string(), "restartCount": run, "state": state, "lastState": last, "ready": is_ready
        });
        let ready = json!([{"type": "Ready", "status": if is_ready { "True" } else { "False" }}]);
        json!({
            "metadata": {}, "spec": {"containers": [{"name": "c", "image": "a"}]},
            "status": {"phase": "Running", "conditions": ready, "containerStatuses": [status]}
        })
    }

    fn with(mut value: Value, object: &str, key: &str, member: &str) -> Value {
        value.pointer_mut(object).unwrap()[key] = member.into();
        value
    }

    /// Shows each version twice, as other changes of the pod do.
    fn play(versions: &[Value]) -> Vec<String> {
        let mut reporter = Reporter::default();
        let twice = versions.iter().flat_map(|pod| [pod, pod]);
        let reports = twice.flat_map(|pod| reporter.observe(pod, NOW.parse().unwrap()));
        let line = |report| match report {
            Report::Failure(line) | Report::Unready(line) => line.replace("container c ", ""),
            Report::Problem(problem) => format!("problem: {problem:?}"),
            Report::Recovery => "recovery".to_owned(),
        };
        reports.map(line).collect()
    }

    #[test]
    fn each_crash_and_each_recovery_is_reported_once() {
        let (none, running) = (&json!({}), &json!({"running": {}}));
        let message = "back-off 10s restarting failed container=c pod=p";
        let waiting = &json!({"waiting": {"reason": "CrashLoopBackOff", "message": message}});
        let up = || pod(0, running, none, true);
        let (first, second) = (&exit(0, 1, "Error"), &exit(1, 137, "OOMKilled"));
        let trap =
            with(exit(0, 134, "Error"), "/terminated", "message", "backtrace:\n  0: f\n\n  wasm trap: x\n");
        let (error, oom) = ("exited with code 1 (Error)", "exited with code 137 (OOMKilled) after restart 1");
        let updated = |pod| with(pod, "/spec/containers/0", "image", "b");
        let evicted = with(with(up(), "/status", "phase", "Failed"), "/status", "reason", "Evicted");
        for (versions, expected) in [
            (vec![up(), pod(0, first, none, false), pod(1, running, first, true)], &[error, "recovery"][..]),
            // No status has shown the exit before the restart.
            (vec![up(), pod(1, running, first, true)], &[error, "recovery"]),
            (
                vec![pod(1, second, first, false), pod(1, waiting, second, false)],
                &[error, oom, "restarts later (CrashLoopBackOff: back-off 10s)"],
            ),
            (vec![pod(0, &trap, none, false)], &["exited with code 134 (Error: wasm trap: x)"]),
            (vec![pod(1, running, &exit(0, 0, "Completed"), false)], &["exited with code 0 (Completed)"]),
            (vec![up(), pod(0, running, none, false), up()], &["is no longer ready", "recovery"]),
            (vec![up(), evicted.clone()], &["it has failed (Evicted)"]),
            // A start, a success, a deletion and a new image are no failures.
            (vec![pod(0, running, none, false), up(), pod(0, &exit(0, 0, "Completed"), none, false)], &[]),
            (vec![up(), with(pod(0, first, none, false), "/metadata", "deletionTimestamp", NOW)], &[]),
            (vec![up(), updated(up()), updated(pod(1, running, first, true))], &[]),
            // Nor is what happened before this process, or at its start.
            (vec![pod(0, waiting, &with(first.clone(), "/terminated", "finishedAt", EARLIER), false)], &[]),
            (vec![up(), pod(1, running, &exit(0, 255, "Unknown"), false)], &[]),
            (vec![pod(0, &with(first.clone(), "/terminated", "startedAt", EARLIER), none, false)], &[]),
            (vec![evicted], &[]),
        ] {
            assert_eq!(play(&versions), expected, "{versions:?}");
        }
    }

    #[test]
    fn a_job_is_reported_if_it_has_failed_since_the_start() {
        for (kind, at, expected) in [
            ("Failed", NOW, Some("job.batch/j failed: DeadlineExceeded")),
            ("Failed", EARLIER, None),
            ("Complete", NOW, None),
        ] {
            let condition = json!({"type": kind, "status": "True", "reason": "DeadlineExceeded", "lastTransitionTime": at});
            let job = json!({"metadata": {"name": "j"}, "status": {"conditions": [condition]}});
            assert_eq!(failed_job(&job, NOW.parse().unwrap()).as_deref(), expected);
        }
    }
}
