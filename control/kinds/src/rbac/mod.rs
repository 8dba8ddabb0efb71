//! Roles and their bindings. What they allow is decided in `auth/rbac`; the admission plugin
//! `role_escalation` makes sure that users grant only what they have.

mod columns;
pub(super) mod defaults;
mod validation;

use jiff::Timestamp;
use sampan_api::field::FieldError;
use sampan_api::names;
use serde_json::Value;

use crate::strategy::columns::generic;
use crate::strategy::{Column, Context, Strategy};

/// The strategy of roles, of a namespace or of the cluster.
pub(super) struct Roles {
    pub(super) namespaced: bool,
}

impl Strategy for Roles {
    fn validate_name(&self, name: &str) -> Vec<String> {
        names::is_path_segment(name)
    }

    fn prepare_for_create(&self, _cx: &Context, _object: &mut Value) {}

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        validation::role(object, self.namespaced)
    }

    fn prepare_for_update(&self, _cx: &Context, _object: &mut Value, _old: &Value) {}

    fn validate_update(&self, _cx: &Context, object: &Value, _old: &Value) -> Vec<FieldError> {
        validation::role(object, self.namespaced)
    }

    fn allow_create_on_update(&self) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        generic::GENERIC
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        generic::cells(object, now)
    }
}

/// The strategy of bindings, in a namespace or in the whole cluster.
pub(super) struct Bindings {
    pub(super) namespaced: bool,
}

impl Strategy for Bindings {
    fn validate_name(&self, name: &str) -> Vec<String> {
        names::is_path_segment(name)
    }

    fn prepare_for_create(&self, _cx: &Context, _object: &mut Value) {}

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        validation::binding(object, self.namespaced)
    }

    fn prepare_for_update(&self, _cx: &Context, _object: &mut Value, _old: &Value) {}

    fn validate_update(&self, _cx: &Context, object: &Value, old: &Value) -> Vec<FieldError> {
        validation::binding_update(object, old, self.namespaced)
    }

    fn allow_create_on_update(&self) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        columns::BINDING
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        columns::binding(object, now)
    }
}
