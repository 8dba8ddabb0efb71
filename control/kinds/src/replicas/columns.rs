//! Columns about the containers of a template, and selectors as strings.

use sampan_api::selector::labels::LabelSelector;
use serde_json::Value;

use crate::strategy::Column;
use crate::strategy::columns::{or, wide};
use crate::validation::view::{int, list, map, member, text, walk};

/// Names of the containers.
pub(crate) const CONTAINERS: Column = wide("Containers", "Names of each container in the template.");

/// Their images.
pub(crate) const IMAGES: Column = wide("Images", "Images referenced by each container in the template.");

/// The cells of both.
pub(crate) fn containers(object: &Value) -> [Value; 2] {
    containers_of(walk(object, &["spec", "template", "spec"]))
}

/// The cells of both, of a pod's spec.
pub(crate) fn containers_of(spec: &Value) -> [Value; 2] {
    let containers = list(spec, "containers");
    let joined = |field: &str| containers.iter().map(|c| text(c, field)).collect::<Vec<_>>().join(",").into();
    [joined("name"), joined("image")]
}

/// A `LabelSelector` as a string.
pub(crate) fn selector(selector: &Value) -> Value {
    match LabelSelector::from_json(Some(selector)) {
        Ok(selector) => or(&selector.to_string(), "<none>"),
        Err(_) => "<error>".into(),
    }
}

/// A map of labels as a string.
pub(crate) fn labels(object: &Value, name: &str) -> Value {
    let pairs = map(object, name).iter();
    let pairs: Vec<String> =
        pairs.map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default())).collect();
    or(&pairs.join(","), "<none>")
}

/// A count of the spec or the status; none is 0.
pub(crate) fn count(object: &Value, part: &str, name: &str) -> i64 {
    int(member(object, part), name).unwrap_or_default()
}

/// How many pods there should be, are, and are ready.
pub(crate) const COUNTS: [Column; 3] = [
    number(
        "Desired",
        "Replicas is the number of desired pods. This is a pointer to distinguish between explicit zero and unspecified. Defaults to 1.",
    ),
    number("Current", "Replicas is the most recently observed number of non-terminating pods."),
    number("Ready", "The number of non-terminating pods targeted by this object with a Ready Condition."),
];

/// The cells of these.
pub(crate) fn counts_of(object: &Value) -> [Value; 3] {
    [
        count(object, "spec", "replicas").into(),
        count(object, "status", "replicas").into(),
        count(object, "status", "readyReplicas").into(),
    ]
}

/// A column of numbers.
pub(crate) const fn number(name: &'static str, description: &'static str) -> Column {
    Column { name, kind: "integer", format: "", description, priority: 0 }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn selectors_read_as_they_are_typed() {
        for (given, expected) in [
            (json!({"matchLabels": {"b": "2", "a": "1"}}), "a=1,b=2"),
            (
                json!({"matchExpressions": [{"key": "a", "operator": "In", "values": ["y", "x"]}]}),
                "a in (x,y)",
            ),
            (json!({}), "<none>"),
        ] {
            assert_eq!(selector(&given), expected, "{given}");
        }
        assert_eq!(labels(&json!({"selector": {"a": "1", "b": "2"}}), "selector"), "a=1,b=2");
        assert_eq!(labels(&json!({}), "selector"), "<none>");
    }
}
