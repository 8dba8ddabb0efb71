//! The columns that `kubectl get` shows for bindings: the role, and in wide output to whom it is bound.

use jiff::Timestamp;
use serde_json::Value;

use crate::strategy::Column;
use crate::strategy::columns::{AGE, NAME, age, column, name, wide};
use crate::validation::view::{list, member, text};

/// The columns.
pub(super) const BINDING: &[Column] = &[
    NAME,
    column(
        "Role",
        "RoleRef can reference a Role in the current namespace or a ClusterRole in the global namespace.",
    ),
    AGE,
    wide("Users", "Users in the roleBinding"),
    wide("Groups", "Groups in the roleBinding"),
    wide("ServiceAccounts", "ServiceAccounts in the roleBinding"),
];

/// The cells.
pub(super) fn binding(object: &Value, now: Timestamp) -> Vec<Value> {
    let role = member(object, "roleRef");
    let role = format!("{}/{}", text(role, "kind"), text(role, "name"));
    let subjects = |kind: &str| -> Value {
        let subjects = list(object, "subjects").iter().filter(|subject| text(subject, "kind") == kind);
        let names = subjects.map(|subject| match text(subject, "namespace") {
            "" => text(subject, "name").to_owned(),
            namespace => format!("{namespace}/{}", text(subject, "name")),
        });
        names.collect::<Vec<_>>().join(", ").into()
    };
    let [users, groups, accounts] = ["User", "Group", "ServiceAccount"].map(subjects);
    vec![name(object), role.into(), age(object, now), users, groups, accounts]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_binding_shows_its_role_and_subjects() {
        let object = json!({
            "metadata": {"name": "b", "creationTimestamp": "2026-01-01T00:00:00Z"},
            "roleRef": {"kind": "ClusterRole", "name": "view"},
            "subjects": [{"kind": "User", "name": "jane"}, {"kind": "User", "name": "joe"},
                {"kind": "ServiceAccount", "name": "robot", "namespace": "prod"}],
        });
        let cells = binding(&object, "2026-01-01T00:00:05Z".parse().unwrap());
        assert_eq!(cells, ["b", "ClusterRole/view", "5s", "jane, joe", "", "prod/robot"]);
    }
}
