//! Persistent volumes: storage that outlives the pods that use it.

mod columns;
pub(super) mod defaults;
mod validation;

use jiff::Timestamp;
use sampan_api::field::FieldError;
use sampan_api::time;
use serde_json::{Value, json};

use super::parts::restore_parts;
use crate::strategy::{Column, Context, Part, Strategy};
use crate::validation::view::{member, set, text};
use crate::validation::volumes::persistent;

/// The strategy of persistent volumes.
pub(super) struct PersistentVolumes;

impl Strategy for PersistentVolumes {
    fn prepare_for_create(&self, cx: &Context, object: &mut Value) {
        let since = time::format_seconds(cx.now);
        set(object, &["status"], json!({"phase": "Pending", "lastPhaseTransitionTime": since}));
    }

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        validation::spec(object)
    }

    fn warnings(&self, _cx: &Context, object: &Value) -> Vec<String> {
        persistent::warnings(member(object, "spec"))
    }

    fn prepare_for_update(&self, cx: &Context, object: &mut Value, old: &Value) {
        restore_parts(cx.part, object, old);
        if cx.part != Part::Status {
            return;
        }
        let phase = |object| text(member(object, "status"), "phase").to_owned();
        if phase(object) != phase(old) {
            set(object, &["status", "lastPhaseTransitionTime"], time::format_seconds(cx.now).into());
        }
    }

    fn validate_update(&self, cx: &Context, object: &Value, old: &Value) -> Vec<FieldError> {
        if cx.part == Part::Status { Vec::new() } else { validation::change(object, old) }
    }

    fn columns(&self) -> &'static [Column] {
        columns::COLUMNS
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        columns::cells(object, now)
    }
}
