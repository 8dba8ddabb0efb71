//! A StatefulSet on a node that stands in for this controller.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Pod, PodCondition, PodStatus, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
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
    let mut pods = scene.pods_of(&set.metadata);
    let kept = if scene.may_stop_old_pods { &[] } else { pods.as_slice() };
    let waiting: Waiting = kept.iter().map(Arc::as_ref).collect();
    let number = |value: Option<i32>| value.and_then(|value| u32::try_from(value).ok());
    let start = number(spec.ordinals.as_ref().and_then(|ordinals| ordinals.start)).unwrap_or(0);
    let end = start.saturating_add(number(spec.replicas).unwrap_or(1));
    for ordinal in (start..end).filter(|ordinal| !share.ordinals.contains(ordinal)) {
        if pods.iter().all(|pod| identity::ordinal(set, pod) != Some(ordinal)) {
            pods.push(foreign_pod(set, &update, ordinal));
        }
    }
    let (claims, now) = (ClaimsByName::new(), scene.clock.now());
    let plan =
        plan(Observed { set, current: &current, update: &update, pods, waiting: &waiting, claims, now });
    for pod in &plan.delete {
        scene.delete(set, pod);
    }
    for pod in plan.create {
        scene.create(set, pod);
    }
    scene.again(plan.again);
}

/// Stands for the pod of another node. It looks healthy and updated, so the plan neither touches it nor waits for it.
fn foreign_pod(set: &StatefulSet, update: &Revision, ordinal: u32) -> Arc<CachedPod> {
    let ready = PodCondition {
        type_: "Ready".to_owned(),
        status: "True".to_owned(),
        last_transition_time: Some(Time(Timestamp::UNIX_EPOCH)),
        ..PodCondition::default()
    };
    let status = PodStatus {
        phase: Some("Running".to_owned()),
        conditions: Some(vec![ready]),
        ..PodStatus::default()
    };
    let metadata = identity::pod(set, &PodTemplateSpec::default(), &update.name, ordinal).metadata;
    Arc::new(Pod { metadata, spec: None, status: Some(status) }.into())
}
