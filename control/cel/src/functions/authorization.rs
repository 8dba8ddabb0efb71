//! Authorization checks: `authorizer.group('apps').resource('deployments').check('create').allowed()`.

use std::rc::Rc;

use crate::authorization::AccessCheck;
use crate::eval::EvalError;
use crate::value::Val;

pub(super) const NAMES: &[&str] = &[
    "allowed",
    "check",
    "error",
    "errored",
    "fieldSelector",
    "group",
    "labelSelector",
    "name",
    "namespace",
    "path",
    "reason",
    "resource",
    "serviceAccount",
    "subresource",
];

pub(super) fn call<'a>(name: &str, arguments: &[Val<'a>]) -> Result<Option<Val<'a>>, EvalError> {
    Ok(match (name, arguments) {
        ("allowed", [Val::Decision(answer)]) => Some(Val::Bool(answer.allowed)),
        ("reason", [Val::Decision(answer)]) => Some(Val::text(answer.reason.as_str())),
        // The authorizer only allows or denies: there is never an error.
        ("errored", [Val::Decision(_)]) => Some(Val::Bool(false)),
        ("error", [Val::Decision(_)]) => Some(Val::text("")),
        ("check", [Val::Access(rights, question), Val::String(verb)]) => {
            let question = AccessCheck { verb: verb.to_string(), ..(**question).clone() };
            match rights.answer(&question) {
                Some(answer) => Some(Val::Decision(Rc::new(answer.clone()))),
                None => return Err(EvalError::PendingCheck(Box::new(question))),
            }
        }
        ("serviceAccount", [Val::Access(rights, question), Val::String(namespace), Val::String(name)]) => {
            let account = Some((namespace.to_string(), name.to_string()));
            Some(Val::Access(rights, Rc::new(AccessCheck { account, ..(**question).clone() })))
        }
        (_, [Val::Access(rights, question), Val::String(value)]) => {
            let mut next = (**question).clone();
            let value = value.to_string();
            match name {
                "path" => next.path = Some(value),
                "group" => next.group = value,
                "resource" => next.resource = value,
                "subresource" => next.subresource = value,
                "namespace" => next.namespace = value,
                "name" => next.name = value,
                "fieldSelector" => next.fields = value,
                // No authorization rule depends on label selectors.
                "labelSelector" => {}
                _ => return Ok(None),
            }
            Some(Val::Access(rights, Rc::new(next)))
        }
        _ => None,
    })
}
