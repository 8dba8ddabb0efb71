//! Checks how a schema uses Kubernetes' extensions (`x-kubernetes-*`) and defaults. Most of what is refused here
//! would otherwise have no effect, such as a rule about the old value of an element that has no key.

use std::collections::BTreeSet;

use serde_json::Value;

use sampan_api::field::{FieldError, FieldPath};
use sampan_api::structural::Schema;
use sampan_api::structural::has_unknown;
use sampan_api::structural::{flag, text, texts};
use sampan_cel::Program;

const LIST_TYPE: &str = "x-kubernetes-list-type";
const MAP_TYPE: &str = "x-kubernetes-map-type";
const KEYS: &str = "x-kubernetes-list-map-keys";
const OPEN: &str = "x-kubernetes-preserve-unknown-fields";
const EMBEDDED: &str = "x-kubernetes-embedded-resource";
const RULES: &str = "x-kubernetes-validations";
const REASONS: [&str; 4] =
    ["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];

/// The errors in a whole object's schema.
pub(super) fn check(schema: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut out = Vec::new();
    if flag(schema, "nullable") {
        out.push(FieldError::forbidden(&path.child("nullable"), "nullable cannot be true at the root"));
    }
    if schema.get("additionalProperties").is_some() {
        out.push(FieldError::forbidden(&path.child("additionalProperties"), "must not be used at the root"));
    }
    let fields = path.child("properties");
    for (name, wanted) in [("apiVersion", "string"), ("kind", "string"), ("metadata", "object")] {
        if let Some(found) =
            property(schema, name).map(|field| text(field, "type")).filter(|ty| *ty != wanted)
        {
            out.push(FieldError::invalid(
                &fields.key(name).child("type"),
                found,
                format!("must be {wanted}"),
            ));
        }
    }
    for name in ["name", "generateName"] {
        if property(schema, "metadata")
            .and_then(|metadata| property(metadata, name)?.get("default"))
            .is_some()
        {
            let at = fields.key("metadata").child("properties").key(name).child("default");
            out.push(FieldError::forbidden(&at, "must not be set in top-level metadata"));
        }
    }
    walk(schema, path, None, &mut out);
    out
}

fn property<'a>(schema: &'a Value, name: &str) -> Option<&'a Value> {
    schema.get("properties")?.get(name)
}

/// `unkeyed` is the outermost list around the schema whose elements have no keys.
fn walk(schema: &Value, path: &FieldPath, unkeyed: Option<&FieldPath>, out: &mut Vec<FieldError>) {
    merge_types(schema, path, out);
    unknown_fields(schema, path, out);
    conditions(schema, path, out);
    for (index, one) in schema.get(RULES).and_then(Value::as_array).into_iter().flatten().enumerate() {
        let at = path.child(RULES).index(index);
        old_self(one, &at, unkeyed, out);
        report(one, schema, &at, out);
    }
    for (name, field) in schema.get("properties").and_then(Value::as_object).into_iter().flatten() {
        walk(field, &path.child("properties").key(name), unkeyed, out);
    }
    if let Some(each) = schema.get("additionalProperties") {
        walk(each, &path.child("additionalProperties"), unkeyed, out);
    }
    if let Some(items) = schema.get("items") {
        elements(schema, items, path, out);
        walk(
            items,
            &path.child("items"),
            unkeyed.or((text(schema, LIST_TYPE) != "map").then_some(path)),
            out,
        );
    }
}

fn merge_types(schema: &Value, path: &FieldPath, out: &mut Vec<FieldError>) {
    let ty = text(schema, "type");
    for (keyword, wanted) in [(LIST_TYPE, "array"), (MAP_TYPE, "object")] {
        if !text(schema, keyword).is_empty() && ty != wanted {
            out.push(FieldError::invalid(
                &path.child("type"),
                ty,
                format!("must be {wanted} if {keyword} is specified"),
            ));
        }
    }
    let map_type = text(schema, MAP_TYPE);
    if !matches!(map_type, "" | "atomic" | "granular") {
        out.push(FieldError::not_supported(&path.child(MAP_TYPE), map_type, &["atomic", "granular"]));
    }
}

