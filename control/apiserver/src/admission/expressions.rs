//! CEL expressions in admission policies and webhooks: their variables, and the match conditions made of them.
//!
//! Evaluation does no I/O. If an expression uses `authorizer`, [`with_authorizer`] asks the authorizer and evaluates
//! the expression again with the answer.

use std::rc::Rc;

use sampan_cel::{AccessCache, AccessCheck, AccessDecision, Budget, CompileError, EvalError, Program, Val};
use serde_json::Value;

use super::Review;
use crate::auth::{Attributes, Authorizer, Decision, UserInfo};
use sampan_kinds::validation::view::{list, text};

/// The maximum number of authorizer checks that the expressions of one policy or webhook may cause for one write.
const MAX_AUTHORIZER_CHECKS: usize = 64;

/// The authorizer check whose answer an expression needs before it can be evaluated.
pub(super) type RequiredCheck = Box<AccessCheck>;

/// Why the expressions of a policy or webhook have no result.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExpressionError {
    #[error(transparent)]
    Compile(#[from] CompileError),
    #[error("match condition {0:?}: the expression must evaluate to bool")]
    ConditionNotBool(String),
    #[error("match condition {name:?}")]
    Condition { name: String, source: EvalError },
    #[error(transparent)]
    Evaluation(EvalError),
    #[error("the expression must evaluate to {0}")]
    ResultType(&'static str),
    #[error("the expressions make too many authorization checks")]
    TooManyChecks,
}

/// The values of an expression's variables.
#[derive(Clone, Copy)]
pub(super) struct Activation<'a> {
    /// `request`: the `AdmissionRequest` without its objects.
    pub(super) request: &'a Value,
    /// `object`: the new object; a deletion has none.
    pub(super) object: Option<&'a Value>,
    /// `oldObject`: the object before the write.
    pub(super) old: Option<&'a Value>,
    /// `namespaceObject`: the namespace of the object.
    pub(super) namespace: Option<&'a Value>,
    /// `params`: the parameter object of a policy.
    pub(super) params: Option<&'a Value>,
}

impl<'a> Activation<'a> {
    /// The variables for a request, without any objects.
    pub(super) fn of(request: &'a Value) -> Self {
        Self { request, object: None, old: None, namespace: None, params: None }
    }

    /// The variables with their names, as the evaluation takes them.
    pub(super) fn variables(&self, access_cache: &'a AccessCache) -> Vec<(&'a str, Val<'a>)> {
        let optional = |value: Option<&'a Value>| value.map_or(Val::Null, |value| Val::of(value, None));
        vec![
            ("request", Val::of(self.request, None)),
            ("object", optional(self.object)),
            ("oldObject", optional(self.old)),
            ("namespaceObject", optional(self.namespace)),
            ("params", optional(self.params)),
            ("authorizer", Val::Access(access_cache, Rc::default())),
        ]
    }
}

/// Match conditions with their names, in the order of the spec.
#[derive(Debug, Default)]
pub(super) struct MatchConditions(Vec<(String, Program)>);

impl MatchConditions {
    /// Compiles `matchConditions`. Fails if an expression does not compile.
    pub(super) fn read(criteria: &Value) -> Result<Self, CompileError> {
        let read = |condition: &Value| {
            let program = Program::compile(text(condition, "expression"))?;
            Ok((text(condition, "name").to_owned(), program))
        };
        list(criteria, "matchConditions").iter().map(read).collect::<Result<_, CompileError>>().map(Self)
    }

    /// Whether all conditions are true. The inner error names a condition whose evaluation failed.
    pub(super) fn evaluate(
        &self,
        activation: Activation<'_>,
        access_cache: &AccessCache,
        budget: &mut Budget,
    ) -> Result<Result<bool, ExpressionError>, RequiredCheck> {
        let mut failed = None;
        for (name, program) in &self.0 {
            match program.evaluate(activation.variables(access_cache), budget) {
                Ok(Val::Bool(true)) => {}
                // One false condition decides, even if others fail.
                Ok(Val::Bool(false)) => return Ok(Ok(false)),
                Ok(_) => failed = Some(ExpressionError::ConditionNotBool(name.clone())),
                Err(EvalError::PendingCheck(check)) => return Err(check),
                Err(source) => failed = Some(ExpressionError::Condition { name: name.clone(), source }),
            }
        }
        Ok(failed.map_or(Ok(true), Err))
    }
}

/// Evaluates expressions. Whenever they need an authorizer check of the user who writes, or of a service account
/// that they name, the check is made and the evaluation repeated.
pub(super) async fn with_authorizer<T>(
    authorizer: &dyn Authorizer,
    review: &Review<'_>,
    evaluate: impl Fn(&AccessCache) -> Result<T, RequiredCheck> + Send + Sync,
) -> Result<T, ExpressionError> {
    let resource = review.resource;
    let mut access_cache = AccessCache::new(AccessCheck {
        group: resource.group.clone(),
        resource: resource.plural.clone(),
        subresource: review.subresource.to_owned(),
        namespace: review.namespace.to_owned(),
        name: review.name.to_owned(),
        ..AccessCheck::default()
    });
    for _ in 0..MAX_AUTHORIZER_CHECKS {
        let check = match evaluate(&access_cache) {
            Ok(value) => return Ok(value),
            Err(check) => *check,
        };
        let answer = authorize(authorizer, review.user, &check).await;
        access_cache.insert(check, answer);
    }
    Err(ExpressionError::TooManyChecks)
}

async fn authorize(authorizer: &dyn Authorizer, user: &UserInfo, check: &AccessCheck) -> AccessDecision {
    let account;
    let user = match &check.account {
        Some((namespace, name)) => {
            account = UserInfo::service_account(namespace, name, "");
            &account
        }
        None => user,
    };
    let attributes = match &check.path {
        Some(path) => Attributes::Path { verb: &check.verb, path },
        None => Attributes::Resource {
            verb: &check.verb,
            group: &check.group,
            resource: &check.resource,
            subresource: &check.subresource,
            namespace: &check.namespace,
            name: &check.name,
            fields: &check.fields,
        },
    };
    match authorizer.authorize(user, &attributes).await {
        Decision::Allow(reason) => AccessDecision { allowed: true, reason },
        Decision::Deny(reason) | Decision::Unavailable(reason) => AccessDecision { allowed: false, reason },
        Decision::NoOpinion => AccessDecision::default(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn conditions_all_hold_or_one_does_not() {
        let request = json!({"operation": "CREATE"});
        let object = json!({"metadata": {"labels": {"a": "b"}}});
        let activation = Activation { object: Some(&object), ..Activation::of(&request) };
        for (expressions, expected) in [
            (vec![], Ok(true)),
            (vec!["request.operation == 'CREATE'", "object.metadata.labels['a'] == 'b'"], Ok(true)),
            (vec!["object.spec.x", "oldObject != null"], Ok(false)),
            (vec!["object.metadata.name == 'x'"], Err(())),
            (vec!["1"], Err(())),
        ] {
            let conditions: Vec<Value> =
                expressions.iter().map(|expression| json!({"name": "c", "expression": expression})).collect();
            let conditions = MatchConditions::read(&json!({"matchConditions": conditions})).unwrap();
            let held =
                conditions.evaluate(activation, &AccessCache::default(), &mut Budget::default()).unwrap();
            assert_eq!(held.map_err(|_| ()), expected, "{expressions:?}");
        }
        assert!(MatchConditions::read(&json!({"matchConditions": [{"expression": "1 +"}]})).is_err());
    }
}
