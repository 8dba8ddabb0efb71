//! Definitions of custom resources. The API server serves the kinds that they define.

pub(super) mod beta;
mod columns;
pub(super) mod defaults;
mod validation;

use jiff::Timestamp;
use sampan_api::field::{FieldError, FieldPath};
use sampan_api::meta::{self, ObjectMeta};
use serde_json::{Value, json};

use super::parts::restore_parts;
use crate::strategy::{Column, Context, Part, Strategy};
use crate::structural;
use crate::validation::view::{is_set, list, member, set, text, texts, walk};

/// The finalizer that keeps a definition until its objects are deleted.
pub const CLEANUP: &str = "customresourcecleanup.apiextensions.k8s.io";

/// The strategy of definitions.
pub(super) struct Definitions;

impl Strategy for Definitions {
    fn prepare_for_create(&self, _cx: &Context, object: &mut Value) {
        set(object, &["status"], json!({"acceptedNames": {"kind": "", "plural": ""}}));
        record_stored_version(object);
    }

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        [validation::validate(object), each_schema(object, structural::check_new)].concat()
    }

    fn warnings(&self, _cx: &Context, object: &Value) -> Vec<String> {
        warnings(object)
    }

    fn prepare_for_update(&self, cx: &Context, object: &mut Value, old: &Value) {
        restore_parts(cx.part, object, old);
        if cx.part == Part::Main {
            record_stored_version(object);
        }
    }

    fn validate_update(&self, cx: &Context, object: &Value, old: &Value) -> Vec<FieldError> {
        if cx.part == Part::Status {
            return validation::stored_versions(object);
        }
        let mut errors = validation::validate_update(object, old);
        // Stored schemas may be older than these checks; their definitions can still be changed and deleted.
        let stored = each_schema(old, |schema, _| vec![schema]);
        errors.extend(each_schema(object, |schema, path| {
            if stored.contains(&schema) { Vec::new() } else { structural::check_new(schema, path) }
        }));
        errors
    }

    fn warnings_on_update(&self, cx: &Context, object: &Value, old: &Value) -> Vec<String> {
        let same = cx.part == Part::Status || object.get("spec") == old.get("spec");
        if same { Vec::new() } else { warnings(object) }
    }

    fn has_generation(&self) -> bool {
        true
    }

    /// The definition's objects are deleted first.
    fn prepare_for_deletion(&self, object: &mut Value) {
        let held = ObjectMeta::of(object).finalizers();
        if !held.contains(&CLEANUP) {
            let finalizers = held.into_iter().chain([CLEANUP]).map(str::to_owned).collect();
            meta::set_finalizers(object, finalizers);
        }
        let since = ObjectMeta::of(object).deletion_timestamp().unwrap_or_default().to_owned();
        let mut conditions: Vec<Value> = list(member(object, "status"), "conditions").to_vec();
        conditions.retain(|condition| text(condition, "type") != "Terminating");
        conditions.push(json!({
            "type": "Terminating",
            "status": "True",
            "reason": "InstanceDeletionPending",
            "message": "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon",
            "lastTransitionTime": since,
        }));
        set(object, &["status", "conditions"], conditions.into());
    }

    fn may_be_removed(&self, object: &Value) -> bool {
        ObjectMeta::of(object).is_deleting()
    }

    fn columns(&self) -> &'static [Column] {
        columns::COLUMNS
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        columns::cells(object)
    }
}

/// Adds the current storage version to `status.storedVersions`.
fn record_stored_version(object: &mut Value) {
    let versions = list(member(object, "spec"), "versions");
    let Some(stored) = versions.iter().find(|version| is_set(version, "storage")) else { return };
    let stored = text(stored, "name").to_owned();
    let status = member(object, "status");
    if !texts(status, "storedVersions").any(|version| version == stored) {
        let mut versions = list(status, "storedVersions").to_vec();
        versions.push(stored.into());
        set(object, &["status", "storedVersions"], versions.into());
    }
}

fn warnings(object: &Value) -> Vec<String> {
    each_schema(object, structural::unenforced)
}

/// What `find` finds in the schemas of all versions.
fn each_schema<'a, T>(object: &'a Value, find: impl Fn(&'a Value, &FieldPath) -> Vec<T>) -> Vec<T> {
    let versions = list(member(object, "spec"), "versions").iter().enumerate();
    let found = versions.flat_map(|(index, version)| {
        let path = FieldPath::new("spec.versions").index(index).child("schema.openAPIV3Schema");
        find(walk(version, &["schema", "openAPIV3Schema"]), &path)
    });
    found.collect()
}
