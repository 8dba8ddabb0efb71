//! `metrics.k8s.io` as `kubectl top` asks it.

use sampan_apiserver::UserInfo;
use serde_json::json;

use crate::harness::{Cluster, cluster};

const ROOT: &str = "/apis/metrics.k8s.io/v1beta1";
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";

/// Two pods of which one is on a node that answers, with what that says.
async fn measured() -> Cluster {
    let c = cluster().await;
    c.service_account().await;
    c.post("/api/v1/nodes", &json!({"metadata": {"name": "n1", "labels": {"zone": "a"}}})).await.expect(201);
    c.post("/api/v1/nodes", &json!({"metadata": {"name": "silent"}})).await.expect(201);
    for (name, node) in [("web", "n1"), ("db", "silent")] {
        let mut pod = crate::harness::pod(name);
        pod["metadata"]["labels"] = json!({"app": name});
        pod["spec"]["nodeName"] = json!(node);
        c.post("/api/v1/namespaces/default/pods", &pod).await.expect(201);
    }
    let use_of = |cpu: u64, memory: u64| {
        json!({"cpu": {"time": "2026-01-01T00:00:00Z", "usageNanoCores": cpu},
            "memory": {"workingSetBytes": memory}})
    };
    let mut main = use_of(250_000_000, 5 << 20);
    main["name"] = json!("main");
    let pod = json!({"podRef": {"namespace": "default", "name": "web"}, "containers": [main]});
    let summary = json!({"node": use_of(1_500_000_000, 1 << 30), "pods": [pod], "windowNanoSeconds": 15_000_000_000_u64});
    c.nodes.answers.lock().insert("n1".to_owned(), (200, summary.to_string()));
    c
}

#[tokio::test]
async fn the_stable_version_has_the_same_figures() {
    let c = measured().await;
    let beta = c.get(&format!("{ROOT}/nodes/n1")).await.expect(200);
    let stable = c.get("/apis/metrics.k8s.io/v1/nodes/n1").await.expect(200);
    assert_eq!(stable["apiVersion"], "metrics.k8s.io/v1");
    assert_eq!(stable["usage"], beta["usage"]);
}

#[tokio::test]
async fn what_pods_and_nodes_use_is_asked_of_their_nodes() {
    let c = measured().await;
    let list = c.get(&format!("{ROOT}/pods")).await.expect(200);
    assert_eq!(list["kind"], "PodMetricsList");
    assert_eq!(list["items"].as_array().unwrap().len(), 1);
    let web = c.get(&format!("{ROOT}/namespaces/default/pods/web")).await.expect(200);
    assert_eq!(web["kind"], "PodMetrics");
    assert_eq!(web["metadata"]["labels"], json!({"app": "web"}));
    assert_eq!(web["window"], "15s");
    assert_eq!(web["containers"], json!([{"name": "main", "usage": {"cpu": "250m", "memory": "5Mi"}}]));
    let nodes = c.get(&format!("{ROOT}/nodes?labelSelector=zone%3Da")).await.expect(200);
    assert_eq!(nodes["items"][0]["usage"], json!({"cpu": "1500m", "memory": "1Gi"}));
    assert!(c.nodes.asked.lock().iter().all(|(_, uri)| uri.starts_with("/stats/summary")));
}

#[tokio::test]
async fn only_nodes_with_selected_pods_are_asked() {
    let c = measured().await;
    let none = c.get(&format!("{ROOT}/namespaces/default/pods?labelSelector=app%3Dnone")).await.expect(200);
    assert_eq!(none["items"], json!([]));
    assert!(c.nodes.asked.lock().is_empty());
    c.get(&format!("{ROOT}/pods?labelSelector=app%3Dweb")).await.expect(200);
    assert_eq!(c.nodes.asked.lock().len(), 1);
}

#[tokio::test]
async fn usage_is_shown_in_tables_and_missed_by_name() {
    let c = measured().await;
    let table = c.get_as(&format!("{ROOT}/namespaces/default/pods"), TABLE).await.expect(200);
    assert_eq!(table["rows"][0]["cells"], json!(["web", "250m", "5Mi", "15s"]));
    let text = c.get(&format!("{ROOT}/namespaces/default/pods/db")).await.refusal(404, "NotFound");
    assert_eq!(text, r#"podmetrics.metrics.k8s.io "default/db" not found"#);
    let text = c.get(&format!("{ROOT}/nodes/silent")).await.refusal(404, "NotFound");
    assert_eq!(text, r#"nodemetrics.metrics.k8s.io "silent" not found"#);
    c.delete(&format!("{ROOT}/nodes/n1"), &json!(null)).await.refusal(405, "MethodNotAllowed");
}

#[tokio::test]
async fn a_metered_node_is_asked_once_for_all_users_and_anew_for_autoscalers() {
    let c = measured().await;
    let labels = json!({"metadata": {"labels": {"sampan.dev/link": "metered"}}});
    c.patch("/api/v1/nodes/n1", "merge-patch", &labels).await.expect(200);
    let requests = || c.nodes.asked.lock().iter().filter(|(node, _)| node == "n1").count();
    for _ in 0..3 {
        assert_eq!(c.get(&format!("{ROOT}/nodes")).await.expect(200)["items"][0]["usage"]["cpu"], "1500m");
        let web = c.get(&format!("{ROOT}/namespaces/default/pods/web")).await.expect(200);
        assert_eq!(web["timestamp"], "2026-01-01T00:00:00Z");
    }
    assert_eq!(requests(), 2, "one for the node, and one for its pods");
    let autoscaler = c.acting_as(UserInfo::component("system:kube-controller-manager"));
    autoscaler.get(&format!("{ROOT}/namespaces/default/pods")).await.expect(200);
    assert_eq!(requests(), 3);
}

#[tokio::test]
async fn a_client_can_leave_out_metered_nodes_and_sites() {
    for labels in [json!({"sampan.dev/link": "metered"}), json!({"sampan.dev/site": "shop"})] {
        let c = measured().await;
        c.patch("/api/v1/nodes/n1", "merge-patch", &json!({"metadata": {"labels": labels}}))
            .await
            .expect(200);
        for plural in ["nodes", "pods"] {
            let list = c.get(&format!("{ROOT}/{plural}?sampanLocalOnly=true")).await.expect(200);
            assert_eq!(list["items"], json!([]));
        }
        let asked: Vec<String> = c.nodes.asked.lock().iter().map(|(node, _)| node.clone()).collect();
        assert_eq!(asked, ["silent", "silent"]);
    }
}
