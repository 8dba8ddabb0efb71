//! Replica sets.

pub(super) mod defaults;

use jiff::Timestamp;
use sampan_api::field::{FieldError, FieldPath};
use serde_json::{Value, json};

use super::old::Version;
use super::replicas::columns::{CONTAINERS, COUNTS, IMAGES, containers, counts_of, selector};
use super::replicas::validation::{counts, none_negative, selected_template};
use super::replicas::{restore_parts, warnings_of, warnings_of_change};
use crate::strategy::columns::{AGE, NAME, age, name, wide};
use crate::strategy::{Column, Context, Dependents, Part, Strategy};
use crate::validation::checks::{Errors, immutable};
use crate::validation::view::{member, set, walk};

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
        "Selector is a label query over pods that should match the replica count. Label keys and values that must match in order to be controlled by this replica set. It must match the pod template's labels. More info: https://kubernetes.io/docs/concepts/overview/working-with-objects/labels/#label-selectors",
    ),
];

/// Parts of all replicas that a status counts.
const PARTS: &[&str] = &["fullyLabeledReplicas", "readyReplicas", "availableReplicas"];

/// The strategy of replica sets.
pub(super) struct ReplicaSets;

impl Strategy for ReplicaSets {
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

    fn validate_update(&self, cx: &Context, object: &Value, old: &Value) -> Vec<FieldError> {
        if cx.part == Part::Status {
            let mut out = Errors::new();
            counts(member(object, "status"), PARTS, &mut out);
            return out;
        }
        let mut out = spec(object);
        if !Version::of(&cx.requested).may_change_selector() {
            let selector = |object| walk(object, &["spec", "selector"]);
            immutable(selector(object), selector(old), &FieldPath::new("spec.selector"), &mut out);
        }
        out
    }

    fn warnings_on_update(&self, cx: &Context, object: &Value, old: &Value) -> Vec<String> {
        if cx.part == Part::Status { Vec::new() } else { warnings_of_change(object, old) }
    }

    fn dependents(&self, cx: &Context) -> Dependents {
        Version::of(&cx.requested).dependents()
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn field_labels(&self) -> &'static [&'static str] {
        &["status.replicas"]
    }

    fn field_value(&self, object: &Value, _label: &str) -> String {
        super::replicas::columns::count(object, "status", "replicas").to_string()
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let [desired, current, ready] = counts_of(object);
        let [names, images] = containers(object);
        let selector = selector(walk(object, &["spec", "selector"]));
        vec![name(object), desired, current, ready, age(object, now), names, images, selector]
    }
}

fn spec(object: &Value) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec"));
    none_negative(spec, &["replicas", "minReadySeconds"], &path, &mut out);
    selected_template(spec, &path, ["deployment", "ReplicaSet"], &mut out);
    out
}
