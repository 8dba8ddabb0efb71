//! Admission policies and their bindings: CEL expressions that validate or change writes. The admission step
//! `policies` evaluates them.

mod columns;
mod types;
mod validation;

use jiff::Timestamp;
use sampan_api::defaults::fill::{self, Object};
use sampan_api::field::FieldError;
use sampan_api::meta::ObjectMeta;
use serde_json::{Value, json};

use super::parts::restore_parts;
use crate::strategy::{Column, Context, Part, Strategy};
use crate::validation::view::{member, remove, same, set};

/// One of the four kinds of policies and bindings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AdmissionPolicies {
    /// `ValidatingAdmissionPolicy`.
    Validating,
    /// `ValidatingAdmissionPolicyBinding`.
    ValidatingBinding,
    /// `MutatingAdmissionPolicy`.
    Mutating,
    /// `MutatingAdmissionPolicyBinding`.
    MutatingBinding,
}

impl AdmissionPolicies {
    /// The variant for the name of a kind.
    pub(super) fn of(kind: &str) -> Option<Self> {
        Some(match kind {
            "ValidatingAdmissionPolicy" => Self::Validating,
            "ValidatingAdmissionPolicyBinding" => Self::ValidatingBinding,
            "MutatingAdmissionPolicy" => Self::Mutating,
            "MutatingAdmissionPolicyBinding" => Self::MutatingBinding,
            _ => return None,
        })
    }

    /// Sets the defaults.
    pub(super) fn complete(self, object: &mut Object) {
        let Some(spec) = fill::child(object, "spec") else { return };
        if matches!(self, Self::Validating | Self::Mutating) {
            fill::absent(spec, "failurePolicy", "Fail");
        }
        for field in ["matchConstraints", "matchResources"] {
            let Some(criteria) = fill::child(spec, field) else { continue };
            fill::absent(criteria, "matchPolicy", "Equivalent");
            fill::absent(criteria, "namespaceSelector", json!({}));
            fill::absent(criteria, "objectSelector", json!({}));
            for rules in ["resourceRules", "excludeResourceRules"] {
                fill::each(criteria, rules).for_each(|rule| fill::absent(rule, "scope", "*"));
            }
        }
    }

    fn check(self, object: &Value) -> Vec<FieldError> {
        match self {
            Self::Validating => validation::validating(object),
            Self::Mutating => validation::mutating(object),
            Self::ValidatingBinding => validation::binding(object, true),
            Self::MutatingBinding => validation::binding(object, false),
        }
    }
}

/// Sets the status: the generation that was checked, and type errors in the policy's expressions.
fn observe(object: &mut Value, generation: i64) {
    let warnings = types::warnings(member(object, "spec"));
    let checked = if warnings.is_empty() { json!({}) } else { json!({"expressionWarnings": warnings}) };
    set(object, &["status", "observedGeneration"], generation.into());
    set(object, &["status", "typeChecking"], checked);
}

impl Strategy for AdmissionPolicies {
    fn prepare_for_create(&self, _cx: &Context, object: &mut Value) {
        if *self == Self::Validating {
            remove(object, "status");
            observe(object, 1);
        }
    }

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        self.check(object)
    }

    fn prepare_for_update(&self, cx: &Context, object: &mut Value, old: &Value) {
        if *self == Self::Validating {
            restore_parts(cx.part, object, old);
            if cx.part == Part::Main && !same(member(object, "spec"), member(old, "spec")) {
                observe(object, ObjectMeta::of(old).generation() + 1);
            }
        }
    }

    fn validate_update(&self, cx: &Context, object: &Value, _old: &Value) -> Vec<FieldError> {
        if cx.part == Part::Status { validation::status(object) } else { self.check(object) }
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        match self {
            Self::Validating => columns::VALIDATING,
            Self::Mutating => columns::MUTATING,
            Self::ValidatingBinding | Self::MutatingBinding => columns::BINDING,
        }
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        match self {
            Self::Validating => columns::policy(object, "validations", now),
            Self::Mutating => columns::policy(object, "mutations", now),
            Self::ValidatingBinding | Self::MutatingBinding => columns::binding(object, now),
        }
    }
}
