//! The columns that `kubectl get` shows for admission policies and their bindings.

use jiff::Timestamp;
use serde_json::Value;

use crate::strategy::Column;
use crate::strategy::columns::{AGE, NAME, age, column, name};
use crate::validation::view::{list, member, opt_text, part, text};

const PARAM_KIND: Column =
    column("ParamKind", "ParamKind specifies the kind of resources used to parameterize this policy");

const fn count(name: &'static str, description: &'static str) -> Column {
    Column { kind: "integer", ..column(name, description) }
}

pub(super) const VALIDATING: &[Column] = &[
    NAME,
    count(
        "Validations",
        "Validations indicates the number of validation rules defined in this configuration",
    ),
    PARAM_KIND,
    AGE,
];

pub(super) const MUTATING: &[Column] = &[
    NAME,
    count("Mutations", "Mutation indicates the number of mutations rules defined in this configuration"),
    PARAM_KIND,
    AGE,
];

pub(super) const BINDING: &[Column] = &[
    NAME,
    column("PolicyName", "PolicyName indicates the policy definition which the policy binding binded to"),
    column("ParamRef", "ParamRef indicates the param resource which sets the configration param"),
    AGE,
];

const UNSET: &str = "<unset>";

pub(super) fn policy(object: &Value, rules: &str, now: Timestamp) -> Vec<Value> {
    let spec = member(object, "spec");
    let kind = part(spec, "paramKind").map_or_else(
        || UNSET.to_owned(),
        |kind| format!("{}/{}", text(kind, "apiVersion"), text(kind, "kind")),
    );
    vec![name(object), list(spec, rules).len().into(), kind.into(), age(object, now)]
}

pub(super) fn binding(object: &Value, now: Timestamp) -> Vec<Value> {
    let spec = member(object, "spec");
    let params = member(spec, "paramRef");
    let shown = match (opt_text(params, "name"), part(params, "selector")) {
        (Some(name), _) => format!("{}/{name}", opt_text(params, "namespace").unwrap_or("*")),
        (None, Some(selector)) => selector.to_string(),
        (None, None) => UNSET.to_owned(),
    };
    vec![name(object), text(spec, "policyName").into(), shown.into(), age(object, now)]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn bindings_show_their_parameters() {
        for (params, expected) in [
            (json!(null), "<unset>"),
            (json!({"name": "a"}), "*/a"),
            (json!({"name": "a", "namespace": "n"}), "n/a"),
            (json!({"selector": {}}), "{}"),
        ] {
            let cells = binding(&json!({"spec": {"paramRef": params}}), Timestamp::UNIX_EPOCH);
            assert_eq!(cells[2], expected);
        }
    }
}
