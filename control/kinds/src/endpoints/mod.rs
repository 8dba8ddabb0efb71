//! Endpoints: a service's addresses in one object, the older form of endpoint slices.

mod columns;
pub(super) mod defaults;
mod validation;

use jiff::Timestamp;
use sampan_api::field::FieldError;
use sampan_api::meta::ObjectMeta;
use serde_json::Value;

use crate::strategy::{Column, Context, Strategy};

/// The label of objects that a controller keeps.
const MANAGED: &str = "endpoints.kubernetes.io/managed-by";

/// The strategy of endpoints.
pub(super) struct EndpointsLists;

impl Strategy for EndpointsLists {
    fn allow_create_on_update(&self) -> bool {
        true
    }

    fn prepare_for_create(&self, _cx: &Context, _object: &mut Value) {}

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        validation::check(object)
    }

    fn warnings(&self, _cx: &Context, object: &Value) -> Vec<String> {
        // Controllers get no warning: it would only fill their logs.
        let labels = ObjectMeta::of(object);
        if labels.label(MANAGED).is_some() { Vec::new() } else { vec![DEPRECATED.to_owned()] }
    }

    fn prepare_for_update(&self, _cx: &Context, _object: &mut Value, _old: &Value) {}

    fn validate_update(&self, _cx: &Context, object: &Value, _old: &Value) -> Vec<FieldError> {
        validation::check(object)
    }

    fn columns(&self) -> &'static [Column] {
        columns::COLUMNS
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        columns::cells(object, now)
    }
}

const DEPRECATED: &str = "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice";
