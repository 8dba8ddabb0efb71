//! What differs between the served version of Kubernetes and the earlier one of the typed clients.

use k8s_openapi::api::apps::v1::Deployment;
use serde_json::{Value, json};

use crate::harness::{cluster, pod};

const CORE: &str = "/api/v1/namespaces/default";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const MERGE: &str = "merge-patch";
const NO_EFFECT: &str = "has no effect: sampan does not implement this field";

fn deployment(change: impl FnOnce(&mut Value)) -> Value {
    let mut spec = pod("p")["spec"].take();
    change(&mut spec);
    let labels = json!({"app": "a"});
    json!({"metadata": {"name": "d"}, "spec": {
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": spec},
    }})
}

fn assert_warned(warnings: &[String], expected: &str) {
    assert!(warnings.iter().any(|warning| warning.contains(expected)), "{expected}: {warnings:?}");
}

#[tokio::test]
async fn a_newer_field_is_stored_and_named_and_leaves_the_typed_template_as_it_was() {
    let c = cluster().await;
    let plain = c.post(DEPLOYMENTS, &deployment(|_| ())).await.expect(201);
    let group = json!({"podGroupName": "g"});
    let grouped = deployment(|spec| spec["schedulingGroup"] = group.clone());
    let response = c.put(&format!("{DEPLOYMENTS}/d"), &grouped).await;
    assert_warned(&response.warnings(), &format!("spec.template.spec.schedulingGroup: {NO_EFFECT}"));
    let stored = response.expect(200);
    assert_eq!(stored["spec"]["template"]["spec"]["schedulingGroup"], group);
    // Controllers compare and hash this, so the change starts no rollout.
    let template = |object| serde_json::from_value::<Deployment>(object).unwrap().spec.unwrap().template;
    assert_eq!(template(stored), template(plain));
}

#[tokio::test]
async fn newer_fields_are_named_in_new_objects_and_in_statuses() {
    let c = cluster().await;
    let node = json!({"metadata": {"name": "n"}, "spec": {"podPreemptionPolicy": {"disableResizePreemption": ["a"]}}});
    let created = c.post("/api/v1/nodes", &node).await;
    assert_warned(&created.warnings(), &format!("spec.podPreemptionPolicy: {NO_EFFECT}"));
    let status = json!({"status": {"nodeInfo": {"runningInUserNamespace": true}}});
    let patched = c.patch("/api/v1/nodes/n/status", MERGE, &status).await;
    assert_eq!(patched.warnings().len(), 1);
    assert_warned(&patched.warnings(), &format!("status.nodeInfo.runningInUserNamespace: {NO_EFFECT}"));
    assert_warned(&c.get("/api/v1/nodes?shardSelector=x").await.warnings(), "shardSelector: has no effect");
}

#[tokio::test]
async fn restrictions_that_no_node_enforces_are_refused() {
    let c = cluster().await;
    let with = |source: Value, options: Value| {
        deployment(|spec| {
            spec["volumes"] = json!([{"name": "v", "emptyDir": source}]);
            spec["containers"][0]["volumeMounts"] =
                json!([{"name": "v", "mountPath": "/v", "bindMountOptions": options}]);
        })
    };
    let refusal = c.post(DEPLOYMENTS, &with(json!({}), json!(["noexec"]))).await.refusal(422, "Invalid");
    assert!(refusal.contains("volumeMounts[0].bindMountOptions: Forbidden"), "{refusal}");
    for mode in [0, 0o700, 0o1777] {
        let refusal =
            c.post(DEPLOYMENTS, &with(json!({"mode": mode}), json!([]))).await.refusal(422, "Invalid");
        assert!(refusal.contains("volumes[0].emptyDir.mode: Forbidden"), "{refusal}");
    }
    c.post(DEPLOYMENTS, &with(json!({"mode": 0o777}), json!([]))).await.expect(201);

    c.service_account().await;
    let request = json!({"spec": {"attestations": {"key": ["value"]}}});
    let refusal =
        c.post(&format!("{CORE}/serviceaccounts/default/token"), &request).await.refusal(422, "Invalid");
    assert!(refusal.contains("spec.attestations"), "{refusal}");
}

#[tokio::test]
async fn a_field_that_kubernetes_dropped_is_still_accepted() {
    let c = cluster().await;
    let reference = json!({"name": "w", "podGroup": "g"});
    let object = deployment(|spec| spec["workloadRef"] = reference.clone());
    let created = c.post(&format!("{DEPLOYMENTS}?fieldValidation=Strict"), &object).await.expect(201);
    assert_eq!(created["spec"]["template"]["spec"]["workloadRef"], reference);
}

#[tokio::test]
async fn a_service_may_begin_with_a_digit_and_is_warned_about_external_addresses() {
    let c = cluster().await;
    let service = json!({"metadata": {"name": "1st"}, "spec": {"ports": [{"port": 80}]}});
    c.post(&format!("{CORE}/services"), &service).await.expect(201);
    let external = json!({"spec": {"externalIPs": ["192.0.2.1"]}});
    let patched = c.patch(&format!("{CORE}/services/1st"), MERGE, &external).await;
    assert_warned(&patched.warnings(), "spec.externalIPs is deprecated");
}

#[tokio::test]
async fn a_trust_bundle_that_was_stored_as_a_beta_is_served_in_both_versions() {
    let c = cluster().await;
    let certificate = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap().cert.pem();
    let bundle = json!({
        "apiVersion": "certificates.k8s.io/v1beta1",
        "kind": "ClusterTrustBundle",
        "metadata": {"name": "b", "uid": "u", "creationTimestamp": "2026-01-01T00:00:00Z"},
        "spec": {"trustBundle": certificate},
    });
    let key = "/registry/certificates.k8s.io/clustertrustbundles/b";
    let put = sampan_store::Op::Put { key: key.into(), value: bundle.to_string().into() };
    c.storage
        .txn(sampan_store::Txn { compares: Vec::new(), success: vec![put], failure: Vec::new() })
        .await
        .unwrap();
    for (version, warnings) in [("v1", 0), ("v1beta1", 1)] {
        let path = format!("/apis/certificates.k8s.io/{version}/clustertrustbundles");
        assert_eq!(c.get(&path).await.expect(200)["items"][0]["spec"], bundle["spec"]);
        let read = c.get(&format!("{path}/b")).await;
        assert_eq!(read.warnings().len(), warnings);
        assert_eq!(read.expect(200)["apiVersion"], format!("certificates.k8s.io/{version}"));
        let labels = json!({"metadata": {"labels": {"version": version}}});
        assert_eq!(c.patch(&format!("{path}/b"), MERGE, &labels).await.expect(200)["spec"], bundle["spec"]);
    }
}
