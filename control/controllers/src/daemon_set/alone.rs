//! A DaemonSet on a node that stands in for this controller.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Node, Pod, PodSpec, PodTemplateSpec};

use super::placement::{for_node, template_pod, tolerate};
use super::plan::{Failures, Observed, plan};
use crate::image_gate::Waiting;
use crate::placement::STATE_TAINTS;
use crate::stand_in::{DaemonSetShare, Scene, revision_of};

/// A pod's spec with the tolerations that every daemon gets.
pub(crate) fn tolerant(spec: &PodSpec) -> PodSpec {
    let mut spec = spec.clone();
    tolerate(&mut spec);
    spec
}

/// The pod for no node yet, from a template that has the hash of its revision as a label.
pub(crate) fn plain_pod(set: &DaemonSet, template: &PodTemplateSpec) -> Option<Pod> {
    let mut set = set.clone();
    set.spec.as_mut()?.template.clone_from(template);
    template_pod(&set, revision_of(template.metadata.as_ref()))
}

/// The same for one node.
pub(crate) fn pod(set: &DaemonSet, template: &PodTemplateSpec, node: &str) -> Option<Pod> {
    Some(for_node(&plain_pod(set, template)?, node))
}

/// Carries out one plan.
pub(crate) fn step(share: &DaemonSetShare, scene: &mut Scene<'_>) {
    let set = &share.set;
    let Some(template) = set.spec.as_ref().map(|spec| &spec.template) else { return };
    let Some(pod) = plain_pod(set, template) else { return };
    // The servers may have marked the node as lost, which it is not for itself.
    let mut node = Node { status: None, ..scene.node.clone() };
    if let Some(taints) = node.spec.as_mut().and_then(|spec| spec.taints.as_mut()) {
        taints.retain(|taint| !taint.key.starts_with(STATE_TAINTS));
    }
    let (hash, pods) = (revision_of(template.metadata.as_ref()), scene.pods_of(&set.metadata));
    let kept = if scene.may_stop_old_pods { &[] } else { pods.as_slice() };
    let waiting: Waiting = kept.iter().map(Arc::as_ref).collect();
    let plan = plan(Observed {
        set,
        hash,
        pod: &pod,
        nodes: vec![Arc::new(node)],
        pods,
        waiting: &waiting,
        failures: &Failures::new(),
        now: scene.clock.now(),
    });
    for pod in &plan.delete {
        scene.delete(set, pod);
    }
    for node in &plan.create {
        scene.create(set, for_node(&pod, node));
    }
    scene.again(plan.again);
}
