//! Validates an object against its schema, with the messages of Kubernetes' OpenAPI validation.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value};

use super::expressions;
use sampan_api::field::{FieldError, FieldPath};
use sampan_api::structural::{List, Rules, Schema, Type, formats, is_common, patterns};
use sampan_cel::Budget;

/// Maximum number of errors in one response.
const MAX_ERRORS: usize = 100;

/// Validates an object. Of an update, `old` is the object before it: unchanged values are not
/// checked again, so that objects outlive schemas that became stricter.
pub(crate) fn validate(schema: &Schema, object: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    check(schema, object, old, &FieldPath::root(), true, &mut errors);
    if errors.is_empty() {
        // Expressions rely on the object matching its schema.
        let mut budget = Budget::default();
        expressions::validate(schema, object, old, &FieldPath::root(), &mut budget, &mut errors);
    }
    errors.truncate(MAX_ERRORS);
    errors
}

type Errors = Vec<FieldError>;

fn check(
    schema: &Schema,
    value: &Value,
    old: Option<&Value>,
    path: &FieldPath,
    alone: bool,
    out: &mut Errors,
) {
    if old == Some(value) || out.len() >= MAX_ERRORS {
        return;
    }
    if value.is_null() {
        if !schema.nullable && (schema.kind.is_some() || schema.int_or_string) {
            out.push(wrong_type(schema, path, "null"));
        }
        return;
    }
    if !is_of_type(schema, value) {
        out.push(wrong_type(schema, path, name_of(value)));
    }
    if let Some(rules) = &schema.rules {
        check_rules(rules, value, path, out);
    }
    match value {
        Value::Object(members) => check_members(schema, members, old, path, alone || schema.embedded, out),
        Value::Array(elements) => check_elements(schema, elements, old, path, out),
        _ => {}
    }
}

fn check_members(
    schema: &Schema,
    members: &Map<String, Value>,
    old: Option<&Value>,
    path: &FieldPath,
    alone: bool,
    out: &mut Errors,
) {
    if schema.embedded {
        for name in ["apiVersion", "kind"] {
            if members.get(name).and_then(Value::as_str).unwrap_or_default().is_empty() {
                out.push(FieldError::required(&path.child(name), "must not be empty"));
            }
        }
    }
    for (name, member) in members {
        // Of what every object has, a schema may only restrict the metadata's names.
        if alone && is_common(name) && name != "metadata" {
            continue;
        }
        let Some(field) = schema.field(name) else { continue };
        check(field, member, old.and_then(|old| old.get(name)), &path.child(name), false, out);
    }
}

fn check_elements(
    schema: &Schema,
    elements: &[Value],
    old: Option<&Value>,
    path: &FieldPath,
    out: &mut Errors,
) {
    let before = by_identity(&schema.list, old);
    let mut seen = HashSet::new();
    for (index, element) in elements.iter().enumerate() {
        let at = path.index(index);
        let id = identity(&schema.list, element);
        let text = id.as_ref().map(Value::to_string);
        if let (Some(id), Some(text)) = (id, &text)
            && !seen.insert(text.clone())
        {
            out.push(FieldError::duplicate(&at, id));
        }
        let Some(items) = &schema.items else { continue };
        let old = text.and_then(|text| before.get(&text).copied());
        check(items, element, old, &at, false, out);
    }
}

/// The elements of a list before a change, by identity (value or keys).
pub(super) fn by_identity<'a>(list: &List, before: Option<&'a Value>) -> HashMap<String, &'a Value> {
    let before = before.and_then(Value::as_array).into_iter().flatten();
    before.filter_map(|element| Some((identity(list, element)?.to_string(), element))).collect()
}

/// What identifies an element; `None` in lists that are one value.
pub(super) fn identity(list: &List, element: &Value) -> Option<Value> {
    match list {
        List::Atomic => None,
        List::Set => Some(element.clone()),
        List::Map(keys) => {
            let keys = keys.iter().filter_map(|key| Some(((*key).to_owned(), element.get(key)?.clone())));
            Some(Value::Object(keys.collect()))
        }
    }
}

fn check_rules(rules: &Rules, value: &Value, path: &FieldPath, out: &mut Errors) {
    if !rules.values.is_empty() && !rules.values.contains(value) {
        let known: Vec<String> =
            rules.values.iter().map(|v| v.as_str().map_or_else(|| v.to_string(), str::to_owned)).collect();
        let known: Vec<&str> = known.iter().map(String::as_str).collect();
        out.push(FieldError::not_supported(path, value.clone(), &known));
    }
    let mut complain = |about: Value, why: String| {
        out.push(FieldError::invalid(path, about, format!("{} in body {why}", path.as_str())));
    };
    match value {
        Value::String(text) => check_text(rules, text, path, out),
        Value::Number(number) => check_number(rules, number.as_f64().unwrap_or_default(), &mut |why| {
            complain(value.clone(), why);
        }),
        Value::Array(elements) => {
            let count = elements.len();
            if let Some(least) = rules.items.least.filter(|least| count < *least) {
                complain(count.into(), format!("should have at least {least} items"));
            }
            if let Some(most) = rules.items.most.filter(|most| count > *most) {
                out.push(FieldError::too_many(path, count, most));
            }
        }
        Value::Object(members) => {
            let count = members.len();
            if let Some(least) = rules.properties.least.filter(|least| count < *least) {
                complain(count.into(), format!("should have at least {least} properties"));
            }
            if let Some(most) = rules.properties.most.filter(|most| count > *most) {
                out.push(FieldError::too_many(path, count, most));
            }
            let missing = rules.required.iter().filter(|name| !members.contains_key(**name));
            out.extend(missing.map(|name| FieldError::required(&path.child(name), "")));
        }
        Value::Null | Value::Bool(_) => {}
    }
    check_choices(rules, value, path, out);
}

