//! Quotas: how much all objects of a namespace may use together. The admission plugin `resource_quota`
//! charges them, and a controller counts anew when objects went.

mod columns;
mod validation;

use jiff::Timestamp;
use sampan_api::field::FieldError;
use serde_json::{Value, json};

use crate::parts::restore_parts;
use crate::strategy::{Column, Context, Part, Strategy};
use crate::validation::view::set;

/// The strategy of quotas.
pub(super) struct ResourceQuotas;

impl Strategy for ResourceQuotas {
    fn prepare_for_create(&self, _cx: &Context, object: &mut Value) {
        set(object, &["status"], json!({}));
    }

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        validation::validate(object)
    }

    fn prepare_for_update(&self, cx: &Context, object: &mut Value, old: &Value) {
        restore_parts(cx.part, object, old);
    }

    fn validate_update(&self, cx: &Context, object: &Value, old: &Value) -> Vec<FieldError> {
        if cx.part == Part::Status { Vec::new() } else { validation::validate_update(object, old) }
    }

    fn columns(&self) -> &'static [Column] {
        columns::COLUMNS
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        columns::cells(object, now)
    }
}
