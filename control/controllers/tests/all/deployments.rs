//! Deployments.

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use kube::api::{DeleteParams, ListParams, Patch, PatchParams};
use serde_json::{Value, json};

use crate::cluster::{Cluster, cluster, until};

fn deployment(image: &str) -> Value {
    json!({
        "metadata": {"name": "web"},
        "spec": {
            "replicas": 3, "progressDeadlineSeconds": 600, "selector": {"matchLabels": {"app": "web"}},
            "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": image}]}},
        },
    })
}

async fn set_image(cluster: &Cluster, image: &str) {
    let patch = json!({"spec": {"template": {"spec": {"containers": [{"name": "c", "image": image}]}}}});
    cluster
        .api::<Deployment>()
        .patch("web", &PatchParams::default(), &Patch::Strategic(patch))
        .await
        .unwrap();
}

/// Waits as `kubectl rollout status` does; returns the revision.
async fn rolled_out(cluster: &Cluster) -> String {
    until("rolled out", async || {
        let held = cluster.api::<Deployment>().get("web").await.unwrap();
        let status = held.status?;
        let done = status.observed_generation >= held.metadata.generation
            && [status.replicas, status.updated_replicas, status.available_replicas] == [Some(3); 3];
        held.metadata.annotations?.remove("deployment.kubernetes.io/revision").filter(|_| done)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_is_rolled_out_and_back() {
    let cluster = cluster().await;
    cluster.create::<Deployment>(deployment("v1")).await;
    assert_eq!(rolled_out(&cluster).await, "1");
    set_image(&cluster, "v2").await;
    assert_eq!(rolled_out(&cluster).await, "2");
    set_image(&cluster, "v1").await;
    assert_eq!(rolled_out(&cluster).await, "3");
    let sets = cluster.api::<ReplicaSet>().list(&ListParams::default()).await.unwrap();
    assert_eq!(sets.items.len(), 2, "the first ReplicaSet is used again");
    cluster.api::<Deployment>().delete("web", &DeleteParams::background()).await.unwrap();
    cluster.pods_once(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_that_is_taken_is_avoided() {
    let cluster = cluster().await;
    cluster.create::<Deployment>(deployment("v1")).await;
    rolled_out(&cluster).await;
    let sets = cluster.api::<ReplicaSet>().list(&ListParams::default()).await.unwrap();
    let first = sets.items[0].metadata.name.clone().unwrap();
    cluster.api::<Deployment>().delete("web", &DeleteParams::background()).await.unwrap();
    until("the set to go", async || {
        cluster.api::<ReplicaSet>().get_opt(&first).await.unwrap().is_none().then_some(())
    })
    .await;
    // Another owner's ReplicaSet by the name that the next one would get.
    cluster
        .create::<ReplicaSet>(json!({
            "metadata": {"name": first},
            "spec": {
                "replicas": 0, "selector": {"matchLabels": {"app": "other"}},
                "template": {"metadata": {"labels": {"app": "other"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}},
            },
        }))
        .await;
    cluster.create::<Deployment>(deployment("v1")).await;
    rolled_out(&cluster).await;
    let held = cluster.api::<Deployment>().get("web").await.unwrap();
    assert_eq!(held.status.unwrap().collision_count, Some(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deployment_with_the_longest_name_gets_its_pods() {
    let cluster = cluster().await;
    let mut long = deployment("v1");
    long["metadata"]["name"] = json!("w".repeat(253));
    let created = cluster.create::<Deployment>(long).await;
    cluster.pods_once(3).await;
    assert!(sampan_readiness::owns(&json!(created), &json!(cluster.pods().await[0])));
}
