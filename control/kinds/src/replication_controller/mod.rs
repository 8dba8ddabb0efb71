//! Replication controllers, the older form of replica sets.

pub(super) mod defaults;

use jiff::Timestamp;
use sampan_api::field::{FieldError, FieldPath};
use sampan_api::selector::labels::LabelSelector;
use serde_json::{Value, json};

use super::replicas::columns::{CONTAINERS, COUNTS, IMAGES, containers, count, counts_of, labels};
use super::replicas::validation::{counts, none_negative, template};
use super::replicas::{restore_parts, warnings_of, warnings_of_change};
use crate::strategy::columns::{AGE, NAME, age, name, wide};
use crate::strategy::{Column, Context, Dependents, Part, Strategy};
use crate::validation::checks::Errors;
use crate::validation::view::{map, member, part, set};

const COLUMNS: &[Column] = &[
    NAME,
    COUNTS[0],
    COUNTS[1],
    COUNTS[2],
    AGE,
    CONTAINERS,
    IMAGES,
    wide(
        "Selector",
        "Selector is a label query over pods that should match the Replicas count. If Selector is empty, it is defaulted to the labels present on the Pod template. Label keys and values that must match in order to be controlled by this replication controller, if empty defaulted to labels on Pod template. More info: https://kubernetes.io/docs/concepts/overview/working-with-objects/labels/#label-selectors",
    ),
];

/// Parts of all replicas that a status counts.
const PARTS: &[&str] = &["fullyLabeledReplicas", "readyReplicas", "availableReplicas"];

/// The strategy of replication controllers.
pub(super) struct ReplicationControllers;

impl Strategy for ReplicationControllers {
    fn prepare_for_create(&self, _cx: &Context, object: &mut Value) {
        set(object, &["status"], json!({"replicas": 0}));
    }

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        spec(object)
    }

    fn warnings(&self, _cx: &Context, object: &Value) -> Vec<String> {
        warnings_of(object)
    }

    fn prepare_for_update(&self, cx: &Context, object: &mut Value, old: &Value) {
        restore_parts(cx.part, object, old);
    }

    fn validate_update(&self, cx: &Context, object: &Value, _old: &Value) -> Vec<FieldError> {
        if cx.part == Part::Status {
            let mut out = Errors::new();
            counts(member(object, "status"), PARTS, &mut out);
            return out;
        }
        spec(object)
    }

    fn warnings_on_update(&self, cx: &Context, object: &Value, old: &Value) -> Vec<String> {
        if cx.part == Part::Status { Vec::new() } else { warnings_of_change(object, old) }
    }

    /// The default predates the garbage collector.
    fn dependents(&self, _cx: &Context) -> Dependents {
        Dependents::Orphaned
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn field_labels(&self) -> &'static [&'static str] {
        &["status.replicas"]
    }

    fn field_value(&self, object: &Value, _label: &str) -> String {
        count(object, "status", "replicas").to_string()
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let [desired, current, ready] = counts_of(object);
        let [names, images] = containers(object);
        let selector = labels(member(object, "spec"), "selector");
        vec![name(object), desired, current, ready, age(object, now), names, images, selector]
    }
}

fn spec(object: &Value) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec"));
    none_negative(spec, &["minReadySeconds"], &path, &mut out);
    let selector = map(spec, "selector");
    if selector.is_empty() {
        out.push(FieldError::required(&path.child("selector"), ""));
    }
    none_negative(spec, &["replicas"], &path, &mut out);
    let at = path.child("template");
    if part(spec, "template").is_none() {
        out.push(FieldError::required(&at, ""));
        return out;
    }
    let selector = selector.iter().map(|(key, value)| (key.as_str(), value.as_str().unwrap_or_default()));
    let selector = LabelSelector::from_set(selector);
    template(member(spec, "template"), &selector, &at, "ReplicationController", &mut out);
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::validation::testing::texts;

    #[test]
    fn selector_and_template_are_needed() {
        let complete = |mut object: Value| {
            defaults::apply(object.as_object_mut().unwrap());
            object
        };
        assert_eq!(
            texts(&spec(&complete(json!({"spec": {}})))),
            ["spec.selector: Required value", "spec.template: Required value"]
        );
        let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
        let object = complete(json!({"spec": {"selector": {}, "template": template}}));
        assert_eq!(texts(&spec(&object)), [""; 0]);
        assert_eq!(object["spec"]["selector"], json!({"a": "b"}));
        let object = complete(json!({"spec": {"selector": {"c": "d"}, "template": template}}));
        assert_eq!(
            texts(&spec(&object)),
            [
                r#"spec.template.metadata.labels: Invalid value: {"a":"b"}: `selector` does not match template `labels`"#
            ]
        );
    }
}
