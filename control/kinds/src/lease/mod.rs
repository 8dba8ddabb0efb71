//! Leases. An unconditional update would defeat their purpose, so updates must name the resource version.

mod columns;
mod validation;

use jiff::Timestamp;
use sampan_api::field::FieldError;
use serde_json::Value;

use crate::strategy::{Column, Context, Strategy};

/// The strategy of leases.
pub(super) struct Leases;

impl Strategy for Leases {
    fn prepare_for_create(&self, _cx: &Context, _object: &mut Value) {}

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        validation::validate(object)
    }

    fn prepare_for_update(&self, _cx: &Context, _object: &mut Value, _old: &Value) {}

    fn validate_update(&self, _cx: &Context, object: &Value, _old: &Value) -> Vec<FieldError> {
        validation::validate(object)
    }

    fn allow_create_on_update(&self) -> bool {
        true
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn columns(&self) -> &'static [Column] {
        columns::COLUMNS
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        columns::cells(object, now)
    }
}
