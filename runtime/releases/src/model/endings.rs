//! Tells a Job or a Pod that has failed from one that a power cut, a shutdown or a drain has ended. Pure.

use serde_json::Value;

use crate::model::health::Exit;
use crate::model::workloads::{condition, is, items, text};

/// The reasons of a failed pod that say nothing against its program. After `AlreadyFailed`, no server has seen it end.
const BLAMELESS: [&str; 3] = ["", "Terminated", "AlreadyFailed"];

fn is_cut_short(pod: &Value) -> bool {
    let containers =
        items(pod, "/status/initContainerStatuses").iter().chain(items(pod, "/status/containerStatuses"));
    let mut ends = containers.filter_map(|status| status.pointer("/state/terminated"));
    BLAMELESS.contains(&text(pod, "/status/reason")) && ends.all(|end| Exit::of(end) != Exit::Crash)
}

/// Whether any attempt of a Job or a Pod was ended from outside, whatever has become of the later ones.
pub(crate) fn has_lost_attempt(live: &Value, pods: &[Value]) -> bool {
    let failed: Vec<&Value> = pods.iter().filter(|pod| text(pod, "/status/phase") == "Failed").collect();
    let counted = live.pointer("/status/failed").and_then(Value::as_u64).unwrap_or_default();
    let statuses = pods.iter().flat_map(|pod| items(pod, "/status/containerStatuses"));
    let mut earlier_ends = statuses.filter_map(|status| status.pointer("/lastState/terminated"));
    // The Job has not ended, so it has not deleted the missing pods itself.
    let has_lost_pods = counted > failed.len() as u64 && !is(live, "Failed") && !is(live, "FailureTarget");
    has_lost_pods
        || failed.iter().any(|pod| is_cut_short(pod))
        || earlier_ends.any(|end| Exit::of(end) != Exit::Crash)
        || was_interrupted(live, pods)
}

/// Whether all failures of a Job or a Pod came from outside.
pub(crate) fn was_interrupted(live: &Value, pods: &[Value]) -> bool {
    let ends = ["Failed", "FailureTarget"].map(|kind| condition(live, kind));
    if ends.into_iter().flatten().any(|end| text(end, "/reason") == "DeadlineExceeded") {
        return false;
    }
    let failed: Vec<&Value> = pods.iter().filter(|pod| text(pod, "/status/phase") == "Failed").collect();
    if failed.is_empty() {
        // A Job deletes the pods whose containers have restarted too often. Any other pod was evicted or deleted.
        let has_failures = live.pointer("/status/failed").and_then(Value::as_u64) > Some(0);
        return has_failures && text(live, "/spec/template/spec/restartPolicy") == "Never";
    }
    failed.into_iter().all(is_cut_short)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_job_that_has_succeeded_may_have_lost_an_attempt() {
        let end = |reason: &str| json!({"terminated": {"reason": reason, "exitCode": 255}});
        let failed =
            |reason| json!({"status": {"phase": "Failed", "containerStatuses": [{"state": end(reason)}]}});
        let restarted = |reason| json!({"status": {"containerStatuses": [{"lastState": end(reason)}]}});
        for (failures, pod, expected) in [
            (0, json!({}), false),
            (1, json!({}), true),
            (1, failed("Unknown"), true),
            (1, failed("Error"), false),
            (0, restarted("Unknown"), true),
            (0, restarted("Error"), false),
        ] {
            let live = json!({"status": {"succeeded": 1, "failed": failures}});
            assert_eq!(has_lost_attempt(&live, std::slice::from_ref(&pod)), expected, "{pod}");
        }
    }

    #[test]
    fn a_job_was_interrupted_if_none_of_its_pods_has_failed_by_itself() {
        let pod = |reason: &str, code: i64, why: &str| {
            let containers = json!([{"state": {"terminated": {"reason": reason, "exitCode": code}}}]);
            json!({"status": {"phase": "Failed", "reason": why, "containerStatuses": containers}})
        };
        for (pods, policy, reason, expected) in [
            (vec![pod("Unknown", 255, "")], "Never", "BackoffLimitExceeded", true),
            (vec![pod("Error", 143, "Terminated")], "Never", "BackoffLimitExceeded", true),
            (vec![], "Never", "BackoffLimitExceeded", true),
            (vec![], "OnFailure", "BackoffLimitExceeded", false),
            (vec![], "Never", "DeadlineExceeded", false),
            (vec![pod("Error", 1, ""), pod("Unknown", 255, "")], "Never", "BackoffLimitExceeded", false),
            (vec![pod("OOMKilled", 137, "")], "Never", "BackoffLimitExceeded", false),
            (vec![pod("Error", 137, "Evicted")], "Never", "BackoffLimitExceeded", false),
        ] {
            let live = json!({
                "spec": {"template": {"spec": {"restartPolicy": policy}}},
                "status": {"failed": 1, "conditions": [{"type": "Failed", "status": "True", "reason": reason}]},
            });
            assert_eq!(was_interrupted(&live, &pods), expected, "{live} {pods:?}");
        }
    }
}
