//! Validation of custom resource definitions.

use sampan_api::custom::JsonPath;
use sampan_api::field::{FieldError, FieldPath};
use sampan_api::meta::ObjectMeta;
use sampan_api::names;
use serde_json::Value;

use crate::structural;
use crate::validation::checks::{Errors, each, immutable, one_of, required, required_one_of, subdomain};
use crate::validation::view::{int, is_set, list, member, part, text, texts, walk};
use crate::validation::webhook;

const SCOPES: &[&str] = &["Cluster", "Namespaced"];
const STRATEGIES: &[&str] = &["None", "Webhook"];
const COLUMN_TYPES: &[&str] = &["boolean", "date", "integer", "number", "string"];
const APPROVED: &str = "api-approved.kubernetes.io";
const APPROVAL: &str = "protected groups must have approval annotation \"api-approved.kubernetes.io\", see https://github.com/kubernetes/enhancements/pull/1111";
/// Maximum number of selectable fields in a version.
const MAX_SELECTABLE: usize = 8;

/// Validates a definition.
pub(super) fn validate(object: &Value) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec"));
    let (group, about) = (text(spec, "group"), ObjectMeta::of(object));
    let expected = format!("{}.{group}", text(member(spec, "names"), "plural"));
    if about.name() != expected {
        let why = "must be spec.names.plural+\".\"+spec.group";
        out.push(FieldError::invalid(&FieldPath::new("metadata.name"), about.name(), why));
    }
    let protected = ["k8s.io", "kubernetes.io"]
        .iter()
        .any(|of| group.strip_suffix(of).is_some_and(|g| g.is_empty() || g.ends_with('.')));
    if protected && about.annotation(APPROVED).is_none_or(str::is_empty) {
        out.push(FieldError::required(&FieldPath::new("metadata.annotations").key(APPROVED), APPROVAL));
    }
    if group.is_empty() {
        out.push(FieldError::required(&path.child("group"), ""));
    } else {
        subdomain(group, &path.child("group"), &mut out);
        if !group.contains('.') {
            let why = "should be a domain with at least one dot";
            out.push(FieldError::invalid(&path.child("group"), group, why));
        }
    }
    required_one_of(text(spec, "scope"), SCOPES, &path.child("scope"), &mut out);
    validate_names(member(spec, "names"), &path.child("names"), &mut out);
    if is_set(spec, "preserveUnknownFields") {
        let why = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        out.push(FieldError::invalid(&path.child("preserveUnknownFields"), true, why));
    }
    conversion(member(spec, "conversion"), &path.child("conversion"), &mut out);
    versions(spec, &path.child("versions"), &mut out);
    out
}

/// Validates an updated definition.
pub(super) fn validate_update(object: &Value, old: &Value) -> Errors {
    let mut out = Errors::new();
    let path = FieldPath::new("spec");
    let (new, was) = (member(object, "spec"), member(old, "spec"));
    immutable(member(new, "group"), member(was, "group"), &path.child("group"), &mut out);
    let (names, before) = (member(new, "names"), member(was, "names"));
    immutable(member(names, "plural"), member(before, "plural"), &path.child("names.plural"), &mut out);
    let conditions = list(member(old, "status"), "conditions");
    let established =
        conditions.iter().any(|c| text(c, "type") == "Established" && text(c, "status") == "True");
    if established {
        immutable(member(new, "scope"), member(was, "scope"), &path.child("scope"), &mut out);
        immutable(member(names, "kind"), member(before, "kind"), &path.child("names.kind"), &mut out);
    }
    // A value that was accepted once is not validated again.
    if new != was && out.is_empty() {
        out = validate(object);
    }
    out.extend(stored_versions(object));
    out
}

/// Versions in which objects may be stored must still be known, the present one among them.
pub(super) fn stored_versions(object: &Value) -> Errors {
    let mut out = Errors::new();
    let path = FieldPath::new("status.storedVersions");
    let versions = list(member(object, "spec"), "versions");
    let stored: Vec<&str> = texts(member(object, "status"), "storedVersions").collect();
    for (index, name) in stored.iter().enumerate() {
        if !versions.iter().any(|version| text(version, "name") == *name) {
            let why = "missing from spec.versions; v1 was previously a storage version, and must remain in spec.versions until a storage migration ensures no data remains persisted in v1 and removes v1 from status.storedVersions";
            out.push(FieldError::invalid(&path.index(index), *name, why.replace("v1", name)));
        }
    }
    let storage =
        versions.iter().find(|version| is_set(version, "storage")).map(|version| text(version, "name"));
    if let Some(storage) = storage.filter(|storage| !stored.contains(storage)) {
        out.push(FieldError::invalid(&path, stored, format!("must have the storage version {storage}")));
    }
    out
}

