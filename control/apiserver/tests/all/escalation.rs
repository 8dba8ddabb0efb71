//! Users get no more than their roles say, by whichever request.

use sampan_apiserver::UserInfo;
use serde_json::{Value, json};

use crate::harness::{Cluster, brief, cluster};

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

fn binding(role: &str) -> Value {
    json!({
        "metadata": {"name": role}, "roleRef": {"kind": "ClusterRole", "name": role},
        "subjects": [{"kind": "User", "name": "dev"}],
    })
}

/// Gives the user `dev` a rule through a binding at `bindings`, and acts as that user.
async fn granted(c: &Cluster, bindings: &str, name: &str, mut rule: Value) -> Cluster {
    rule["apiGroups"] = json!(["*"]);
    c.post(&format!("{RBAC}/clusterroles"), &json!({"metadata": {"name": name}, "rules": [rule]}))
        .await
        .expect(201);
    c.post(bindings, &binding(name)).await.expect(201);
    // After a list the cache has the binding.
    c.get(bindings).await.expect(200);
    c.acting_as(UserInfo::new("dev", []))
}

#[tokio::test]
async fn roles_cannot_be_had_by_binding_them_early_or_by_aggregation() {
    let c = cluster().await;
    let (here, roles) = (format!("{RBAC}/namespaces/default/rolebindings"), format!("{RBAC}/clusterroles"));
    let creates = json!({"verbs": ["create"], "resources": ["rolebindings", "clusterroles"]});
    let dev = granted(&c, &format!("{RBAC}/clusterrolebindings"), "creates", creates).await;
    dev.post(&here, &binding("later")).await.refusal(404, "NotFound");
    let gathers = json!({"metadata": {"name": "all"}, "aggregationRule": {"clusterRoleSelectors": [{}]}});
    dev.post(&roles, &gathers).await.refusal(403, "Forbidden");
    let text = dev.post(&here, &binding("system:kube-dns")).await.refusal(403, "Forbidden");
    assert!(text.contains(r#"{APIGroups:[""], Resources:["services"], Verbs:["list"]}"#), "{text}");
    let words: Vec<String> = (0..2_000).map(|number| format!("w{number}")).collect();
    let huge = json!({"metadata": {"name": "huge"}, "rules": [{"apiGroups": words, "resources": words, "verbs": words}]});
    dev.post(&roles, &huge).await.refusal(403, "Forbidden");

    granted(&c, &here, "binds", json!({"verbs": ["bind"], "resources": ["clusterroles"]})).await;
    dev.post(&here, &binding("system:kube-dns")).await.expect(201);
}

#[tokio::test]
async fn a_rule_for_one_object_opens_no_others_and_update_does_not_create() {
    let c = cluster().await;
    let rule = json!({"verbs": ["watch", "update"], "resources": ["configmaps", "endpoints"], "resourceNames": ["mine"]});
    let dev = granted(&c, &format!("{RBAC}/clusterrolebindings"), "one", rule).await;
    for name in ["mine", "other"] {
        c.config_map(name, json!({})).await;
    }
    let path = "/api/v1/watch/namespaces/default/configmaps/mine?timeoutSeconds=1";
    assert_eq!(dev.watch(path).await.all().await.iter().map(brief).collect::<Vec<_>>(), ["ADDED mine"]);
    dev.get(&format!("{path}&fieldSelector=metadata.name%3Dother")).await.refusal(400, "BadRequest");

    let (path, object) = ("/api/v1/namespaces/default/endpoints/mine", json!({"metadata": {"name": "mine"}}));
    assert!(dev.put(path, &object).await.refusal(403, "Forbidden").contains("cannot create"));
    c.put(path, &object).await.expect(201);
    dev.put(path, &object).await.expect(200);
}
