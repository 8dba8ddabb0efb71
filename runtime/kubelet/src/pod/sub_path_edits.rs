//! Whether the node restarts a running container after an edit of a file that it mounts by `subPath`. Pure.
//!
//! A workload with an update strategy gets the edit as a rollout, and a Job must not begin again. Other pods get it only
//! by a restart. So does a container that has never been ready: the edit may be its repair, and its StatefulSet waits for it.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;

use super::backoff::later;
use super::plan::Plan;
use super::state::ContainerHistory;

/// How long a container that is not ready waits for the new template. If it got ready before that, the rollout of its own,
/// outdated revision would go on.
const ROLLOUT_DELAY: Duration = Duration::from_secs(10);

/// Whether the container is restarted now. Forgets the edit, unless the decision comes later.
pub(super) fn take_due(pod: &Pod, history: &mut ContainerHistory, now: Timestamp, plan: &mut Plan) -> bool {
    if history.op.is_some() {
        return false;
    }
    if history.is_ready() {
        history.last_ready_attempt = history.newest().map(|record| record.attempt);
    }
    let Some(since) = history.outdated.take() else { return false };
    // The next container gets the new file anyway.
    if history.is_idle() {
        return false;
    }
    let Some(delay) = delay(pod, history) else { return false };
    let due = later(since, delay);
    if (since..due).contains(&now) {
        history.outdated = Some(since);
        plan.wake_at(due);
        return false;
    }
    true
}

/// How long after an edit the container is restarted; `None` if it is not.
fn delay(pod: &Pod, history: &ContainerHistory) -> Option<Duration> {
    let controller = pod.owner_references().iter().find(|owner| owner.controller == Some(true));
    let has_strategy = match controller.map(|owner| (owner.api_version.as_str(), owner.kind.as_str())) {
        Some(("batch/v1", "Job")) => return None,
        Some(("apps/v1", "StatefulSet" | "DaemonSet")) => true,
        Some(("apps/v1", "ReplicaSet")) => pod.labels().contains_key("pod-template-hash"),
        _ => false,
    };
    if !has_strategy {
        return Some(Duration::ZERO);
    }
    // A failure of something that they all need makes all replicas unready at once, and their files are not its cause.
    let has_been_ready = history.last_ready_attempt == Some(history.newest()?.attempt);
    (!has_been_ready).then_some(ROLLOUT_DELAY)
}

#[cfg(test)]
mod tests {
    use sampan_cri::{ContainerId, SandboxId};
    use serde_json::json;

    use super::*;
    use crate::pod::state::{Record, Stage};

    /// The seconds from an edit to the restart of a container that had these states of readiness before it.
    fn restart_after(version: &str, kind: &str, readiness: &[bool]) -> Option<i64> {
        let owner = json!({"apiVersion": version, "kind": kind, "name": "o", "uid": "o", "controller": true});
        let metadata = json!({"labels": {"pod-template-hash": "h"}, "ownerReferences": [owner]});
        let pod: Pod = serde_json::from_value(json!({"metadata": metadata})).unwrap();
        let start = Timestamp::UNIX_EPOCH;
        // An earlier container was ready, which says nothing about this one's files.
        let mut history = ContainerHistory { last_ready_attempt: Some(0), ..Default::default() };
        history.put(Record {
            id: ContainerId("c".into()),
            sandbox: SandboxId("s".into()),
            attempt: 1,
            image: String::new(),
            image_id: String::new(),
            log_path: "log".into(),
            stage: Stage::Running { started_at: start },
            interrupted: false,
            unhealthy: false,
        });
        let mut plan = Plan::default();
        for is_ready in readiness {
            history.declares_unready = !is_ready;
            assert!(!take_due(&pod, &mut history, start, &mut plan));
        }
        history.outdated = Some(start);
        let mut now = start;
        while !take_due(&pod, &mut history, now, &mut plan) {
            now = plan.wake.take()?;
        }
        Some(now.as_second())
    }

    #[test]
    fn an_edit_restarts_neither_a_job_nor_a_replica_that_has_served() {
        assert_eq!(restart_after("v1", "ReplicationController", &[true]), Some(0));
        assert_eq!(restart_after("batch/v1", "Job", &[false]), None);
        for kind in ["ReplicaSet", "StatefulSet", "DaemonSet"] {
            assert_eq!(restart_after("apps/v1", kind, &[true]), None);
            assert_eq!(restart_after("apps/v1", kind, &[true, false]), None);
            assert_eq!(restart_after("apps/v1", kind, &[false]), Some(10));
        }
    }
}
