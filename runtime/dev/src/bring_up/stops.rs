//! Tells containers that were stopped with the last cluster from those that have crashed. Pure.

use k8s_openapi::jiff::Timestamp;
use serde_json::Value;

use sampan_process::live::{items, text};

/// The exit code of a program that SIGTERM has ended.
const TERMINATED: i64 = 143;

/// Whether a pod has failed only because the last cluster has stopped it, and does not start its containers again. This
/// cluster began at `started`.
pub(super) fn has_ended_by_stop(pod: &Value, started: Timestamp) -> bool {
    let statuses =
        items(pod, "/status/initContainerStatuses").iter().chain(items(pod, "/status/containerStatuses"));
    let exits = statuses.filter_map(|status| status.pointer("/state/terminated"));
    let code = |exit: &Value| exit.get("exitCode").and_then(Value::as_i64);
    // A sidecar is also stopped when its pod has really failed.
    let failures: Vec<_> = exits.clone().filter(|exit| code(exit) != Some(0)).collect();
    // A failed probe ends a container with the same code.
    let is_earlier =
        |exit: &Value| text(exit, "/finishedAt").parse().is_ok_and(|time: Timestamp| time <= started);
    // A pod without a failed container has failed because a program answered the stop with exit code 0.
    let is_stop = if failures.is_empty() {
        exits.clone().next().is_some() && exits.clone().all(is_earlier)
    } else {
        failures.iter().all(|exit| code(exit) == Some(TERMINATED) && is_earlier(exit))
    };
    let has_own_cause = matches!(text(pod, "/status/reason"), "Evicted" | "DeadlineExceeded");
    text(pod, "/status/phase") == "Failed" && is_stop && !has_own_cause
}

/// Whether all pods of a Job have ended that way.
pub(super) fn have_ended_by_stop(pods: &[Value], started: Timestamp) -> bool {
    !pods.is_empty() && pods.iter().all(|pod| has_ended_by_stop(pod, started))
}

/// Removes the exits by SIGTERM from the status of a pod that starts its containers again. They stay where they are the
/// cause of a back-off, or of the pod's failure.
pub(super) fn without_stops(mut pod: Value) -> Value {
    if text(&pod, "/status/phase") == "Failed" {
        return pod;
    }
    for list in ["/status/initContainerStatuses", "/status/containerStatuses"] {
        let statuses = pod.pointer_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
        for status in statuses.filter(|status| text(status, "/state/waiting/reason") != "CrashLoopBackOff") {
            for key in ["state", "lastState"] {
                if let Some(state) = status.get_mut(key)
                    && state.pointer("/terminated/exitCode") == Some(&Value::from(TERMINATED))
                {
                    *state = Value::Object(serde_json::Map::new());
                }
            }
        }
    }
    pod
}

#[cfg(test)]
mod tests {
    use sampan_readiness::pod_readiness;
    use serde_json::json;

    use super::*;

    const EARLIER: &str = "2026-01-01T10:00:00Z";

    fn started() -> Timestamp {
        "2026-01-01T11:00:00Z".parse().unwrap()
    }

    #[test]
    fn a_pod_that_this_cluster_or_a_deadline_has_ended_has_not_ended_by_a_stop() {
        for (time, reason, expected) in
            [(EARLIER, "", true), ("2026-01-01T11:00:01Z", "", false), (EARLIER, "DeadlineExceeded", false)]
        {
            let exit = json!([{"state": {"terminated": {"exitCode": 143, "finishedAt": time}}}]);
            let pod = json!({"status": {"phase": "Failed", "reason": reason, "containerStatuses": exit}});
            assert_eq!(have_ended_by_stop(&[pod], started()), expected, "{time} {reason}");
        }
        assert!(!have_ended_by_stop(&[], started()));
    }

    #[test]
    fn a_pod_whose_sidecar_was_stopped_after_a_failure_has_not_ended_by_a_stop() {
        let exit = |code: i64| json!([{"state": {"terminated": {"exitCode": code, "finishedAt": EARLIER}}}]);
        for (code, expected) in [(1, false), (143, true)] {
            let status = json!({"phase": "Failed", "initContainerStatuses": exit(143), "containerStatuses": exit(code)});
            assert_eq!(has_ended_by_stop(&json!({"status": status}), started()), expected, "{code}");
        }
    }

    #[test]
    fn a_failed_pod_whose_program_has_exited_with_0_has_ended_by_a_stop() {
        let exit = json!([{"state": {"terminated": {"exitCode": 0, "finishedAt": EARLIER}}}]);
        assert!(has_ended_by_stop(
            &json!({"status": {"phase": "Failed", "containerStatuses": exit}}),
            started()
        ));
    }

    #[test]
    fn a_stop_is_no_cause_unless_it_ends_the_pod_or_repeats() {
        let exit = |code: i64| json!({"terminated": {"exitCode": code, "finishedAt": EARLIER}});
        let waiting = |reason: &str| json!({"waiting": {"reason": reason}});
        for (phase, state, last, is_cause) in [
            ("Running", exit(143), json!({}), false),
            ("Running", waiting("ContainerCreating"), exit(143), false),
            ("Running", exit(1), json!({}), true),
            ("Running", waiting("CrashLoopBackOff"), exit(143), true),
            ("Failed", exit(143), json!({}), true),
        ] {
            let status = json!({"name": "c", "state": state, "lastState": last});
            let pod = json!({"status": {"phase": phase, "containerStatuses": [status]}});
            assert_eq!(has_ended_by_stop(&pod, started()), phase == "Failed", "{status}");
            let verdict = pod_readiness(&without_stops(pod));
            assert_eq!(verdict.cause().unwrap().contains("exited with code"), is_cause, "{status}");
        }
    }
}
