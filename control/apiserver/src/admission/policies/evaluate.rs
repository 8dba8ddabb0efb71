//! Evaluates the expressions of a policy for a write. No I/O: the caller passes the results of authorizer checks.

use sampan_cel::{AccessCache, Budget, EvalError, Val};
use sampan_util::error::chain;
use serde_json::Value;

use super::policy::{CompiledPolicy, Mutation, Validation};
use crate::admission::expressions::{Activation, ExpressionError, RequiredCheck};

/// The maximum length of a message that `messageExpression` returns, in bytes.
const MAX_MESSAGE_BYTES: usize = 5 * 1024;
/// The maximum length of an audit annotation, in bytes.
const MAX_ANNOTATION_BYTES: usize = 10 * 1024;

/// The result of evaluating a `ValidatingAdmissionPolicy` for a write.
#[derive(Debug, Default, PartialEq)]
pub(super) struct ValidationResult {
    /// The validations that failed.
    pub(super) refusals: Vec<FailedValidation>,
    /// The audit annotations, by key.
    pub(super) audit_annotations: Vec<(String, String)>,
    /// Errors of audit annotations; the write is denied because of them.
    pub(super) failures: Vec<String>,
}

/// A validation that failed.
#[derive(Debug, PartialEq)]
pub(super) struct FailedValidation {
    /// The index of the validation in the policy's `validations`.
    pub(super) index: usize,
    pub(super) message: String,
    /// The `reason` of the validation for the response's status, or empty.
    pub(super) reason: String,
}

/// Evaluates a policy's conditions, validations and audit annotations for a write. With `is_lenient`
/// (`failurePolicy: Ignore`), an expression whose evaluation fails does not deny the write.
pub(super) fn validate(
    compiled: &CompiledPolicy,
    is_lenient: bool,
    activation: Activation<'_>,
    access_cache: &AccessCache,
) -> Result<ValidationResult, RequiredCheck> {
    let mut budget = Budget::default();
    let mut done = ValidationResult::default();
    let failure = |index, message| FailedValidation { index, message, reason: String::new() };
    match compiled.conditions.evaluate(activation, access_cache, &mut budget)? {
        Ok(true) => {}
        Ok(false) => return Ok(done),
        Err(error) => {
            done.refusals.extend((!is_lenient).then(|| failure(0, chain(&error))));
            return Ok(done);
        }
    }
    let variables = compiled.variables(activation, access_cache, &mut budget);
    for (index, validation) in compiled.validations.iter().enumerate() {
        let expression = &validation.expression;
        let why = match validation.program.evaluate(variables.clone(), &mut budget) {
            Ok(Val::Bool(true)) => continue,
            Ok(Val::Bool(false)) => {
                let message = message(validation, &variables, &mut budget)?;
                done.refusals.push(FailedValidation { index, message, reason: validation.reason.clone() });
                continue;
            }
            Ok(_) => format!("expression '{expression}' must evaluate to bool"),
            Err(EvalError::PendingCheck(check)) => return Err(check),
            Err(fault) => format!("expression '{expression}' resulted in error: {fault}"),
        };
        done.refusals.extend((!is_lenient).then(|| failure(index, why)));
    }
    for (key, program) in &compiled.audit_annotations {
        match program.evaluate(variables.clone(), &mut budget) {
            Ok(Val::String(text)) => {
                let text = text.trim();
                let end =
                    (0..=MAX_ANNOTATION_BYTES.min(text.len())).rev().find(|end| text.is_char_boundary(*end));
                let text = end.and_then(|end| text.get(..end)).unwrap_or_default();
                if !text.is_empty() {
                    done.audit_annotations.push((key.clone(), text.to_owned()));
                }
            }
            Ok(Val::Null) => {}
            Ok(_) => done.failures.push(format!("audit annotation {key:?} is neither a string nor null")),
            Err(EvalError::PendingCheck(check)) => return Err(check),
            Err(_) if is_lenient => {}
            Err(fault) => done.failures.push(format!("audit annotation {key:?} resulted in error: {fault}")),
        }
    }
    Ok(done)
}

/// The message of a failed validation: the result of `messageExpression`, else `message`, else the failed
/// expression.
fn message<'a>(
    validation: &'a Validation,
    variables: &[(&'a str, Val<'a>)],
    budget: &mut Budget,
) -> Result<String, RequiredCheck> {
    let made =
        validation.message_program.as_ref().map(|program| program.evaluate(variables.to_vec(), budget));
    match made {
        Some(Ok(Val::String(text))) => {
            let text = text.trim();
            if !text.is_empty() && text.len() <= MAX_MESSAGE_BYTES && !text.contains('\n') {
                return Ok(text.to_owned());
            }
        }
        Some(Err(EvalError::PendingCheck(check))) => return Err(check),
        _ => {}
    }
    Ok(match validation.message.as_str() {
        "" => format!("failed expression: {}", validation.expression),
        message => message.to_owned(),
    })
}

