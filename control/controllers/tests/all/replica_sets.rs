//! ReplicaSets and ReplicationControllers.

use std::sync::atomic::Ordering;
use std::time::Duration;

use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::{Event, Pod, ReplicationController, ResourceQuota};
use kube::api::{DeleteParams, ListParams, Patch, PatchParams};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::cluster::{Cluster, cluster, until};

fn set(replicas: usize) -> Value {
    json!({
        "metadata": {"name": "web"},
        "spec": {
            "replicas": replicas, "selector": {"matchLabels": {"app": "web"}},
            "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}},
        },
    })
}

async fn scale(cluster: &Cluster, replicas: usize) {
    let patch = Patch::Merge(json!({"spec": {"replicas": replicas}}));
    cluster.api::<ReplicaSet>().patch("web", &PatchParams::default(), &patch).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_view_of_pods_never_makes_too_many() {
    let cluster = cluster().await;
    cluster.trouble.delay.store(50, Ordering::SeqCst);
    cluster.create::<ReplicaSet>(set(5)).await;
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(2) {
        assert!(cluster.pods().await.len() <= 5);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(cluster.pods_once(5).await.len(), 5);
    scale(&cluster, 3).await;
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(1) {
        assert!(cluster.pods().await.len() >= 3);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    cluster.pods_once(3).await;
}

#[tokio::test(start_paused = true)]
async fn pods_that_a_quota_refused_are_made_as_soon_as_others_go() {
    let cluster = cluster().await;
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"pods": "3"}}});
    cluster.create::<ResourceQuota>(quota).await;
    until("a quota that counts", async || {
        cluster.api::<ResourceQuota>().get("q").await.unwrap().status?.used
    })
    .await;
    cluster.create::<ReplicaSet>(set(5)).await;
    let failure = until("a failure", async || {
        let status = cluster.api::<ReplicaSet>().get("web").await.unwrap().status?;
        status.conditions?.into_iter().find(|condition| condition.type_ == "ReplicaFailure")
    })
    .await;
    assert_eq!(failure.reason.as_deref(), Some("FailedCreate"));
    assert!(failure.message.is_some_and(|message| message.contains("exceeded quota: q, requested: pods=1")));
    // By then the next attempt is five seconds away.
    tokio::time::sleep(Duration::from_millis(5500)).await;
    let before = cluster.pods_once(3).await;
    let started = Instant::now();
    cluster.api::<Pod>().delete(&before[0], &DeleteParams::default()).await.unwrap();
    until("another pod", async || {
        let pods = cluster.pods().await;
        let new = |pod: &Pod| !before.contains(&pod.metadata.name.clone().unwrap());
        pods.iter().any(new).then_some(())
    })
    .await;
    assert!(started.elapsed() < Duration::from_secs(4), "{:?}", started.elapsed());
    let more = Patch::Merge(json!({"spec": {"hard": {"pods": "9"}}}));
    cluster.api::<ResourceQuota>().patch("q", &PatchParams::default(), &more).await.unwrap();
    cluster.pods_once(5).await;
    until("the failure to be over", async || {
        let status = cluster.api::<ReplicaSet>().get("web").await.unwrap().status?;
        (status.conditions.is_none() && status.available_replicas == Some(5)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pods_are_adopted_and_released_by_their_labels() {
    let cluster = cluster().await;
    // The controller may learn of the pod after the set, and make two others first: then it deletes one of those.
    let annotations = json!({"controller.kubernetes.io/pod-deletion-cost": "100"});
    let pod = json!({
        "metadata": {"name": "alone", "labels": {"app": "web"}, "annotations": annotations},
        "spec": {"containers": [{"name": "c", "image": "i"}]},
    });
    cluster.create::<Pod>(pod).await;
    cluster.create::<ReplicaSet>(set(2)).await;
    cluster.pods_once(2).await;
    let owners = async || cluster.api::<Pod>().get("alone").await.unwrap().metadata.owner_references;
    until("adoption", async || owners().await.filter(|owners| owners[0].controller == Some(true))).await;
    let other = Patch::Merge(json!({"metadata": {"labels": {"app": "debug"}}}));
    cluster.api::<Pod>().patch("alone", &PatchParams::default(), &other).await.unwrap();
    until("release", async || owners().await.is_none_or(|owners| owners.is_empty()).then_some(())).await;
    cluster.pods_once(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replication_controller_does_the_same() {
    let cluster = cluster().await;
    let object = json!({
        "metadata": {"name": "old"},
        "spec": {
            "replicas": 2, "selector": {"app": "old"},
            "template": {"metadata": {"labels": {"app": "old"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}},
        },
    });
    cluster.create::<ReplicationController>(object).await;
    let names = cluster.pods_once(2).await;
    until("events", async || {
        let events = cluster.api::<Event>().list(&ListParams::default()).await.unwrap();
        let told = |name: &String| {
            let message = format!("Created pod: {name}");
            events.items.iter().any(|event| event.message.as_ref() == Some(&message))
        };
        names.iter().all(told).then_some(())
    })
    .await;
    cluster.api::<ReplicationController>().delete("old", &DeleteParams::background()).await.unwrap();
    cluster.pods_once(0).await;
}
