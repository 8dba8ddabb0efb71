//! Rules in CEL (`x-kubernetes-validations`): a value is `self` in them, and what it was before an update `oldSelf`.

use std::sync::Arc;

use serde_json::Value;

use super::validate::{by_identity, identity, name_of};
use sampan_api::field::{FieldError, FieldPath};
use sampan_api::structural::{Additional, Expression, List, Schema};
use sampan_cel::{Budget, EvalError, Program, Val};

#[derive(Clone, Debug)]
struct Programs {
    /// `None` if the rule cannot be enforced; the response to the definition's write has a warning about that.
    rule: Option<Program>,
    message: Option<Program>,
    /// Whether this is a transition rule.
    is_transition: bool,
}

/// An expression with its programs.
struct Compiled<'a> {
    source: &'a Expression,
    programs: Arc<Programs>,
}

impl Programs {
    fn compile(source: &Expression) -> Arc<Self> {
        let rule = Program::compile(&source.rule).ok();
        let message = Program::compile(&source.message_expression).ok();
        let is_transition = rule.as_ref().is_some_and(|rule| rule.mentions("oldSelf"));
        Arc::new(Self { rule: rule.filter(|rule| rule.unknown_function().is_none()), message, is_transition })
    }
}

impl<'a> Compiled<'a> {
    /// Compiles an expression when it is first needed.
    fn of(source: &'a Expression) -> Self {
        let cached = Arc::clone(source.compiled.get_or_init(|| Programs::compile(source)));
        Self { source, programs: cached.downcast().unwrap_or_else(|_| Programs::compile(source)) }
    }

    /// The error of this rule, if it has one. An `Err` is the last error: the budget is used up.
    fn validate(
        &self,
        (value, old): (&Value, Option<&Value>),
        schema: &Schema,
        path: &FieldPath,
        budget: &mut Budget,
    ) -> Result<Option<FieldError>, FieldError> {
        let programs = &self.programs;
        let Some(rule) = &programs.rule else { return Ok(None) };
        if programs.is_transition && old.is_none() && !self.source.optional_old {
            return Ok(None);
        }
        if !programs.is_transition && old == Some(value) {
            return Ok(None);
        }
        let variables = || {
            let old = old.map(|old| Val::of(old, Some(schema)));
            let old = if self.source.optional_old { Some(Val::Optional(old.map(Into::into))) } else { old };
            let mut variables = vec![("self", Val::of(value, Some(schema)))];
            variables.extend(old.map(|old| ("oldSelf", old)));
            variables
        };
        let about = Value::from(name_of(value));
        let said = if self.source.message.is_empty() { &self.source.rule } else { &self.source.message };
        match rule.evaluate(variables(), budget) {
            Ok(Val::Bool(true)) => return Ok(None),
            Ok(Val::Bool(false)) => {}
            Ok(_) => {
                return Ok(Some(FieldError::invalid(
                    path,
                    about,
                    format!("rule must evaluate to a bool: {said}"),
                )));
            }
            Err(EvalError::CostLimitExceeded) => {
                let why = format!(
                    "'{}': no further validation rules will be run due to call cost exceeds limit for rule: {said}",
                    EvalError::CostLimitExceeded
                );
                return Err(FieldError::invalid(path, about, why));
            }
            Err(fault) => {
                return Ok(Some(FieldError::invalid(
                    path,
                    about,
                    format!("{fault} evaluating rule: {said}"),
                )));
            }
        }
        let made =
            programs.message.as_ref().and_then(|message| match message.evaluate(variables(), budget) {
                Ok(Val::String(text)) if !text.trim().is_empty() && !text.contains('\n') => {
                    Some(text.into_owned())
                }
                _ => None,
            });
        let usual = || {
            if self.source.message.is_empty() {
                format!("failed rule: {}", self.source.rule)
            } else {
                self.source.message.to_string()
            }
        };
        Ok(Some(self.complaint(path, about, made.unwrap_or_else(usual))))
    }

    fn complaint(&self, path: &FieldPath, about: Value, why: String) -> FieldError {
        let at = match &*self.source.field_path {
            "" => path.clone(),
            within => {
                FieldPath::new(format!("{path}{within}").trim_start_matches("<nil>").trim_start_matches('.'))
            }
        };
        match &*self.source.reason {
            "FieldValueForbidden" => FieldError::forbidden(&at, why),
            "FieldValueRequired" => FieldError::required(&at, why),
            "FieldValueDuplicate" => FieldError { detail: why, ..FieldError::duplicate(&at, about) },
            _ => FieldError::invalid(&at, about, why),
        }
    }
}

