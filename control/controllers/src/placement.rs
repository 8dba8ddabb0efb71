//! Which nodes a pod may run on by what does not change from moment to moment, and how a pod is kept for one node. Pure.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod, PodSpec, Taint};
use sampan_client::CachedPod;
use sampan_scheduler::cache::{Cache, NodeInfo};
use sampan_scheduler::framework::FilterPlugin as _;
use sampan_scheduler::plugins::{NodeAffinity, tolerates_taint};
use sampan_scheduler::pod::PodInfo;

use crate::daemon_set;

/// The prefix of the taints for a node's passing states.
pub(crate) const STATE_TAINTS: &str = "node.kubernetes.io/";
/// The annotation of a pod that is kept for the node which stands in for its controller.
const PINNED: &str = "sampan.dev/pinned-to";

/// The nodes that a pod's name of a node, selector, affinity and tolerations allow.
pub(crate) fn fitting<'a>(spec: &PodSpec, nodes: impl Iterator<Item = &'a Arc<Node>>) -> Vec<&'a Arc<Node>> {
    let pod = PodInfo::new(Arc::new(Pod { spec: Some(spec.clone()), ..Pod::default() }.into()));
    let (affinity, nothing) = (NodeAffinity::default(), Cache::default());
    let Ok(selects) = affinity.prepare(&pod, &nothing) else { return Vec::new() };
    let repels = |taint: &Taint| {
        taint.effect != "PreferNoSchedule"
            && !taint.key.starts_with(STATE_TAINTS)
            && !spec.tolerations.iter().flatten().any(|toleration| tolerates_taint(toleration, taint))
    };
    let fits = |node: &&Arc<Node>| match spec.node_name.as_ref().filter(|name| !name.is_empty()) {
        Some(name) => node.metadata.name.as_ref() == Some(name),
        None => {
            !node.spec.iter().flat_map(|spec| spec.taints.iter().flatten()).any(repels)
                && selects.as_ref().is_none_or(|selects| selects(&NodeInfo::new(Arc::clone(node))).is_ok())
        }
    };
    nodes.filter(fits).collect()
}

/// The pod for that node alone. The scheduler still binds it, so that it gets its volumes and waits for room.
pub(crate) fn pinned(pod: &Pod, node: &Node) -> Pod {
    let name = node.metadata.name.clone().unwrap_or_default();
    let mut pod = daemon_set::for_node(pod, &name);
    pod.metadata.annotations.get_or_insert_default().insert(PINNED.to_owned(), name);
    pod
}

/// The node for which a pod is [`pinned`].
pub(crate) fn pinned_node(pod: &CachedPod) -> Option<&str> {
    pod.metadata.annotations.as_ref()?.get(PINNED).map(String::as_str)
}
