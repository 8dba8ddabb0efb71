//! Puts the labels of a machine's join token on its Node, and keeps the node from changing or removing them.
//! Administrators may change them.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use sampan_api::meta::{self, ObjectMeta};
use sampan_api::status::Status;
use sampan_store::{RangeRequest, Storage};
use serde::Deserialize;
use serde_json::Value;

use super::{Plugin, Review};
use crate::errors::storage_status;

/// The prefix in the store below which enrolment records, for a node's name, a machine's `key` and its `labels`.
pub const ASSIGNED_LABELS: &str = "/sampan/node-labels/";
/// The prefix of the records with the `key` that owns a node's name.
const OWNERS: &str = "/sampan/identities/node/";
/// The annotation with the key of the machine whose labels were applied: a Node may outlive its machine.
const APPLIED: &str = "sampan.dev/token-labels-applied";

#[derive(Deserialize)]
struct Record {
    key: String,
    #[serde(default)]
    labels: BTreeMap<String, String>,
}

pub(super) struct AssignedLabels(pub(super) Arc<dyn Storage>);

impl AssignedLabels {
    async fn read(&self, key: String) -> Result<Option<Record>, Status> {
        let found = self.0.range(RangeRequest::key(key)).await.map_err(|error| storage_status(&error))?;
        let record = found.kvs.first().map(|kv| serde_json::from_slice(&kv.value)).transpose();
        record
            .map_err(|error| Status::internal(format!("failed to read the node's assigned labels: {error}")))
    }
}

#[async_trait]
impl Plugin for AssignedLabels {
    async fn admit(&self, review: &Review<'_>, object: &mut Value) -> Result<(), Status> {
        let Some(node) = review.user.node_name().filter(|_| review.resource.is_core("nodes")) else {
            return Ok(());
        };
        let Some(assigned) = self.read(format!("{ASSIGNED_LABELS}{node}")).await? else { return Ok(()) };
        // An older server may have given the name to another machine, and left the record.
        let owner = self.read(format!("{OWNERS}{node}")).await?;
        if owner.is_some_and(|owner| owner.key == assigned.key) {
            enforce(&assigned, object, review.old);
        }
        Ok(())
    }
}

/// Sets the labels the first time; from then on, leaves them as they were.
fn enforce(assigned: &Record, object: &mut Value, old: Option<&Value>) {
    let applied =
        old.map(ObjectMeta::of).filter(|old| old.annotation(APPLIED) == Some(assigned.key.as_str()));
    for (label, value) in &assigned.labels {
        match applied.as_ref().map_or(Some(value.as_str()), |old| old.label(label)) {
            Some(value) => meta::set_label(object, label, value),
            None => {
                let labels = object.pointer_mut("/metadata/labels").and_then(Value::as_object_mut);
                labels.and_then(|labels| labels.remove(label));
            }
        }
    }
    meta::set_annotation(object, APPLIED, &assigned.key);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_cannot_change_assigned_labels() {
        let assigned: Record =
            serde_json::from_value(json!({"key": "k", "labels": {"a": "1", "b": "1"}})).unwrap();
        let node =
            |key: &str, labels: Value| json!({"metadata": {"annotations": {APPLIED: key}, "labels": labels}});
        for (old, expected) in [
            (None, json!({"a": "1", "b": "1", "own": "x"})),
            (Some(node("former", json!({"a": "0"}))), json!({"a": "1", "b": "1", "own": "x"})),
            (Some(node("k", json!({"a": "1", "b": "1"}))), json!({"a": "1", "b": "1", "own": "x"})),
            // An administrator has changed one and removed the other.
            (Some(node("k", json!({"b": "2"}))), json!({"b": "2", "own": "x"})),
        ] {
            let mut object = json!({"metadata": {"labels": {"a": "forged", "own": "x"}}});
            enforce(&assigned, &mut object, old.as_ref());
            assert_eq!(object, node("k", expected));
        }
    }
}
