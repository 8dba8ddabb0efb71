//! The columns that `kubectl get` shows for a namespace.

use jiff::Timestamp;
use serde_json::Value;

use crate::strategy::Column;
use crate::strategy::columns::{AGE, NAME, age, column, name};
use crate::validation::view::{member, text};

/// The columns of namespaces.
pub(super) const COLUMNS: &[Column] = &[NAME, column("Status", "The status of the namespace"), AGE];

/// The cells of a namespace.
pub(super) fn cells(object: &Value, now: Timestamp) -> Vec<Value> {
    vec![name(object), text(member(object, "status"), "phase").into(), age(object, now)]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_namespace_shows_its_phase() {
        let now = "2025-01-03T00:00:00Z".parse().unwrap();
        let object = json!({
            "metadata": {"name": "n", "creationTimestamp": "2025-01-01T00:00:00Z"},
            "status": {"phase": "Active"},
        });
        assert_eq!(cells(&object, now), [json!("n"), json!("Active"), json!("2d")]);
    }
}