/// Whether a schema, or one within it, has a transition rule. Such a rule also validates an unchanged value.
fn has_transition(schema: &Schema) -> bool {
    let each = if let Additional::Each(each) = &schema.additional { Some(&**each) } else { None };
    let mut nested =
        schema.properties.iter().map(|(_, field)| field).chain(each).chain(schema.items.as_deref());
    schema
        .rules
        .iter()
        .flat_map(|rules| &rules.expressions)
        .any(|rule| Compiled::of(rule).programs.is_transition)
        || nested.any(has_transition)
}

/// Applies the rules of a schema and of all within it; returns whether any budget remains.
pub(super) fn validate(
    schema: &Schema,
    value: &Value,
    old: Option<&Value>,
    path: &FieldPath,
    budget: &mut Budget,
    out: &mut Vec<FieldError>,
) -> bool {
    if value.is_null() || (old == Some(value) && !has_transition(schema)) {
        return true;
    }
    for expression in schema.rules.iter().flat_map(|rules| &rules.expressions) {
        match Compiled::of(expression).validate((value, old), schema, path, budget) {
            Ok(complaint) => out.extend(complaint),
            Err(complaint) => {
                out.push(complaint);
                return false;
            }
        }
    }
    match value {
        Value::Object(members) => members.iter().all(|(name, member)| {
            let Some(field) = schema.field(name) else { return true };
            let old = old.and_then(|old| old.get(name));
            validate(field, member, old, &path.child(name), budget, out)
        }),
        Value::Array(elements) => {
            let Some(items) = &schema.items else { return true };
            if old == Some(value) && !matches!(schema.list, List::Map(_)) {
                return true;
            }
            // Only elements with keys are the same ones as before.
            let old = old.filter(|_| matches!(schema.list, List::Map(_)));
            let before = by_identity(&schema.list, old);
            elements.iter().enumerate().all(|(index, element)| {
                let id = identity(&schema.list, element).filter(|_| !before.is_empty());
                let old = id.and_then(|id| before.get(&id.to_string()).copied());
                validate(items, element, old, &path.index(index), budget, out)
            })
        }
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::validate;
    use super::*;

    fn complaints(rule: Value, new: Value, old: Option<Value>) -> Vec<String> {
        let schema = json!({"type": "object", "properties": {"spec": {
            "type": "object", "x-kubernetes-validations": [rule],
            "properties": {"min": {"type": "integer"}, "max": {"type": "integer"}},
        }}});
        let wrap = |spec: Value| json!({"spec": spec});
        let errors = validate(&Schema::read(&schema), &wrap(new), old.map(wrap).as_ref());
        errors.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn rules_are_kept_to_and_say_what_is_wrong() {
        let rule = json!({"rule": "self.min <= self.max"});
        let none = Vec::<String>::new();
        assert_eq!(complaints(rule.clone(), json!({"min": 1, "max": 2}), None), none);
        assert_eq!(
            complaints(rule.clone(), json!({"min": 3, "max": 2}), None),
            [r#"spec: Invalid value: "object": failed rule: self.min <= self.max"#]
        );
        assert_eq!(
            complaints(rule, json!({"min": 3}), None),
            [r#"spec: Invalid value: "object": no such key: max evaluating rule: self.min <= self.max"#]
        );
        let said = json!({"rule": "self.min <= self.max", "message": "too small", "fieldPath": ".max",
            "reason": "FieldValueForbidden"});
        assert_eq!(complaints(said, json!({"min": 3, "max": 2}), None), ["spec.max: Forbidden: too small"]);
        let made =
            json!({"rule": "self.min <= self.max", "messageExpression": "'at least ' + string(self.min)"});
        assert_eq!(
            complaints(made, json!({"min": 3, "max": 2}), None),
            [r#"spec: Invalid value: "object": at least 3"#]
        );
    }

    #[test]
    fn rules_about_changes_wait_for_one() {
        let rule = json!({"rule": "self.min >= oldSelf.min", "message": "cannot shrink"});
        let none = Vec::<String>::new();
        assert_eq!(complaints(rule.clone(), json!({"min": 1}), None), none);
        assert_eq!(complaints(rule.clone(), json!({"min": 3}), Some(json!({"min": 2}))), none);
        assert_eq!(
            complaints(rule, json!({"min": 1}), Some(json!({"min": 2}))),
            [r#"spec: Invalid value: "object": cannot shrink"#]
        );
        let unchanged =
            |rule| complaints(json!({"rule": rule}), json!({"min": 1}), Some(json!({"min": 1}))).len();
        assert_eq!([unchanged("self.min > oldSelf.min"), unchanged("self.min > 1")], [1, 0]);
        let optional = json!({"rule": "!oldSelf.hasValue() || self.min >= oldSelf.value().min", "optionalOldSelf": true});
        assert_eq!(complaints(optional.clone(), json!({"min": 1}), None), none);
        assert_eq!(complaints(optional, json!({"min": 1}), Some(json!({"min": 2}))).len(), 1);
    }
}
