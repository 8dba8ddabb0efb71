//! Defaults that come from a template, and those of the template itself.

use sampan_api::defaults::fill::{self, Object, child, made};
use sampan_api::defaults::pod_template;
use serde_json::{Value, json};

/// Completes the template of a spec.
pub(crate) fn template(spec: &mut Object) {
    if let Some(template) = spec.get_mut("template").filter(|template| !template.is_null()) {
        pod_template(template);
    }
}

/// An object that says neither what it selects nor which labels it has takes both from its template.
/// `within` is where in the selector labels stand; empty where the selector is made of them.
pub(crate) fn labels_from_template(object: &mut Object, within: &str) {
    let labels = object.get("spec").and_then(|spec| spec.pointer("/template/metadata/labels"));
    let Some(labels) = labels.filter(|labels| !labels.is_null()).cloned() else { return };
    if let Some(spec) = child(object, "spec") {
        let selector = if within.is_empty() { labels.clone() } else { json!({within: labels.clone()}) };
        if within.is_empty() && spec.get("selector").and_then(Value::as_object).is_some_and(Object::is_empty)
        {
            spec.remove("selector");
        }
        fill::absent(spec, "selector", selector);
    }
    labels_of_template(object);
}

/// An object without labels has those of its template.
pub(crate) fn labels_of_template(object: &mut Object) {
    let labels = object.get("spec").and_then(|spec| spec.pointer("/template/metadata/labels"));
    let Some(labels) = labels.filter(|labels| !labels.is_null()).cloned() else { return };
    if let Some(metadata) = made(object, "metadata")
        && metadata.get("labels").and_then(Value::as_object).is_none_or(Object::is_empty)
    {
        metadata.insert("labels".to_owned(), labels);
    }
}
