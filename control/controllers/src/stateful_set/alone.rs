//! A StatefulSet on a node that stands in for this controller.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sampan_client::CachedPod;

use super::claims::ClaimsByName;
use super::identity;
use super::plan::{Observed, Revision, is_replaced, plan};
use crate::image_gate::Waiting;
use crate::pods::{self, Readiness};
use crate::stand_in::{Scene, StatefulSetShare, revision_of};

fn revision(template: &PodTemplateSpec) -> Revision {
    Revision { name: revision_of(template.metadata.as_ref()).to_owned(), template: template.clone() }
}

/// The pod with an ordinal, from a template that has the name of its revision as a label.
pub(crate) fn pod(set: &StatefulSet, template: &PodTemplateSpec, ordinal: u32) -> Pod {
    identity::pod(set, template, revision_of(template.metadata.as_ref()), ordinal)
}

/// Whether the set's rolling update is going to replace a pod.
pub(crate) fn rolls(set: &StatefulSet, pod: &ObjectMeta) -> bool {
    let pod = CachedPod { metadata: pod.clone(), ..CachedPod::default() };
    set.spec.as_ref().is_some_and(|spec| is_replaced(set, &revision(&spec.template), &pod))
}

/// Carries out one plan.
pub(crate) fn step(share: &StatefulSetShare, scene: &mut Scene<'_>) {
    let set = &share.set;
    let Some(spec) = &set.spec else { return };
    let update = revision(&spec.template);
    let current = share.current.as_ref().map_or_else(|| update.clone(), revision);
    if scene.is_restored {
        // The plan would wait for ever for a pod of the abandoned version to get ready.
        for pod in scene.pods_of(&set.metadata) {
            if is_replaced(set, &update, &pod) && pods::readiness(&pod) == Readiness::NotReady {
                scene.delete(set, &pod);
            }
        }
    }
    let pods = scene.pods_of(&set.metadata);
    let kept = if scene.may_stop_old_pods { &[] } else { pods.as_slice() };
    let waiting: Waiting = kept.iter().map(Arc::as_ref).collect();
    let plan = plan(Observed {
        set,
        current: &current,
        update: &update,
        pods,
        share: Some(&share.ordinals),
        waiting: &waiting,
        claims: ClaimsByName::new(),
        now: scene.clock.now(),
    });
    for pod in &plan.delete {
        scene.delete(set, pod);
    }
    for pod in plan.create {
        scene.create(set, pod);
    }
    scene.again(plan.again);
}
