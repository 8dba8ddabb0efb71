//! The plugins, a file each, under their Kubernetes names.

mod balanced_allocation;
mod dynamic_resources;
mod image_locality;
pub(crate) mod image_platform;
mod inter_pod_affinity;
mod node_affinity;
mod node_name;
mod node_ports;
mod node_resources_fit;
mod node_unschedulable;
mod pod_topology_spread;
mod site;
mod taint_toleration;
mod volume_binding;

pub use balanced_allocation::BalancedAllocation;
pub use dynamic_resources::DynamicResources;
pub use image_locality::ImageLocality;
pub use image_platform::ImagePlatform;
pub use inter_pod_affinity::InterPodAffinity;
pub use node_affinity::NodeAffinity;
pub use node_name::NodeName;
pub use node_ports::NodePorts;
pub use node_resources_fit::{NodeResourcesFit, Strategy};
pub use node_unschedulable::NodeUnschedulable;
pub use pod_topology_spread::PodTopologySpread;
pub use site::{Site, SiteRule};
pub use taint_toleration::{TaintToleration, tolerates_taint};
pub use volume_binding::VolumeBinding;

use std::sync::Arc;

use crate::framework::{FilterPlugin, Framework, ScorePlugin};

/// The default plugins, in Kubernetes' order; [`ImagePlatform`], which Kubernetes does not have, is last.
pub fn default_framework() -> Framework {
    let scores: [Arc<dyn ScorePlugin>; 8] = [
        Arc::new(TaintToleration),
        Arc::new(NodeAffinity::default()),
        Arc::new(NodeResourcesFit::default()),
        Arc::new(PodTopologySpread::default()),
        Arc::new(InterPodAffinity::default()),
        Arc::new(BalancedAllocation),
        Arc::new(ImageLocality),
        Arc::new(ImagePlatform),
    ];
    let filters: [Arc<dyn FilterPlugin>; 10] = [
        Arc::new(NodeUnschedulable),
        Arc::new(NodeName),
        Arc::new(TaintToleration),
        Arc::new(NodeAffinity::default()),
        Arc::new(NodePorts),
        Arc::new(NodeResourcesFit::default()),
        Arc::new(PodTopologySpread::default()),
        Arc::new(InterPodAffinity::default()),
        Arc::new(DynamicResources),
        Arc::new(ImagePlatform),
    ];
    Framework {
        filters: filters.to_vec(),
        scores: scores.into_iter().map(|plugin| (Arc::clone(&plugin), plugin.weight())).collect(),
        pre_binds: Vec::new(),
        preempts: true,
        percentage_of_nodes_to_score: 0,
    }
}

#[cfg(test)]
pub(crate) mod testing {
    //! Pods and nodes for the plugins' tables.

    use std::sync::Arc;

    use serde_json::{Value, json};

    use crate::cache::{Cache, NodeInfo};
    use crate::framework::{FilterPlugin, Refusal, ScorePlugin};
    use crate::pod::PodInfo;

    pub(crate) fn pod(spec: Value) -> PodInfo {
        pod_with(json!({}), spec)
    }

    pub(crate) fn pod_with(metadata: Value, spec: Value) -> PodInfo {
        let mut pod = json!({"metadata": {"name": "p", "uid": "p"}, "spec": {"containers": [{"name": "c"}]}});
        for (part, fields) in [("metadata", metadata), ("spec", spec)] {
            for (key, value) in fields.as_object().unwrap() {
                pod[part][key] = value.clone();
            }
        }
        PodInfo::new(Arc::new(serde_json::from_value(pod).unwrap()))
    }

    pub(crate) fn node(node: Value) -> NodeInfo {
        NodeInfo::new(Arc::new(serde_json::from_value(node).unwrap()))
    }

    pub(crate) fn cluster(nodes: &[Value]) -> Cache {
        let mut cache = Cache::default();
        for node in nodes {
            cache.set_node(Arc::new(serde_json::from_value(node.clone()).unwrap()));
        }
        cache
    }

    fn words(refusal: Result<(), Refusal>) -> Vec<String> {
        refusal.err().into_iter().flat_map(|refusal| refusal.reasons).map(String::from).collect()
    }

    /// What a plugin that needs no other pods has against a node.
    pub(crate) fn filter(plugin: &dyn FilterPlugin, pod: &PodInfo, node: &NodeInfo) -> Vec<String> {
        let cluster = Cache::default();
        let filter = plugin.prepare(pod, &cluster).unwrap();
        words(filter.map_or(Ok(()), |filter| filter(node)))
    }

    /// What a plugin has against each node of a cluster.
    pub(crate) fn reasons(plugin: &dyn FilterPlugin, pod: &PodInfo, cluster: &Cache) -> Vec<Option<String>> {
        let filter = plugin.prepare(pod, cluster).unwrap();
        let reason = |node| words(filter.as_ref().map_or(Ok(()), |filter| filter(node))).pop();
        cluster.nodes().iter().map(reason).collect()
    }

    pub(crate) fn score<const N: usize>(
        plugin: &dyn ScorePlugin,
        pod: &PodInfo,
        nodes: &[NodeInfo; N],
    ) -> Vec<i64> {
        let nodes: Vec<_> = nodes.iter().collect();
        plugin.score(pod, &Cache::default(), &nodes).unwrap()
    }
}
