//! Endpoint slices: a service's addresses, in parts.

mod columns;
pub(super) mod defaults;
mod validation;

use std::collections::BTreeSet;

use jiff::Timestamp;
use sampan_api::field::FieldError;
use serde_json::Value;

use crate::strategy::{Column, Context, Strategy};
use crate::validation::view::{list, text};

/// The strategy of endpoint slices.
pub(super) struct EndpointSlices;

impl Strategy for EndpointSlices {
    fn prepare_for_create(&self, _cx: &Context, _object: &mut Value) {}

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        validation::check(object)
    }

    fn prepare_for_update(&self, _cx: &Context, _object: &mut Value, _old: &Value) {}

    fn validate_update(&self, _cx: &Context, object: &Value, old: &Value) -> Vec<FieldError> {
        let mut out = validation::check(object);
        validation::change(object, old, &mut out);
        out
    }

    fn has_generation(&self) -> bool {
        true
    }

    /// Every change outside the metadata counts, and so do labels, which assign a slice to its service.
    fn generation_changed(&self, object: &Value, old: &Value) -> bool {
        ["endpoints", "ports", "addressType"].iter().any(|name| object.get(name) != old.get(name))
            || object.pointer("/metadata/labels") != old.pointer("/metadata/labels")
    }

    /// The nodes of its endpoints, by which the server finds the slices of a site.
    fn references(&self, object: &Value) -> Vec<String> {
        let nodes = list(object, "endpoints").iter().map(|endpoint| text(endpoint, "nodeName"));
        let nodes: BTreeSet<&str> = nodes.filter(|node| !node.is_empty()).collect();
        nodes.into_iter().map(|node| format!("nodes/{node}")).collect()
    }

    fn columns(&self) -> &'static [Column] {
        columns::COLUMNS
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        columns::cells(object, now)
    }
}
