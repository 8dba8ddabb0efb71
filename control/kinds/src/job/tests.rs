//! Jobs that are refused, and why.

use serde_json::{Value, json};

use super::selector;
use super::validation::{changes, job, status};
use crate::testing::made;
use crate::validation::checks::Errors;
use crate::validation::testing::texts;

/// A job as it is checked, complete but for the members of its spec that are given.
fn with(change: &Value) -> Value {
    let template =
        json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "main", "image": "i"}]}});
    let mut object = made("batch", "jobs", "Job", &json!({"template": template}), change);
    object["metadata"]["uid"] = json!("u");
    selector::generate(&mut object);
    object
}

#[test]
fn sound_jobs_are_accepted() {
    let rules = json!([
        {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]},
        {"action": "FailIndex", "onExitCodes": {"containerName": "main", "operator": "In", "values": [3, 42]}},
    ]);
    for change in [
        json!({}),
        json!({"parallelism": 3}),
        json!({"completions": 5, "completionMode": "Indexed", "backoffLimitPerIndex": 1, "maxFailedIndexes": 2,
            "podFailurePolicy": {"rules": rules}, "managedBy": "example.com/queue",
            "successPolicy": {"rules": [{"succeededIndexes": "0,2-3", "succeededCount": 2}]}}),
    ] {
        assert_eq!(texts(&job(&with(&change))), [""; 0], "{change}");
    }
}

#[test]
fn what_is_wrong_is_named_in_kubernetes_words() {
    let policy = |rule: Value| json!({"podFailurePolicy": {"rules": [rule]}});
    let success = |rule: Value| json!({"completions": 2, "completionMode": "Indexed", "successPolicy": {"rules": [rule]}});
    for (change, expected) in [
        (
            json!({"completions": -1}),
            "spec.completions: Invalid value: -1: must be greater than or equal to 0",
        ),
        (
            json!({"parallelism": 2, "completionMode": "Indexed"}),
            "spec.completions: Required value: when completion mode is Indexed",
        ),
        (
            json!({"backoffLimitPerIndex": 1}),
            "spec.backoffLimitPerIndex: Invalid value: 1: requires indexed completion mode",
        ),
        (
            json!({"managedBy": "queue"}),
            r#"spec.managedBy: Invalid value: "queue": must be a domain-prefixed path (such as "acme.io/foo")"#,
        ),
        (
            policy(json!({"action": "FailIndex", "onExitCodes": {"operator": "In", "values": [1]}})),
            r#"spec.podFailurePolicy.rules[0].action: Invalid value: "FailIndex": requires the backoffLimitPerIndex to be set"#,
        ),
        (
            policy(json!({"action": "Count", "onExitCodes": {"operator": "In", "values": [0]}})),
            "spec.podFailurePolicy.rules[0].onExitCodes.values[0]: Invalid value: 0: must not be 0 for the In operator",
        ),
        (
            policy(
                json!({"action": "Count", "onExitCodes": {"operator": "NotIn", "values": [1], "containerName": "x"}}),
            ),
            r#"spec.podFailurePolicy.rules[0].onExitCodes.containerName: Invalid value: "x": must be one of the container or initContainer names in the pod template"#,
        ),
        (
            success(json!({"succeededCount": 3})),
            "spec.successPolicy.rules[0].succeededCount: Invalid value: 3: must be less than or equal to 2 (the number of specified completions)",
        ),
        (
            success(json!({"succeededIndexes": "1-2"})),
            r#"spec.successPolicy.rules[0].succeededIndexes: Invalid value: "1-2": error parsing succeededIndexes: too large index: "2""#,
        ),
    ] {
        assert_eq!(texts(&job(&with(&change))), [expected], "{change}");
    }
    let always = json!({"template": {"spec": {"containers": [{"name": "main", "image": "i"}]}}});
    assert_eq!(
        texts(&job(&with(&always))),
        [r#"spec.template.spec.restartPolicy: Required value: valid values: "OnFailure", "Never""#]
    );
}

#[test]
fn only_what_a_running_job_can_follow_is_changed() {
    let changed = |old: &Value, new: &Value| {
        let mut out = Errors::new();
        changes(new, old, &mut out);
        texts(&out)
    };
    let old = with(&json!({"completions": 3}));
    assert_eq!(changed(&old, &with(&json!({"completions": 3, "parallelism": 9, "suspend": true}))), [""; 0]);
    assert_eq!(
        changed(&old, &with(&json!({"completions": 4}))),
        ["spec.completions: Invalid value: 4: field is immutable"]
    );
    let indexed = |count: i32, parallel: i32| {
        with(&json!({"completionMode": "Indexed", "completions": count, "parallelism": parallel}))
    };
    assert_eq!(changed(&indexed(3, 3), &indexed(4, 4)), [""; 0]);
    assert_eq!(
        changed(&indexed(3, 3), &indexed(4, 3)),
        ["spec.completions: Invalid value: 4: can only be modified in tandem with spec.parallelism"]
    );
    let mut placed = old.clone();
    placed["spec"]["template"]["spec"]["nodeSelector"] = json!({"a": "b"});
    assert_eq!(changed(&old, &placed).len(), 1);
    let waiting = with(&json!({"completions": 3, "suspend": true}));
    assert_eq!(changed(&waiting, &placed), [""; 0]);
    placed["spec"]["template"]["spec"]["containers"][0]["resources"] = json!({"limits": {"cpu": "1"}});
    let (started, suspended) = ("2026-01-01T00:00:00Z", json!([{"type": "Suspended", "status": "True"}]));
    for (status, errors) in [
        (json!({}), 0),
        (json!({"startTime": started}), 1),
        (json!({"startTime": started, "conditions": suspended}), 0),
        (json!({"startTime": started, "conditions": suspended, "active": 1}), 1),
    ] {
        let mut waiting = waiting.clone();
        waiting["status"] = status.clone();
        assert_eq!(changed(&waiting, &placed).len(), errors, "{status}");
    }
    placed["spec"]["template"]["spec"]["containers"][0]["image"] = json!("other");
    assert_eq!(changed(&waiting, &placed).len(), 1);
}

#[test]
fn a_status_does_not_contradict_itself() {
    let with = |kinds: &[&str]| {
        let conditions: Vec<Value> =
            kinds.iter().map(|kind| json!({"type": kind, "status": "True"})).collect();
        json!({"status": {"conditions": conditions}})
    };
    assert_eq!(texts(&status(&with(&["Complete"]), &with(&[]))), [""; 0]);
    assert_eq!(texts(&status(&with(&["Complete", "Failed"]), &with(&[]))).len(), 1);
    assert_eq!(texts(&status(&with(&[]), &with(&["Failed"]))).len(), 1);
}
