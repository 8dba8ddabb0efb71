//! OpenAPI v2, for clients that know nothing newer: kubectl up to 1.28 for `apply` and `explain`, later
//! ones to check lists, and Kubernetes' dashboards.
//!
//! Paths and schemas are translated from those of v3. kubectl takes them only in the protobuf form of [`gnostic`].

pub(super) mod gnostic;

use serde_json::{Map, Value, json};

const OPEN: &str = "x-kubernetes-preserve-unknown-fields";
const KINDS: &str = "x-kubernetes-group-version-kind";
const V3_SCHEMAS: &str = "#/components/schemas/";
const V2_SCHEMAS: &str = "#/definitions/";

/// The definition of a type. For custom kinds with unknown fields, the properties are left out: clients would reject
/// all fields that are not among them.
pub(super) fn definition(schema: Value) -> Value {
    match schema.get(KINDS) {
        Some(kinds) if is(&schema, OPEN) => json!({"type": "object", KINDS: kinds}),
        _ => translate_schema(schema),
    }
}

fn is(schema: &Value, flag: &str) -> bool {
    schema.get(flag).and_then(Value::as_bool).unwrap_or_default()
}

fn take(object: &mut Value, field: &str) -> Map<String, Value> {
    match object.get_mut(field).map(Value::take) {
        Some(Value::Object(members)) => members,
        _ => Map::new(),
    }
}

/// A path with its operations and the parameters that they share.
pub(super) fn path_item(item: Value) -> Value {
    let Value::Object(item) = item else { return item };
    let translated = item.into_iter().map(|(name, value)| {
        let value = if name == "parameters" { parameters(value).into() } else { operation(value) };
        (name, value)
    });
    Value::Object(translated.collect())
}

fn operation(mut operation: Value) -> Value {
    let mut all = parameters(operation.get_mut("parameters").map(Value::take).unwrap_or_default());
    let mut body = operation.get_mut("requestBody").map(Value::take).unwrap_or_default();
    let consumes = take(&mut body, "content");
    if let Some(schema) = consumes.values().next().and_then(|media| media.get("schema")) {
        let required = body.get("required").and_then(Value::as_bool).unwrap_or_default();
        let schema = translate_schema(schema.clone());
        all.push(json!({"in": "body", "name": "body", "required": required, "schema": schema}));
    }
    let mut produces: Vec<String> = Vec::new();
    let responses = take(&mut operation, "responses").into_iter().map(|(code, mut response)| {
        let content = take(&mut response, "content");
        if let Some(schema) = content.values().next().and_then(|media| media.get("schema")) {
            set(&mut response, "schema", translate_schema(schema.clone()));
        }
        produces.extend(content.into_iter().map(|(media, _)| media));
        (code, response)
    });
    let responses: Map<String, Value> = responses.collect();
    produces.sort();
    produces.dedup();
    if let Some(members) = operation.as_object_mut() {
        members.remove("requestBody");
        members.remove("parameters");
    }
    set(&mut operation, "responses", responses.into());
    for (name, list) in [
        ("parameters", Value::Array(all)),
        ("consumes", consumes.into_iter().map(|(media, _)| media).collect()),
        ("produces", produces.into()),
    ] {
        if list.as_array().is_some_and(|list| !list.is_empty()) {
            set(&mut operation, name, list);
        }
    }
    operation
}

/// In v2 the type of a parameter stands beside its name.
fn parameters(list: Value) -> Vec<Value> {
    let Value::Array(list) = list else { return Vec::new() };
    let flat = list.into_iter().map(|mut parameter| {
        let schema = take(&mut parameter, "schema");
        if let Some(members) = parameter.as_object_mut() {
            members.remove("schema");
            members.extend(schema.into_iter().filter(|(name, _)| name != "default"));
        }
        parameter
    });
    flat.collect()
}

/// Translates a schema to OpenAPI v2: a reference stands beside its description, and a value that may be a number or a
/// string is a string with its own format. Defaults are left out, as in Kubernetes, and so is what would be too strict
/// in v2: the parts of values that may be null or have unknown fields.
fn translate_schema(schema: Value) -> Value {
    let nullable = is(&schema, "nullable");
    let open = nullable || is(&schema, OPEN);
    let Value::Object(schema) = schema else { return schema };
    let mut translated = Map::new();
    let one_of = schema.contains_key("oneOf");
    for (name, value) in schema {
        match (name.as_str(), value) {
            // Conditions, and what v2 has no word for.
            ("default" | "oneOf" | "anyOf" | "not" | "nullable", _) => {}
            ("properties" | "items", _) if open => {}
            ("type", _) if nullable => {}
            ("$ref", Value::String(target)) => {
                translated.insert(name, target.replace(V3_SCHEMAS, V2_SCHEMAS).into());
            }
            ("allOf", Value::Array(all)) if all.iter().all(|one| one.get("$ref").is_none()) => {}
            ("allOf", Value::Array(all)) => {
                let first = all.into_iter().next().map(translate_schema);
                translated.extend(first.as_ref().and_then(Value::as_object).cloned().unwrap_or_default());
            }
            ("items" | "additionalProperties", value) => {
                translated.insert(name, translate_schema(value));
            }
            ("properties", Value::Object(properties)) => {
                let properties =
                    properties.into_iter().map(|(name, schema)| (name, translate_schema(schema)));
                translated.insert(name, Value::Object(properties.collect()));
            }
            (_, value) => {
                translated.insert(name, value);
            }
        }
    }
    if one_of && !translated.contains_key("type") && !translated.contains_key(OPEN) {
        translated.insert("type".into(), "string".into());
    }
    Value::Object(translated)
}

