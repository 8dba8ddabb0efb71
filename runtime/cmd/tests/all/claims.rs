//! The size of a claim holds in the class that enforces it, and is reported in the default class.

use k8s_openapi::api::core::v1::{Event, PersistentVolumeClaim};
use kube::api::{Api, ListParams, Patch, PatchParams, PostParams};
use serde_json::json;

use crate::cluster::Cluster;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_gets_no_space_at_its_claims_size_until_the_claim_is_expanded() {
    let cluster = Cluster::start().await;
    let claims: Api<PersistentVolumeClaim> = Api::default_namespaced(cluster.client().await);
    let write = "seq 30000 > /data/file";
    for (name, class, script) in [
        ("sized", "local-path-sized", format!("until {write}; do sleep 0.2; done")),
        ("plain", "local-path", write.to_owned()),
    ] {
        let claim = json!({"metadata": {"name": name}, "spec": {"storageClassName": class,
            "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "64Ki"}}}});
        claims.create(&PostParams::default(), &serde_json::from_value(claim).unwrap()).await.unwrap();
        let container = json!({"name": "c", "image": "sampan/toolbox", "command": ["sh", "-c", script],
            "volumeMounts": [{"name": "d", "mountPath": "/data"}]});
        cluster
            .create_pod(json!({"metadata": {"name": name}, "spec": {"restartPolicy": "Never", "containers": [container],
                "volumes": [{"name": "d", "persistentVolumeClaim": {"claimName": name}}]}}))
            .await;
    }
    cluster.wait_for_phase("plain", "Succeeded").await;
    let events: Api<Event> = Api::default_namespaced(cluster.client().await);
    for (name, reason) in [("plain", "ClaimExceeded"), ("sized", "ClaimFull")] {
        let selector = ListParams::default().fields(&format!("involvedObject.name={name},reason={reason}"));
        let recorded = async {
            loop {
                match events.list(&selector).await.unwrap().items.pop() {
                    Some(event) => return event.message.unwrap(),
                    None => tokio::time::sleep(std::time::Duration::from_millis(50)).await,
                }
            }
        };
        let message =
            tokio::time::timeout(std::time::Duration::from_secs(120), recorded).await.expect(reason);
        assert!(message.contains(&format!("claim \"{name}\"")) && message.contains("64 KiB"), "{message}");
    }
    cluster.wait_for_phase("sized", "Running").await;
    let larger = Patch::Merge(json!({"spec": {"resources": {"requests": {"storage": "1Mi"}}}}));
    claims.patch("sized", &PatchParams::default(), &larger).await.unwrap();
    cluster.wait_for_phase("sized", "Succeeded").await;
}
