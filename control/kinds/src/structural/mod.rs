//! Validates the structural schemas of custom resource definitions, and custom resources against them, with Kubernetes'
//! error messages.

mod check;
mod expressions;
mod extensions;
mod rule_costs;
mod rule_types;
#[cfg(test)]
mod tests;
mod validate;

use sampan_api::field::{FieldError, FieldPath};
use serde_json::Value;

pub(crate) use check::{check, unenforced};
pub(crate) use validate::validate;

/// Validates a new or changed schema of a whole object, beyond what [`check`] finds: its extensions, and the
/// types and costs of its rules. A stored schema with such errors is still served.
pub(crate) fn check_new(schema: &Value, path: &FieldPath) -> Vec<FieldError> {
    [extensions::check, rule_types::check, rule_costs::check]
        .iter()
        .flat_map(|check| check(schema, path))
        .collect()
}
