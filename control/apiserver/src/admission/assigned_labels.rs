//! Puts the labels of a machine's join token on its Node, and keeps the node from changing or removing them.
//! Administrators may change them.
//!
//! A site's node sets only the labels that describe its machine, and stays at its site if its Node is deleted.

use std::sync::Arc;

use async_trait::async_trait;
use sampan_api::images::LINUX_LABEL;
use sampan_api::meta::{self, ObjectMeta};
use sampan_api::sites;
use sampan_api::status::Status;
use sampan_store::Storage;
use serde_json::Value;

use super::node_restriction::withhold_labels;
use super::{Operation, Plugin, Review};
use crate::enrolled::{self, LABELS_APPLIED, Record};

const HOSTNAME: &str = "kubernetes.io/hostname";
/// What a site's node may say about itself, besides its name.
const MACHINE_LABELS: [&str; 6] = [
    "kubernetes.io/os",
    "kubernetes.io/arch",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/arch",
    "sampan.dev/link",
    LINUX_LABEL,
];

pub(super) struct AssignedLabels(pub(super) Arc<dyn Storage>);

#[async_trait]
impl Plugin for AssignedLabels {
    async fn admit(&self, review: &Review<'_>, object: &mut Value) -> Result<(), Status> {
        let Some(node) = review.user.node_name().filter(|_| review.resource.is_core("nodes")) else {
            return Ok(());
        };
        let assigned = enrolled::assigned(&*self.0, node).await?;
        let mut result = object.clone();
        if let Some(assigned) = &assigned {
            enforce(assigned, &mut result, review.old);
        }
        if ObjectMeta::of(&result).label(sites::LABEL).is_none() {
            *object = result;
            return Ok(());
        }
        let is_own_name = ObjectMeta::of(object).label(HOSTNAME) == Some(node);
        let may_set = |label: &str| MACHINE_LABELS.contains(&label) || (label == HOSTNAME && is_own_name);
        withhold_labels(review, object, &may_set);
        if let Some(assigned) = &assigned {
            enforce(assigned, object, review.old);
        }
        Ok(())
    }

    async fn validate(&self, review: &Review<'_>, _: Option<&Value>) -> Result<(), Status> {
        let is_deleted = review.is_core("nodes") && review.operation == Operation::Delete && !review.dry_run;
        let Some(old) = review.old.map(ObjectMeta::of).filter(|_| is_deleted) else { return Ok(()) };
        let site = old.label(sites::LABEL);
        // Without the annotation, no administrator has removed the label: it was never applied.
        if site.is_some() || old.annotation(LABELS_APPLIED).is_some() {
            enrolled::record_site(&*self.0, review.name, site).await?;
        }
        Ok(())
    }
}

/// Sets the labels the first time; from then on, leaves them as they were.
fn enforce(assigned: &Record, object: &mut Value, old: Option<&Value>) {
    let applied =
        old.map(ObjectMeta::of).filter(|old| old.annotation(LABELS_APPLIED) == Some(assigned.key.as_str()));
    for (label, value) in &assigned.labels {
        match applied.as_ref().map_or(Some(value.as_str()), |old| old.label(label)) {
            Some(value) => meta::set_label(object, label, value),
            None => {
                let labels = object.pointer_mut("/metadata/labels").and_then(Value::as_object_mut);
                labels.and_then(|labels| labels.remove(label));
            }
        }
    }
    meta::set_annotation(object, LABELS_APPLIED, &assigned.key);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_cannot_change_assigned_labels() {
        let assigned: Record =
            serde_json::from_value(json!({"key": "k", "labels": {"a": "1", "b": "1"}})).unwrap();
        let node = |key: &str, labels: Value| json!({"metadata": {"annotations": {LABELS_APPLIED: key}, "labels": labels}});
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
