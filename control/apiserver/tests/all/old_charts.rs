//! What Helm charts of 2020 contain beside workloads.

use serde_json::json;

use crate::harness::cluster;

#[tokio::test]
async fn removed_versions_are_accepted_with_a_warning_and_can_be_updated_as_stable_ones() {
    let c = cluster().await;
    let webhooks = json!({"webhooks": [{"name": "a.b.c", "clientConfig": {"service": {"name": "a", "namespace": "b"}}}]});
    let service =
        json!({"spec": {"group": "e.io", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1}});
    for (group, plural, mut object) in [
        ("admissionregistration.k8s.io", "mutatingwebhookconfigurations", webhooks.clone()),
        ("admissionregistration.k8s.io", "validatingwebhookconfigurations", webhooks),
        ("apiregistration.k8s.io", "apiservices", service),
        ("scheduling.k8s.io", "priorityclasses", json!({"value": 1})),
        ("storage.k8s.io", "csidrivers", json!({})),
        ("storage.k8s.io", "storageclasses", json!({"provisioner": "e.io/disks"})),
    ] {
        object["metadata"] = json!({"name": "v1.e.io"});
        let made = c.post(&format!("/apis/{group}/v1beta1/{plural}"), &object).await;
        made.expect(201);
        assert!(made.warnings()[0].contains(&format!("use {group}/v1 ")), "{made:?}");
        let label = json!({"metadata": {"labels": {"a": "b"}}});
        let stable =
            c.patch(&format!("/apis/{group}/v1/{plural}/v1.e.io"), "merge-patch", &label).await.expect(200);
        assert!(
            stable.get("webhooks").is_none_or(|webhooks| webhooks[0]["failurePolicy"] == "Ignore"),
            "{stable}"
        );
    }
}

#[tokio::test]
async fn a_pod_security_policy_is_stored_with_a_warning() {
    let policy = json!({"metadata": {"name": "a"}, "spec": {"privileged": false, "volumes": ["*"]}});
    let made = cluster().await.post("/apis/policy/v1beta1/podsecuritypolicies", &policy).await;
    assert_eq!(made.expect(201)["spec"], policy["spec"]);
    assert!(made.warnings()[0].contains("spec: has no effect"), "{made:?}");
}

#[tokio::test]
async fn objects_of_a_beta_definition_keep_unknown_fields_at_every_depth() {
    let c = cluster().await;
    let definition = json!({"metadata": {"name": "boats.e.io"}, "spec": {
        "group": "e.io", "scope": "Cluster", "version": "v1",
        "names": {"plural": "boats", "kind": "Boat", "listKind": "Fleet"},
        "validation": {"openAPIV3Schema": {"properties": {"spec": {"type": "object"}}}},
    }});
    c.post("/apis/apiextensions.k8s.io/v1beta1/customresourcedefinitions", &definition).await.expect(201);
    let boat = c
        .post("/apis/e.io/v1/boats", &json!({"metadata": {"name": "a"}, "spec": {"oars": 2}}))
        .await
        .expect(201);
    assert_eq!(boat["spec"], json!({"oars": 2}));
    let list = c.get("/apis/e.io/v1/boats").await.expect(200);
    assert_eq!((&list["kind"], &list["items"][0]), (&json!("Fleet"), &boat));
}
