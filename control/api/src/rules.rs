//! Rules that a field states by itself (required, minimum, enum, format, immutable ...), read from the
//! schema table, so that a new kind has them without a line of its own.
//!
//! Called by the API server's registry beside a kind's own validation, which has what the table cannot
//! express: rules between fields, and better messages. A value that an update leaves unchanged is not
//! checked again, as in Kubernetes. Metadata has its own checks, and statuses are written by
//! controllers.

use serde_json::{Map, Value};

use crate::field::{FieldError, FieldPath};
use crate::names;
use crate::schema::{Field, Kind, Message, Rules, Shape};

/// Texts that are always written and may be empty: message and field.
const MAY_BE_EMPTY: [(&str, &str); 3] =
    [("HTTPHeader", "value"), ("Sysctl", "value"), ("TokenRequest", "audience")];

/// Objects within objects, at most so deep; only types that contain themselves come near.
const MAX_DEPTH: usize = 32;

/// What is wrong with an object by the rules of its fields; `old` is what an update replaces.
pub fn check(message: &Message, object: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    check_object(message, object, old, &PathNode::ROOT, &mut errors);
    errors
}

/// The present place in the object; made into a path only for errors.
struct PathNode<'a> {
    within: Option<&'a PathNode<'a>>,
    step: Step<'a>,
    depth: usize,
}

#[derive(Clone, Copy)]
enum Step<'a> {
    Root,
    Member(&'a str),
    Element(usize),
    Key(&'a str),
}

impl PathNode<'_> {
    const ROOT: Self = Self { within: None, step: Step::Root, depth: 0 };

    fn path(&self) -> FieldPath {
        let within = self.within.map_or_else(FieldPath::root, PathNode::path);
        match self.step {
            Step::Root => within,
            Step::Member(name) => within.child(name),
            Step::Element(index) => within.index(index),
            Step::Key(key) => within.key(key),
        }
    }
}

impl<'a> PathNode<'a> {
    fn step(&'a self, step: Step<'a>) -> Self {
        Self { within: Some(self), step, depth: self.depth + 1 }
    }
}

fn check_object(
    message: &Message,
    object: &Value,
    old: Option<&Value>,
    place: &PathNode<'_>,
    errors: &mut Vec<FieldError>,
) {
    if old == Some(object) || place.depth > MAX_DEPTH {
        return;
    }
    let nothing = Map::new();
    let members = object.as_object().unwrap_or(&nothing);
    for field in message.fields {
        let aside = match field.name {
            "apiVersion" | "kind" => place.depth == 0,
            "metadata" | "status" => field.message().is_some(),
            name => MAY_BE_EMPTY.contains(&(message.short_name(), name)),
        };
        if aside {
            continue;
        }
        let old = old.and_then(|old| old.get(field.name)).filter(|value| !value.is_null());
        let value = members.get(field.name).filter(|value| !value.is_null());
        if value.is_none() && field.rules.is_none() && !field.required {
            continue;
        }
        if value.is_some() && value == old {
            continue;
        }
        check_field(field, value, old, &place.step(Step::Member(field.name)), errors);
    }
}

fn check_field(
    field: &Field,
    value: Option<&Value>,
    old: Option<&Value>,
    place: &PathNode<'_>,
    errors: &mut Vec<FieldError>,
) {
    let rules = field.rules;
    if rules.is_some_and(|rules| rules.immutable) && old.is_some() {
        let value = value.cloned().unwrap_or_default();
        errors.push(FieldError::invalid(&place.path(), value, "field is immutable"));
        return;
    }
    let Some(value) = value.filter(|value| !is_empty(field, value)) else {
        // Numbers and lists that are always written may be zero and empty, unless a rule says otherwise.
        let text = field.required && field.shape == Shape::One && field.kind == Kind::String;
        if (text && field.default.is_none()) || rules.is_some_and(|rules| rules.filled) {
            errors.push(FieldError::required(&place.path(), ""));
        } else if let Some(message) = field.message().filter(|_| field.required && field.shape == Shape::One)
        {
            // To Go an object that is always there, if only with nothing in it.
            check_object(message, &Value::Null, None, place, errors);
        }
        return;
    };
    if let Some(rules) = rules {
        check_rules(rules, value, place, errors);
    }
    let Some(message) = field.message() else { return };
    match (field.shape, value) {
        (Shape::One, value) => check_object(message, value, old, place, errors),
        (Shape::List, Value::Array(elements)) => {
            for (index, element) in elements.iter().enumerate() {
                check_object(message, element, None, &place.step(Step::Element(index)), errors);
            }
        }
        (Shape::Map, Value::Object(entries)) => {
            for (key, entry) in entries {
                let old = old.and_then(|old| old.get(key));
                check_object(message, entry, old, &place.step(Step::Key(key)), errors);
            }
        }
        _ => {}
    }
}

/// Whether a value counts as missing. An object that is there is checked, even when it is empty.
fn is_empty(field: &Field, value: &Value) -> bool {
    match value {
        Value::String(text) => text.is_empty(),
        Value::Array(elements) => elements.is_empty(),
        Value::Object(entries) => field.shape == Shape::Map && entries.is_empty(),
        _ => false,
    }
}

