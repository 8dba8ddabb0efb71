//! Classes of ingresses: which controller serves them.

mod validation;

use jiff::Timestamp;
use sampan_api::defaults::fill::{self, Object};
use sampan_api::field::FieldError;
use sampan_api::ingress::CONTROLLER;
use serde_json::Value;

use crate::strategy::columns::{AGE, NAME, age, column, name};
use crate::strategy::{Column, Context, Strategy};
use crate::validation::view::{member, opt_text, part, text};

const COLUMNS: &[Column] = &[
    NAME,
    column("Controller", "Controller that is responsible for handling this class"),
    column("Parameters", "A reference to a resource with additional parameters"),
    AGE,
];

/// Sets the defaults: parameters are cluster-scoped.
pub(super) fn complete(class: &mut Object) {
    let spec = class.get_mut("spec").and_then(Value::as_object_mut);
    if let Some(parameters) = spec.and_then(|spec| spec.get_mut("parameters")).and_then(Value::as_object_mut)
    {
        fill::absent(parameters, "scope", "Cluster");
    }
}

/// The strategy of ingress classes.
pub(super) struct IngressClasses;

impl Strategy for IngressClasses {
    fn prepare_for_create(&self, _cx: &Context, _object: &mut Value) {}

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        validation::spec(object)
    }

    fn warnings(&self, _cx: &Context, object: &Value) -> Vec<String> {
        let spec = member(object, "spec");
        let ignored = text(spec, "controller") == CONTROLLER && part(spec, "parameters").is_some();
        ignored
            .then(|| "spec.parameters: have no effect with this controller".to_owned())
            .into_iter()
            .collect()
    }

    fn prepare_for_update(&self, _cx: &Context, _object: &mut Value, _old: &Value) {}

    fn validate_update(&self, _cx: &Context, object: &Value, old: &Value) -> Vec<FieldError> {
        validation::change(object, old)
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let spec = member(object, "spec");
        vec![name(object), text(spec, "controller").into(), parameters(spec).into(), age(object, now)]
    }
}

fn parameters(spec: &Value) -> String {
    let Some(parameters) = part(spec, "parameters") else { return "<none>".to_owned() };
    let group = opt_text(parameters, "apiGroup").map(|group| format!(".{group}")).unwrap_or_default();
    format!("{}{group}/{}", text(parameters, "kind"), text(parameters, "name"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parameters_are_shown_by_kind_and_name() {
        for (spec, expected) in [
            (json!({}), "<none>"),
            (json!({"parameters": {"kind": "ConfigMap", "name": "a"}}), "ConfigMap/a"),
            (json!({"parameters": {"apiGroup": "b.c", "kind": "D", "name": "a"}}), "D.b.c/a"),
        ] {
            assert_eq!(parameters(&spec), expected);
        }
    }
}
