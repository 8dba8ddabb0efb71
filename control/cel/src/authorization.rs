//! Authorization checks in expressions (`authorizer`). Evaluation itself does no I/O: a check whose decision is not in
//! [`AccessCache`] yet ends it with [`EvalError::PendingCheck`](super::EvalError). The caller then gets the decision
//! from the authorizer, inserts it, and evaluates the expression again.

/// An authorization check: may a user do this?
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessCheck {
    /// Namespace and name of the service account to check; `None`: the user who makes the request.
    pub account: Option<(String, String)>,
    /// The path of a non-resource URL; `None`: the check is about a resource.
    pub path: Option<String>,
    /// The verb: `get`.
    pub verb: String,
    /// The resource's API group.
    pub group: String,
    /// The resource's plural name.
    pub resource: String,
    /// The subresource, or empty.
    pub subresource: String,
    /// The namespace, or empty.
    pub namespace: String,
    /// The object's name, or empty.
    pub name: String,
    /// The field selector of a list, or empty.
    pub fields: String,
}

/// The authorizer's decision on an [`AccessCheck`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessDecision {
    /// Whether the action is allowed.
    pub allowed: bool,
    /// The authorizer's reason.
    pub reason: String,
}

/// The decisions on authorization checks that are known so far, for one request.
#[derive(Clone, Debug, Default)]
pub struct AccessCache {
    /// The check for the request's own resource (`authorizer.requestResource`).
    pub request: AccessCheck,
    answers: Vec<(AccessCheck, AccessDecision)>,
}

impl AccessCache {
    /// Creates an empty cache.
    pub fn new(request: AccessCheck) -> Self {
        Self { request, answers: Vec::new() }
    }

    /// Adds a decision.
    pub fn insert(&mut self, question: AccessCheck, answer: AccessDecision) {
        self.answers.push((question, answer));
    }

    /// The decision, if it is known.
    pub(super) fn answer(&self, question: &AccessCheck) -> Option<&AccessDecision> {
        self.answers.iter().find(|(known, _)| known == question).map(|(_, answer)| answer)
    }
}
