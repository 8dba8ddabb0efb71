//! The columns that `kubectl get poddisruptionbudgets` shows.

use jiff::Timestamp;
use serde_json::Value;

use crate::strategy::Column;
use crate::strategy::columns::{AGE, NAME, age, column, name};
use crate::validation::view::{int, member, part};

/// The columns.
pub(super) const COLUMNS: &[Column] = &[
    NAME,
    column("Min Available", "The minimum number of pods that must be available."),
    column("Max Unavailable", "The maximum number of pods that may be unavailable."),
    Column {
        kind: "integer",
        ..column("Allowed Disruptions", "Calculated number of pods that may be disrupted at this time.")
    },
    AGE,
];

/// The cells of one object.
pub(super) fn cells(object: &Value, now: Timestamp) -> Vec<Value> {
    let limit = |name: &str| match part(member(object, "spec"), name) {
        Some(Value::String(share)) => share.as_str().into(),
        Some(number) => number.to_string().into(),
        None => "N/A".into(),
    };
    let allowed = int(member(object, "status"), "disruptionsAllowed").unwrap_or_default();
    vec![name(object), limit("minAvailable"), limit("maxUnavailable"), allowed.into(), age(object, now)]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_limit_that_is_not_set_is_not_applicable() {
        let object = json!({
            "metadata": {"name": "web", "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"minAvailable": 2}, "status": {"disruptionsAllowed": 1},
        });
        let cells = cells(&object, "2026-01-01T00:00:05Z".parse().unwrap());
        assert_eq!(Value::from(cells), json!(["web", "2", "N/A", 1, "5s"]));
    }
}
