//! The identity of a stateful set's pods: each has a number, and by it a name, a host name and volumes
//! of its own.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, Pod, PodTemplateSpec, Volume,
};
use kube::api::ObjectMeta;
use sampan_client::CachedPod;

use crate::history::HASH_LABEL;
use crate::ownership::controller_reference;

/// Labels by which one pod of a set can be selected.
pub(super) const NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
pub(super) const INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";

fn name_of(set: &StatefulSet) -> &str {
    set.metadata.name.as_deref().unwrap_or_default()
}

/// The name of the pod with a number.
pub(super) fn pod_name(set: &StatefulSet, ordinal: u32) -> String {
    format!("{}-{ordinal}", name_of(set))
}

/// The number of a pod of the set; nothing where its name is that of none.
pub(super) fn ordinal(set: &StatefulSet, pod: &CachedPod) -> Option<u32> {
    let (parent, ordinal) = pod.metadata.name.as_deref()?.rsplit_once('-')?;
    ordinal.parse().ok().filter(|_| parent == name_of(set))
}

/// The labels that identify a pod.
pub(super) fn labels(set: &StatefulSet, ordinal: u32) -> BTreeMap<String, String> {
    let all = [(NAME_LABEL, pod_name(set, ordinal)), (INDEX_LABEL, ordinal.to_string())];
    all.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

/// The name of a pod's claim for one of the set's templates.
pub(super) fn claim_name(set: &StatefulSet, template: &PersistentVolumeClaim, ordinal: u32) -> String {
    format!("{}-{}", template.metadata.name.as_deref().unwrap_or_default(), pod_name(set, ordinal))
}

/// A pod of the set, made from the template of a revision.
pub(super) fn pod(set: &StatefulSet, template: &PodTemplateSpec, revision: &str, ordinal: u32) -> Pod {
    let meta = template.metadata.clone().unwrap_or_default();
    let name = pod_name(set, ordinal);
    let mut all = meta.labels.unwrap_or_default();
    all.extend(labels(set, ordinal));
    all.insert(HASH_LABEL.to_owned(), revision.to_owned());
    let mut spec = template.spec.clone().unwrap_or_default();
    spec.hostname = Some(name.clone());
    spec.subdomain =
        set.spec.as_ref().and_then(|spec| spec.service_name.clone()).filter(|name| !name.is_empty());
    let templates =
        set.spec.as_ref().and_then(|spec| spec.volume_claim_templates.as_deref()).unwrap_or_default();
    let volumes = spec.volumes.get_or_insert_default();
    for template in templates {
        let volume = template.metadata.name.clone().unwrap_or_default();
        // It takes the place of one by the same name.
        volumes.retain(|held| held.name != volume);
        volumes.push(Volume {
            name: volume,
            persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
                claim_name: claim_name(set, template, ordinal),
                read_only: None,
            }),
            ..Default::default()
        });
    }
    Pod {
        metadata: ObjectMeta {
            name: Some(name),
            generate_name: set.metadata.name.as_ref().map(|set| format!("{set}-")),
            namespace: set.metadata.namespace.clone(),
            labels: Some(all),
            annotations: meta.annotations,
            finalizers: meta.finalizers,
            owner_references: Some(vec![controller_reference(set)]),
            ..Default::default()
        },
        spec: Some(spec),
        status: None,
    }
}

/// The claims of a pod, as the set's templates have them.
pub(super) fn claims(set: &StatefulSet, ordinal: u32) -> Vec<PersistentVolumeClaim> {
    let Some(spec) = &set.spec else { return Vec::new() };
    let selected = spec.selector.match_labels.clone().unwrap_or_default();
    let claim = |template: &PersistentVolumeClaim| {
        let mut claim = template.clone();
        claim.metadata.name = Some(claim_name(set, template, ordinal));
        claim.metadata.namespace.clone_from(&set.metadata.namespace);
        claim.metadata.labels.get_or_insert_default().extend(selected.clone());
        claim.status = None;
        claim
    };
    spec.volume_claim_templates.iter().flatten().map(claim).collect()
}
