//! Whether the node restarts a running container after an edit of a file that it mounts by `subPath`. Pure.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;

use super::state::ContainerHistory;

/// A workload with an update strategy gets the edit as a rollout, and a Job must not begin again. Other pods get it only
/// by a restart.
pub(super) fn restarts(pod: &Pod, history: &ContainerHistory) -> bool {
    let controller = pod.owner_references().iter().find(|owner| owner.controller == Some(true));
    let has_strategy = match controller.map(|owner| (owner.api_version.as_str(), owner.kind.as_str())) {
        Some(("batch/v1", "Job")) => return false,
        Some(("apps/v1", "StatefulSet" | "DaemonSet")) => true,
        Some(("apps/v1", "ReplicaSet")) => pod.labels().contains_key("pod-template-hash"),
        _ => false,
    };
    // The edit may be the repair of a container that is not ready, and a StatefulSet would wait for that one for ever.
    !has_strategy || !history.is_ready()
}
