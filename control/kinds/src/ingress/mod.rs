//! Ingresses: which requests from outside go to which service. The nodes serve them.

mod columns;
pub mod conversion;
mod validation;

use jiff::Timestamp;
use sampan_api::defaults::fill::{self, Object};
use sampan_api::field::FieldError;
use sampan_api::ingress::{CLASS_ANNOTATION, CLASS_FIELD};
use serde_json::{Value, json};

use super::old::Version;
use crate::parts::restore_parts;
use crate::strategy::{Column, Context, Part, Strategy};
use crate::validation::view::{list, member, opt_text, part, set, text, walk};

/// Paths of old versions need not say how they match.
pub(super) fn complete(version: Version, object: &mut Object) {
    if version == Version::Stable {
        return;
    }
    let Some(spec) = fill::child(object, "spec") else { return };
    for http in fill::each(spec, "rules").filter_map(|rule| fill::child(rule, "http")) {
        fill::each(http, "paths").for_each(|path| fill::absent(path, "pathType", "ImplementationSpecific"));
    }
}

/// The strategy of ingresses.
pub(super) struct Ingresses;

impl Strategy for Ingresses {
    fn prepare_for_create(&self, _cx: &Context, object: &mut Value) {
        set(object, &["status"], json!({"loadBalancer": {}}));
    }

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        let mut out = validation::one_class(object);
        out.extend(validation::spec(object));
        out
    }

    fn warnings(&self, _cx: &Context, object: &Value) -> Vec<String> {
        let annotated = part(walk(object, &["metadata", "annotations"]), CLASS_ANNOTATION).is_some();
        let text = format!(
            "annotation {CLASS_ANNOTATION:?} is deprecated, please use 'spec.ingressClassName' instead"
        );
        annotated.then_some(text).into_iter().collect()
    }

    fn prepare_for_update(&self, cx: &Context, object: &mut Value, old: &Value) {
        restore_parts(cx.part, object, old);
    }

    fn validate_update(&self, cx: &Context, object: &Value, _old: &Value) -> Vec<FieldError> {
        if cx.part == Part::Status { validation::status(object) } else { validation::spec(object) }
    }

    fn has_generation(&self) -> bool {
        true
    }

    /// The certificates that nodes need to serve it.
    fn references(&self, object: &Value) -> Vec<String> {
        let names = list(member(object, "spec"), "tls").iter().map(|tls| text(tls, "secretName"));
        names.filter(|name| !name.is_empty()).map(|name| format!("secrets/{name}")).collect()
    }

    /// Kubernetes does not offer this field label; the server itself uses it to find the class of an ingress.
    fn field_labels(&self) -> &'static [&'static str] {
        &[CLASS_FIELD]
    }

    fn field_value(&self, object: &Value, _label: &str) -> String {
        let annotation = || text(walk(object, &["metadata", "annotations"]), CLASS_ANNOTATION);
        opt_text(member(object, "spec"), "ingressClassName").unwrap_or_else(annotation).to_owned()
    }

    fn columns(&self) -> &'static [Column] {
        columns::COLUMNS
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        columns::cells(object, now)
    }
}
