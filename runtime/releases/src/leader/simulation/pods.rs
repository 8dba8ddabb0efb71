//! Simulated pods as the API shows them, for the real rules of readiness, blame, starts and interruptions.

use sampan_api::problems::{CALLS_FAILING, PROBLEM};
use serde_json::{Value, json};

use super::database::Phase;
use crate::model::workloads::text;

/// The node with the claim, and another one.
pub(super) const HOME: &str = "till";
pub(super) const SPARE: &str = "office";

/// What the pod of a Deployment does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Serving {
    NotStarted,
    Unready,
    FailingCalls,
    Ready,
}

fn pod(owner: &Value, node: Option<&str>, phase: &str, state: Value) -> Value {
    let name = text(owner, "/metadata/name");
    let mut spec = owner["spec"]["template"]["spec"].clone();
    spec["nodeName"] = json!(node);
    let containers = json!([{"name": "main", "state": state}]);
    json!({
        "metadata": {"name": format!("{name}-0"), "namespace": "default", "uid": name, "labels": {"pod-template-hash": "0"}},
        "spec": spec,
        "status": {"phase": phase, "containerStatuses": containers},
    })
}

fn waiting(owner: &Value, node: Option<&str>) -> Value {
    pod(owner, node, "Pending", json!({"waiting": {}}))
}

pub(super) fn of_deployment(live: &Value, node: Option<&str>, serving: Serving) -> Value {
    let conditions: &[&str] = match serving {
        Serving::NotStarted => return waiting(live, node),
        Serving::Unready => &[],
        Serving::FailingCalls => &["Ready", PROBLEM, CALLS_FAILING],
        Serving::Ready => &["Ready"],
    };
    let mut pod = pod(live, node, "Running", json!({"running": {}}));
    pod["status"]["conditions"] =
        conditions.iter().map(|kind| json!({"type": kind, "status": "True"})).collect();
    pod
}

pub(super) fn of_job(live: &Value, phase: Phase) -> Option<Value> {
    let ended = |phase, code: u8, reason: &str| {
        pod(live, Some(HOME), phase, json!({"terminated": {"exitCode": code, "reason": reason}}))
    };
    Some(match phase {
        Phase::Unscheduled => waiting(live, None),
        Phase::Pending => waiting(live, Some(HOME)),
        Phase::Running => pod(live, Some(HOME), "Running", json!({"running": {}})),
        Phase::Succeeded => ended("Succeeded", 0, "Completed"),
        Phase::Failed => ended("Failed", 1, "Error"),
        Phase::Interrupted => ended("Failed", 255, "Unknown"),
        Phase::Evicted => return None,
        Phase::Refused(reason) => {
            let mut refused = pod(live, Some(HOME), "Failed", json!({"waiting": {}}));
            refused["status"]["reason"] = json!(reason);
            refused
        }
    })
}
