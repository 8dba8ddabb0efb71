//! The keys of records, and the hashes by which a loop notices that an object has changed. Only the keys are stored.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use kube::ResourceExt as _;
use kube::api::DynamicObject;
use sampan_images::Digest;
use serde_json::{Value, json};

use crate::model::workloads::is;

pub(crate) fn hash(value: &Value) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.to_string().hash(&mut hasher);
    hasher.finish()
}

/// A hash of what decides which images a node needs, whether it can get them, and whether it has gone back alone.
pub(crate) fn node_state(node: &DynamicObject) -> u64 {
    let version = node.data.pointer("/status/nodeInfo/kubeletVersion");
    let gone_back = node.annotations().get(sampan_agent::stand_in::GONE_BACK);
    hash(&json!([
        node.uid(),
        node.labels(),
        node.data.get("spec"),
        is(&node.data, "Ready"),
        version,
        gone_back
    ]))
}

/// The key of the record with this content.
pub(crate) fn key(content: &Value) -> String {
    key_of_text(&content.to_string())
}

/// The same for its JSON.
pub(crate) fn key_of_text(json: &str) -> String {
    Digest::of(json.as_bytes()).hex().chars().take(24).collect()
}