/// The change that a mutation makes, as JSON: a part of the object to merge, or the operations of a JSON patch. The
/// inner error says why the expression returned neither.
pub(super) fn mutation_result(
    compiled: &CompiledPolicy,
    mutation: &Mutation,
    activation: Activation<'_>,
    access_cache: &AccessCache,
) -> Result<Result<Value, ExpressionError>, RequiredCheck> {
    let mut budget = Budget::default();
    let variables = compiled.variables(activation, access_cache, &mut budget);
    let (Mutation::Merge(program) | Mutation::Patch(program)) = mutation;
    let made = match program.evaluate(variables, &mut budget) {
        Ok(value) => value.to_json(),
        Err(EvalError::PendingCheck(check)) => return Err(check),
        Err(error) => return Ok(Err(ExpressionError::Evaluation(error))),
    };
    let fits = |value: &Value| match mutation {
        Mutation::Merge(_) => value.is_object(),
        Mutation::Patch(_) => value.is_array(),
    };
    let wanted = match mutation {
        Mutation::Merge(_) => "an Object",
        Mutation::Patch(_) => "a list of JSONPatch",
    };
    Ok(made.filter(fits).ok_or(ExpressionError::ResultType(wanted)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::admission::policies::policy::Policy;

    fn judged(spec: Value, object: &Value) -> ValidationResult {
        let policy = Policy::read(json!({"metadata": {"name": "p"}, "spec": spec}));
        let (request, params) = (json!({"operation": "CREATE"}), json!({"data": {"most": "3"}}));
        let activation =
            Activation { object: Some(object), params: Some(&params), ..Activation::of(&request) };
        validate(policy.compiled.as_ref().unwrap(), policy.is_lenient, activation, &AccessCache::default())
            .unwrap()
    }

    #[test]
    fn validations_say_what_is_wrong_in_the_best_words_that_there_are() {
        let object = json!({"spec": {"replicas": 5}});
        let variables = json!([{"name": "most", "expression": "int(params.data.most)"},
            {"name": "fits", "expression": "object.spec.replicas <= variables.most"},
            {"name": "broken", "expression": "object.none"}]);
        for (validation, expected) in [
            (json!({"expression": "variables.fits || true"}), None),
            (json!({"expression": " variables.fits "}), Some(("failed expression: variables.fits", ""))),
            (json!({"expression": "variables.fits", "message": "too many"}), Some(("too many", ""))),
            (
                json!({"expression": "variables.fits", "message": "too many", "reason": "Forbidden",
                    "messageExpression": "'at most ' + string(variables.most)"}),
                Some(("at most 3", "Forbidden")),
            ),
            (
                json!({"expression": "false", "message": "m", "messageExpression": "object.none"}),
                Some(("m", "")),
            ),
            (
                json!({"expression": "variables.broken == 1"}),
                Some(("expression 'variables.broken == 1' resulted in error: no such key: none", "")),
            ),
        ] {
            let done = judged(json!({"variables": variables, "validations": [validation]}), &object);
            let said = done.refusals.first().map(|refusal| (&*refusal.message, &*refusal.reason));
            assert_eq!(said, expected, "{validation}");
        }
    }

    #[test]
    fn lenient_policies_overlook_what_fails_and_conditions_decide_whether_one_holds() {
        let object = json!({"metadata": {"name": "x"}});
        for (spec, expected) in [
            (json!({"validations": [{"expression": "object.none"}]}), 1),
            (json!({"validations": [{"expression": "object.none"}], "failurePolicy": "Ignore"}), 0),
            (json!({"validations": [{"expression": "false"}], "failurePolicy": "Ignore"}), 1),
            (
                json!({"validations": [{"expression": "false"}],
                    "matchConditions": [{"name": "a", "expression": "object.metadata.name == 'y'"}]}),
                0,
            ),
        ] {
            assert_eq!(judged(spec.clone(), &object).refusals.len(), expected, "{spec}");
        }
    }

    #[test]
    fn notes_are_texts_or_nothing() {
        let audit_annotations = json!({"auditAnnotations": [{"key": "a", "valueExpression": "'x ' + object.name"},
            {"key": "b", "valueExpression": "null"}, {"key": "c", "valueExpression": "1"}]});
        let done = judged(audit_annotations, &json!({"name": "n"}));
        assert_eq!(done.audit_annotations, [("a".to_owned(), "x n".to_owned())]);
        assert_eq!(done.failures.len(), 1);
    }
}
