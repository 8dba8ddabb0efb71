//! Reads fields and conditions of objects. What is missing reads as empty, as it does in Go.

pub use sampan_util::json::text;
use serde_json::Value;

pub(crate) fn number(object: &Value, pointer: &str) -> i64 {
    object.pointer(pointer).and_then(Value::as_i64).unwrap_or_default()
}

pub(crate) fn is_set(object: &Value, pointer: &str) -> bool {
    object.pointer(pointer) == Some(&Value::Bool(true))
}

/// The elements of the array at a JSON pointer.
pub fn items<'a>(object: &'a Value, pointer: &str) -> &'a [Value] {
    object.pointer(pointer).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

/// The API group and the kind.
pub(crate) fn group_kind(object: &Value) -> (&str, &str) {
    (text(object, "/apiVersion").split_once('/').map_or("", |(group, _)| group), text(object, "/kind"))
}

pub(crate) fn is_deleted(object: &Value) -> bool {
    !text(object, "/metadata/deletionTimestamp").is_empty()
}

/// The condition of this type.
pub fn condition<'a>(object: &'a Value, kind: &str) -> Option<&'a Value> {
    items(object, "/status/conditions").iter().find(|condition| text(condition, "/type") == kind)
}

/// The condition of this type, if it has this status.
pub fn condition_with<'a>(object: &'a Value, kind: &str, status: &str) -> Option<&'a Value> {
    condition(object, kind).filter(|condition| text(condition, "/status") == status)
}

/// Whether the condition of this type is true.
pub fn is(object: &Value, kind: &str) -> bool {
    condition_with(object, kind, "True").is_some()
}

/// The reason and the message of a condition, a status or a container's state; `default` if it has neither.
pub fn explain(value: &Value, default: &str) -> String {
    match (text(value, "/reason"), text(value, "/message").trim()) {
        ("", "") => default.to_owned(),
        (one, "") | ("", one) => one.to_owned(),
        (reason, message) => format!("{reason}: {message}"),
    }
}
