//! Daemon sets.

pub(super) mod defaults;
mod validation;

use jiff::Timestamp;
use sampan_api::field::{FieldError, FieldPath};
use serde_json::Value;

use super::old::Version;
use super::replicas::columns::{CONTAINERS, IMAGES, containers, count, labels, number, selector};
use super::replicas::{restore_parts, warnings_of, warnings_of_change};
use crate::strategy::columns::{AGE, NAME, age, column, name, wide};
use crate::strategy::{Column, Context, Dependents, Part, Strategy};
use crate::validation::checks::immutable;
use crate::validation::view::{set, walk};

const COLUMNS: &[Column] = &[
    NAME,
    number("Desired", "The total number of nodes that should be running the daemon pod."),
    number("Current", "The number of nodes that run at least one daemon pod and should."),
    number("Ready", "The number of nodes that should run the daemon pod and have one that is ready."),
    number("Up-to-date", "The number of nodes whose daemon pod has the newest template."),
    number("Available", "The number of nodes whose daemon pod has been ready for minReadySeconds."),
    column("Node Selector", "Labels that a node must have to run the daemon pod."),
    AGE,
    CONTAINERS,
    IMAGES,
    wide("Selector", "Label query over pods that are managed by the daemon set."),
];

/// The strategy of daemon sets.
pub(super) struct DaemonSets;

impl Strategy for DaemonSets {
    fn prepare_for_create(&self, _cx: &Context, object: &mut Value) {
        let counts =
            ["currentNumberScheduled", "desiredNumberScheduled", "numberMisscheduled", "numberReady"];
        let none: serde_json::Map<String, Value> =
            counts.iter().map(|name| ((*name).to_owned(), 0.into())).collect();
        set(object, &["status"], none.into());
    }

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        validation::spec(object)
    }

    fn warnings(&self, _cx: &Context, object: &Value) -> Vec<String> {
        warnings_of(object)
    }

    fn prepare_for_update(&self, cx: &Context, object: &mut Value, old: &Value) {
        restore_parts(cx.part, object, old);
    }

    fn validate_update(&self, cx: &Context, object: &Value, old: &Value) -> Vec<FieldError> {
        if cx.part == Part::Status {
            return validation::status(object);
        }
        let mut out = validation::spec(object);
        if !Version::of(&cx.requested).may_change_selector() {
            let selector = |object| walk(object, &["spec", "selector"]);
            immutable(selector(object), selector(old), &FieldPath::new("spec.selector"), &mut out);
        }
        out
    }

    fn warnings_on_update(&self, cx: &Context, object: &Value, old: &Value) -> Vec<String> {
        if cx.part == Part::Status { Vec::new() } else { warnings_of_change(object, old) }
    }

    fn dependents(&self, cx: &Context) -> Dependents {
        Version::of(&cx.requested).dependents()
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let status = |name: &str| Value::from(count(object, "status", name));
        let [names, images] = containers(object);
        vec![
            name(object),
            status("desiredNumberScheduled"),
            status("currentNumberScheduled"),
            status("numberReady"),
            status("updatedNumberScheduled"),
            status("numberAvailable"),
            labels(walk(object, &["spec", "template", "spec"]), "nodeSelector"),
            age(object, now),
            names,
            images,
            selector(walk(object, &["spec", "selector"])),
        ]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{made, web};

    #[test]
    fn a_daemon_set_in_full() {
        let mut object = made("apps", "daemonsets", "DaemonSet", &web(), &json!({}));
        object["metadata"]["creationTimestamp"] = json!("2025-01-01T00:00:00Z");
        object["status"] =
            json!({"desiredNumberScheduled": 3, "currentNumberScheduled": 2, "numberReady": 1});
        object["spec"]["template"]["spec"]["nodeSelector"] = json!({"disk": "ssd"});
        assert_eq!(
            Value::from(DaemonSets.cells(&object, "2025-01-01T00:01:00Z".parse().unwrap())),
            json!(["web", 3, 2, 1, 0, 0, "disk=ssd", "60s", "main", "sampan/hello", "app=web"])
        );
    }
}
