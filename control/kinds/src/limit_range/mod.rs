//! Limit ranges: bounds and defaults for the resources of containers and pods in a namespace. The
//! admission plugin `limit_ranger` enforces them.

pub(super) mod defaults;
mod validation;

use jiff::Timestamp;
use sampan_api::field::FieldError;
use serde_json::Value;

use crate::strategy::columns::generic;
use crate::strategy::{Column, Context, Strategy};

/// The strategy of limit ranges.
pub(super) struct LimitRanges;

impl Strategy for LimitRanges {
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

    fn columns(&self) -> &'static [Column] {
        generic::GENERIC
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        generic::cells(object, now)
    }
}
