//! What makes a configuration of webhooks valid.

use std::collections::BTreeSet;

use sampan_api::field::{FieldError, FieldPath};
use sampan_api::selector::labels;
use serde_json::Value;

use crate::old::Version;
use crate::validation::checks::{Errors, each, one_of, required_one_of};
use crate::validation::view::{int, list, opt_text, part, text};
use crate::validation::{admission, webhook};

/// The variables that the match conditions of webhooks may use.
const VARIABLES: &[&str] = &["object", "oldObject", "request", "authorizer"];

/// Checks the webhooks of a configuration of either kind.
pub(super) fn validate(object: &Value, version: Version) -> Errors {
    let mut out = Errors::new();
    let path = FieldPath::new("webhooks");
    let mut names = BTreeSet::new();
    for (i, webhook) in list(object, "webhooks").iter().enumerate() {
        let path = path.index(i);
        check(webhook, &path, &mut out);
        let stable = version == Version::Stable;
        let effects: &[&str] =
            if stable { &["None", "NoneOnDryRun"] } else { &["None", "NoneOnDryRun", "Some", "Unknown"] };
        required_one_of(text(webhook, "sideEffects"), effects, &path.child("sideEffects"), &mut out);
        if !names.insert(text(webhook, "name")) && stable {
            out.push(FieldError::duplicate(&path.child("name"), text(webhook, "name")));
        }
    }
    out
}

fn check(webhook: &Value, path: &FieldPath, out: &mut Errors) {
    full_name(text(webhook, "name"), &path.child("name"), out);
    for (i, rule) in list(webhook, "rules").iter().enumerate() {
        admission::rule(rule, &path.child("rules").index(i), out);
    }
    admission::conditions(webhook, VARIABLES, path, out);
    for (field, known) in [
        ("failurePolicy", &["Fail", "Ignore"]),
        ("matchPolicy", &["Equivalent", "Exact"]),
        ("reinvocationPolicy", &["IfNeeded", "Never"]),
    ] {
        if let Some(value) = opt_text(webhook, field) {
            one_of(value, known, &path.child(field), out);
        }
    }
    if let Some(seconds) = int(webhook, "timeoutSeconds")
        && !(1..=30).contains(&seconds)
    {
        let why = "the timeout value must be between 1 and 30 seconds";
        out.push(FieldError::invalid(&path.child("timeoutSeconds"), seconds, why));
    }
    for field in ["namespaceSelector", "objectSelector"] {
        if let Some(selector) = part(webhook, field) {
            out.extend(labels::validate(selector, &path.child(field)));
        }
    }
    webhook::check(webhook, "admissionReviewVersions", path, out);
}

/// A webhook's name is a domain of three labels or more.
fn full_name(name: &str, path: &FieldPath, out: &mut Errors) {
    if name.is_empty() {
        out.push(FieldError::required(path, ""));
        return;
    }
    let wrong = sampan_api::names::is_dns1123_subdomain(name);
    if !wrong.is_empty() {
        each(path, name, wrong, out);
    } else if name.split('.').count() < 3 {
        out.push(FieldError::invalid(
            path,
            name,
            "should be a domain with at least three segments separated by dots",
        ));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validation::testing::texts as shown;

    #[test]
    fn webhooks_say_whom_to_ask_about_what() {
        let rule = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]});
        let sound = json!({"webhooks": [{
            "name": "a.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"], "rules": [rule],
            "matchConditions": [{"name": "a", "expression": "request.userInfo.username != 'x'"}],
            "clientConfig": {"service": {"name": "s", "namespace": "n", "path": "/x", "port": 443}},
        }]});
        assert_eq!(shown(&validate(&sound, Version::Stable)), [""; 0]);
        let changed = |path: &str, value: Value| {
            let mut object = sound.clone();
            *object["webhooks"][0].pointer_mut(path).unwrap() = value;
            shown(&validate(&object, Version::Stable))
        };
        for (path, value, expected) in [
            (
                "/name",
                json!("a.b"),
                "webhooks[0].name: Invalid value: \"a.b\": should be a domain with at least three segments separated by dots",
            ),
            (
                "/sideEffects",
                json!("Some"),
                "webhooks[0].sideEffects: Unsupported value: \"Some\": supported values: \"None\", \"NoneOnDryRun\"",
            ),
            (
                "/admissionReviewVersions",
                json!(["v7"]),
                "webhooks[0].admissionReviewVersions: Invalid value: [\"v7\"]: must include at least one of v1, v1beta1",
            ),
            (
                "/clientConfig",
                json!({}),
                "webhooks[0].clientConfig.url: Required value: exactly one of url or service is required",
            ),
            (
                "/clientConfig",
                json!({"url": "http://h/"}),
                "webhooks[0].clientConfig.url: Invalid value: \"http://h/\": 'https' is the only allowed URL scheme; desired format: https://host[/path]",
            ),
            (
                "/rules/0/operations",
                json!(["*", "CREATE"]),
                "webhooks[0].rules[0].operations: Invalid value: [\"*\",\"CREATE\"]: if '*' is present, must not specify other values",
            ),
            (
                "/matchConditions/0/expression",
                json!("params.x"),
                "webhooks[0].matchConditions[0].expression: Invalid value: \"params.x\": compilation failed: undeclared reference to 'params' (in container '')",
            ),
            ("/rules/0/resources", json!([]), "webhooks[0].rules[0].resources: Required value"),
        ] {
            assert_eq!(changed(path, value.clone()), [expected], "{path} {value}");
        }
    }
}
