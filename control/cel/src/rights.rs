//! Authorization checks in expressions (`authorizer`). Evaluation itself does no I/O: a check whose answer is not in
//! [`Rights`] yet ends it with [`Fault::Unanswered`](super::Fault). The caller then gets the answer from the
//! authorizer, adds it, and evaluates the expression again.

/// An authorization check: may a user do this?
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Question {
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

/// The answer to a [`Question`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// Whether the action is allowed.
    pub allowed: bool,
    /// The authorizer's reason.
    pub reason: String,
}

/// The answers to authorization checks that are known so far, for one request.
#[derive(Clone, Debug, Default)]
pub struct Rights {
    /// The check for the request's own resource (`authorizer.requestResource`).
    pub request: Question,
    answers: Vec<(Question, Answer)>,
}

impl Rights {
    /// Without any answers yet.
    pub fn new(request: Question) -> Self {
        Self { request, answers: Vec::new() }
    }

    /// Adds an answer.
    pub fn know(&mut self, question: Question, answer: Answer) {
        self.answers.push((question, answer));
    }

    /// The answer, if it is known.
    pub(super) fn answer(&self, question: &Question) -> Option<&Answer> {
        self.answers.iter().find(|(known, _)| known == question).map(|(_, answer)| answer)
    }
}
