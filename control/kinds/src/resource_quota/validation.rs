//! Validation of a quota.

use std::collections::BTreeSet;

use sampan_api::field::{FieldError, FieldPath};
use serde_json::Value;

use crate::validation::checks::{Errors, IMMUTABLE};
use crate::validation::resources::{is_huge_pages, quantity_value, resource_name};
use crate::validation::view::{list, map, member, text, texts};

/// What a quota may limit by a name without a domain.
const NAMES: &[&str] = &[
    "configmaps",
    "cpu",
    "ephemeral-storage",
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "memory",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
    "requests.storage",
    "resourcequotas",
    "secrets",
    "services",
    "services.loadbalancers",
    "services.nodeports",
];

/// What can be limited for pods of some scope only.
const OF_PODS: &[&str] = &[
    "cpu",
    "ephemeral-storage",
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "memory",
    "pods",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];

const SCOPES: &[&str] = &[
    "BestEffort",
    "CrossNamespacePodAffinity",
    "NotBestEffort",
    "NotTerminating",
    "PriorityClass",
    "Terminating",
    "VolumeAttributesClass",
];

/// Checks a quota.
pub(super) fn validate(object: &Value) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec"));
    for (name, amount) in map(spec, "hard") {
        let path = path.child("hard").key(name);
        let known = name.contains('/')
            || NAMES.contains(&name.as_str())
            || is_huge_pages(name.strip_prefix("requests.").unwrap_or(name));
        if resource_name(name, &path, &mut out) && !known {
            out.push(FieldError::invalid(&path, name.as_str(), "must be a standard resource for quota"));
        }
        quantity_value(name, amount, &path, &mut out);
    }
    scopes(spec, &path.child("scopes"), &mut out);
    let path = path.child("scopeSelector.matchExpressions");
    for selector in list(member(spec, "scopeSelector"), "matchExpressions") {
        scope_selector(spec, selector, &path, &mut out);
    }
    out
}

/// Checks a changed quota: its scopes stay.
pub(super) fn validate_update(object: &Value, old: &Value) -> Errors {
    let mut out = validate(object);
    let scopes = |object| texts(member(object, "spec"), "scopes").collect::<BTreeSet<_>>();
    if scopes(object) != scopes(old) {
        let value = member(member(object, "spec"), "scopes").clone();
        out.push(FieldError::invalid(&FieldPath::new("spec.scopes"), value, IMMUTABLE));
    }
    out
}

fn scopes(spec: &Value, path: &FieldPath, out: &mut Errors) {
    let all: BTreeSet<&str> = texts(spec, "scopes").collect();
    let mut refuse = |why: &str| out.push(FieldError::invalid(path, member(spec, "scopes").clone(), why));
    for scope in &all {
        if !SCOPES.contains(scope) {
            refuse("unsupported scope");
        }
        if !fits(scope, spec) {
            refuse("unsupported scope applied to resource");
        }
    }
    for pair in [["BestEffort", "NotBestEffort"], ["Terminating", "NotTerminating"]] {
        if pair.iter().all(|scope| all.contains(scope)) {
            refuse("conflicting scopes");
        }
    }
}

/// Whether everything that a quota limits is of pods, as scopes are; pods without requests can only be
/// counted.
fn fits(scope: &str, spec: &Value) -> bool {
    let limited = map(spec, "hard").keys().map(String::as_str).filter(|name| NAMES.contains(name));
    let mut limited = limited.filter(|_| SCOPES.contains(&scope) && scope != "VolumeAttributesClass");
    if scope == "BestEffort" {
        limited.all(|name| name == "pods")
    } else {
        limited.all(|name| OF_PODS.contains(&name))
    }
}

fn scope_selector(spec: &Value, selector: &Value, path: &FieldPath, out: &mut Errors) {
    let (scope, operator) = (text(selector, "scopeName"), text(selector, "operator"));
    if !SCOPES.contains(&scope) {
        out.push(FieldError::invalid(&path.child("scopeName"), scope, "unsupported scope"));
    }
    if !fits(scope, spec) {
        let why = "unsupported scope applied to resource";
        out.push(FieldError::invalid(path, member(spec, "scopeSelector").clone(), why));
    }
    if !matches!(scope, "PriorityClass" | "VolumeAttributesClass") && operator != "Exists" {
        let why = "must be 'Exist' when scope is any of ResourceQuotaScopeTerminating, \
                   ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, \
                   ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity";
        out.push(FieldError::invalid(&path.child("operator"), operator, why));
    }
    let values = list(selector, "values");
    let (at, path) = (path.child("operator"), path.child("values"));
    match operator {
        "In" | "NotIn" if values.is_empty() => {
            let why = "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector";
            out.push(FieldError::required(&path, why));
        }
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            let why = "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector";
            out.push(FieldError::invalid(&path, values.to_vec(), why));
        }
        "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
        _ => out.push(FieldError::invalid(&at, operator, "not a valid selector operator")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validation::testing::texts;

    #[test]
    fn names_and_scopes_are_checked() {
        for (spec, expected) in [
            (json!({"hard": {"pods": "5", "requests.cpu": "1", "count/deployments.apps": "2"}}), vec![]),
            (
                json!({"hard": {"storage": "1"}}),
                vec!["spec.hard[storage]: Invalid value: \"storage\": must be a standard resource for quota"],
            ),
            (
                json!({"hard": {"pods": "500m"}}),
                vec!["spec.hard[pods]: Invalid value: \"500m\": must be an integer"],
            ),
            (
                json!({"hard": {"secrets": "1"}, "scopes": ["Terminating"]}),
                vec!["spec.scopes: Invalid value: [\"Terminating\"]: unsupported scope applied to resource"],
            ),
            (
                json!({"hard": {"pods": "1"}, "scopes": ["Terminating", "NotTerminating"]}),
                vec!["spec.scopes: Invalid value: [\"Terminating\",\"NotTerminating\"]: conflicting scopes"],
            ),
            (
                json!({"scopeSelector": {"matchExpressions": [{"scopeName": "PriorityClass", "operator": "In"}]}}),
                vec![
                    "spec.scopeSelector.matchExpressions.values: Required value: must be at least one value when `operator` is 'In' or 'NotIn' for scope selector",
                ],
            ),
        ] {
            assert_eq!(texts(&validate(&json!({"spec": spec}))), expected, "{spec}");
        }
        let old = json!({"spec": {"scopes": ["Terminating"]}});
        assert_eq!(texts(&validate_update(&json!({"spec": {}}), &old)).len(), 1);
    }
}
