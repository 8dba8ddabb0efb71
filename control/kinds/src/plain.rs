//! A common strategy for kinds that differ only in their validation, table columns and a few settings.

use jiff::Timestamp;
use sampan_api::field::FieldError;
use sampan_api::names;
use serde_json::Value;

use super::parts::restore_parts;
use crate::strategy::columns::{AGE, NAME, age, name};
use crate::strategy::{Column, Context, Part, Strategy};
use crate::validation::checks::Errors;
use crate::validation::view::{remove, set};

/// Validates an object; on an update, the second argument is the old object.
pub(super) type Check = fn(&Value, Option<&Value>) -> Errors;

/// The settings of a kind with this strategy.
pub(super) struct Plain {
    pub(super) check: Check,
    pub(super) columns: &'static [Column],
    pub(super) cells: fn(&Value, Timestamp) -> Vec<Value>,
    /// Makes the status of a new object; `None` for kinds without a status.
    pub(super) status: Option<fn(&Context, &Value) -> Value>,
    /// Validates a write to `status`.
    pub(super) check_status: Check,
    /// Whether the kind has `metadata.generation`.
    pub(super) has_generation: bool,
    /// Warnings for the client that writes an object.
    pub(super) warnings: fn(&Context, &Value) -> Vec<String>,
    /// The fields that field selectors can use.
    pub(super) field_labels: &'static [&'static str],
    /// Validates the name of an object and returns the errors.
    pub(super) check_name: fn(&str) -> Vec<String>,
}

/// The default settings.
pub(super) const PLAIN: Plain = Plain {
    check: |_, _| Errors::new(),
    columns: &[NAME, AGE],
    cells: |object, now| vec![name(object), age(object, now)],
    status: None,
    check_status: |_, _| Errors::new(),
    has_generation: false,
    warnings: |_, _| Vec::new(),
    field_labels: &[],
    check_name: names::is_dns1123_subdomain,
};

impl Strategy for Plain {
    fn validate_name(&self, name: &str) -> Vec<String> {
        (self.check_name)(name)
    }

    fn prepare_for_create(&self, cx: &Context, object: &mut Value) {
        if let Some(status) = self.status {
            match status(cx, object) {
                Value::Null => drop(remove(object, "status")),
                status => set(object, &["status"], status),
            }
        }
    }

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        (self.check)(object, None)
    }

    fn warnings(&self, cx: &Context, object: &Value) -> Vec<String> {
        (self.warnings)(cx, object)
    }

    fn prepare_for_update(&self, cx: &Context, object: &mut Value, old: &Value) {
        if self.status.is_some() {
            restore_parts(cx.part, object, old);
        }
    }

    fn validate_update(&self, cx: &Context, object: &Value, old: &Value) -> Vec<FieldError> {
        let check = if cx.part == Part::Status { self.check_status } else { self.check };
        check(object, Some(old))
    }

    fn has_generation(&self) -> bool {
        self.has_generation
    }

    fn field_labels(&self) -> &'static [&'static str] {
        self.field_labels
    }

    fn columns(&self) -> &'static [Column] {
        self.columns
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        (self.cells)(object, now)
    }
}