fn check_text(rules: &Rules, text: &str, path: &FieldPath, out: &mut Errors) {
    let name = path.as_str();
    let length = text.chars().count();
    if let Some(most) = rules.length.most.filter(|most| length > *most) {
        out.push(FieldError::too_long(path, most));
    }
    if let Some(least) = rules.length.least.filter(|least| length < *least) {
        let why = format!("{name} in body should be at least {least} chars long");
        out.push(FieldError::invalid(path, text, why));
    }
    if let Some(pattern) = rules.pattern.as_ref().filter(|pattern| !patterns::matches(pattern, text)) {
        out.push(FieldError::invalid(path, text, format!("{name} in body should match '{pattern}'")));
    }
    if let Some(format) = rules.format.as_ref().filter(|format| !formats::is(format, text)) {
        let why = format!("{name} in body must be of type {format}: {}", sampan_api::field::go_quote(text));
        out.push(FieldError::type_invalid(path, text, why));
    }
}

fn check_number(rules: &Rules, number: f64, complain: &mut dyn FnMut(String)) {
    match rules.minimum {
        Some((limit, true)) if number <= limit => complain(format!("should be greater than {limit}")),
        Some((limit, false)) if number < limit => {
            complain(format!("should be greater than or equal to {limit}"));
        }
        _ => {}
    }
    match rules.maximum {
        Some((limit, true)) if number >= limit => complain(format!("should be less than {limit}")),
        Some((limit, false)) if number > limit => {
            complain(format!("should be less than or equal to {limit}"));
        }
        _ => {}
    }
    if let Some(factor) = rules.multiple_of {
        let times = number / factor;
        if (times - times.round()).abs() > 1e-9 {
            complain(format!("should be a multiple of {factor}"));
        }
    }
}

/// The rules that are made of schemas. They are about the whole value, whichever part of it changed.
fn check_choices(rules: &Rules, value: &Value, path: &FieldPath, out: &mut Errors) {
    let judge = |schema: &Schema| {
        let mut errors = Errors::new();
        check(schema, value, None, path, false, &mut errors);
        errors
    };
    // Kubernetes names the path only in the message.
    let mut complain = |what: &str| {
        let why = format!("{} {what}", sampan_api::field::go_quote(path.as_str()));
        out.push(FieldError::invalid(&FieldPath::root(), "", why));
    };
    let mut details = Errors::new();
    if !rules.any_of.is_empty() {
        let judged: Vec<Errors> = rules.any_of.iter().map(judge).collect();
        if judged.iter().all(|errors| !errors.is_empty()) {
            complain("must validate at least one schema (anyOf)");
            details.extend(judged.into_iter().min_by_key(Vec::len).unwrap_or_default());
        }
    }
    if !rules.one_of.is_empty() {
        let judged: Vec<Errors> = rules.one_of.iter().map(judge).collect();
        match judged.iter().filter(|errors| errors.is_empty()).count() {
            1 => {}
            0 => {
                complain("must validate one and only one schema (oneOf). Found none valid");
                details.extend(judged.into_iter().min_by_key(Vec::len).unwrap_or_default());
            }
            valid => complain(&format!(
                "must validate one and only one schema (oneOf). Found {valid} valid alternatives"
            )),
        }
    }
    let all: Vec<Errors> = rules.all_of.iter().map(judge).collect();
    if all.iter().any(|errors| !errors.is_empty()) {
        let none = if all.iter().all(|errors| !errors.is_empty()) { ". None validated" } else { "" };
        complain(&format!("must validate all the schemas (allOf){none}"));
        details.extend(all.into_iter().flatten());
    }
    if rules.not.as_ref().is_some_and(|not| judge(not).is_empty()) {
        complain("must not validate the schema (not)");
    }
    out.extend(details);
}

fn is_of_type(schema: &Schema, value: &Value) -> bool {
    if schema.int_or_string {
        return value.is_string() || is_whole(value);
    }
    match schema.kind {
        None => true,
        Some(Type::Array) => value.is_array(),
        Some(Type::Boolean) => value.is_boolean(),
        Some(Type::Integer) => is_whole(value),
        Some(Type::Number) => value.is_number(),
        Some(Type::Object) => value.is_object(),
        Some(Type::String) => value.is_string(),
    }
}

fn is_whole(value: &Value) -> bool {
    value.is_i64() || value.is_u64() || value.as_f64().is_some_and(|number| number.fract() == 0.0)
}

/// The type of a value as schemas name it.
pub(super) fn name_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) if is_whole(value) => "integer",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

fn wrong_type(schema: &Schema, path: &FieldPath, given: &str) -> FieldError {
    let wanted = if schema.int_or_string { "integer,string" } else { schema.kind.map_or("", Type::as_str) };
    let why = format!("{} in body must be of type {wanted}: \"{given}\"", path.as_str());
    FieldError::type_invalid(path, given, why)
}
