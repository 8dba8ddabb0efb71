//! The table of custom resource definitions.

use serde_json::Value;

use crate::strategy::Column;
use crate::strategy::columns::generic::CREATED_AT;
use crate::strategy::columns::{NAME, column, name, wide};
use crate::validation::view::{is_set, list, member, text, texts};

/// The columns of definitions.
pub(super) const COLUMNS: &[Column] = &[
    NAME,
    column("Scope", "Whether the objects are in namespaces."),
    column("Versions", "The versions that are served."),
    CREATED_AT,
    wide("Group", "The API group of the objects."),
    wide("Kind", "The kind of the objects."),
    wide("ShortNames", "The abbreviations of the resource's name."),
    Column { kind: "boolean", ..wide("Established", "Whether the resource is served.") },
];

/// The cells of a definition.
pub(super) fn cells(definition: &Value) -> Vec<Value> {
    let spec = member(definition, "spec");
    let names = member(spec, "names");
    let short_names: Vec<&str> = texts(names, "shortNames").collect();
    let is_established = list(member(definition, "status"), "conditions")
        .iter()
        .any(|condition| text(condition, "type") == "Established" && text(condition, "status") == "True");
    vec![
        name(definition),
        text(spec, "scope").into(),
        served_versions(spec).into(),
        text(member(definition, "metadata"), "creationTimestamp").into(),
        text(spec, "group").into(),
        text(names, "kind").into(),
        short_names.join(",").into(),
        is_established.into(),
    ]
}

fn served_versions(spec: &Value) -> String {
    let label = |version: &Value| {
        let suffix = if is_set(version, "storage") { "(storage)" } else { "" };
        format!("{}{suffix}", text(version, "name"))
    };
    let served = list(spec, "versions").iter().filter(|version| is_set(version, "served"));
    let mut labels: Vec<String> = served.map(label).collect();
    labels.sort();
    labels.join(",")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_definition_shows_its_served_versions_and_names() {
        let created = "2026-01-01T00:00:00Z";
        let definition = json!({
            "metadata": {"name": "things.a.io", "creationTimestamp": created},
            "spec": {
                "group": "a.io",
                "scope": "Cluster",
                "names": {"kind": "Thing", "shortNames": ["t", "th"]},
                "versions": [{"name": "v2", "served": true}, {"name": "v3"}, {"name": "v1", "served": true, "storage": true}],
            },
            "status": {"conditions": [{"type": "Established", "status": "True"}]},
        });
        let expected =
            json!(["things.a.io", "Cluster", "v1(storage),v2", created, "a.io", "Thing", "t,th", true]);
        assert_eq!(Value::from(cells(&definition)), expected);
    }
}
