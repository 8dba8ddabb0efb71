//! Converts definitions of `apiextensions.k8s.io/v1beta1`, which old charts use, to `v1`.

use sampan_api::field::FieldPath;
use serde_json::{Map, Value, json};

use crate::structural;
use crate::validation::view::{list, remove, set};

const OPEN: &str = "x-kubernetes-preserve-unknown-fields";

/// The fields that the beta version sets once for all versions.
const SHARED: [(&str, &str); 3] = [
    ("validation", "schema"),
    ("subresources", "subresources"),
    ("additionalPrinterColumns", "additionalPrinterColumns"),
];

/// Converts a definition of the beta version; one that has the form of `v1` already stays as it is. Returns warnings
/// for the client.
pub fn to_stable(object: &mut Value) -> Vec<String> {
    let Some(spec) = object.get_mut("spec").filter(|spec| spec.is_object()) else { return Vec::new() };
    let version = remove(spec, "version");
    let shared = SHARED.map(|(old, new)| (new, remove(spec, old)));
    let preserve = remove(spec, "preserveUnknownFields");
    let untouched =
        version.is_none() && preserve.is_none() && shared.iter().all(|(_, value)| value.is_none());
    if untouched && list(spec, "versions").iter().all(|version| version.get("schema").is_some()) {
        return Vec::new();
    }
    if spec.get("scope").is_none() {
        set(spec, &["scope"], "Namespaced".into());
    }
    webhook(spec);
    let mut versions = match spec.get("versions") {
        Some(Value::Array(versions)) if !versions.is_empty() => versions.clone(),
        _ => vec![json!({"name": version.unwrap_or_default(), "served": true, "storage": true})],
    };
    let open = preserve.as_ref().and_then(Value::as_bool).unwrap_or(true);
    let mut warnings = Vec::new();
    for version in &mut versions {
        for (name, value) in &shared {
            if let Some(value) = value.as_ref().filter(|_| version.get(*name).is_none()) {
                set(version, &[name], value.clone());
            }
        }
        rename_paths(version);
        warnings.extend(schema(version, open));
    }
    set(spec, &["versions"], versions.into());
    warnings.dedup();
    warnings
}

fn rename_paths(version: &mut Value) {
    let Some(Value::Array(columns)) = version.get_mut("additionalPrinterColumns") else { return };
    for column in columns {
        if let Some(path) = remove(column, "JSONPath") {
            set(column, &["jsonPath"], path);
        }
    }
}

/// Makes the schema one that `v1` takes. One that is not structural cannot be kept.
fn schema(version: &mut Value, open: bool) -> Option<String> {
    const PLACE: [&str; 2] = ["schema", "openAPIV3Schema"];
    let found = version.pointer("/schema/openAPIV3Schema").cloned();
    let mut schema = found.unwrap_or_else(|| Value::Object(Map::new()));
    if schema.get("type").is_none() {
        set(&mut schema, &["type"], "object".into());
    }
    if open {
        keep_unknown(&mut schema);
        if let Some(metadata) = schema.pointer_mut("/properties/metadata") {
            remove(metadata, OPEN);
        }
    }
    let structural = [structural::check, structural::check_new]
        .iter()
        .all(|check| check(&schema, &FieldPath::root()).is_empty());
    if !structural {
        schema = json!({"type": "object", OPEN: true});
    }
    set(version, &PLACE, schema);
    (!structural).then(|| "spec.validation.openAPIV3Schema: is not structural, and not enforced".to_owned())
}

/// Keeps unknown fields at every depth, as the beta version did.
fn keep_unknown(schema: &mut Value) {
    let Value::Object(keywords) = schema else { return };
    if keywords.get("type").is_some_and(|ty| ty == "object") {
        keywords.insert(OPEN.to_owned(), true.into());
    }
    for (keyword, inner) in keywords {
        match (keyword.as_str(), inner) {
            ("properties", Value::Object(fields)) => fields.values_mut().for_each(keep_unknown),
            ("items" | "additionalProperties", inner) => keep_unknown(inner),
            _ => {}
        }
    }
}

fn webhook(spec: &mut Value) {
    let Some(conversion) = spec.get_mut("conversion") else { return };
    for (old, new) in
        [("webhookClientConfig", "clientConfig"), ("conversionReviewVersions", "conversionReviewVersions")]
    {
        if let Some(value) = remove(conversion, old) {
            set(conversion, &["webhook", new], value);
        }
    }
    if conversion.get("webhook").is_some_and(|webhook| webhook.get("conversionReviewVersions").is_none()) {
        set(conversion, &["webhook", "conversionReviewVersions"], json!(["v1beta1"]));
    }
}
