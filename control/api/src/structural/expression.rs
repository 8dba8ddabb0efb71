//! A rule in CEL (`x-kubernetes-validations`), as a schema states it.

use std::any::Any;
use std::sync::{Arc, OnceLock};

use serde_json::Value;

/// A rule.
#[derive(Clone, Debug, Default)]
pub struct Expression {
    /// The expression that must be true.
    pub rule: Box<str>,
    /// The error message.
    pub message: Box<str>,
    /// An expression that computes the error message.
    pub message_expression: Box<str>,
    /// The type of the error.
    pub reason: Box<str>,
    /// The field that the error names, relative to the value.
    pub field_path: Box<str>,
    /// Whether it holds for new values as well, although it mentions the old one.
    pub optional_old: bool,
    /// The validator's compiled form, which lives as long as the schema. This crate does not know its type.
    pub compiled: OnceLock<Arc<dyn Any + Send + Sync>>,
}

impl PartialEq for Expression {
    fn eq(&self, other: &Self) -> bool {
        (&self.rule, &self.message, &self.message_expression)
            == (&other.rule, &other.message, &other.message_expression)
            && (&self.reason, &self.field_path) == (&other.reason, &other.field_path)
            && self.optional_old == other.optional_old
    }
}

/// The rules of a schema.
pub(super) fn read(schema: &Value) -> Vec<Expression> {
    let rules = schema.get("x-kubernetes-validations").and_then(Value::as_array).into_iter().flatten();
    let read = |rule: &Value| {
        let text = |name: &str| rule.get(name).and_then(Value::as_str).unwrap_or_default().trim().into();
        Expression {
            rule: text("rule"),
            message: text("message"),
            message_expression: text("messageExpression"),
            reason: text("reason"),
            field_path: text("fieldPath"),
            optional_old: rule.get("optionalOldSelf").and_then(Value::as_bool).unwrap_or_default(),
            compiled: OnceLock::new(),
        }
    };
    rules.map(read).collect()
}
