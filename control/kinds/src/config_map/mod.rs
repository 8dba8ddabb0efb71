//! ConfigMaps.

mod columns;
pub(super) mod validation;

use jiff::Timestamp;
use sampan_api::field::FieldError;
use serde_json::Value;

use crate::strategy::{Column, Context, Strategy};

/// The strategy of ConfigMaps.
pub(super) struct ConfigMaps;

impl Strategy for ConfigMaps {
    fn prepare_for_create(&self, _cx: &Context, _object: &mut Value) {}

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        validation::validate(object)
    }

    fn prepare_for_update(&self, _cx: &Context, _object: &mut Value, _old: &Value) {}

    fn validate_update(&self, _cx: &Context, object: &Value, old: &Value) -> Vec<FieldError> {
        validation::validate_update(object, old)
    }

    fn columns(&self) -> &'static [Column] {
        columns::COLUMNS
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        columns::cells(object, now)
    }
}
