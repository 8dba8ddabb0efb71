//! The columns that `kubectl get` shows for custom resources: the name, and the columns of their definition.

use jiff::Timestamp;
use sampan_api::custom::{Column, Custom};
use sampan_api::time;
use serde_json::{Value, json};

use crate::strategy::columns::{AGE, NAME, age, name};

/// The columns of a version.
pub fn columns(custom: &Custom) -> Vec<Value> {
    let described = |column: &Column| {
        json!({
            "name": column.name, "type": column.kind, "format": column.format,
            "description": column.description, "priority": column.priority,
        })
    };
    let first = json!({
        "name": NAME.name, "type": NAME.kind, "format": NAME.format, "description": NAME.description, "priority": 0,
    });
    let usual = json!({"name": AGE.name, "type": "date", "format": "", "description": AGE.description, "priority": 0});
    let own: Vec<Value> = custom.columns.iter().map(described).collect();
    std::iter::once(first).chain(if own.is_empty() { vec![usual] } else { own }).collect()
}

/// A cell for each column.
pub fn cells(custom: &Custom, object: &Value, now: Timestamp) -> Vec<Value> {
    let own: Vec<Value> = custom.columns.iter().map(|column| cell(column, object, now)).collect();
    std::iter::once(name(object)).chain(if own.is_empty() { vec![age(object, now)] } else { own }).collect()
}

/// A value of the column's type; null where there is none.
fn cell(column: &Column, object: &Value, now: Timestamp) -> Value {
    let Some(found) = column.path.first(object).filter(|found| !found.is_null()) else { return Value::Null };
    match (column.kind.as_str(), found) {
        ("string", Value::String(_)) | ("boolean", Value::Bool(_)) | ("number", Value::Number(_)) => {
            found.clone()
        }
        // A string column can show any value.
        ("string", other) => other.to_string().into(),
        ("integer", Value::Number(number)) => match number.as_i64() {
            Some(whole) => whole.into(),
            #[expect(clippy::cast_possible_truncation, reason = "the fraction is not shown")]
            None => number.as_f64().map(|number| number as i64).into(),
        },
        ("date", Value::String(text)) => time::age(Some(text), now).into(),
        _ => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use sampan_api::custom::Definition;

    use super::*;

    #[test]
    fn cells_have_the_type_of_their_column() {
        let column =
            |name: &str, kind: &str, path: &str| json!({"name": name, "type": kind, "jsonPath": path});
        let definition = json!({"spec": {
            "group": "cells.example.com", "names": {"plural": "widgets", "kind": "Widget"}, "scope": "Cluster",
            "versions": [{"name": "v1", "served": true, "storage": true,
                "schema": {"openAPIV3Schema": {"type": "object"}},
                "additionalPrinterColumns": [
                    column("Ready", "string", ".status.conditions[?(@.type==\"Ready\")].status"),
                    column("Hosts", "string", ".spec.hosts"),
                    column("Replicas", "integer", ".spec.replicas"),
                    column("Wrong", "integer", ".spec.hosts"),
                    column("Age", "date", ".metadata.creationTimestamp"),
                    column("None", "string", ".spec.none"),
                ]}],
        }});
        let row = Definition::read(&definition).unwrap().stored;
        let custom = row.custom.as_ref().unwrap();
        let object = json!({
            "metadata": {"name": "a", "creationTimestamp": "2025-01-01T00:00:00Z"},
            "spec": {"hosts": ["x"], "replicas": 3.0},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        });
        let now = "2025-01-01T00:05:00Z".parse().unwrap();
        assert_eq!(
            cells(custom, &object, now),
            [json!("a"), json!("True"), json!("[\"x\"]"), json!(3), json!(null), json!("5m"), json!(null)]
        );
        assert_eq!(columns(custom).len(), 7);
    }
}
