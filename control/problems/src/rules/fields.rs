//! Reads the fields that several rules need, and begins their problems.

use jiff::{SignedDuration, Timestamp};
pub(crate) use sampan_readiness::fields::{condition, condition_with, explain, is, items, text};
use serde_json::Value;

use crate::{ObjectName, Problem, Severity};

pub(crate) fn time(object: &Value, pointer: &str) -> Option<Timestamp> {
    text(object, pointer).parse().ok()
}

pub(crate) fn after(time: Timestamp, duration: SignedDuration) -> Timestamp {
    time.checked_add(duration).unwrap_or(Timestamp::MAX)
}

/// When a condition got its status.
pub(crate) fn transition(condition: &Value) -> Option<Timestamp> {
    time(condition, "/lastTransitionTime")
}

pub(crate) fn annotation<'a>(object: &'a Value, name: &str) -> Option<&'a str> {
    object.pointer("/metadata/annotations")?.get(name)?.as_str()
}

pub(crate) fn site_of(object: &Value) -> Option<&str> {
    let site = object.pointer("/metadata/labels")?.get(sampan_api::sites::LABEL)?.as_str();
    site.filter(|site| !site.is_empty())
}

/// The kind and the name of an object's controller.
pub(crate) fn controller(object: &Value) -> Option<(&str, &str)> {
    let mut owners = items(object, "/metadata/ownerReferences").iter();
    let owner = owners.find(|owner| owner.get("controller") == Some(&Value::Bool(true)))?;
    Some((text(owner, "/kind"), text(owner, "/name")))
}

pub(crate) fn name_of(object: &Value) -> ObjectName {
    ObjectName {
        api_version: text(object, "/apiVersion").to_owned(),
        kind: text(object, "/kind").to_owned(),
        namespace: text(object, "/metadata/namespace").to_owned(),
        name: text(object, "/metadata/name").to_owned(),
    }
}

/// A problem without a time and a place.
pub(crate) fn problem(
    object: ObjectName,
    severity: Severity,
    reason: &str,
    message: String,
    cure: String,
) -> Problem {
    Problem { severity, reason: reason.to_owned(), object, message, cure, ..Problem::default() }
}
