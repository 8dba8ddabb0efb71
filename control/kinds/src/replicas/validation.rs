//! Rules for templates, selectors and counts of replicas.

use sampan_api::field::{FieldError, FieldPath};
use sampan_api::names;
use sampan_api::selector::labels::LabelSelector;
use serde_json::Value;

use crate::pod::validation as pod;
use crate::validation::checks::{Errors, each, not_negative};
use crate::validation::selectors::label_selector;
use crate::validation::view::{int, list, map, member, part, text};

const MORE_THAN_ALL: &str = "cannot be greater than status.replicas";

/// Validates the `selector` of a kind, and the template that it must match. `words` are the kind's names in the errors
/// about the selector and about the template.
pub(crate) fn selected_template(spec: &Value, path: &FieldPath, words: [&str; 2], out: &mut Errors) {
    let [name, kind] = words;
    let at = path.child("selector");
    let selector = member(spec, "selector");
    match part(spec, "selector") {
        None => out.push(FieldError::required(&at, "")),
        Some(_) => {
            label_selector(selector, &at, out);
            if map(selector, "matchLabels").is_empty() && list(selector, "matchExpressions").is_empty() {
                out.push(FieldError::invalid(
                    &at,
                    selector.clone(),
                    format!("empty selector is invalid for {name}"),
                ));
            }
        }
    }
    match LabelSelector::from_json(part(spec, "selector")) {
        Ok(selector) => template(member(spec, "template"), &selector, &path.child("template"), kind, out),
        Err(_) => out.push(FieldError::invalid(&at, selector.clone(), "invalid label selector")),
    }
}

/// A template whose pods run until they are taken away, and are found by a selector.
pub(crate) fn template(
    template: &Value,
    selector: &LabelSelector,
    path: &FieldPath,
    kind: &str,
    out: &mut Errors,
) {
    let labels = map(member(template, "metadata"), "labels");
    if !selector.is_everything() && !selector.matches(labels) {
        let value = if labels.is_empty() { Value::Null } else { labels.clone().into() };
        let text = "`selector` does not match template `labels`";
        out.push(FieldError::invalid(&path.child("metadata").child("labels"), value, text));
    }
    out.extend(pod::template(template, path));
    let spec = member(template, "spec");
    let at = path.child("spec");
    let policy = text(spec, "restartPolicy");
    if policy != "Always" {
        out.push(FieldError::not_supported(&at.child("restartPolicy"), policy, &["Always"]));
    }
    if part(spec, "activeDeadlineSeconds").is_some() {
        let text = format!("activeDeadlineSeconds in {kind} is not Supported");
        out.push(FieldError::forbidden(&at.child("activeDeadlineSeconds"), text));
    }
}

/// Fields that, where they are there, are not negative.
pub(crate) fn none_negative(at: &Value, fields: &[&str], path: &FieldPath, out: &mut Errors) {
    for field in fields {
        if let Some(value) = int(at, field) {
            not_negative(value, &path.child(field), out);
        }
    }
}

/// Counts of a status: none negative, `parts` no more than all replicas, and no more available than
/// ready.
pub(crate) fn counts(status: &Value, parts: &[&str], out: &mut Errors) {
    let path = FieldPath::new("status");
    let count = |name: &str| int(status, name).unwrap_or_default();
    none_negative(status, &["observedGeneration", "replicas", "terminatingReplicas"], &path, out);
    none_negative(status, parts, &path, out);
    for part in parts.iter().filter(|part| count(part) > count("replicas")) {
        out.push(FieldError::invalid(&path.child(part), count(part), MORE_THAN_ALL));
    }
    let available = count("availableReplicas");
    if available > count("readyReplicas") {
        let text = "cannot be greater than readyReplicas";
        out.push(FieldError::invalid(&path.child("availableReplicas"), available, text));
    }
}

/// A number that is not negative, or a percentage.
pub(crate) fn number_or_percent(value: &Value, path: &FieldPath, out: &mut Errors) {
    match value {
        Value::String(text) => each(path, text, names::is_percent(text), out),
        number => not_negative(number.as_i64().unwrap_or_default(), path, out),
    }
}

/// A percentage of at most the whole.
pub(crate) fn not_above_100_percent(value: &Value, path: &FieldPath, out: &mut Errors) {
    if value.is_string() && value_of(value) > 100 {
        out.push(FieldError::invalid(path, value.clone(), "must not be greater than 100%"));
    }
}

/// The number, that of a percentage included.
pub(crate) fn value_of(value: &Value) -> i64 {
    let number = |text: &str| text.strip_suffix('%').unwrap_or(text).parse().unwrap_or_default();
    value.as_str().map_or_else(|| value.as_i64().unwrap_or_default(), number)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validation::testing::texts;

    #[test]
    fn counts_agree_with_each_other() {
        let mut out = Errors::new();
        let status =
            json!({"replicas": 1, "readyReplicas": 2, "availableReplicas": 3, "observedGeneration": -1});
        counts(&status, &["readyReplicas", "availableReplicas"], &mut out);
        assert_eq!(
            texts(&out),
            [
                "status.observedGeneration: Invalid value: -1: must be greater than or equal to 0",
                "status.readyReplicas: Invalid value: 2: cannot be greater than status.replicas",
                "status.availableReplicas: Invalid value: 3: cannot be greater than status.replicas",
                "status.availableReplicas: Invalid value: 3: cannot be greater than readyReplicas",
            ]
        );
    }
}
