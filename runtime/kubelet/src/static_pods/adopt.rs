//! Converts a pod of a manifest into the node's static pod and its mirror pod. Pure.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::ObjectMeta;
use sha2::{Digest, Sha256};

use super::StaticPod;
use crate::pod::spec::{self, MIRROR_ANNOTATION, SOURCE_ANNOTATION};

const HASH_ANNOTATION: &str = "kubernetes.io/config.hash";
const SEEN_ANNOTATION: &str = "kubernetes.io/config.seen";

/// The static pod: its name has the node's name as a suffix, its UID follows from the manifest.
pub(super) fn adopt(found: &StaticPod, node: &str, now: Timestamp) -> Pod {
    let mut pod = found.complete.clone();
    let uid = identity(found, node);
    let about = &mut pod.metadata;
    about.name = Some(format!("{}-{node}", about.name.as_deref().unwrap_or_default()));
    about.namespace.get_or_insert_with(|| "default".to_owned());
    about.uid = Some(uid.clone());
    let annotations = about.annotations.get_or_insert_default();
    annotations.insert(HASH_ANNOTATION.into(), uid);
    annotations.insert(SEEN_ANNOTATION.into(), now.to_string());
    annotations.insert(SOURCE_ANNOTATION.into(), "file".into());
    if let Some(spec) = &mut pod.spec {
        spec.node_name = Some(node.to_owned());
        // It cannot run on another node, so no taint may evict it.
        let all = Toleration {
            operator: Some("Exists".into()),
            effect: Some("NoExecute".into()),
            ..Toleration::default()
        };
        let tolerations = spec.tolerations.get_or_insert_default();
        if !tolerations.contains(&all) {
            tolerations.push(all);
        }
    }
    pod
}

/// The UID: different for each pod, node and file, but independent of the file's formatting.
fn identity(found: &StaticPod, node: &str) -> String {
    let mut digest = Sha256::new();
    digest.update(serde_json::to_vec(&found.written).unwrap_or_default());
    digest.update(format!("host:{node}file:{}", found.file.display()));
    sampan_util::hex::encode(digest.finalize().split_at(16).0)
}

/// The mirror pod of a static pod.
pub(super) fn mirror(pod: &Pod, node: &str, node_uid: &str) -> Pod {
    let about = &pod.metadata;
    let mut annotations = about.annotations.clone().unwrap_or_default();
    annotations.insert(MIRROR_ANNOTATION.into(), spec::uid(pod).to_owned());
    Pod {
        metadata: ObjectMeta {
            name: about.name.clone(),
            namespace: about.namespace.clone(),
            labels: about.labels.clone(),
            annotations: Some(annotations),
            owner_references: Some(vec![OwnerReference {
                api_version: "v1".into(),
                kind: "Node".into(),
                name: node.to_owned(),
                uid: node_uid.to_owned(),
                controller: Some(true),
                ..OwnerReference::default()
            }]),
            ..ObjectMeta::default()
        },
        spec: pod.spec.clone(),
        status: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn found(file: &str, image: &str) -> StaticPod {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": { "name": "web" }, "spec": { "containers": [{ "name": "c", "image": image }] }
        }))
        .unwrap();
        StaticPod { file: file.into(), written: pod.clone(), complete: pod }
    }

    #[test]
    fn a_static_pods_name_has_the_node_and_its_uid_follows_its_content() {
        let pod = adopt(&found("/a", "x"), "n1", Timestamp::UNIX_EPOCH);
        assert_eq!(
            (spec::name(&pod), spec::namespace(&pod), spec::is_static(&pod)),
            ("web-n1", "default", true)
        );
        let uid = |file: &str, image: &str, node: &str| {
            spec::uid(&adopt(&found(file, image), node, Timestamp::now())).to_owned()
        };
        assert_eq!(uid("/a", "x", "n1"), spec::uid(&pod));
        let others = [uid("/b", "x", "n1"), uid("/a", "y", "n1"), uid("/a", "x", "n2")];
        assert!(others.iter().all(|other| other != spec::uid(&pod)), "{others:?}");
    }

    #[test]
    fn a_mirror_belongs_to_the_node_and_names_its_static_pod() {
        let pod = adopt(&found("/a", "x"), "n1", Timestamp::UNIX_EPOCH);
        let mirror = mirror(&pod, "n1", "node-uid");
        assert_eq!(spec::mirrored(&mirror), Some(spec::uid(&pod)));
        assert_eq!(mirror.metadata.uid, None, "the API server assigns it");
        let owner = &mirror.metadata.owner_references.as_ref().unwrap()[0];
        assert_eq!(
            (owner.kind.as_str(), owner.uid.as_str(), owner.controller),
            ("Node", "node-uid", Some(true))
        );
    }
}
