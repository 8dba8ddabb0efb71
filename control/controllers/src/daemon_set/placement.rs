//! Which nodes a daemon set's pods belong to, by the scheduler's own rules, and how a pod is meant for one node.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{
    Affinity, Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, Pod, PodSpec, Toleration,
};
use kube::api::ObjectMeta;
use sampan_client::CachedPod;
use sampan_scheduler::cache::{Cache, NodeInfo};
use sampan_scheduler::framework::FilterPlugin;
use sampan_scheduler::plugins::{NodeAffinity, TaintToleration};
use sampan_scheduler::pod::PodInfo;

use crate::history::HASH_LABEL;
use crate::ownership::controller_reference;

/// Taints of nodes with problems: daemons run there all the same, as they may be needed to solve them.
const TOLERATED: &[(&str, &str)] = &[
    ("node.kubernetes.io/not-ready", "NoExecute"),
    ("node.kubernetes.io/unreachable", "NoExecute"),
    ("node.kubernetes.io/disk-pressure", "NoSchedule"),
    ("node.kubernetes.io/memory-pressure", "NoSchedule"),
    ("node.kubernetes.io/pid-pressure", "NoSchedule"),
    ("node.kubernetes.io/unschedulable", "NoSchedule"),
];
/// The same for daemons in the host's network: they may be what sets up the pods' network.
const TOLERATED_BY_HOST_NETWORK: (&str, &str) = ("node.kubernetes.io/network-unavailable", "NoSchedule");
const NODE_NAME: &str = "metadata.name";

/// Whether a node gets a daemon set's pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Eligibility {
    /// A pod belongs there.
    Runs,
    /// A pod that is there may stay, but none is made.
    Keeps,
    /// No pod belongs there.
    Avoids,
}

/// A pod of the set, for no node yet.
pub(super) fn template_pod(set: &DaemonSet, hash: &str) -> Option<Pod> {
    let template = &set.spec.as_ref()?.template;
    let meta = template.metadata.clone().unwrap_or_default();
    let mut labels = meta.labels.unwrap_or_default();
    labels.insert(HASH_LABEL.to_owned(), hash.to_owned());
    let mut spec = template.spec.clone()?;
    tolerate(&mut spec);
    Some(Pod {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", set.metadata.name.as_deref().unwrap_or_default())),
            namespace: set.metadata.namespace.clone(),
            labels: Some(labels),
            annotations: meta.annotations,
            finalizers: meta.finalizers,
            owner_references: Some(vec![controller_reference(set)]),
            ..Default::default()
        },
        spec: Some(spec),
        status: None,
    })
}

pub(super) fn tolerate(spec: &mut PodSpec) {
    let network = (spec.host_network == Some(true)).then_some(&TOLERATED_BY_HOST_NETWORK);
    let tolerations = spec.tolerations.get_or_insert_default();
    for (key, effect) in TOLERATED.iter().chain(network) {
        let toleration = Toleration {
            key: Some((*key).to_owned()),
            operator: Some("Exists".to_owned()),
            effect: Some((*effect).to_owned()),
            ..Default::default()
        };
        if !tolerations.contains(&toleration) {
            tolerations.push(toleration);
        }
    }
}

/// For each node, whether it gets a pod of the set whose plain pod this is.
pub(super) fn eligibility_by_node(pod: &Pod, nodes: &[Arc<Node>]) -> Vec<Eligibility> {
    let (pod, nothing) = (PodInfo::new(Arc::new(pod.clone().into())), Cache::default());
    nodes.iter().map(|node| eligibility(&pod, node, &nothing)).collect()
}

fn eligibility(pod: &PodInfo, node: &Arc<Node>, nothing: &Cache) -> Eligibility {
    let takes = |plugin: &dyn FilterPlugin, node: &Arc<Node>| match plugin.prepare(pod, nothing) {
        Ok(Some(filter)) => filter(&NodeInfo::new(node.clone())).is_ok(),
        Ok(None) => true,
        Err(_) => false,
    };
    let named = pod.spec().and_then(|spec| spec.node_name.as_deref()).filter(|name| !name.is_empty());
    let elsewhere = named.is_some_and(|name| node.metadata.name.as_deref() != Some(name));
    if elsewhere || !takes(&NodeAffinity::default(), node) {
        return Eligibility::Avoids;
    }
    if takes(&TaintToleration, node) {
        return Eligibility::Runs;
    }
    let mut without = node.as_ref().clone();
    if let Some(taints) = without.spec.as_mut().and_then(|spec| spec.taints.as_mut()) {
        taints.retain(|taint| taint.effect == "NoExecute");
    }
    if takes(&TaintToleration, &Arc::new(without)) { Eligibility::Keeps } else { Eligibility::Avoids }
}

/// The pod for one node: the scheduler finds no other.
pub(crate) fn for_node(pod: &Pod, node: &str) -> Pod {
    let mut pod = pod.clone();
    let only = NodeSelectorRequirement {
        key: NODE_NAME.to_owned(),
        operator: "In".to_owned(),
        values: Some(vec![node.to_owned()]),
    };
    let affinity: &mut Affinity = pod.spec.get_or_insert_default().affinity.get_or_insert_default();
    let affinity = affinity.node_affinity.get_or_insert_default();
    let required = affinity
        .required_during_scheduling_ignored_during_execution
        .get_or_insert_with(|| NodeSelector { node_selector_terms: Vec::new() });
    if required.node_selector_terms.is_empty() {
        required.node_selector_terms.push(NodeSelectorTerm::default());
    }
    for term in &mut required.node_selector_terms {
        term.match_fields = Some(vec![only.clone()]);
    }
    pod
}

/// The node that a daemon's pod is on or meant for.
pub(crate) fn target(pod: &CachedPod) -> Option<&str> {
    let spec = pod.spec.as_ref()?;
    if let Some(node) = spec.node_name.as_deref().filter(|node| !node.is_empty()) {
        return Some(node);
    }
    let affinity = spec.affinity.as_ref()?.node_affinity.as_ref()?;
    let terms = &affinity.required_during_scheduling_ignored_during_execution.as_ref()?.node_selector_terms;
    let fields = terms.iter().flat_map(|term| term.match_fields.iter().flatten());
    fields
        .filter(|field| field.key == NODE_NAME)
        .find_map(|field| field.values.as_ref()?.first())
        .map(String::as_str)
}
