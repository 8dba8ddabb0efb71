//! Custom resources: one strategy for all of them, with what their definitions say.

pub mod table;

use std::sync::Arc;

use jiff::Timestamp;
use parking_lot::RwLock;
use sampan_api::custom::Custom;
use sampan_api::field::FieldError;
use sampan_api::meta;
use sampan_api::scheme::Resource;
use serde_json::Value;

use crate::strategy::columns::generic;
use crate::strategy::{Column, Context, Part, Strategy};
use crate::validation::view::{member, remove, restore, set, text};

/// The strategy of the objects of one definition.
pub struct CustomResources {
    /// The version in which they are stored. A changed definition replaces it.
    stored: RwLock<Arc<Resource>>,
}

impl CustomResources {
    /// Creates the strategy for objects with this storage version.
    pub fn new(stored: Arc<Resource>) -> Self {
        Self { stored: RwLock::new(stored) }
    }

    /// Replaces the storage version.
    pub fn replace(&self, stored: Arc<Resource>) {
        *self.stored.write() = stored;
    }

    fn custom(&self) -> Option<Arc<Custom>> {
        self.stored.read().custom.clone()
    }
}

impl Strategy for CustomResources {
    fn prepare_for_create(&self, cx: &Context, object: &mut Value) {
        if has_status(cx) {
            remove(object, "status");
        }
    }

    fn validate(&self, cx: &Context, object: &Value) -> Vec<FieldError> {
        validate(cx, object, None)
    }

    fn prepare_for_update(&self, cx: &Context, object: &mut Value, old: &Value) {
        if cx.part == Part::Status {
            // Only the status is taken from the client.
            let managed = member(member(object, "metadata"), "managedFields").clone();
            let status = remove(object, "status");
            *object = old.clone();
            remove(object, "status");
            if let Some(status) = status {
                set(object, &["status"], status);
            }
            if !managed.is_null() {
                meta::set(object, "managedFields", managed);
            }
        } else if has_status(cx) {
            restore(object, old, "status");
        }
    }

    fn validate_update(&self, cx: &Context, object: &Value, old: &Value) -> Vec<FieldError> {
        validate(cx, object, Some(old))
    }

    fn renew(&self, object: &mut Value) {
        let stored = Arc::clone(&self.stored.read());
        let Some(custom) = &stored.custom else { return };
        // With a conversion webhook, the schema of the storage version does not fit objects that were stored in
        // another version.
        if custom.conversion.is_none() || text(object, "apiVersion") == stored.api_version() {
            sampan_api::structural::complete(&custom.schema, object);
        }
    }

    fn stored_version(&self, object: &Value) -> Option<Box<str>> {
        let differs = self.custom().is_some_and(|custom| custom.conversion.is_some());
        differs.then(|| text(object, "apiVersion").into())
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn generation_changed(&self, object: &Value, old: &Value) -> bool {
        let has_status = self.custom().is_some_and(|custom| custom.has_status);
        let counts = |name: &str| match name {
            "apiVersion" | "kind" | "metadata" => false,
            "status" => !has_status,
            _ => true,
        };
        let members = |object: &Value| -> Vec<(String, Value)> {
            let members = object.as_object().into_iter().flatten().filter(|(name, _)| counts(name));
            members.map(|(name, value)| (name.clone(), value.clone())).collect()
        };
        members(object) != members(old)
    }

    fn field_labels(&self) -> &'static [&'static str] {
        self.custom().map_or(&[], |custom| custom.selectable)
    }

    fn columns(&self) -> &'static [Column] {
        generic::GENERIC
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        generic::cells(object, now)
    }
}

/// Validates a new object against a schema whose definition may not be stored yet.
pub fn validate_new(schema: &sampan_api::structural::Schema, object: &Value) -> Vec<FieldError> {
    crate::structural::validate(schema, object, None)
}

fn has_status(cx: &Context) -> bool {
    cx.requested.custom.as_ref().is_some_and(|custom| custom.has_status)
}

fn validate(cx: &Context, object: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let custom = cx.requested.custom.as_ref();
    custom.map(|custom| crate::structural::validate(&custom.schema, object, old)).unwrap_or_default()
}
