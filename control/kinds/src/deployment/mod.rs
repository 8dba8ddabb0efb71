//! Deployments.

mod columns;
pub(super) mod defaults;
mod validation;

use jiff::Timestamp;
use sampan_api::field::{FieldError, FieldPath};
use serde_json::{Value, json};

use super::old::Version;
use super::replicas::{restore_parts, warnings_of, warnings_of_change};
use crate::strategy::{Column, Context, Dependents, Part, Strategy};
use crate::validation::checks::immutable;
use crate::validation::view::{set, walk};

/// The strategy of deployments.
pub(super) struct Deployments;

impl Strategy for Deployments {
    fn prepare_for_create(&self, _cx: &Context, object: &mut Value) {
        set(object, &["status"], json!({}));
    }

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        validation::spec(object)
    }

    fn warnings(&self, _cx: &Context, object: &Value) -> Vec<String> {
        warnings_of(object)
    }

    fn prepare_for_update(&self, cx: &Context, object: &mut Value, old: &Value) {
        restore_parts(cx.part, object, old);
    }

    fn validate_update(&self, cx: &Context, object: &Value, old: &Value) -> Vec<FieldError> {
        if cx.part == Part::Status {
            return validation::status(object, old);
        }
        let mut out = validation::spec(object);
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

    /// Annotations count as well: the controller copies them to replica sets.
    fn generation_changed(&self, object: &Value, old: &Value) -> bool {
        let annotations = |object| walk(object, &["metadata", "annotations"]);
        object.get("spec") != old.get("spec") || annotations(object) != annotations(old)
    }

    fn columns(&self) -> &'static [Column] {
        columns::COLUMNS
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        columns::cells(object, now)
    }
}
