//! `PodTemplate` objects: they are only stored; other programs create pods from them.

use jiff::Timestamp;
use sampan_api::defaults;
use sampan_api::defaults::fill::Object;
use sampan_api::field::{FieldError, FieldPath};
use serde_json::Value;

use super::pod::validation as pod;
use super::replicas::columns::{CONTAINERS, IMAGES, containers_of, labels};
use crate::strategy::columns::{NAME, column, name};
use crate::strategy::{Column, Context, Strategy};
use crate::validation::view::{member, walk};

const COLUMNS: &[Column] = &[
    NAME,
    Column { priority: 0, ..CONTAINERS },
    Column { priority: 0, ..IMAGES },
    column("Pod Labels", "The labels for the pod template."),
];

/// Sets the defaults of the template.
pub(super) fn complete(object: &mut Object) {
    if let Some(template) = object.get_mut("template").filter(|template| !template.is_null()) {
        defaults::pod_template(template);
    }
}

/// The strategy of pod templates.
pub(super) struct PodTemplates;

impl Strategy for PodTemplates {
    fn prepare_for_create(&self, _cx: &Context, _object: &mut Value) {}

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        pod::template(member(object, "template"), &FieldPath::new("template"))
    }

    fn prepare_for_update(&self, _cx: &Context, _object: &mut Value, _old: &Value) {}

    fn validate_update(&self, cx: &Context, object: &Value, _old: &Value) -> Vec<FieldError> {
        self.validate(cx, object)
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn generation_changed(&self, object: &Value, old: &Value) -> bool {
        object.get("template") != old.get("template")
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let [containers, images] = containers_of(walk(object, &["template", "spec"]));
        vec![name(object), containers, images, labels(walk(object, &["template", "metadata"]), "labels")]
    }
}
