//! Validation of admission policies and their bindings.

use std::collections::BTreeSet;

use sampan_api::field::{FieldError, FieldPath};
use sampan_api::meta::ObjectMeta;
use sampan_api::names;
use sampan_api::scheme::split_api_version;
use sampan_api::selector::labels;
use sampan_cel::Program;
use serde_json::Value;

use crate::validation::admission::{conditions, expression, rule};
use crate::validation::checks::{Errors, each, one_of, qualified_name, required_one_of, subdomain};
use crate::validation::conditions as status_conditions;
use crate::validation::view::{list, member, opt_text, part, text, texts};

const REASONS: &[&str] = &["Forbidden", "Invalid", "RequestEntityTooLarge", "Unauthorized"];
const MAX_NOTES: usize = 20;
const MAX_NOTE: usize = 5 * 1024;

/// The variables that a policy's expressions can use.
struct Scope<'a> {
    known: Vec<&'a str>,
    /// The names in the policy's own `variables` that are declared so far.
    variables: Vec<&'a str>,
}

impl<'a> Scope<'a> {
    fn new(spec: &Value) -> Self {
        let mut known = vec!["object", "oldObject", "request", "namespaceObject", "authorizer"];
        known.extend(part(spec, "paramKind").map(|_| "params"));
        Self { known, variables: Vec::new() }
    }

    /// Compiles an expression, and reports an error if it uses an unknown variable.
    fn check(&self, given: &str, path: &FieldPath, out: &mut Errors) -> Option<Program> {
        let known: Vec<&str> = self.known.iter().copied().chain(["variables"]).collect();
        let program = expression(given, &known, path, out)?;
        let used = program.members_of("variables");
        if let Some(unknown) = used.iter().find(|name| !self.variables.contains(&name.as_str())) {
            let why = format!("compilation failed: undefined field '{unknown}'");
            out.push(FieldError::invalid(path, given, why));
        }
        Some(program)
    }
}

/// Validates a `ValidatingAdmissionPolicy` and returns the errors.
pub(super) fn validating(object: &Value) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec"));
    let scope = common(spec, &path, &mut out);
    let (validations, notes) = (list(spec, "validations"), list(spec, "auditAnnotations"));
    if validations.is_empty() && notes.is_empty() {
        for field in ["validations", "auditAnnotations"] {
            let why = "validations or auditAnnotations must contain at least one item";
            out.push(FieldError::required(&path.child(field), why));
        }
    }
    for (i, validation) in validations.iter().enumerate() {
        check_validation(validation, &scope, &path.child("validations").index(i), &mut out);
    }
    let path = path.child("auditAnnotations");
    if notes.len() > MAX_NOTES {
        let why = format!("must not have more than {MAX_NOTES} auditAnnotations");
        out.push(FieldError::invalid(&path, notes.to_vec(), why));
    }
    let mut keys = BTreeSet::new();
    for (i, note) in notes.iter().enumerate() {
        let (key, path) = (text(note, "key"), path.index(i));
        qualified_name(&format!("{}/{key}", ObjectMeta::of(object).name()), &path.child("key"), &mut out);
        if !keys.insert(key) {
            out.push(FieldError::duplicate(&path.child("key"), key));
        }
        let (given, path) = (text(note, "valueExpression"), path.child("valueExpression"));
        if given.trim().is_empty() {
            out.push(FieldError::required(&path, "valueExpression is not specified"));
        } else if given.len() > MAX_NOTE {
            out.push(FieldError::required(&path, format!("must not exceed {MAX_NOTE} bytes in length")));
        } else {
            scope.check(given, &path, &mut out);
        }
    }
    out
}

fn check_validation(validation: &Value, scope: &Scope<'_>, path: &FieldPath, out: &mut Errors) {
    match text(validation, "expression") {
        given if given.trim().is_empty() => {
            out.push(FieldError::required(&path.child("expression"), "expression is not specified"));
        }
        given => drop(scope.check(given, &path.child("expression"), out)),
    }
    if let Some(given) = opt_text(validation, "messageExpression").filter(|given| !given.is_empty()) {
        let path = path.child("messageExpression");
        if given.trim().is_empty() {
            out.push(FieldError::invalid(&path, given, "must be non-empty if specified"));
        } else {
            scope.check(given, &path, out);
        }
    }
    let message = text(validation, "message");
    if !message.is_empty() && message.trim().is_empty() {
        out.push(FieldError::invalid(
            &path.child("message"),
            message,
            "message must be non-empty if specified",
        ));
    } else if message.trim().contains(['\n', '\r']) {
        out.push(FieldError::invalid(
            &path.child("message"),
            message,
            "message must not contain line breaks",
        ));
    }
    if let Some(reason) = opt_text(validation, "reason") {
        one_of(reason, REASONS, &path.child("reason"), out);
    }
}

