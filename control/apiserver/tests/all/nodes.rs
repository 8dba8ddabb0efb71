//! What a node's agent may do with its credential: what its own pods need, and nothing else.

use sampan_apiserver::UserInfo;
use serde_json::{Value, json};

use crate::harness::{Cluster, cluster, pod};

const PODS: &str = "/api/v1/namespaces/default/pods";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const TOKEN: &str = "/api/v1/namespaces/default/serviceaccounts/default/token";

/// Two nodes with a pod each, which names a secret.
async fn two_nodes() -> (Cluster, Cluster, Cluster) {
    let c = cluster().await;
    c.service_account().await;
    for number in ["1", "2"] {
        c.post("/api/v1/nodes", &json!({"metadata": {"name": format!("n{number}")}})).await.expect(201);
        let secret = json!({"metadata": {"name": format!("s{number}")}});
        c.post(SECRETS, &secret).await.expect(201);
        let mut pod = pod(&format!("p{number}"));
        pod["spec"]["nodeName"] = json!(format!("n{number}"));
        pod["spec"]["volumes"] =
            json!([{"name": "v", "secret": {"secretName": format!("s{number}"), "optional": true}}]);
        c.post(PODS, &pod).await.expect(201);
    }
    let (first, second) = (c.acting_as(UserInfo::node("n1")), c.acting_as(UserInfo::node("n2")));
    (c, first, second)
}

#[tokio::test]
async fn a_node_reads_what_its_own_pods_name() {
    let (c, n1, n2) = two_nodes().await;
    n1.get(&format!("{SECRETS}/s1")).await.expect(200);
    n1.get(&format!("{SECRETS}?fieldSelector=metadata.name%3Ds1")).await.expect(200);
    n2.get(&format!("{SECRETS}/s1")).await.refusal(403, "Forbidden");
    for path in [
        SECRETS,
        "/api/v1/secrets",
        "/api/v1/configmaps",
        PODS,
        "/api/v1/pods?fieldSelector=spec.nodeName%3Dn2",
    ] {
        n1.get(path).await.refusal(403, "Forbidden");
    }
    n1.get("/api/v1/pods?fieldSelector=spec.nodeName%3Dn1").await.expect(200);
    n1.get(&format!("{PODS}/p1")).await.expect(200);
    n1.get(&format!("{PODS}/p2")).await.refusal(403, "Forbidden");
    n1.get("/api/v1/namespaces/default").await.expect(200);
    n1.get("/api/v1/namespaces/kube-system").await.refusal(403, "Forbidden");
    n1.get("/api/v1/nodes").await.expect(200);

    // The right ends with the pod, as soon as the caches have the deletion.
    c.delete(&format!("{PODS}/p1"), &json!({"gracePeriodSeconds": 0})).await.expect(200);
    c.get(PODS).await.expect(200);
    n1.get(&format!("{SECRETS}/s1")).await.refusal(403, "Forbidden");
}

#[tokio::test]
async fn a_node_gets_its_own_delegations_and_what_they_name() {
    let (c, n1, n2) = two_nodes().await;
    let (all, own) = ("/apis/sampan.dev/v1/delegations", "/apis/sampan.dev/v1/delegations/uid.n1");
    let delegation = json!({
        "apiVersion": "sampan.dev/v1", "kind": "Delegation",
        "metadata": {"name": "uid.n1", "labels": {"sampan.dev/node": "n1"}},
        "spec": {"nodeName": "n1", "workload": {"namespace": "default"}, "references": ["secrets/next"]},
    });
    c.post(SECRETS, &json!({"metadata": {"name": "next"}})).await.expect(201);
    n1.post(all, &delegation).await.refusal(403, "Forbidden");
    c.post(all, &delegation).await.expect(201);

    let of_n1 = format!("{all}?labelSelector=sampan.dev%2Fnode%3Dn1");
    assert_eq!(n1.get(all).await.expect(200)["items"][0]["metadata"]["name"], "uid.n1");
    assert_eq!(n2.get(&of_n1).await.expect(200)["items"], json!([]));
    n2.get(own).await.refusal(403, "Forbidden");
    n1.get(&format!("{SECRETS}/next")).await.expect(200);
    n2.get(&format!("{SECRETS}/next")).await.refusal(403, "Forbidden");

    let (kind, status) = ("merge-patch", format!("{own}/status"));
    let greedy = json!({"spec": {"references": ["secrets/s2"]}, "status": {"heldGeneration": 2}});
    n2.patch(&status, kind, &greedy).await.refusal(403, "Forbidden");
    n1.patch(own, kind, &greedy).await.refusal(403, "Forbidden");
    let patched = n1.patch(&status, kind, &greedy).await.expect(200);
    assert_eq!((&patched["spec"], &patched["status"]), (&delegation["spec"], &greedy["status"]));

    c.delete(own, &json!({})).await.expect(200);
    c.get(all).await.expect(200);
    n1.get(&format!("{SECRETS}/next")).await.refusal(403, "Forbidden");
}