fn validate_names(found: &Value, path: &FieldPath, out: &mut Errors) {
    let label = |name: &str, value: &str, path: &FieldPath, out: &mut Errors| {
        if value.is_empty() {
            out.push(FieldError::required(&path.child(name), ""));
        } else {
            each(&path.child(name), value, names::is_dns1035_label(value), out);
        }
    };
    label("plural", text(found, "plural"), path, out);
    label("singular", text(found, "singular"), path, out);
    for name in ["kind", "listKind"] {
        let value = text(found, name);
        if value.is_empty() {
            out.push(FieldError::required(&path.child(name), ""));
        }
        for why in names::is_dns1035_label(&value.to_lowercase()).into_iter().filter(|_| !value.is_empty()) {
            let why = format!("may have mixed case, but should otherwise match: {why}");
            out.push(FieldError::invalid(&path.child(name), value, why));
        }
    }
    if text(found, "kind") == text(found, "listKind") && !text(found, "kind").is_empty() {
        let why = "kind and listKind may not be the same";
        out.push(FieldError::invalid(&path.child("listKind"), text(found, "listKind"), why));
    }
    for name in ["shortNames", "categories"] {
        for (index, value) in texts(found, name).enumerate() {
            each(&path.child(name).index(index), value, names::is_dns1035_label(value), out);
        }
    }
}

fn conversion(conversion: &Value, path: &FieldPath, out: &mut Errors) {
    let strategy = text(conversion, "strategy");
    required_one_of(strategy, STRATEGIES, &path.child("strategy"), out);
    let (webhook, at) = (part(conversion, "webhook"), path.child("webhook"));
    match (strategy, webhook) {
        ("Webhook", None) => {
            out.push(FieldError::required(&at, "required when strategy is set to Webhook"));
        }
        ("Webhook", Some(found)) => webhook::check(found, "conversionReviewVersions", &at, out),
        (_, Some(_)) => {
            out.push(FieldError::forbidden(&at, "should not be set when strategy is not set to Webhook"));
        }
        (_, None) => {}
    }
}

fn versions(spec: &Value, path: &FieldPath, out: &mut Errors) {
    let versions = list(spec, "versions");
    let mut seen = Vec::new();
    for (index, version) in versions.iter().enumerate() {
        let (at, name) = (path.index(index), text(version, "name"));
        if seen.contains(&name) {
            let names: Vec<&str> = versions.iter().map(|version| text(version, "name")).collect();
            out.push(FieldError::invalid(path, names, "must contain unique version names"));
        }
        seen.push(name);
        each(&at.child("name"), name, names::is_dns1035_label(name), out);
        let schema_path = at.child("schema.openAPIV3Schema");
        match walk(version, &["schema", "openAPIV3Schema"]) {
            Value::Null => out.push(FieldError::required(&schema_path, "schemas are required")),
            schema => out.extend(structural::check(schema, &schema_path)),
        }
        subresources(member(version, "subresources"), &at.child("subresources"), out);
        for (index, column) in list(version, "additionalPrinterColumns").iter().enumerate() {
            validate_column(column, &at.child("additionalPrinterColumns").index(index), out);
        }
        selectable(version, &at.child("selectableFields"), out);
        if part(version, "deprecationWarning").is_some() && !is_set(version, "deprecated") {
            let why = "can only be set for deprecated versions";
            out.push(FieldError::invalid(
                &at.child("deprecationWarning"),
                text(version, "deprecationWarning"),
                why,
            ));
        }
    }
    if versions.iter().filter(|version| is_set(version, "storage")).count() != 1 {
        let why = "must have exactly one version marked as storage version";
        out.push(FieldError::invalid(path, seen, why));
    }
}

fn subresources(subresources: &Value, path: &FieldPath, out: &mut Errors) {
    let Some(scale) = part(subresources, "scale") else { return };
    let path = path.child("scale");
    for (name, roots) in [
        ("specReplicasPath", &[".spec."][..]),
        ("statusReplicasPath", &[".status."][..]),
        ("labelSelectorPath", &[".spec.", ".status."][..]),
    ] {
        let (value, at) = (text(scale, name), path.child(name));
        if value.is_empty() {
            if name != "labelSelectorPath" {
                out.push(FieldError::required(&at, ""));
            }
            continue;
        }
        if !JsonPath::parse(value).is_ok_and(|path| path.names().is_some()) {
            let why = "should be a simple json path starting with .";
            out.push(FieldError::invalid(&at, value, why));
        } else if !roots.iter().any(|root| value.starts_with(root)) {
            let roots: Vec<&str> = roots.iter().map(|root| root.trim_end_matches('.')).collect();
            let either = if roots.len() > 1 { "either " } else { "" };
            let why = format!("should be a json path under {either}{}", roots.join(" or "));
            out.push(FieldError::invalid(&at, value, why));
        }
    }
}

fn validate_column(column: &Value, path: &FieldPath, out: &mut Errors) {
    required(column, "name", path, out);
    required_one_of(text(column, "type"), COLUMN_TYPES, &path.child("type"), out);
    let value = text(column, "jsonPath");
    if value.is_empty() {
        out.push(FieldError::required(&path.child("jsonPath"), ""));
    } else if let Err(why) = JsonPath::parse(value) {
        out.push(FieldError::invalid(
            &path.child("jsonPath"),
            value,
            format!("must be a valid JSONPath: {why}"),
        ));
    }
    if let Some(priority) = int(column, "priority").filter(|priority| *priority < 0) {
        out.push(FieldError::invalid(
            &path.child("priority"),
            priority,
            "must be greater than or equal to 0",
        ));
    }
    let format = text(column, "format");
    if !format.is_empty() {
        let known = ["int32", "int64", "float", "double", "byte", "date", "date-time", "password"];
        one_of(format, &known, &path.child("format"), out);
    }
}