/// Validates a `MutatingAdmissionPolicy` and returns the errors.
pub(super) fn mutating(object: &Value) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec"));
    let scope = common(spec, &path, &mut out);
    required_one_of(
        text(spec, "reinvocationPolicy"),
        &["IfNeeded", "Never"],
        &path.child("reinvocationPolicy"),
        &mut out,
    );
    let path = path.child("mutations");
    if list(spec, "mutations").is_empty() {
        out.push(FieldError::required(&path, "mutations must contain at least one item"));
    }
    for (i, mutation) in list(spec, "mutations").iter().enumerate() {
        check_mutation(mutation, &scope, &path.index(i), &mut out);
    }
    out
}

fn check_mutation(mutation: &Value, scope: &Scope<'_>, path: &FieldPath, out: &mut Errors) {
    let kind = text(mutation, "patchType");
    required_one_of(kind, &["ApplyConfiguration", "JSONPatch"], &path.child("patchType"), out);
    for (field, of) in [("applyConfiguration", "ApplyConfiguration"), ("jsonPatch", "JSONPatch")] {
        let at = path.child(field);
        match part(mutation, field) {
            None if kind == of => {
                out.push(FieldError::required(&at, format!("must be specified when patchType is {of}")));
            }
            Some(_) if kind != of => {
                out.push(FieldError::invalid(&at, field, format!("may only be used when patchType is {of}")));
            }
            Some(given) if text(given, "expression").trim().is_empty() => {
                out.push(FieldError::required(&at.child("expression"), "expression is not specified"));
            }
            Some(given) => {
                let (given, at) = (text(given, "expression"), at.child("expression"));
                let made = scope
                    .check(given, &at, out)
                    .and_then(|program| program.constructed_type().map(str::to_owned));
                if let Some(made) = made.filter(|made| kind == "JSONPatch" || made != "Object") {
                    let wanted = if kind == "JSONPatch" { "list(JSONPatch)" } else { "Object" };
                    let why = format!("must evaluate to {wanted} but got {made}");
                    out.push(FieldError::invalid(&at, given, why));
                }
            }
            None => {}
        }
    }
}

/// Validates the fields that both kinds of policies have.
fn common<'a>(spec: &'a Value, path: &FieldPath, out: &mut Errors) -> Scope<'a> {
    required_one_of(text(spec, "failurePolicy"), &["Fail", "Ignore"], &path.child("failurePolicy"), out);
    if let Some(kind) = part(spec, "paramKind") {
        check_kind(kind, &path.child("paramKind"), out);
    }
    let constraints = path.child("matchConstraints");
    match part(spec, "matchConstraints") {
        None => out.push(FieldError::required(&constraints, "")),
        Some(criteria) => {
            check_criteria(criteria, &constraints, out);
            if list(criteria, "resourceRules").is_empty() {
                out.push(FieldError::required(&constraints.child("resourceRules"), ""));
            }
        }
    }
    let mut scope = Scope::new(spec);
    conditions(spec, &scope.known, path, out);
    for (i, variable) in list(spec, "variables").iter().enumerate() {
        let (name, path) = (text(variable, "name"), path.child("variables").index(i));
        let is_name = name.starts_with(|c: char| c == '_' || c.is_ascii_alphabetic())
            && name.chars().all(|c| c == '_' || c.is_ascii_alphanumeric());
        if name.is_empty() {
            out.push(FieldError::required(&path.child("name"), "name is not specified"));
        } else if !is_name {
            out.push(FieldError::invalid(&path.child("name"), name, "name is not a valid CEL identifier"));
        } else if scope.variables.contains(&name) {
            out.push(FieldError::duplicate(&path.child("name"), name));
        }
        match text(variable, "expression") {
            given if given.trim().is_empty() => {
                out.push(FieldError::required(&path.child("expression"), "expression is not specified"));
            }
            given => drop(scope.check(given, &path.child("expression"), out)),
        }
        scope.variables.push(name);
    }
    scope
}

