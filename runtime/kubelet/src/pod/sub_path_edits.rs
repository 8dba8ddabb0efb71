//! Whether the node restarts a running container after an edit of a file that it mounts by `subPath`. Pure.
//!
//! A workload with an update strategy gets the edit as a rollout, and a Job must not begin again. Other pods get it only
//! by a restart. So does a container that stays not ready: the edit may be its repair, and its StatefulSet waits for it.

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
    (!history.is_ready()).then_some(ROLLOUT_DELAY)
}
