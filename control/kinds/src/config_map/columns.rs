//! The columns that `kubectl get` shows for a ConfigMap: how much it holds, never what.

use jiff::Timestamp;
use serde_json::Value;

use crate::strategy::Column;
use crate::strategy::columns::{AGE, NAME, age, column, name};
use crate::validation::view::map;

/// The columns of ConfigMaps.
pub(super) const COLUMNS: &[Column] = &[
    NAME,
    column(
        "Data",
        "Data contains the configuration data. Each key must consist of alphanumeric characters, '-', '_' or '.'. Values with non-UTF-8 byte sequences must use the BinaryData field. The keys stored in Data must not overlap with the keys in the BinaryData field, this is enforced during validation process.",
    ),
    AGE,
];

/// The cells of a ConfigMap.
pub(super) fn cells(object: &Value, now: Timestamp) -> Vec<Value> {
    let keys = map(object, "data").len() + map(object, "binaryData").len();
    vec![name(object), keys.into(), age(object, now)]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn keys_are_counted() {
        let now = "2025-01-03T00:00:00Z".parse().unwrap();
        let object = json!({
            "metadata": {"name": "n", "creationTimestamp": "2025-01-01T00:00:00Z"},
            "data": {"a": "", "b": ""}, "binaryData": {"c": ""},
        });
        assert_eq!(cells(&object, now), [json!("n"), json!(3), json!("2d")]);
    }
}
