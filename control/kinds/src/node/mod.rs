//! Nodes.

mod columns;
pub(super) mod defaults;
mod validation;

use jiff::Timestamp;
use sampan_api::autonomy::{self, Autonomy};
use sampan_api::field::FieldError;
use serde_json::Value;

use super::parts::keep_all_but_status;
use crate::strategy::{Column, Context, Part, Strategy};
use crate::validation::view::{is_set, member, part, restore, text};

/// The strategy of nodes.
pub(super) struct Nodes;

impl Strategy for Nodes {
    /// A node registers itself with its status.
    fn prepare_for_create(&self, _cx: &Context, _object: &mut Value) {}

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        validation::validate(object)
    }

    fn warnings(&self, _cx: &Context, object: &Value) -> Vec<String> {
        warnings(object)
    }

    fn prepare_for_update(&self, cx: &Context, object: &mut Value, old: &Value) {
        match cx.part {
            Part::Status => keep_all_but_status(object, old),
            _ => restore(object, old, "status"),
        }
    }

    fn validate_update(&self, _cx: &Context, object: &Value, old: &Value) -> Vec<FieldError> {
        validation::validate_update(object, old)
    }

    fn warnings_on_update(&self, _cx: &Context, object: &Value, _old: &Value) -> Vec<String> {
        warnings(object)
    }

    fn field_labels(&self) -> &'static [&'static str] {
        &["spec.unschedulable"]
    }

    fn field_value(&self, object: &Value, _label: &str) -> String {
        is_set(member(object, "spec"), "unschedulable").to_string()
    }

    fn columns(&self) -> &'static [Column] {
        columns::COLUMNS
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        columns::cells(object, now)
    }
}

fn warnings(object: &Value) -> Vec<String> {
    let spec = member(object, "spec");
    let mut out = Vec::new();
    if part(spec, "configSource").is_some() {
        out.push("spec.configSource: the feature is no longer available".to_owned());
    }
    if !text(spec, "externalID").is_empty() {
        out.push("spec.externalID: this field is deprecated, and is unused by Kubernetes".to_owned());
    }
    let annotations = member(member(object, "metadata"), "annotations");
    if let Some(Err(error)) = member(annotations, autonomy::ANNOTATION).as_str().map(str::parse::<Autonomy>) {
        out.push(format!("metadata.annotations[{}]: {error}; it counts as \"true\"", autonomy::ANNOTATION));
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{context, strategy};

    #[test]
    fn spec_and_status_are_written_apart() {
        let old = json!({"spec": {"unschedulable": false}, "status": {"x": 1}});
        let client = json!({"spec": {"unschedulable": true}, "status": {"x": 2}});
        for (part, spec, status) in [(Part::Main, true, 1), (Part::Status, false, 2)] {
            let mut object = client.clone();
            strategy("nodes").prepare_for_update(&context("nodes", part), &mut object, &old);
            assert_eq!(object, json!({"spec": {"unschedulable": spec}, "status": {"x": status}}), "{part:?}");
        }
    }

    #[test]
    fn an_invalid_autonomy_gets_a_warning() {
        let node = |value: &str| json!({"metadata": {"annotations": {autonomy::ANNOTATION: value}}});
        assert!(warnings(&node("72h")).is_empty() && warnings(&json!({})).is_empty());
        assert!(
            warnings(&node("yes"))[0].starts_with("metadata.annotations[sampan.dev/autonomous]: must be")
        );
    }

    #[test]
    fn nodes_are_selected_by_whether_they_take_pods() {
        let strategy = strategy("nodes");
        assert_eq!(strategy.field_value(&json!({}), "spec.unschedulable"), "false");
        assert_eq!(
            strategy.field_value(&json!({"spec": {"unschedulable": true}}), "spec.unschedulable"),
            "true"
        );
    }
}
