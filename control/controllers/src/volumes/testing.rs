//! Objects for the tables of plans.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use sampan_client::CachedPod;
use sampan_volumes::names;
use serde_json::{Value, json};

fn with(mut base: Value, change: &Value) -> Value {
    for (name, value) in change.as_object().unwrap() {
        base[name] = value.clone();
    }
    base
}

/// The claim `ns/c` for 1 GiB.
pub(super) fn claim(spec: Value, annotations: Value) -> PersistentVolumeClaim {
    let base = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let metadata = json!({"name": "c", "namespace": "ns", "uid": "u", "annotations": annotations});
    serde_json::from_value(json!({"metadata": metadata, "spec": with(base, &spec)})).unwrap()
}

pub(super) fn volume(name: &str, size: &str, spec: Value) -> Arc<PersistentVolume> {
    let base = json!({"capacity": {"storage": size}, "accessModes": ["ReadWriteOnce"]});
    let volume = json!({"metadata": {"name": name}, "spec": with(base, &spec)});
    Arc::new(serde_json::from_value(volume).unwrap())
}

pub(super) fn class(name: &str, provisioner: &str, mode: &str) -> Arc<StorageClass> {
    let class = json!({"metadata": {"name": name}, "provisioner": provisioner, "volumeBindingMode": mode});
    Arc::new(serde_json::from_value(class).unwrap())
}

pub(super) fn pod(name: &str, node: Option<&str>) -> Arc<CachedPod> {
    let pod =
        json!({"metadata": {"name": name, "namespace": "ns"}, "spec": {"containers": [], "nodeName": node}});
    Arc::new(serde_json::from_value(pod).unwrap())
}

/// A node that is ready and has a place for folders.
pub(super) fn node(name: &str) -> Arc<Node> {
    let node = json!({
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name},
            "annotations": {names::STORAGE_PATH: "/data/storage"}},
        "status": {"conditions": [{"type": "Ready", "status": "True"}]},
    });
    Arc::new(serde_json::from_value(node).unwrap())
}
