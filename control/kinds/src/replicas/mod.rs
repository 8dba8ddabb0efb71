//! What the kinds that keep pods running have in common: rules for their templates, selectors and
//! counts, warnings, and columns about containers. Used by deployments, replica sets and
//! replication controllers.

pub(super) mod columns;
pub(super) mod defaults;
pub(super) mod validation;

use sampan_api::field::FieldPath;
use sampan_api::names;
use serde_json::Value;

use super::pod::warnings;
use crate::pod::validation::hints;
use crate::strategy::Part;
use crate::validation::view::{member, restore, text, walk};

/// Warnings about a new object whose pods are made from a template.
pub(super) fn warnings_of(object: &Value) -> Vec<String> {
    let mut out = warnings_of_name(object);
    out.extend(template_warnings(walk(object, &["spec", "template"]), &FieldPath::new("spec.template")));
    out
}

/// A warning if the object's name, from which its pods' names are made, cannot be a hostname.
pub(super) fn warnings_of_name(object: &Value) -> Vec<String> {
    let complaints = names::is_dns1123_label(text(member(object, "metadata"), "name"));
    if complaints.is_empty() {
        return Vec::new();
    }
    vec![format!(
        "metadata.name: this is used in Pod names and hostnames, which can result in surprising behavior; a DNS label is recommended: [{}]",
        complaints.join(" ")
    )]
}

/// Warnings about a changed object: only where its template changed.
pub(super) fn warnings_of_change(object: &Value, old: &Value) -> Vec<String> {
    let template = |object| walk(object, &["spec", "template"]);
    if template(object) == template(old) {
        return Vec::new();
    }
    template_warnings(template(object), &FieldPath::new("spec.template"))
}

/// Warnings about a pod template.
pub(super) fn template_warnings(template: &Value, path: &FieldPath) -> Vec<String> {
    let spec = member(template, "spec");
    let mut out = hints::of_spec(member(template, "metadata"), spec, path);
    out.extend(warnings::of_spec(spec, &path.child("spec")));
    out
}

/// Puts back what an update of one part may not change. An update of the status does not change labels.
pub(super) fn restore_parts(part: Part, object: &mut Value, old: &Value) {
    crate::parts::restore_parts(part, object, old);
    if part == Part::Status
        && let Some(metadata) = object.get_mut("metadata")
    {
        restore(metadata, member(old, "metadata"), "labels");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_template_is_warned_about_where_it_stands() {
        let object = json!({
            "metadata": {"name": "a.b"},
            "spec": {"template": {"spec": {"hostPID": true, "nodeSelector": {"beta.kubernetes.io/os": "linux"}}}},
        });
        let found = warnings_of(&object);
        assert!(found[0].starts_with("metadata.name: this is used in Pod names and hostnames"), "{found:?}");
        assert_eq!(
            found[1..],
            [
                r#"spec.template.spec.nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14; use "kubernetes.io/os" instead"#,
                "spec.template.spec.hostPID: has no effect for WebAssembly containers",
            ]
        );
        assert!(warnings_of_change(&object, &object).is_empty());
        assert_eq!(warnings_of_change(&object, &json!({})).len(), 2);
    }
}