/// Objects are selected by scalars that their schema names.
fn selectable(version: &Value, path: &FieldPath, out: &mut Errors) {
    let fields = list(version, "selectableFields");
    if fields.len() > MAX_SELECTABLE {
        out.push(FieldError::too_many(path, fields.len(), MAX_SELECTABLE));
    }
    for (index, field) in fields.iter().enumerate() {
        let (value, at) = (text(field, "jsonPath"), path.index(index).child("jsonPath"));
        if value.is_empty() {
            out.push(FieldError::required(&at, ""));
            continue;
        }
        let named = JsonPath::parse(value).ok();
        let Some(names) = named.as_ref().and_then(JsonPath::names) else {
            out.push(FieldError::invalid(&at, value, "is an invalid path: must be a simple json path"));
            continue;
        };
        let root = walk(version, &["schema", "openAPIV3Schema"]);
        let schema = names.iter().fold(root, |schema, name| member(member(schema, "properties"), name));
        if !matches!(text(schema, "type"), "string" | "boolean" | "integer") {
            let why = "is an invalid path: does not refer to a field in the schema of type string, boolean or integer";
            out.push(FieldError::invalid(&at, value, why));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::{beta, defaults};
    use super::*;
    use crate::validation::testing::texts as shown;

    fn definition() -> Value {
        let mut object = json!({
            "metadata": {"name": "widgets.example.com"},
            "spec": {
                "group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
                "versions": [{"name": "v1", "served": true, "storage": true,
                    "schema": {"openAPIV3Schema": {"type": "object"}}}],
            },
        });
        defaults::apply(object.as_object_mut().unwrap());
        object
    }

    #[test]
    fn a_definition_is_complete_with_its_defaults() {
        assert_eq!(shown(&validate(&definition())), Vec::<String>::new());
        let names = &definition()["spec"]["names"];
        assert_eq!((&names["singular"], &names["listKind"]), (&json!("widget"), &json!("WidgetList")));
    }

    #[test]
    fn what_definitions_may_not_say_is_refused() {
        let cases = [
            (
                "/metadata/name",
                json!("widgets"),
                r#"metadata.name: Invalid value: "widgets": must be spec.names.plural+"."+spec.group"#,
            ),
            (
                "/spec/scope",
                json!("Global"),
                r#"spec.scope: Unsupported value: "Global": supported values: "Cluster", "Namespaced""#,
            ),
            (
                "/spec/versions/0/storage",
                json!(false),
                r#"spec.versions: Invalid value: ["v1"]: must have exactly one version marked as storage version"#,
            ),
            (
                "/spec/versions/0/schema",
                json!({}),
                "spec.versions[0].schema.openAPIV3Schema: Required value: schemas are required",
            ),
            (
                "/spec/names/listKind",
                json!("Widget"),
                r#"spec.names.listKind: Invalid value: "Widget": kind and listKind may not be the same"#,
            ),
        ];
        for (pointer, value, expected) in cases {
            let mut object = definition();
            *object.pointer_mut(pointer).unwrap() = value;
            assert_eq!(shown(&validate(&object)), [expected], "{pointer}");
        }
    }

    #[test]
    fn versions_stay_as_long_as_objects_may_be_stored_in_them() {
        let mut object = definition();
        object["status"] = json!({"storedVersions": ["v1alpha1", "v1"]});
        let errors = stored_versions(&object);
        assert_eq!(errors.len(), 1);
        assert!(errors[0].to_string().contains("v1alpha1 was previously a storage version"), "{}", errors[0]);
    }

    #[test]
    fn definitions_of_the_beta_version_become_stable_ones() {
        let mut object = json!({
            "apiVersion": "apiextensions.k8s.io/v1beta1", "metadata": {"name": "widgets.example.com"},
            "spec": {
                "group": "example.com", "version": "v1", "names": {"plural": "widgets", "kind": "Widget"},
                "subresources": {"status": {}},
                "additionalPrinterColumns": [{"name": "A", "type": "string", "JSONPath": ".spec.a"}],
                "validation": {"openAPIV3Schema": {"properties": {"spec": {"properties": {"a": {"type": "string"}}}}}},
            },
        });
        let warnings = beta::to_stable(&mut object);
        assert_eq!(warnings.len(), 1, "the schema is not structural");
        defaults::apply(object.as_object_mut().unwrap());
        assert_eq!(shown(&validate(&object)), Vec::<String>::new());
        let version = &object["spec"]["versions"][0];
        assert_eq!(version["additionalPrinterColumns"][0]["jsonPath"], ".spec.a");
        assert_eq!(version["schema"]["openAPIV3Schema"]["x-kubernetes-preserve-unknown-fields"], true);
        let before = object.clone();
        assert!(beta::to_stable(&mut object).is_empty());
        assert_eq!(object, before, "again, nothing changes");
    }
}