#[tokio::test]
async fn a_new_node_is_tainted_and_its_repeated_owner_is_removed() {
    let c = cluster().await;
    let owner = json!({"apiVersion": "a.b/v1", "kind": "X", "name": "x", "uid": "u", "controller": true});
    let node = json!({"metadata": {"name": "n", "ownerReferences": [owner, owner]}});
    let node = c.post("/api/v1/nodes", &node).await.expect(201);
    assert_eq!(node["spec"]["taints"][0]["key"], "node.kubernetes.io/not-ready");
    assert_eq!(node["metadata"]["ownerReferences"], json!([owner]));
}

#[tokio::test]
async fn a_node_writes_its_own_objects_alone() {
    let (c, n1, _) = two_nodes().await;
    let status = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    n1.patch("/api/v1/nodes/n1/status", "merge-patch", &status).await.expect(200);
    n1.patch("/api/v1/nodes/n2/status", "merge-patch", &status).await.refusal(403, "Forbidden");
    n1.post("/api/v1/nodes", &json!({"metadata": {"name": "n3"}})).await.refusal(403, "Forbidden");
    n1.delete("/api/v1/nodes/n1", &Value::Null).await.refusal(403, "Forbidden");

    let status = json!({"status": {"phase": "Running"}});
    n1.patch(&format!("{PODS}/p1/status"), "merge-patch", &status).await.expect(200);
    n1.patch(&format!("{PODS}/p2/status"), "merge-patch", &status).await.refusal(403, "Forbidden");
    n1.patch(&format!("{PODS}/p1"), "merge-patch", &json!({"metadata": {"labels": {"a": "b"}}}))
        .await
        .refusal(403, "Forbidden");

    for node in ["n1", "n2"] {
        let mut wanted = pod("mine");
        wanted["spec"]["nodeName"] = json!(node);
        let text = n1.post(PODS, &wanted).await.refusal(403, "Forbidden");
        assert!(text.contains("can only create mirror pods"), "{text}");
    }
    let now = json!({"gracePeriodSeconds": 0});
    n1.delete(&format!("{PODS}/p2"), &now).await.refusal(403, "Forbidden");
    n1.delete(&format!("{PODS}/p1"), &now).await.expect(200);

    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    let lease = |name: &str| json!({"metadata": {"name": name}, "spec": {"holderIdentity": name}});
    n1.post(leases, &lease("n1")).await.expect(201);
    n1.post(leases, &lease("n2")).await.refusal(403, "Forbidden");
    c.post(leases, &lease("n2")).await.expect(201);
    n1.get(&format!("{leases}/n2")).await.refusal(403, "Forbidden");
}

#[tokio::test]
async fn a_node_does_not_decide_which_pods_it_gets() {
    let (c, n1, _) = two_nodes().await;
    let taints = json!({"spec": {"taints": [{"key": "a", "effect": "NoSchedule"}]}});
    c.patch("/api/v1/nodes/n1", "merge-patch", &taints).await.expect(200);
    let none = json!({"spec": {"taints": []}});
    n1.patch("/api/v1/nodes/n1", "merge-patch", &none).await.refusal(403, "Forbidden");

    let labels = json!({"metadata": {"labels": {"node-role.kubernetes.io/vault": "", "disk": "ssd"}}});
    let answer = n1.patch("/api/v1/nodes/n1", "merge-patch", &labels).await;
    assert_eq!(answer.expect(200)["metadata"]["labels"], json!({"disk": "ssd"}));
    assert!(answer.warnings().iter().any(|w| w.contains("node-role.kubernetes.io/vault")), "{answer:?}");
}

#[tokio::test]
async fn a_node_cannot_hide_its_clone() {
    let (c, n1, _) = two_nodes().await;
    let annotated = |name: &str, value: Value| json!({"metadata": {"annotations": {name: value}}});
    for mark in ["sampan.dev/cloned", "sampan.dev/cloned-until"] {
        c.patch("/api/v1/nodes/n1", "merge-patch", &annotated(mark, json!("x"))).await.expect(200);
        n1.patch("/api/v1/nodes/n1", "merge-patch", &annotated(mark, Value::Null))
            .await
            .refusal(403, "Forbidden");
    }
    n1.patch("/api/v1/nodes/n1", "merge-patch", &annotated("sampan.dev/month-bytes", json!("1")))
        .await
        .expect(200);
}

#[tokio::test]
async fn a_node_gets_tokens_for_its_own_pods_alone() {
    let (c, n1, n2) = two_nodes().await;
    let uid = c.get(&format!("{PODS}/p1")).await.expect(200)["metadata"]["uid"].clone();
    let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": "p1", "uid": uid});
    let request = |bound: &Value| json!({"spec": {"audiences": [], "boundObjectRef": bound}});
    n1.post(TOKEN, &request(&bound)).await.expect(201);
    n2.post(TOKEN, &request(&bound)).await.refusal(403, "Forbidden");
    let text = n1.post(TOKEN, &request(&Value::Null)).await.refusal(403, "Forbidden");
    assert!(text.contains("not bound to a pod"), "{text}");
    c.post("/api/v1/namespaces/default/serviceaccounts", &json!({"metadata": {"name": "other"}}))
        .await
        .expect(201);
    let other = TOKEN.replace("accounts/default", "accounts/other");
    n1.post(&other, &request(&bound)).await.refusal(403, "Forbidden");
}