/// Checks that the elements of a set, or of a list with keys, can be told apart.
fn elements(list: &Value, items: &Value, path: &FieldPath, out: &mut Vec<FieldError>) {
    let (list_type, at) = (text(list, LIST_TYPE), path.child("items"));
    if matches!(list_type, "set" | "map") && flag(items, "nullable") {
        out.push(FieldError::forbidden(
            &at.child("nullable"),
            format!("cannot be nullable when {LIST_TYPE} is {list_type}"),
        ));
    }
    let granular = match text(items, "type") {
        "object" if text(items, MAP_TYPE) != "atomic" => Some(MAP_TYPE),
        "array" if !matches!(text(items, LIST_TYPE), "" | "atomic") => Some(LIST_TYPE),
        _ => None,
    };
    if let Some(keyword) = granular.filter(|_| list_type == "set") {
        let why = format!("must be atomic as item of a list with {LIST_TYPE}=set");
        out.push(FieldError::invalid(
            &at.child(keyword),
            items.get(keyword).cloned().unwrap_or_default(),
            why,
        ));
    }
    let keys: BTreeSet<&str> = texts(list, KEYS).collect();
    if keys.len() < texts(list, KEYS).count() {
        let all: Value = texts(list, KEYS).collect();
        out.push(FieldError::invalid(&path.child(KEYS), all, "must not contain duplicate entries"));
    }
    for (key, field) in keys.iter().filter_map(|key| Some((key, property(items, key)?))) {
        let at = at.child("properties").key(key);
        if let ty @ ("array" | "object") = text(field, "type") {
            let why = format!("must be a scalar type if parent array's {LIST_TYPE} is map");
            out.push(FieldError::invalid(&at.child("type"), ty, why));
        }
        if flag(field, "nullable") {
            let why = format!("this property is in {KEYS}, so it cannot be nullable");
            out.push(FieldError::forbidden(&at.child("nullable"), why));
        }
    }
}

fn unknown_fields(schema: &Value, path: &FieldPath, out: &mut Vec<FieldError>) {
    match schema.get(OPEN).and_then(Value::as_bool) {
        Some(false) => out.push(FieldError::invalid(&path.child(OPEN), false, "must be true or undefined")),
        Some(true) if flag(schema, "x-kubernetes-int-or-string") => {
            out.push(FieldError::invalid(
                &path.child(OPEN),
                true,
                "must be false if x-kubernetes-int-or-string is true",
            ));
        }
        None if flag(schema, EMBEDDED) && schema.get("properties").is_none() => {
            let why = format!("must not be empty if {EMBEDDED} is true without {OPEN}");
            out.push(FieldError::required(&path.child("properties"), why));
        }
        _ => {}
    }
    // Metadata has more fields than its schema names.
    let nested = |default: &&Value| {
        (default.is_object() || default.is_array()) && !path.as_str().contains("[metadata]")
    };
    if let Some(default) = schema.get("default").filter(nested)
        && has_unknown(&Schema::read(schema), default.clone())
    {
        out.push(FieldError::invalid(
            &path.child("default"),
            default.clone(),
            "must not have unknown fields",
        ));
    }
}

/// Checks that `allOf` and the like have no extensions.
fn conditions(schema: &Value, path: &FieldPath, out: &mut Vec<FieldError>) {
    let lists = ["allOf", "anyOf", "oneOf"].into_iter().flat_map(|name| {
        let all = schema.get(name).and_then(Value::as_array).into_iter().flatten().enumerate();
        all.map(move |(index, one)| (one, path.child(name).index(index)))
    });
    for (one, at) in lists.chain(schema.get("not").map(|not| (not, path.child("not")))) {
        condition(one, &at, out);
    }
}

fn condition(schema: &Value, path: &FieldPath, out: &mut Vec<FieldError>) {
    for keyword in
        [RULES, LIST_TYPE, KEYS, MAP_TYPE].into_iter().filter(|keyword| schema.get(keyword).is_some())
    {
        out.push(FieldError::forbidden(&path.child(keyword), "must be empty to be structural"));
    }
    for (name, field) in schema.get("properties").and_then(Value::as_object).into_iter().flatten() {
        condition(field, &path.child("properties").key(name), out);
    }
    if let Some(items) = schema.get("items") {
        condition(items, &path.child("items"), out);
    }
    conditions(schema, path, out);
}

fn old_self(rule: &Value, path: &FieldPath, unkeyed: Option<&FieldPath>, out: &mut Vec<FieldError>) {
    let Ok(program) = Program::compile(text(rule, "rule")) else { return };
    match (program.mentions("oldSelf"), unkeyed, rule.get("optionalOldSelf").and_then(Value::as_bool)) {
        (true, Some(list), _) => {
            let why =
                format!("oldSelf cannot be used on the uncorrelatable portion of the schema within {list}");
            out.push(FieldError::invalid(&path.child("rule"), text(rule, "rule"), why));
        }
        (false, _, Some(optional)) => {
            let why = "may not be set if oldSelf is not used in rule";
            out.push(FieldError::invalid(&path.child("optionalOldSelf"), optional, why));
        }
        _ => {}
    }
}

