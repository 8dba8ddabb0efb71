//! Validation of a role or a binding.

use sampan_api::field::{FieldError, FieldPath};
use sampan_api::names;
use serde_json::Value;

use crate::validation::checks::{Errors, each};
use crate::validation::view::{list, member, same, text};

const GROUP: &str = "rbac.authorization.k8s.io";

/// Checks a role.
pub(super) fn role(object: &Value, namespaced: bool) -> Errors {
    let mut out = Errors::new();
    for (i, rule) in list(object, "rules").iter().enumerate() {
        rule_of(rule, namespaced, &FieldPath::new("rules").index(i), &mut out);
    }
    if !namespaced {
        let path = FieldPath::new("aggregationRule").child("clusterRoleSelectors");
        let aggregation = member(object, "aggregationRule");
        if !aggregation.is_null() && list(aggregation, "clusterRoleSelectors").is_empty() {
            let why = "at least one clusterRoleSelector required if aggregationRule is non-nil";
            out.push(FieldError::required(&path, why));
        }
        for (i, selector) in list(aggregation, "clusterRoleSelectors").iter().enumerate() {
            out.extend(sampan_api::selector::labels::validate(selector, &path.index(i)));
        }
    }
    out
}

fn rule_of(rule: &Value, namespaced: bool, path: &FieldPath, out: &mut Errors) {
    if list(rule, "verbs").is_empty() {
        out.push(FieldError::required(&path.child("verbs"), "verbs must contain at least one value"));
    }
    let urls = list(rule, "nonResourceURLs");
    if !urls.is_empty() {
        let at = path.child("nonResourceURLs");
        if namespaced {
            let why = "namespaced rules cannot apply to non-resource URLs";
            out.push(FieldError::invalid(&at, urls.to_vec(), why));
        }
        if ["apiGroups", "resources", "resourceNames"].iter().any(|name| !list(rule, name).is_empty()) {
            let why = "rules cannot apply to both regular resources and non-resource URLs";
            out.push(FieldError::invalid(&at, urls.to_vec(), why));
        }
        return;
    }
    if list(rule, "apiGroups").is_empty() {
        let why = "resource rules must supply at least one api group";
        out.push(FieldError::required(&path.child("apiGroups"), why));
    }
    if list(rule, "resources").is_empty() {
        let why = "resource rules must supply at least one resource";
        out.push(FieldError::required(&path.child("resources"), why));
    }
}

/// Checks a binding.
pub(super) fn binding(object: &Value, namespaced: bool) -> Errors {
    let mut out = Errors::new();
    let (role, path) = (member(object, "roleRef"), FieldPath::new("roleRef"));
    if !matches!(text(role, "apiGroup"), GROUP | "") {
        out.push(FieldError::not_supported(&path.child("apiGroup"), text(role, "apiGroup"), &[GROUP]));
    }
    let kinds: &[&str] = if namespaced { &["Role", "ClusterRole"] } else { &["ClusterRole"] };
    let kind = text(role, "kind");
    if !kind.is_empty() && !kinds.contains(&kind) {
        out.push(FieldError::not_supported(&path.child("kind"), kind, kinds));
    }
    if !text(role, "name").is_empty() {
        each(&path.child("name"), text(role, "name"), names::is_path_segment(text(role, "name")), &mut out);
    }
    for (i, subject) in list(object, "subjects").iter().enumerate() {
        subject_of(subject, namespaced, &FieldPath::new("subjects").index(i), &mut out);
    }
    out
}

fn subject_of(subject: &Value, namespaced: bool, path: &FieldPath, out: &mut Errors) {
    let (name, group) = (text(subject, "name"), text(subject, "apiGroup"));
    if name.is_empty() {
        out.push(FieldError::required(&path.child("name"), ""));
    }
    match text(subject, "kind") {
        "ServiceAccount" => {
            if !name.is_empty() {
                each(&path.child("name"), name, names::is_dns1123_subdomain(name), out);
            }
            if !group.is_empty() {
                out.push(FieldError::not_supported(&path.child("apiGroup"), group, &[""]));
            }
            if !namespaced && text(subject, "namespace").is_empty() {
                out.push(FieldError::required(&path.child("namespace"), ""));
            }
        }
        "User" | "Group" => {
            if group != GROUP {
                out.push(FieldError::not_supported(&path.child("apiGroup"), group, &[GROUP]));
            }
        }
        kind => {
            let kinds = ["ServiceAccount", "User", "Group"];
            out.push(FieldError::not_supported(&path.child("kind"), kind, &kinds));
        }
    }
}

/// Checks a changed binding: it stays one of the same role.
pub(super) fn binding_update(object: &Value, old: &Value, namespaced: bool) -> Errors {
    let mut out = binding(object, namespaced);
    let (new, old) = (member(object, "roleRef"), member(old, "roleRef"));
    if !same(new, old) {
        out.push(FieldError::invalid(&FieldPath::new("roleRef"), new.clone(), "cannot change roleRef"));
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validation::testing::texts;

    #[test]
    fn a_rule_says_what_it_is_about() {
        for (rule, expected) in [
            (json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}), vec![]),
            (
                json!({"apiGroups": [""], "resources": ["pods"]}),
                vec!["rules[0].verbs: Required value: verbs must contain at least one value"],
            ),
            (
                json!({"verbs": ["get"]}),
                vec![
                    "rules[0].apiGroups: Required value: resource rules must supply at least one api group",
                    "rules[0].resources: Required value: resource rules must supply at least one resource",
                ],
            ),
            (
                json!({"verbs": ["get"], "nonResourceURLs": ["/metrics"]}),
                vec![
                    "rules[0].nonResourceURLs: Invalid value: [\"/metrics\"]: namespaced rules cannot apply to non-resource URLs",
                ],
            ),
        ] {
            assert_eq!(texts(&role(&json!({"rules": [rule]}), true)), expected, "{rule}");
        }
    }

    #[test]
    fn a_binding_is_of_a_role_to_subjects_and_stays_so() {
        let of = |role: &str, subject: Value| json!({"roleRef": {"apiGroup": GROUP, "kind": role, "name": "r"}, "subjects": [subject]});
        let jane = json!({"kind": "User", "name": "jane", "apiGroup": GROUP});
        assert_eq!(texts(&binding(&of("Role", jane.clone()), true)), [""; 0]);
        assert_eq!(texts(&binding(&of("Role", jane.clone()), false)).len(), 1);
        assert_eq!(
            texts(&binding(&of("ClusterRole", json!({"kind": "ServiceAccount", "name": "a"})), false)),
            ["subjects[0].namespace: Required value"]
        );
        let changed = binding_update(&of("ClusterRole", jane.clone()), &of("Role", jane), true);
        assert!(texts(&changed)[0].ends_with("cannot change roleRef"), "{changed:?}");
    }
}
