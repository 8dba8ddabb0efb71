//! Controller revisions: what a stateful or daemon set was before a change.

use jiff::Timestamp;
use sampan_api::field::{FieldError, FieldPath};
use sampan_api::meta::ObjectMeta;
use sampan_api::scheme::split_api_version;
use serde_json::Value;

use crate::strategy::columns::{AGE, NAME, age, column, name};
use crate::strategy::{Column, Context, Strategy};
use crate::validation::checks::{Errors, immutable, not_negative};
use crate::validation::view::{int, member, part, text};

const COLUMNS: &[Column] = &[
    NAME,
    column("Controller", "Controller of the object"),
    Column {
        name: "Revision",
        kind: "string",
        format: "",
        description: "Revision indicates the revision of the state represented by Data.",
        priority: 0,
    },
    AGE,
];

/// The strategy of controller revisions.
pub(super) struct ControllerRevisions;

impl Strategy for ControllerRevisions {
    fn prepare_for_create(&self, _cx: &Context, _object: &mut Value) {}

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        let mut out = Errors::new();
        if part(object, "data").is_none() {
            out.push(FieldError::required(&FieldPath::new("data"), "data is mandatory"));
        }
        not_negative(int(object, "revision").unwrap_or_default(), &FieldPath::new("revision"), &mut out);
        out
    }

    fn prepare_for_update(&self, _cx: &Context, _object: &mut Value, _old: &Value) {}

    fn validate_update(&self, cx: &Context, object: &Value, old: &Value) -> Vec<FieldError> {
        let mut out = self.validate(cx, object);
        immutable(member(object, "data"), member(old, "data"), &FieldPath::new("data"), &mut out);
        out
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let revision = int(object, "revision").unwrap_or_default();
        vec![name(object), controller(object).into(), revision.into(), age(object, now)]
    }
}

/// `statefulset.apps/web`: the controller as it is named on a command line.
fn controller(object: &Value) -> String {
    let Some(owner) = ObjectMeta::of(object).controller() else { return "<none>".to_owned() };
    let (group, _) = split_api_version(text(owner, "apiVersion"));
    let (kind, name) = (text(owner, "kind").to_lowercase(), text(owner, "name"));
    if group.is_empty() { format!("{kind}/{name}") } else { format!("{kind}.{group}/{name}") }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_controller_is_named_as_on_a_command_line() {
        let owned = |version: &str| {
            json!({"metadata": {"ownerReferences": [
                {"apiVersion": version, "kind": "StatefulSet", "name": "web", "controller": true}]}})
        };
        assert_eq!(controller(&owned("apps/v1")), "statefulset.apps/web");
        assert_eq!(controller(&owned("v1")), "statefulset/web");
        assert_eq!(controller(&json!({})), "<none>");
    }
}
