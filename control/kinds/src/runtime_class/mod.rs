//! Runtime classes: what pods of a sort need beyond their containers, and which nodes can run them. The
//! admission plugin `runtime_class` applies them.

use jiff::Timestamp;
use sampan_api::field::{FieldError, FieldPath};
use serde_json::Value;

use crate::pod::validation::scheduling::tolerations;
use crate::strategy::columns::{AGE, NAME, age, column, name};
use crate::strategy::{Column, Context, Strategy};
use crate::validation::checks::{Errors, dns_label, immutable, labels};
use crate::validation::resources::quantity_value;
use crate::validation::view::{list, map, member, text, walk};

const COLUMNS: &[Column] = &[
    NAME,
    column(
        "Handler",
        "handler specifies the underlying runtime and configuration that the CRI implementation will use to handle pods of this class.",
    ),
    AGE,
];

/// The strategy of runtime classes.
pub(super) struct RuntimeClasses;

impl Strategy for RuntimeClasses {
    fn allow_create_on_update(&self) -> bool {
        true
    }

    fn prepare_for_create(&self, _cx: &Context, _object: &mut Value) {}

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        validate(object)
    }

    fn warnings(&self, _cx: &Context, _object: &Value) -> Vec<String> {
        vec!["handler: has no effect for WebAssembly containers".to_owned()]
    }

    fn prepare_for_update(&self, _cx: &Context, _object: &mut Value, _old: &Value) {}

    fn validate_update(&self, _cx: &Context, object: &Value, old: &Value) -> Vec<FieldError> {
        let mut out = validate(object);
        let handler = |object| member(object, "handler");
        immutable(handler(object), handler(old), &FieldPath::new("handler"), &mut out);
        out
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![name(object), text(object, "handler").into(), age(object, now)]
    }
}

fn validate(object: &Value) -> Errors {
    let mut out = Errors::new();
    dns_label(text(object, "handler"), &FieldPath::new("handler"), &mut out);
    let path = FieldPath::new("overhead").child("podFixed");
    for (resource, amount) in map(member(object, "overhead"), "podFixed") {
        quantity_value(resource, amount, &path.key(resource), &mut out);
    }
    let (scheduling, path) = (member(object, "scheduling"), FieldPath::new("scheduling"));
    labels(map(scheduling, "nodeSelector"), &path.child("nodeSelector"), &mut out);
    let wanted = list(scheduling, "tolerations");
    tolerations(wanted, &path.child("tolerations"), &mut out);
    for (i, toleration) in wanted.iter().enumerate() {
        if wanted.iter().take(i).any(|before| before == toleration) {
            out.push(FieldError::duplicate(&path.child("tolerations").index(i), toleration.clone()));
        }
    }
    out
}

/// What pods of a class cost beyond their containers.
pub fn overhead(class: &Value) -> &Value {
    walk(class, &["overhead", "podFixed"])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validation::testing::texts;

    #[test]
    fn a_class_names_its_handler_and_what_it_costs() {
        let toleration = json!({"key": "a", "operator": "Exists"});
        let sound = json!({"handler": "spin", "overhead": {"podFixed": {"memory": "1Mi"}},
            "scheduling": {"nodeSelector": {"a": "b"}, "tolerations": [toleration]}});
        assert_eq!(texts(&validate(&sound)), [""; 0]);
        let mut wrong = sound;
        wrong["handler"] = json!("Spin");
        wrong["overhead"]["podFixed"]["cpu"] = json!("-1");
        wrong["scheduling"]["tolerations"] = json!([toleration, toleration]);
        let found = texts(&validate(&wrong));
        assert!(
            found[0].starts_with(r#"handler: Invalid value: "Spin": a lowercase RFC 1123 label"#),
            "{found:?}"
        );
        assert_eq!(
            found[1],
            r#"overhead.podFixed[cpu]: Invalid value: "-1": must be greater than or equal to 0"#
        );
        assert!(found[2].starts_with("scheduling.tolerations[1]: Duplicate value"), "{found:?}");
    }
}
