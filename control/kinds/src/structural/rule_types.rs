//! Checks the CEL rules of a definition against the types of its schema, so that a misspelt field is found when the
//! definition is written and not with each object.

use std::rc::Rc;

use serde_json::Value;

use sampan_api::field::{FieldError, FieldPath};
use sampan_api::structural::flag;
use sampan_cel::{Program, Ty};

/// The type errors in all rules of a whole object's schema.
pub(super) fn check(schema: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let own = with_metadata(ty(schema, path, &mut errors));
    rules(schema, &own, path, &mut errors);
    errors
}

/// The type of a nested schema, whose rules are checked.
fn nested(schema: &Value, path: &FieldPath, out: &mut Vec<FieldError>) -> Ty {
    let own = ty(schema, path, out);
    let own = if flag(schema, "x-kubernetes-embedded-resource") { with_metadata(own) } else { own };
    rules(schema, &own, path, out);
    own
}

fn ty(schema: &Value, path: &FieldPath, out: &mut Vec<FieldError>) -> Ty {
    let text = |name: &str| schema.get(name).and_then(Value::as_str).unwrap_or_default();
    let inner = |name: &str| schema.get(name).filter(|inner| inner.is_object());
    match (text("type"), inner("items"), inner("additionalProperties")) {
        _ if flag(schema, "x-kubernetes-int-or-string") => Ty::Any,
        ("boolean", ..) => Ty::Plain("bool"),
        ("integer", ..) => Ty::Plain("int"),
        ("number", ..) => Ty::Plain("double"),
        ("string", ..) if !matches!(text("format"), "byte" | "date" | "date-time" | "duration") => {
            Ty::Plain("string")
        }
        ("array", Some(items), _) => Ty::List(Box::new(nested(items, &path.child("items"), out))),
        ("object", _, Some(each)) => {
            Ty::Map(Box::new(nested(each, &path.child("additionalProperties"), out)))
        }
        ("object", ..) => {
            let properties = inner("properties").and_then(Value::as_object).into_iter().flatten();
            let at = path.child("properties");
            let fields =
                properties.map(|(name, field)| (name.clone(), nested(field, &at.key(name), out))).collect();
            let open =
                flag(schema, "x-kubernetes-preserve-unknown-fields") || flag(schema, "additionalProperties");
            if open { Ty::Any } else { Ty::Fields(Rc::new(fields)) }
        }
        _ => Ty::Any,
    }
}

/// Adds the fields that every whole object has.
fn with_metadata(mut object: Ty) -> Ty {
    if let Ty::Fields(fields) = &mut object {
        Rc::make_mut(fields)
            .extend(["apiVersion", "kind", "metadata"].map(|name| (name.to_owned(), Ty::Any)));
    }
    object
}

fn rules(schema: &Value, own: &Ty, path: &FieldPath, out: &mut Vec<FieldError>) {
    let rules = schema.get("x-kubernetes-validations").and_then(Value::as_array).into_iter().flatten();
    for (index, rule) in rules.enumerate() {
        let old = if flag(rule, "optionalOldSelf") { Ty::Any } else { own.clone() };
        for (field, called, wanted) in
            [("rule", "cel expression", "bool"), ("messageExpression", "messageExpression", "string")]
        {
            let text = rule.get(field).and_then(Value::as_str).unwrap_or_default();
            // Errors of syntax are reported with the structure.
            let Ok(program) = Program::compile(text) else { continue };
            let (found, mut errors) = program.check(vec![("self", own.clone()), ("oldSelf", old.clone())]);
            // The prefix of an unknown function looks like a variable; such a rule gets a warning.
            let unknown = program
                .unknown_variable(&["self", "oldSelf"])
                .filter(|_| program.unknown_function().is_none());
            errors.extend(unknown.map(|name| format!("undeclared reference to '{name}'")));
            let why = match errors.first() {
                Some(error) => format!("compilation failed: {error}"),
                None if found == Ty::Any || found == Ty::Plain(wanted) => continue,
                None => format!("{called} must evaluate to a {wanted}"),
            };
            out.push(FieldError::invalid(
                &path.child("x-kubernetes-validations").index(index).child(field),
                text,
                why,
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rules_must_fit_the_types_of_their_schema() {
        for (rule, expected) in [
            ("self.name == oldSelf.name && self.metadata.name != '' && self == oldSelf", None),
            ("self.sizes.filter(k, self.sizes[k] > 1).all(k, k != 'a')", None),
            ("self.nme == ''", Some("compilation failed: undefined field 'nme'")),
            (
                "self.name > 1",
                Some("compilation failed: found no matching overload for '_>_' applied to '(string, int)'"),
            ),
            ("slf.name == ''", Some("compilation failed: undeclared reference to 'slf'")),
            ("self.name", Some("cel expression must evaluate to a bool")),
        ] {
            let schema = json!({"type": "object", "x-kubernetes-validations": [{"rule": rule}], "properties": {
                "name": {"type": "string"},
                "sizes": {"type": "object", "additionalProperties": {"type": "integer"}},
            }});
            let errors = check(&schema, &FieldPath::root());
            assert_eq!(errors.first().map(|error| error.detail.as_str()), expected, "{rule}");
        }
    }
}
