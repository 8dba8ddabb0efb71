//! Defaults of bindings: to which API group a role and its subjects belong.

use sampan_api::defaults::fill::{self, Object};
use serde_json::Value;

const GROUP: &str = "rbac.authorization.k8s.io";

/// Fills in the groups.
pub(crate) fn binding(object: &mut Object) {
    if let Some(Value::Object(role)) = object.get_mut("roleRef") {
        fill::zero(role, "apiGroup", GROUP);
    }
    let subjects = object.get_mut("subjects").and_then(Value::as_array_mut);
    for subject in subjects.into_iter().flatten().filter_map(Value::as_object_mut) {
        if matches!(subject.get("kind").and_then(Value::as_str), Some("User" | "Group")) {
            fill::zero(subject, "apiGroup", GROUP);
        }
    }
}