fn check_kind(kind: &Value, path: &FieldPath, out: &mut Errors) {
    let (version, at) = (text(kind, "apiVersion"), path.child("apiVersion"));
    if version.is_empty() {
        out.push(FieldError::required(&at, ""));
    } else {
        let (group, version) = split_api_version(version);
        if !group.is_empty() {
            subdomain(group, &at, out);
        }
        each(&at, version, names::is_dns1035_label(version), out);
    }
    let (name, at) = (text(kind, "kind"), path.child("kind"));
    if name.is_empty() {
        out.push(FieldError::required(&at, ""));
    }
    let wrong = names::is_dns1035_label(&name.to_lowercase()).join(",");
    if !name.is_empty() && !wrong.is_empty() {
        let why = format!("may have mixed case, but should otherwise match: {wrong}");
        out.push(FieldError::invalid(&at, name, why));
    }
}

fn check_criteria(criteria: &Value, path: &FieldPath, out: &mut Errors) {
    required_one_of(text(criteria, "matchPolicy"), &["Equivalent", "Exact"], &path.child("matchPolicy"), out);
    for field in ["namespaceSelector", "objectSelector"] {
        if let Some(selector) = part(criteria, field) {
            out.extend(labels::validate(selector, &path.child(field)));
        }
    }
    for field in ["resourceRules", "excludeResourceRules"] {
        for (i, named) in list(criteria, field).iter().enumerate() {
            let path = path.child(field).index(i);
            let mut seen = BTreeSet::new();
            for (i, name) in texts(named, "resourceNames").enumerate() {
                let path = path.child("resourceNames").index(i);
                each(&path, name, names::is_path_segment(name), out);
                if !seen.insert(name) {
                    out.push(FieldError::duplicate(&path, name));
                }
            }
            rule(named, &path, out);
        }
    }
}

/// Validates a binding and returns the errors. Bindings of validating policies need `validationActions`
/// (`has_actions`).
pub(super) fn binding(object: &Value, has_actions: bool) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec"));
    match text(spec, "policyName") {
        "" => out.push(FieldError::required(&path.child("policyName"), "")),
        name => subdomain(name, &path.child("policyName"), &mut out),
    }
    if let Some(params) = part(spec, "paramRef") {
        check_params(params, &path.child("paramRef"), &mut out);
    }
    if let Some(criteria) = part(spec, "matchResources") {
        check_criteria(criteria, &path.child("matchResources"), &mut out);
    }
    if has_actions {
        check_actions(spec, &path.child("validationActions"), &mut out);
    }
    out
}

fn check_params(params: &Value, path: &FieldPath, out: &mut Errors) {
    let name = text(params, "name");
    match (name.is_empty(), part(params, "selector")) {
        (true, None) => {
            out.push(FieldError::required(path, "one of name or selector must be specified"));
        }
        (false, Some(_)) => {
            for field in ["name", "selector"] {
                out.push(FieldError::forbidden(
                    &path.child(field),
                    "name and selector are mutually exclusive",
                ));
            }
        }
        (false, None) => each(&path.child("name"), name, names::is_path_segment(name), out),
        (true, Some(selector)) => out.extend(labels::validate(selector, &path.child("selector"))),
    }
    let at = path.child("parameterNotFoundAction");
    required_one_of(text(params, "parameterNotFoundAction"), &["Allow", "Deny"], &at, out);
}

fn check_actions(spec: &Value, path: &FieldPath, out: &mut Errors) {
    let mut seen = BTreeSet::new();
    for (i, action) in texts(spec, "validationActions").enumerate() {
        one_of(action, &["Audit", "Deny", "Warn"], &path.index(i), out);
        if !seen.insert(action) {
            out.push(FieldError::duplicate(&path.index(i), action));
        }
    }
    if seen.contains("Deny") && seen.contains("Warn") {
        let why = "must not contain both Deny and Warn (repeating the same validation failure information in the API response and headers serves no purpose)";
        out.push(FieldError::invalid(path, list(spec, "validationActions").to_vec(), why));
    }
    if seen.is_empty() {
        out.push(FieldError::required(path, "at least one validation action is required"));
    }
}