fn set(object: &mut Value, field: &str, value: Value) {
    if let Some(members) = object.as_object_mut() {
        members.insert(field.to_owned(), value);
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    fn document() -> Value {
        let one = json!({
            "paths": {"/api/v1/namespaces/{namespace}/things/{name}": {
                "parameters": [{"name": "pretty", "in": "query", "schema": {"type": "string"}}],
                "patch": {
                    "operationId": "patchThing",
                    "parameters": [{"name": "fieldValidation", "in": "query", "schema": {"type": "string"}}],
                    "requestBody": {"required": true, "content": {"application/json-patch+json": {"schema": {"$ref": "#/components/schemas/Patch"}}}},
                    "responses": {"200": {"description": "OK", "content": {"application/json": {"schema": {"$ref": "#/components/schemas/Thing"}}}}},
                    "x-kubernetes-group-version-kind": {"group": "", "version": "v1", "kind": "Thing"},
                },
            }},
            "components": {"schemas": {
                "Patch": {"type": "object"},
                "Port": {"format": "int-or-string", "oneOf": [{"type": "integer"}, {"type": "string"}]},
                "Open": {"type": "object", "x-kubernetes-preserve-unknown-fields": true, "properties": {"a": {}},
                    "x-kubernetes-group-version-kind": [{"group": "a.b", "version": "v1", "kind": "Open"}]},
                "Thing": {"type": "object", "required": ["port"], "properties": {
                    "port": {"allOf": [{"$ref": "#/components/schemas/Port"}], "default": 1, "description": "Where."},
                    "list": {"type": "array", "items": {"type": "string"}, "x-kubernetes-patch-merge-key": "name"},
                    "map": {"type": "object", "additionalProperties": {"$ref": "#/components/schemas/Port"}},
                }},
            }},
        });
        let translated = |section: &Value, translate: fn(Value) -> Value| -> Map<String, Value> {
            section.as_object().unwrap().clone().into_iter().map(|(name, v3)| (name, translate(v3))).collect()
        };
        json!({
            "paths": translated(&one["paths"], path_item),
            "definitions": translated(&one["components"]["schemas"], definition),
        })
    }

    #[test]
    fn schemas_and_operations_are_said_in_the_older_way() {
        let document = document();
        let definitions = &document["definitions"];
        assert_eq!(definitions["Port"], json!({"format": "int-or-string", "type": "string"}));
        assert_eq!(
            definitions["Thing"]["properties"]["port"],
            json!({"$ref": "#/definitions/Port", "description": "Where."})
        );
        let kinds = json!([{"group": "a.b", "version": "v1", "kind": "Open"}]);
        assert_eq!(definitions["Open"], json!({"type": "object", KINDS: kinds}));
        let patch = &document["paths"]["/api/v1/namespaces/{namespace}/things/{name}"]["patch"];
        assert_eq!(
            patch["parameters"][0],
            json!({"name": "fieldValidation", "in": "query", "type": "string"})
        );
        assert_eq!(patch["parameters"][1]["schema"], json!({"$ref": "#/definitions/Patch"}));
        assert_eq!(patch["consumes"], json!(["application/json-patch+json"]));
        assert_eq!(patch["produces"], json!(["application/json"]));
        assert_eq!(patch["responses"]["200"]["schema"], json!({"$ref": "#/definitions/Thing"}));
        assert!(patch.get("requestBody").is_none());
    }

    #[test]
    fn the_protobuf_form_says_the_same() {
        let (mut document, mut bytes) = (document(), gnostic::head(&json!({})));
        bytes.extend(
            take(&mut document, "paths").into_iter().flat_map(|(name, item)| gnostic::path(name, &item)),
        );
        let schemas = take(&mut document, "definitions").into_iter();
        bytes.extend(schemas.flat_map(|(name, schema)| gnostic::definition(name, schema)));
        let read = gnostic::Document::decode(bytes.as_slice()).unwrap();
        assert_eq!(read.swagger, "2.0");
        let definitions = read.definitions.unwrap().entries;
        let thing = definitions.iter().find(|entry| entry.name == "Thing").unwrap().value.clone().unwrap();
        assert_eq!(thing.required, ["port"]);
        let properties = thing.properties.unwrap().entries;
        let list = properties.iter().find(|entry| entry.name == "list").unwrap().value.clone().unwrap();
        assert_eq!(list.r#type.unwrap().value, ["array"]);
        assert_eq!(list.items.unwrap().schema.len(), 1);
        let extension = &list.vendor_extension[0];
        assert_eq!(extension.name, "x-kubernetes-patch-merge-key");
        assert_eq!(extension.value.as_ref().unwrap().yaml, "\"name\"");
        let item = read.paths.unwrap().path.remove(0).value.unwrap();
        assert_eq!(item.patch.unwrap().parameters.len(), 2);
    }
}
