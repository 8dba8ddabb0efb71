//! Stateful sets.

pub(super) mod defaults;
mod validation;

use jiff::Timestamp;
use sampan_api::field::FieldError;
use serde_json::{Value, json};

use super::old::Version;
use super::replicas::columns::{CONTAINERS, IMAGES, containers, count};
use super::replicas::{restore_parts, warnings_of, warnings_of_change};
use crate::strategy::columns::{AGE, NAME, age, column, name};
use crate::strategy::{Column, Context, Dependents, Part, Strategy};
use crate::validation::view::set;

const COLUMNS: &[Column] =
    &[NAME, column("Ready", "Number of the pod with ready state"), AGE, CONTAINERS, IMAGES];

/// The strategy of stateful sets.
pub(super) struct StatefulSets;

impl Strategy for StatefulSets {
    fn prepare_for_create(&self, _cx: &Context, object: &mut Value) {
        set(object, &["status"], json!({"replicas": 0, "availableReplicas": 0}));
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
        validation::changes(object, old, &mut out);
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

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let ready =
            format!("{}/{}", count(object, "status", "readyReplicas"), count(object, "spec", "replicas"));
        let [names, images] = containers(object);
        vec![name(object), ready.into(), age(object, now), names, images]
    }
}