fn check_rules(rules: &Rules, value: &Value, place: &PathNode<'_>, errors: &mut Vec<FieldError>) {
    if let (Some(max), Some(elements)) = (rules.max_items, value.as_array())
        && elements.len() > max
    {
        errors.push(FieldError::too_many(&place.path(), elements.len(), max));
        return;
    }
    if let (Some(minimum), Some(number)) = (rules.minimum, value.as_i64())
        && number < minimum
    {
        let why = format!("must be greater than or equal to {minimum}");
        errors.push(FieldError::invalid(&place.path(), number, why));
    }
    match value {
        Value::String(text) => check_text(rules, text, place, errors),
        Value::Array(elements) => {
            for (index, text) in elements.iter().enumerate().filter_map(|(i, e)| Some((i, e.as_str()?))) {
                check_text(rules, text, &place.step(Step::Element(index)), errors);
            }
        }
        _ => {}
    }
}

fn check_text(rules: &Rules, text: &str, place: &PathNode<'_>, errors: &mut Vec<FieldError>) {
    if !rules.values.is_empty() && !rules.values.contains(&text) {
        errors.push(FieldError::not_supported(&place.path(), text, &rules.values));
    }
    if let Some(max) = rules.max_length
        && text.chars().count() > max
    {
        errors.push(FieldError::too_long(&place.path(), max));
    }
    let complaints = match rules.format {
        Some("k8s-short-name") => names::is_dns1123_label(text),
        Some("k8s-long-name") => names::is_dns1123_subdomain(text),
        Some("k8s-label-key") => names::is_qualified_name(text),
        Some("k8s-uuid") if !is_uuid(text) => {
            vec!["must be a lowercase UUID in 8-4-4-4-12 format".to_owned()]
        }
        _ => Vec::new(),
    };
    if !complaints.is_empty() {
        errors.extend(FieldError::each_invalid(&place.path(), text, complaints));
    }
}

fn is_uuid(text: &str) -> bool {
    text.len() == 36
        && text.bytes().enumerate().all(|(at, byte)| match at {
            8 | 13 | 18 | 23 => byte == b'-',
            _ => matches!(byte, b'0'..=b'9' | b'a'..=b'f'),
        })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::schema;

    fn complaints(message: &str, object: &Value, old: Option<&Value>) -> Vec<String> {
        let errors = check(schema::message(message).unwrap(), object, old);
        errors.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn kinds_are_checked_without_a_line_of_their_own() {
        let cases = [
            (
                "io.k8s.api.batch.v1.CronJob",
                json!({"spec": {"concurrencyPolicy": "Sometimes", "jobTemplate": {}}}),
                vec![
                    "spec.concurrencyPolicy: Unsupported value: \"Sometimes\": supported values: \"Allow\", \
                     \"Forbid\", \"Replace\"",
                    "spec.schedule: Required value",
                ],
            ),
            (
                "io.k8s.api.storage.v1.StorageClass",
                json!({"metadata": {"name": "a"}}),
                vec!["provisioner: Required value"],
            ),
            (
                "io.k8s.api.core.v1.ReplicationController",
                json!({"spec": {"replicas": -1, "minReadySeconds": 0}}),
                vec!["spec.replicas: Invalid value: -1: must be greater than or equal to 0"],
            ),
            (
                "io.k8s.api.networking.v1.Ingress",
                json!({"spec": {"rules": [{"http": {"paths": [{"pathType": "Exact", "backend": {"service": {}}}]}}]}}),
                vec!["spec.rules[0].http.paths[0].backend.service.name: Required value"],
            ),
            (
                "io.k8s.api.rbac.v1.RoleBinding",
                json!({"subjects": [{"kind": "User", "name": "a"}]}),
                vec!["roleRef.kind: Required value", "roleRef.name: Required value"],
            ),
            ("io.k8s.api.core.v1.ServiceAccount", json!({"imagePullSecrets": [{}]}), vec![]),
            // Only controllers write these.
            ("io.k8s.api.core.v1.Pod", json!({"status": {"conditions": [{}]}}), vec![]),
        ];
        for (message, object, expected) in cases {
            assert_eq!(complaints(message, &object, None), expected, "{message}");
        }
    }

    #[test]
    fn what_an_update_leaves_alone_is_not_judged_again() {
        let message = "io.k8s.api.storage.v1.StorageClass";
        let old = json!({"volumeBindingMode": "Odd", "provisioner": "a"});
        assert_eq!(complaints(message, &old, Some(&old)), [""; 0]);
        let mut new = old.clone();
        new["reclaimPolicy"] = json!("Delete");
        assert_eq!(complaints(message, &new, Some(&old)), [""; 0]);
        new["volumeBindingMode"] = json!("Even");
        assert_eq!(complaints(message, &new, Some(&old)).len(), 1);
    }

    #[test]
    fn texts_and_lists_are_held_to_their_limits() {
        let rules = Rules {
            max_items: Some(1),
            max_length: Some(3),
            format: Some("k8s-short-name"),
            ..Rules::default()
        };
        let mut errors = Vec::new();
        for value in [json!(["a", "b"]), json!("abcd"), json!("-a"), json!("abc")] {
            check_rules(&rules, &value, &PathNode::ROOT.step(Step::Member("f")), &mut errors);
        }
        let texts: Vec<String> = errors.iter().map(ToString::to_string).collect();
        assert_eq!(texts[0], "f: Too many: 2: must have at most 1 item");
        assert_eq!(texts[1], "f: Too long: may not be more than 3 bytes");
        assert!(
            texts[2].starts_with("f: Invalid value: \"-a\": a lowercase RFC 1123 label must"),
            "{texts:?}"
        );
        assert_eq!(texts.len(), 3);
        assert!(is_uuid("01234567-89ab-cdef-0123-456789abcdef"));
        assert!(!is_uuid("01234567-89AB-cdef-0123-456789abcdef"));
    }
}
