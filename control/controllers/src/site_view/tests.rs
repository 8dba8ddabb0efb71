//! The summary of a site, for tables of observations.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Namespace, Node};
use kube::api::DynamicObject;
use sampan_problems::{ObjectName, Problem, Severity};
use sampan_readiness::Readiness;
use serde_json::{Value, json};

use super::summary::{Observed, summarize, trim_release};

fn node(ready: &str, version: &str, annotations: Value) -> Arc<Node> {
    let ready = json!({"type": "Ready", "status": ready, "lastTransitionTime": "2026-03-10T12:00:40Z"});
    let info = json!({"kubeletVersion": format!("v1.35.0+sampan.{version}")});
    let node = json!({"metadata": {"name": "n", "annotations": annotations},
        "status": {"conditions": [ready], "nodeInfo": info}});
    Arc::new(serde_json::from_value(node).unwrap())
}

fn observed(nodes: &[Arc<Node>]) -> Observed<'_> {
    let now = "2026-03-14T00:00:00Z".parse().unwrap();
    Observed { nodes, namespace: None, releases: &[], problems: Vec::new(), before: &Value::Null, now }
}

#[test]
fn the_state_follows_the_nodes() {
    let plain = |ready| node(ready, "0.5.0", json!({}));
    let cloned = |ready| node(ready, "0.5.0", json!({"sampan.dev/cloned": "192.0.2.1,192.0.2.2"}));
    let heard = |ready| node(ready, "0.5.0", json!({"sampan.dev/last-contact": "2026-03-10T11:58:00Z"}));
    for (nodes, expected) in [
        (vec![], json!(["Empty", "0/0", "Unknown", null])),
        (vec![plain("True"), plain("False")], json!(["Online", "2/2", "Ready", null])),
        (vec![plain("True"), plain("Unknown")], json!(["Partial", "1/2", "Ready", null])),
        (vec![heard("True")], json!(["Online", "1/1", "Ready", null])),
        (vec![heard("Unknown")], json!(["Offline", "0/1", "Unknown", "2026-03-10T11:58:00Z"])),
        (vec![plain("Unknown")], json!(["Offline", "0/1", "Unknown", null])),
        (vec![Arc::default()], json!(["Offline", "0/1", "Unknown", null])),
        (vec![cloned("True")], json!(["Cloned", "1/1", "Ready", null])),
    ] {
        let status = summarize(&observed(&nodes)).status;
        assert_eq!(json!(["state", "nodes", "health", "lastSeen"].map(|field| &status[field])), expected);
    }
}

#[test]
fn the_worst_problem_is_the_health_and_time_alone_changes_nothing() {
    let nodes = [node("True", "0.5.0", json!({}))];
    let problem = |name: &str, severity, message: &str| Problem {
        object: ObjectName { kind: "Pod".to_owned(), name: name.to_owned(), ..ObjectName::default() },
        severity,
        message: message.to_owned(),
        cure: "mend it".to_owned(),
        ..Problem::default()
    };
    let problems = vec![problem("b", Severity::Failed, "crash"), problem("a", Severity::Warning, "slow")];
    let degraded = summarize(&Observed { problems: problems[1..].to_vec(), ..observed(&nodes) }).status;
    assert_eq!(
        (&degraded["health"], &degraded["conditions"][0]["status"]),
        (&json!("Degraded"), &json!("True"))
    );
    let first = summarize(&Observed { problems: problems.clone(), ..observed(&nodes) }).status;
    assert_eq!(first["health"], "Failed");
    assert_eq!(first["message"], "pod b: crash; pod a: slow; for pod b: mend it");
    assert!(matches!(sampan_readiness::readiness(&json!({"status": first}), &[]), Readiness::Failed(_)));
    let now = "2026-03-20T00:00:00Z".parse().unwrap();
    assert_eq!(summarize(&Observed { problems, before: &first, now, ..observed(&nodes) }).status, first);
}

#[test]
fn bytes_count_until_the_month_of_their_node_ends() {
    let month = |version, bytes: &str, begins: &str| {
        node("True", version, json!({"sampan.dev/month-bytes": bytes, "sampan.dev/month-begins": begins}))
    };
    let nodes = [
        month("0.5.0", "12000000", "2026-03-01"),
        month("0.4.0", "340000", "2026-02-15"),
        month("0.5.0", "999000000", "2026-02-01"),
        month("0.5.0", "many", "2026-03-01"),
    ];
    let summary = summarize(&observed(&nodes));
    let shown = json!(["monthBytes", "month", "version"].map(|field| &summary.status[field]));
    assert_eq!(shown, json!([12_340_000, "12.3MB", "0.4.0 0.5.0"]));
    assert_eq!(summary.valid_for, Some(Duration::from_secs(86_400)));
}

#[test]
fn a_month_that_begins_at_the_end_of_february_may_last_until_the_end_of_march() {
    let annotations = json!({"sampan.dev/month-bytes": "7", "sampan.dev/month-begins": "2026-02-28"});
    let (nodes, now) = ([node("True", "0.5.0", annotations)], "2026-03-30T00:00:00Z".parse().unwrap());
    let summary = summarize(&Observed { now, ..observed(&nodes) });
    assert_eq!(summary.status["monthBytes"], 7);
    assert_eq!(summary.valid_for, Some(Duration::from_secs(86_400)));
}

#[test]
fn a_cap_is_shown_with_the_bytes() {
    let annotations = json!({"sampan.dev/month-bytes": "50100000", "sampan.dev/month-begins": "2026-03-01",
        "sampan.dev/month-cap": "50000000"});
    let mut capped = Arc::unwrap_or_clone(node("True", "0.5.0", annotations));
    let condition = json!({"type": "DataCap", "status": "True", "reason": "DataCapReached"});
    let conditions = capped.status.as_mut().unwrap().conditions.as_mut().unwrap();
    conditions.push(serde_json::from_value(condition).unwrap());
    let status = summarize(&observed(&[Arc::new(capped)])).status;
    assert_eq!((&status["month"], &status["dataCap"]), (&json!("50.1/50MB"), &json!("Reached")));
}

#[test]
fn releases_show_what_runs_what_comes_and_what_has_failed() {
    let release = |name: &str, status: Value| {
        let mut release: DynamicObject =
            serde_json::from_value(json!({"metadata": {"name": name}, "status": status})).unwrap();
        trim_release(&mut release);
        Arc::new(release)
    };
    let failed = json!([{"version": "2", "message": "it crashed"}]);
    let releases = [
        release("a", json!({"phase": "Ready", "current": {"version": "3"}, "failed": failed})),
        release("b", json!({"phase": "Applying", "next": {"version": "7"}})),
        release(
            "c",
            json!({"phase": "RolledBack", "current": {"version": "1"}, "failed": failed, "lastUpdateFailed": true}),
        ),
    ];
    let namespace: Namespace = serde_json::from_value(json!({"metadata": {
        "labels": {"region": "north", "kubernetes.io/metadata.name": "site-x"},
        "annotations": {"sampan.dev/hold-updates": "stocktaking", "pin.sampan.dev/a": "3"},
    }}))
    .unwrap();
    let summary = summarize(&Observed { releases: &releases, namespace: Some(&namespace), ..observed(&[]) });
    assert_eq!(summary.status["release"], "a:3 c:1");
    assert_eq!(summary.status["update"], "b:7 Applying, c:2 RolledBack, a:3 Pinned, Held");
    assert_eq!(summary.status["message"], "it has no node");
    assert_eq!(json!(summary.labels), json!({"region": "north"}));
}