/// Checks the fields that say how a failure of a rule is reported.
fn report(rule: &Value, schema: &Value, path: &FieldPath, out: &mut Vec<FieldError>) {
    let has_lines = |field| text(rule, field).trim().contains(['\n', '\r']);
    let (message, at) = (text(rule, "message"), path.child("message"));
    if has_lines("message") {
        out.push(FieldError::invalid(&at, message, "must not contain line breaks"));
    } else if !message.is_empty() && message.trim().is_empty() {
        out.push(FieldError::invalid(&at, message, "must be non-empty if specified"));
    } else if message.is_empty() && text(rule, "messageExpression").is_empty() && has_lines("rule") {
        out.push(FieldError::required(&at, "message must be specified if rule contains line breaks"));
    }
    if let Some(reason) =
        rule.get("reason").and_then(Value::as_str).filter(|reason| !REASONS.contains(reason))
    {
        out.push(FieldError::not_supported(&path.child("reason"), reason, &REASONS));
    }
    if field_at(schema, text(rule, "fieldPath")).is_none() {
        out.push(FieldError::invalid(
            &path.child("fieldPath"),
            text(rule, "fieldPath"),
            "must be a valid path",
        ));
    }
}

/// The schema at a path such as `.a['b.c']`.
fn field_at<'a>(schema: &'a Value, path: &str) -> Option<&'a Value> {
    let (name, rest) = match path.strip_prefix('.') {
        Some(plain) => plain.split_at(plain.find(['.', '[']).unwrap_or(plain.len())),
        None if path.is_empty() => return Some(schema),
        None => path.strip_prefix("['")?.split_once("']")?,
    };
    field_at(property(schema, &name.replace("\\'", "'")).or(schema.get("additionalProperties"))?, rest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sampan_api::codec::yaml;

    /// A schema with `~` for `x-kubernetes-`, and the end of the path at which Kubernetes refuses it.
    const CASES: &[(&str, &str)] = &[
        ("nullable: true", "nullable"),
        ("additionalProperties: {type: string}", "additionalProperties"),
        ("properties: {kind: {type: integer}}", "[kind].type"),
        ("properties: {metadata: {type: object, properties: {name: {default: a}}}}", "[name].default"),
        ("type: string, ~list-type: set", "type"),
        ("type: object, ~map-type: whole", "map-type"),
        ("type: array, ~list-type: set, items: {type: object}", "map-type"),
        ("type: array, ~list-type: set, items: {type: object, ~map-type: atomic}", ""),
        ("type: array, ~list-type: set, items: {nullable: true}", "items.nullable"),
        ("~list-map-keys: [a, a], items: {}", "map-keys"),
        ("~list-map-keys: [a], items: {properties: {a: {type: object}}}", "[a].type"),
        ("~list-map-keys: [a], items: {properties: {a: {nullable: true}}}", "[a].nullable"),
        ("~preserve-unknown-fields: false", "unknown-fields"),
        ("~embedded-resource: true", "properties"),
        ("properties: {a: {}}, default: {b: 1}", "default"),
        ("properties: {a: {}}, default: {a: 1}", ""),
        ("anyOf: [{properties: {a: {~validations: [{rule: 'true'}]}}}]", "validations"),
        ("items: {~validations: [{rule: self == oldSelf}]}", ".rule"),
        ("type: array, ~list-type: map, items: {~validations: [{rule: self == oldSelf}]}", ""),
        ("~validations: [{rule: self, optionalOldSelf: true}]", "optionalOldSelf"),
        ("~validations: [{rule: self, reason: Wrong}]", "reason"),
        ("~validations: [{rule: self, message: ' '}]", "message"),
        (r#"~validations: [{rule: "self ||\nself"}]"#, "message"),
        ("~validations: [{rule: self, fieldPath: .a}]", "fieldPath"),
        (r#"properties: {a: {additionalProperties: {}}}, ~validations: [{fieldPath: ".a['b.c']"}]"#, ""),
    ];

    #[test]
    fn extensions_that_cannot_work_are_refused() {
        for (case, field) in CASES {
            let schema = yaml::decode(&format!("{{{}}}", case.replace('~', "x-kubernetes-"))).unwrap().value;
            let errors = check(&schema, &FieldPath::new("s"));
            assert_eq!(errors.len(), usize::from(!field.is_empty()), "{case}: {errors:?}");
            assert!(errors.iter().all(|error| error.path.as_str().ends_with(field)), "{case}: {errors:?}");
        }
    }
}
