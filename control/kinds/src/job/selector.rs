//! The labels by which a job selects its pods. The server generates them from the job's name and UID, unless the client
//! sets `manualSelector`.

use sampan_api::field::{FieldError, FieldPath};
use sampan_api::meta::ObjectMeta;
use sampan_api::selector::labels::LabelSelector;
use serde_json::{Map, Value, json};

use crate::validation::checks::Errors;
use crate::validation::selectors::label_selector;
use crate::validation::view::{is_set, map, member, opt_text, part, set, walk};

const UID: &str = "batch.kubernetes.io/controller-uid";
const OLD_UID: &str = "controller-uid";
const NAME: &str = "batch.kubernetes.io/job-name";
const OLD_NAME: &str = "job-name";

/// Generates the labels and the selector if the client leaves them to the server. Values that the client has set stay,
/// and [`check`] rejects them.
pub(super) fn generate(object: &mut Value) {
    if is_set(member(object, "spec"), "manualSelector") {
        return;
    }
    let meta = ObjectMeta::of(object);
    let (name, uid) = (meta.name().to_owned(), meta.uid().to_owned());
    let mut labels = map(walk(object, &["spec", "template", "metadata"]), "labels").clone();
    for (key, value) in [(OLD_NAME, &name), (NAME, &name), (OLD_UID, &uid), (UID, &uid)] {
        add(&mut labels, key, value);
    }
    set(object, &["spec", "template", "metadata", "labels"], labels.into());
    let mut selected = map(walk(object, &["spec", "selector"]), "matchLabels").clone();
    add(&mut selected, UID, &uid);
    set(object, &["spec", "selector", "matchLabels"], selected.into());
}

fn add(labels: &mut Map<String, Value>, key: &str, value: &str) {
    labels.entry(key.to_owned()).or_insert_with(|| value.into());
}

/// Validates the selector and with the template's labels.
pub(super) fn check(object: &Value, out: &mut Errors) {
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec"));
    if !is_set(spec, "manualSelector") {
        check_generated(object, out);
    }
    let at = path.child("selector");
    let Some(selector) = part(spec, "selector") else {
        out.push(FieldError::required(&at, ""));
        return;
    };
    label_selector(selector, &at, out);
    let labels = map(walk(spec, &["template", "metadata"]), "labels");
    if LabelSelector::from_json(Some(selector)).is_ok_and(|selector| !selector.matches(labels)) {
        let at = path.child("template").child("metadata").child("labels");
        let text = "`selector` does not match template `labels`";
        out.push(FieldError::invalid(&at, labels.clone(), text));
    }
}

fn check_generated(object: &Value, out: &mut Errors) {
    let meta = ObjectMeta::of(object);
    let labels = walk(object, &["spec", "template", "metadata", "labels"]);
    let at = FieldPath::new("spec.template.metadata.labels");
    for (key, expected) in
        [(OLD_UID, meta.uid()), (OLD_NAME, meta.name()), (UID, meta.uid()), (NAME, meta.name())]
    {
        let text = format!("must be '{expected}'");
        match opt_text(labels, key) {
            None => out.push(FieldError::required(&at.key(key), text)),
            Some(value) if value != expected => {
                out.push(FieldError::invalid(&at.key(key), labels.clone(), text));
            }
            Some(_) => {}
        }
    }
    let selector = walk(object, &["spec", "selector"]);
    let generated = LabelSelector::from_json(part(member(object, "spec"), "selector"))
        .is_ok_and(|selector| selector.matches(json!({UID: meta.uid()}).as_object().unwrap_or(&Map::new())));
    if !generated {
        let text = "`selector` not auto-generated";
        out.push(FieldError::invalid(&FieldPath::new("spec.selector"), selector.clone(), text));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::validation::testing::texts;

    #[test]
    fn a_job_is_given_labels_that_no_other_has() {
        let mut job = json!({"metadata": {"name": "j", "uid": "u"}, "spec": {"template": {"metadata": {"labels": {"a": "b"}}}}});
        generate(&mut job);
        assert_eq!(job["spec"]["selector"], json!({"matchLabels": {UID: "u"}}));
        let labels = json!({"a": "b", UID: "u", OLD_UID: "u", NAME: "j", OLD_NAME: "j"});
        assert_eq!(job["spec"]["template"]["metadata"]["labels"], labels);
        let mut out = Errors::new();
        check(&job, &mut out);
        assert_eq!(texts(&out), [""; 0]);
    }

    #[test]
    fn labels_of_another_job_are_refused() {
        let mut job = json!({"metadata": {"name": "j", "uid": "u"},
            "spec": {"template": {"metadata": {"labels": {OLD_UID: "other"}}}}});
        generate(&mut job);
        let mut out = Errors::new();
        check(&job, &mut out);
        assert!(
            texts(&out)[0].starts_with("spec.template.metadata.labels[controller-uid]: Invalid value"),
            "{out:?}"
        );
        assert!(texts(&out)[0].ends_with("must be 'u'"), "{out:?}");
    }

    #[test]
    fn a_manual_selector_must_match_the_template() {
        let mut job = json!({"metadata": {"name": "j", "uid": "u"}, "spec": {"manualSelector": true,
            "selector": {"matchLabels": {"a": "c"}}, "template": {"metadata": {"labels": {"a": "b"}}}}});
        generate(&mut job);
        let mut out = Errors::new();
        check(&job, &mut out);
        assert_eq!(
            texts(&out),
            [
                r#"spec.template.metadata.labels: Invalid value: {"a":"b"}: `selector` does not match template `labels`"#
            ]
        );
    }
}
