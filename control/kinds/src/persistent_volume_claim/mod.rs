//! Persistent volume claims: what a pod wants of storage.

mod columns;
pub(super) mod defaults;
mod validation;

use jiff::Timestamp;
use sampan_api::field::FieldError;
use serde_json::{Value, json};

use super::parts::restore_parts;
use crate::strategy::{Column, Context, Part, Strategy};
use crate::validation::view::{member, part, set};

/// The strategy of persistent volume claims.
pub(super) struct PersistentVolumeClaims;

impl Strategy for PersistentVolumeClaims {
    fn prepare_for_create(&self, _cx: &Context, object: &mut Value) {
        set(object, &["status"], json!({"phase": "Pending"}));
    }

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        validation::spec(object)
    }

    fn warnings(&self, _cx: &Context, object: &Value) -> Vec<String> {
        warnings(object)
    }

    fn prepare_for_update(&self, cx: &Context, object: &mut Value, old: &Value) {
        restore_parts(cx.part, object, old);
    }

    fn validate_update(&self, cx: &Context, object: &Value, old: &Value) -> Vec<FieldError> {
        if cx.part == Part::Status { validation::status(object) } else { validation::change(object, old) }
    }

    fn warnings_on_update(&self, cx: &Context, object: &Value, old: &Value) -> Vec<String> {
        if cx.part == Part::Status || object.get("spec") == old.get("spec") {
            Vec::new()
        } else {
            warnings(object)
        }
    }

    fn columns(&self) -> &'static [Column] {
        columns::COLUMNS
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        columns::cells(object, now)
    }
}

pub(crate) const NO_DATA_SOURCE: &str =
    "populating a volume from a data source is not supported; the claim gets an empty volume";
pub(crate) const NO_DRIVER: &str = "no driver of this cluster acts upon it";

/// Warnings about fields that are accepted and have no effect.
fn warnings(object: &Value) -> Vec<String> {
    let spec = member(object, "spec");
    let mut out = Vec::new();
    for field in ["dataSource", "dataSourceRef"] {
        if part(spec, field).is_some() {
            out.push(format!("spec.{field}: {NO_DATA_SOURCE}"));
        }
    }
    if part(spec, "volumeAttributesClassName").is_some() {
        out.push(format!("spec.volumeAttributesClassName: {NO_DRIVER}"));
    }
    out
}
