//! Pod templates: which ReplicaSet has a deployment's, and what a new one is called.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
pub(crate) use sampan_readiness::template_hash as hash;

/// The label that distinguishes the pods of a deployment's ReplicaSets.
pub(crate) const HASH_LABEL: &str = "pod-template-hash";

/// Whether two templates ask for the same pods; the label with the hash does not count.
pub(super) fn same(a: &PodTemplateSpec, b: &PodTemplateSpec) -> bool {
    a.spec == b.spec && without_hash(a) == without_hash(b)
}

/// Whether two templates differ at most by the hashes of the settings that their pods read.
pub(super) fn same_but_for_settings(a: &PodTemplateSpec, b: &PodTemplateSpec) -> bool {
    let metadata = |template: &PodTemplateSpec| {
        let mut metadata = without_hash(template);
        metadata.annotations.get_or_insert_default().remove(sampan_kinds::pod_settings::HASH);
        metadata
    };
    a.spec == b.spec && metadata(a) == metadata(b)
}

/// Whether its pods hold a host port or a device, which a node cannot give to a second pod.
pub(super) fn is_exclusive(template: &PodTemplateSpec) -> bool {
    let Some(spec) = &template.spec else { return false };
    spec.containers.iter().chain(spec.init_containers.iter().flatten()).any(|container| {
        let mut ports = container.ports.iter().flatten();
        let has_host_port = ports.any(|port| port.host_port.is_some() || spec.host_network == Some(true));
        let limits = container.resources.as_ref().and_then(|resources| resources.limits.as_ref());
        // Only the names of extended resources have a domain.
        let has_device = limits.is_some_and(|limits| limits.keys().any(|name| name.contains('/')));
        has_host_port || has_device
    })
}

fn without_hash(template: &PodTemplateSpec) -> ObjectMeta {
    let mut meta = template.metadata.clone().unwrap_or_default();
    let mut labels = meta.labels.take().unwrap_or_default();
    labels.remove(HASH_LABEL);
    meta.labels = Some(labels);
    meta
}

/// The template with the label that holds the hash.
pub(super) fn labelled(template: &PodTemplateSpec, hash: &str) -> PodTemplateSpec {
    let mut template = template.clone();
    let labels: &mut BTreeMap<_, _> =
        template.metadata.get_or_insert_default().labels.get_or_insert_default();
    labels.insert(HASH_LABEL.to_owned(), hash.to_owned());
    template
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn template(image: &str, labels: serde_json::Value) -> PodTemplateSpec {
        let template =
            json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": image}]}});
        serde_json::from_value(template).unwrap()
    }

    #[test]
    fn the_hash_label_does_not_make_templates_differ() {
        let plain = template("a", json!({"app": "web"}));
        assert!(same(&plain, &labelled(&plain, "x")));
        assert!(!same(&plain, &template("b", json!({"app": "web"}))));
        assert!(!same(&plain, &template("a", json!({"app": "db"}))));
    }
}