/// Validates the status of a policy and returns the errors.
pub(super) fn status(object: &Value) -> Errors {
    let mut out = Errors::new();
    let (status, path) = (member(object, "status"), FieldPath::new("status"));
    status_conditions::conditions(status, &path, &mut out);
    let path = path.child("typeChecking").child("expressionWarnings");
    for (i, warning) in list(member(status, "typeChecking"), "expressionWarnings").iter().enumerate() {
        for field in ["fieldRef", "warning"] {
            if text(warning, field).trim().is_empty() {
                out.push(FieldError::required(&path.index(i).child(field), ""));
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validation::testing::texts as shown;

    fn policy(change: &Value) -> Value {
        let rule = json!({"operations": ["CREATE"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"]});
        let mut spec = json!({"failurePolicy": "Fail",
            "matchConstraints": {"resourceRules": [rule], "matchPolicy": "Equivalent"},
            "variables": [{"name": "a", "expression": "object.spec"}, {"name": "b", "expression": "variables.a.b"}]});
        for (name, value) in change.as_object().unwrap() {
            spec[name] = value.clone();
        }
        json!({"metadata": {"name": "p"}, "spec": spec})
    }

    #[test]
    fn validations_speak_of_what_there_is() {
        let one = |expression: &str| json!({"validations": [{"expression": expression}]});
        for (change, expected) in [
            (one("variables.b == 1 && authorizer.requestResource.check('get').allowed()"), vec![]),
            (
                one("params.x"),
                vec![
                    "spec.validations[0].expression: Invalid value: \"params.x\": compilation failed: undeclared reference to 'params' (in container '')",
                ],
            ),
            (
                one("variables.c"),
                vec![
                    "spec.validations[0].expression: Invalid value: \"variables.c\": compilation failed: undefined field 'c'",
                ],
            ),
            (
                json!({"validations": [{"expression": "true", "reason": "Why"}]}),
                vec![
                    "spec.validations[0].reason: Unsupported value: \"Why\": supported values: \"Forbidden\", \"Invalid\", \"RequestEntityTooLarge\", \"Unauthorized\"",
                ],
            ),
            (
                json!({"validations": [{"expression": "params.x"}], "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"}}),
                vec![],
            ),
        ] {
            assert_eq!(shown(&validating(&policy(&change))), expected, "{change}");
        }
        assert_eq!(validating(&policy(&json!({}))).len(), 2);
    }

    #[test]
    fn mutations_make_objects_or_patches() {
        let one = |kind: &str, field: &str, expression: &str| {
            json!({"reinvocationPolicy": "Never",
            "mutations": [{"patchType": kind, field: {"expression": expression}}]})
        };
        for (change, expected) in [
            (one("ApplyConfiguration", "applyConfiguration", "Object{spec: Object.spec{replicas: 1}}"), 0),
            (one("ApplyConfiguration", "applyConfiguration", "JSONPatch{op: 'add'}"), 1),
            (one("JSONPatch", "jsonPatch", "[JSONPatch{op: 'remove', path: '/a'}]"), 0),
            (one("JSONPatch", "applyConfiguration", "Object{}"), 2),
            (json!({"reinvocationPolicy": "Never"}), 1),
            (json!({}), 2),
        ] {
            let found = mutating(&policy(&change));
            assert_eq!(found.len(), expected, "{change} {:?}", shown(&found));
        }
    }

    #[test]
    fn bindings_choose_parameters_by_name_or_labels() {
        for (spec, expected) in [
            (json!({"policyName": "p", "validationActions": ["Deny", "Audit"]}), 0),
            (json!({"policyName": "p", "validationActions": ["Deny", "Warn"]}), 1),
            (json!({"validationActions": []}), 2),
            (json!({"policyName": "p", "validationActions": ["Deny"], "paramRef": {"name": "a"}}), 1),
            (
                json!({"policyName": "p", "validationActions": ["Deny"],
                    "paramRef": {"name": "a", "selector": {}, "parameterNotFoundAction": "Deny"}}),
                2,
            ),
        ] {
            assert_eq!(binding(&json!({"spec": spec}), true).len(), expected, "{spec}");
        }
    }
}
