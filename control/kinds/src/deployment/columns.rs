//! The columns that `kubectl get deployments` shows.

use jiff::Timestamp;
use serde_json::Value;

use crate::replicas::columns::{CONTAINERS, IMAGES, containers, count, selector};
use crate::strategy::Column;
use crate::strategy::columns::{AGE, NAME, age, column, name, wide};
use crate::validation::view::walk;

/// The columns.
pub(super) const COLUMNS: &[Column] = &[
    NAME,
    column("Ready", "Number of the pod with ready state"),
    column(
        "Up-to-date",
        "Total number of non-terminating pods targeted by this deployment that have the desired template spec.",
    ),
    column(
        "Available",
        "Total number of available non-terminating pods (ready for at least minReadySeconds) targeted by this deployment.",
    ),
    AGE,
    CONTAINERS,
    IMAGES,
    wide(
        "Selector",
        "Label selector for pods. Existing ReplicaSets whose pods are selected by this will be the ones affected by this deployment. It must match the pod template's labels.",
    ),
];

/// The cells of one object.
pub(super) fn cells(object: &Value, now: Timestamp) -> Vec<Value> {
    let status = |name: &str| count(object, "status", name);
    let ready = format!("{}/{}", status("readyReplicas"), count(object, "spec", "replicas"));
    let [names, images] = containers(object);
    vec![
        name(object),
        ready.into(),
        status("updatedReplicas").into(),
        status("availableReplicas").into(),
        age(object, now),
        names,
        images,
        selector(walk(object, &["spec", "selector"])),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::deployment;

    #[test]
    fn a_deployment_in_full() {
        let mut object = deployment(&json!({"replicas": 3}));
        object["metadata"]["creationTimestamp"] = json!("2025-01-01T00:00:00Z");
        object["status"] = json!({"readyReplicas": 2, "updatedReplicas": 3, "availableReplicas": 1});
        assert_eq!(
            Value::from(cells(&object, "2025-01-01T00:01:00Z".parse().unwrap())),
            json!(["web", "2/3", 3, 1, "60s", "main", "sampan/hello", "app=web"])
        );
    }
}
