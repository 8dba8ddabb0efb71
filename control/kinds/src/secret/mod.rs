//! Secrets. `stringData` is a way to write only: defaulting has put it into `data`.

mod columns;
pub(super) mod defaults;
mod validation;

use jiff::Timestamp;
use sampan_api::field::FieldError;
use serde_json::Value;

use crate::strategy::{Column, Context, Strategy};
use crate::validation::view::{restore, text};

/// The strategy of Secrets.
pub(super) struct Secrets;

impl Strategy for Secrets {
    fn prepare_for_create(&self, _cx: &Context, _object: &mut Value) {}

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        validation::validate(object)
    }

    fn prepare_for_update(&self, _cx: &Context, object: &mut Value, old: &Value) {
        if text(object, "type").is_empty() {
            restore(object, old, "type");
        }
    }

    fn validate_update(&self, _cx: &Context, object: &Value, old: &Value) -> Vec<FieldError> {
        validation::validate_update(object, old)
    }

    fn field_labels(&self) -> &'static [&'static str] {
        &["type"]
    }

    fn columns(&self) -> &'static [Column] {
        columns::COLUMNS
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        columns::cells(object, now)
    }
}
