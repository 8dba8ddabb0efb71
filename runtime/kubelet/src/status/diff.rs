//! The strategic merge patch that brings a pod's status in the API to the wanted one. Pure.

use std::sync::Arc;

use k8s_openapi::api::core::v1::PodStatus;
use serde_json::{Map, Value, json};

/// The fields of a status that the kubelet sets. All others are left alone.
const OWNED: [&str; 14] = [
    "conditions",
    "containerStatuses",
    "ephemeralContainerStatuses",
    "hostIP",
    "hostIPs",
    "initContainerStatuses",
    "message",
    "observedGeneration",
    "phase",
    "podIP",
    "podIPs",
    "qosClass",
    "reason",
    "startTime",
];

/// A status as a JSON string, or none. It is kept for each pod, and a tree of values would take ten times the memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatusJson(Arc<str>);

impl StatusJson {
    /// Serialises a status.
    pub fn of(status: &PodStatus) -> Self {
        Self(serde_json::to_string(status).unwrap_or_default().into())
    }

    /// Whether it has no fields.
    pub fn is_empty(&self) -> bool {
        matches!(&*self.0, "" | "{}")
    }

    /// Its fields.
    pub fn parse(&self) -> Map<String, Value> {
        serde_json::from_str(&self.0).unwrap_or_default()
    }
}

/// The patch from `current` to `desired`; `None`: they are the same.
pub fn patch(current: &Map<String, Value>, desired: &Map<String, Value>, uid: &str) -> Option<Value> {
    let mut changes = Map::new();
    for field in OWNED {
        let (before, after) = (current.get(field), desired.get(field));
        let change = match field {
            "conditions" => conditions(before, after),
            "podIPs" | "hostIPs" => addresses(before, after),
            _ if before == after => None,
            _ => Some(after.cloned().unwrap_or(Value::Null)),
        };
        if let Some(change) = change {
            changes.insert(field.to_owned(), change);
        }
    }
    (!changes.is_empty()).then(|| json!({ "metadata": { "uid": uid }, "status": changes }))
}

/// The kubelet's conditions that a pod has only for a time.
const TRANSIENT: [&str; 7] = [
    "PodResizePending",
    "PodResizeInProgress",
    sampan_api::next_images::CONDITION,
    sampan_api::problems::PROBLEM,
    sampan_api::problems::INVALID_SETTINGS,
    sampan_api::problems::WAITING_FOR_PEER,
    sampan_api::problems::CALLS_FAILING,
];

/// The conditions that differ: the server merges them by type, so that other components' conditions stay.
fn conditions(before: Option<&Value>, after: Option<&Value>) -> Option<Value> {
    let known = before.and_then(Value::as_array);
    let find = |type_: &Value| known.into_iter().flatten().find(|known| known.get("type") == Some(type_));
    let desired = after.and_then(Value::as_array);
    let has_passed = |type_: &&str| {
        let of = |condition: &Value| condition.get("type").and_then(Value::as_str) == Some(*type_);
        known.into_iter().flatten().any(of) && !desired.into_iter().flatten().any(of)
    };
    let passed = TRANSIENT.iter().copied().filter(has_passed);
    let changed: Vec<Value> = desired
        .into_iter()
        .flatten()
        .filter(|condition| condition.get("type").and_then(find) != Some(condition))
        .map(|condition| {
            let before = condition.get("type").and_then(find);
            without_leftovers(condition, before)
        })
        .chain(passed.map(|type_| json!({ "$patch": "delete", "type": type_ })))
        .collect();
    (!changed.is_empty()).then_some(Value::Array(changed))
}

/// A condition that also removes fields which it no longer has.
fn without_leftovers(condition: &Value, before: Option<&Value>) -> Value {
    let mut condition = condition.clone();
    if let (Some(now), Some(before)) = (condition.as_object_mut(), before.and_then(Value::as_object)) {
        for field in before.keys() {
            if !now.contains_key(field) {
                now.insert(field.clone(), Value::Null);
            }
        }
    }
    condition
}

/// Lists of addresses are merged by address, so an old address must be removed explicitly.
fn addresses(before: Option<&Value>, after: Option<&Value>) -> Option<Value> {
    if before == after {
        return None;
    }
    let Some(Value::Array(after)) = after else { return Some(Value::Null) };
    let mut list = after.clone();
    if before.and_then(Value::as_array).is_some_and(|before| !before.is_empty()) {
        list.insert(0, json!({ "$patch": "replace" }));
    }
    Some(Value::Array(list))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(value: Value) -> Map<String, Value> {
        value.as_object().unwrap().clone()
    }

    fn changes(current: Value, desired: Value) -> Option<Value> {
        patch(&object(current), &object(desired), "u").map(|patch| patch["status"].clone())
    }

    #[test]
    fn nothing_is_sent_when_nothing_differs() {
        let status = json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] });
        assert_eq!(changes(status.clone(), status), None);
        let theirs =
            json!({ "phase": "Running", "conditions": [{ "type": "x/y", "status": "True" }], "resize": "z" });
        assert_eq!(
            changes(theirs, json!({ "phase": "Running" })),
            None,
            "fields and conditions of others stay"
        );
    }

    #[test]
    fn only_what_differs_is_sent() {
        let current = json!({ "phase": "Pending", "qosClass": "BestEffort", "reason": "X", "conditions": [
            { "type": "Ready", "status": "False", "reason": "R" }, { "type": "PodScheduled", "status": "True" }
        ] });
        let desired = json!({ "phase": "Running", "qosClass": "BestEffort", "conditions": [
            { "type": "Ready", "status": "True" }, { "type": "PodScheduled", "status": "True" }
        ] });
        assert_eq!(
            changes(current, desired),
            Some(json!({
                "phase": "Running", "reason": null,
                "conditions": [{ "type": "Ready", "status": "True", "reason": null }]
            }))
        );
    }

    #[test]
    fn a_condition_that_no_longer_holds_is_removed() {
        let current = json!({ "conditions": [{ "type": "PodResizePending" }, { "type": "x/y" }] });
        let desired = json!({ "conditions": [] });
        let taken = json!({ "conditions": [{ "$patch": "delete", "type": "PodResizePending" }] });
        assert_eq!(changes(current, desired), Some(taken));
    }

    #[test]
    fn a_changed_address_replaces_the_old_one() {
        let ips = |ip: &str| json!({ "podIPs": [{ "ip": ip }] });
        assert_eq!(changes(json!({}), ips("a")), Some(json!({ "podIPs": [{ "ip": "a" }] })));
        assert_eq!(
            changes(ips("a"), ips("b")),
            Some(json!({ "podIPs": [{ "$patch": "replace" }, { "ip": "b" }] }))
        );
    }

    #[test]
    fn the_patch_contains_the_uid_of_its_pod() {
        let patch = patch(&object(json!({})), &object(json!({ "phase": "Running" })), "u").unwrap();
        assert_eq!(patch["metadata"]["uid"], "u");
    }
}
