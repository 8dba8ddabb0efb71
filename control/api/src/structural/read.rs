//! OpenAPI schemas as definitions have them, read into [`Schema`]s.

use serde_json::Value;

use super::{Additional, Limits, List, Rules, Schema, Type};
use crate::intern;

impl Schema {
    /// Reads a schema. What it cannot have is passed over: [`super::check`] refuses it.
    pub fn read(schema: &Value) -> Self {
        let flag = |name: &str| schema.get(name).and_then(Value::as_bool).unwrap_or_default();
        let text = |name: &str| schema.get(name).and_then(Value::as_str);
        let mut properties: Vec<(&'static str, Self)> = schema
            .get("properties")
            .and_then(Value::as_object)
            .into_iter()
            .flatten()
            .map(|(name, property)| (intern::text(name), Self::read(property)))
            .collect();
        properties.sort_unstable_by_key(|(name, _)| *name);
        properties.shrink_to_fit();
        let rules = rules(schema);
        Self {
            kind: text("type").and_then(Type::parse),
            nullable: flag("nullable"),
            preserve_unknown: flag("x-kubernetes-preserve-unknown-fields"),
            embedded: flag("x-kubernetes-embedded-resource"),
            int_or_string: flag("x-kubernetes-int-or-string"),
            atomic: text("x-kubernetes-map-type") == Some("atomic"),
            properties,
            additional: match schema.get("additionalProperties") {
                None | Some(Value::Null | Value::Bool(false)) => Additional::None,
                Some(each @ Value::Object(members)) if !members.is_empty() => {
                    Additional::Each(Box::new(Self::read(each)))
                }
                Some(_) => Additional::Any,
            },
            items: schema
                .get("items")
                .filter(|items| items.is_object())
                .map(|items| Box::new(Self::read(items))),
            list: match text("x-kubernetes-list-type") {
                Some("set") => List::Set,
                Some("map") => List::Map(intern::list(texts(schema, "x-kubernetes-list-map-keys"))),
                _ => List::Atomic,
            },
            default: schema.get("default").filter(|default| !default.is_null()).cloned().map(Box::new),
            rules: (rules != Rules::default()).then(|| Box::new(rules)),
        }
    }
}

fn rules(schema: &Value) -> Rules {
    let number = |name: &str| schema.get(name).and_then(Value::as_f64);
    let flag = |name: &str| schema.get(name).and_then(Value::as_bool).unwrap_or_default();
    let text =
        |name: &str| schema.get(name).and_then(Value::as_str).filter(|text| !text.is_empty()).map(Into::into);
    let count = |name: &str| {
        schema.get(name).and_then(Value::as_u64).map(|n| usize::try_from(n).unwrap_or(usize::MAX))
    };
    let limits = |least: &str, most: &str| Limits { least: count(least), most: count(most) };
    let schemas = |name: &str| -> Vec<Schema> {
        schema.get(name).and_then(Value::as_array).into_iter().flatten().map(Schema::read).collect()
    };
    Rules {
        format: text("format"),
        pattern: text("pattern"),
        minimum: number("minimum").map(|limit| (limit, flag("exclusiveMinimum"))),
        maximum: number("maximum").map(|limit| (limit, flag("exclusiveMaximum"))),
        multiple_of: number("multipleOf"),
        length: limits("minLength", "maxLength"),
        items: limits("minItems", "maxItems"),
        properties: limits("minProperties", "maxProperties"),
        values: schema.get("enum").and_then(Value::as_array).cloned().unwrap_or_default(),
        required: texts(schema, "required").map(intern::text).collect(),
        all_of: schemas("allOf"),
        any_of: schemas("anyOf"),
        one_of: schemas("oneOf"),
        not: schema.get("not").filter(|not| not.is_object()).map(|not| Box::new(Schema::read(not))),
        expressions: super::expression::read(schema),
    }
}

/// The texts of a list.
pub fn texts<'a>(schema: &'a Value, name: &str) -> impl Iterator<Item = &'a str> {
    schema.get(name).and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str)
}

/// A text; empty if it is missing.
pub fn text<'a>(schema: &'a Value, name: &str) -> &'a str {
    schema.get(name).and_then(Value::as_str).unwrap_or_default()
}

/// Whether a keyword is `true`.
pub fn flag(schema: &Value, name: &str) -> bool {
    schema.get(name) == Some(&Value::Bool(true))
}
