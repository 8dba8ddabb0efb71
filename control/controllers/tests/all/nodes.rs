//! Nodes that fall silent and come back.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt;
use kube::api::{Api, Patch, PatchParams, PostParams};
use serde_json::json;

use crate::cluster::{Cluster, GRACE, cluster_with_grace, until};

async fn beat(cluster: &Cluster, name: &str) {
    let leases = Api::<Lease>::namespaced(cluster.client.clone(), "kube-node-lease");
    let now = Timestamp::now();
    let lease: Lease = serde_json::from_value(
        json!({"metadata": {"name": name}, "spec": {"renewTime": format!("{now:.6}")}}),
    )
    .unwrap();
    if leases.create(&PostParams::default(), &lease).await.is_err() {
        let patch = Patch::Merge(json!({"spec": {"renewTime": format!("{now:.6}")}}));
        leases.patch(name, &PatchParams::default(), &patch).await.unwrap();
    }
}

async fn report(cluster: &Cluster, name: &str, ready: &str) {
    let now = format!("{:.0}", Timestamp::now());
    let condition =
        json!({"type": "Ready", "status": ready, "lastHeartbeatTime": now, "lastTransitionTime": now});
    let patch = Patch::Merge(json!({"status": {"conditions": [condition]}}));
    let nodes = Api::<Node>::all(cluster.client.clone());
    nodes.patch_status(name, &PatchParams::default(), &patch).await.unwrap();
}

async fn join(cluster: &Cluster, name: &str) {
    let node: Node = serde_json::from_value(json!({"metadata": {"name": name}})).unwrap();
    Api::all(cluster.client.clone()).create(&PostParams::default(), &node).await.unwrap();
    beat(cluster, name).await;
    report(cluster, name, "True").await;
}

async fn taints(cluster: &Cluster, name: &str) -> Vec<String> {
    let node = Api::<Node>::all(cluster.client.clone()).get(name).await.unwrap();
    let taints = node.spec.and_then(|spec| spec.taints).unwrap_or_default();
    taints.into_iter().map(|taint| format!("{}:{}", taint.key, taint.effect)).collect()
}

async fn pod(cluster: &Cluster, name: &str, seconds: i64) {
    cluster
        .create::<Pod>(json!({
            "metadata": {"name": name, "finalizers": ["example.com/kept"]},
            "spec": {
                "nodeName": "a", "containers": [{"name": "c", "image": "i"}],
                "tolerations": [{"key": "node.kubernetes.io/unreachable", "operator": "Exists",
                    "effect": "NoExecute", "tolerationSeconds": seconds}],
            },
        }))
        .await;
}

async fn is_ready(cluster: &Cluster, name: &str) -> Option<bool> {
    let pod = cluster.api::<Pod>().get_opt(name).await.unwrap()?;
    let conditions = pod.status?.conditions?;
    Some(conditions.iter().any(|condition| condition.type_ == "Ready" && condition.status == "True"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pods_leave_a_node_that_says_nothing() {
    let cluster = cluster_with_grace(GRACE).await;
    for name in ["a", "b", "c"] {
        join(&cluster, name).await;
    }
    pod(&cluster, "soon", 1).await;
    pod(&cluster, "later", 300).await;
    until("they run", async || {
        for name in ["a", "b", "c"] {
            beat(&cluster, name).await;
        }
        (is_ready(&cluster, "soon").await? && is_ready(&cluster, "later").await?).then_some(())
    })
    .await;
    let others = async {
        loop {
            beat(&cluster, "b").await;
            beat(&cluster, "c").await;
            tokio::time::sleep(GRACE / 10).await;
        }
    };
    let story = async {
        until("it is tainted", async || {
            let taints = taints(&cluster, "a").await;
            (taints
                == ["node.kubernetes.io/unreachable:NoSchedule", "node.kubernetes.io/unreachable:NoExecute"])
            .then_some(())
        })
        .await;
        until("its pods are not ready", async || (!is_ready(&cluster, "later").await?).then_some(())).await;
        until("one leaves", async || {
            cluster.api::<Pod>().get("soon").await.unwrap().metadata.deletion_timestamp.map(drop)
        })
        .await;
        let later = cluster.api::<Pod>().get("later").await.unwrap();
        assert!(later.metadata.deletion_timestamp.is_none());

        beat(&cluster, "a").await;
        report(&cluster, "a", "True").await;
        until("it is as before", async || taints(&cluster, "a").await.is_empty().then_some(())).await;
        assert!(taints(&cluster, "b").await.is_empty() && taints(&cluster, "c").await.is_empty());
    };
    tokio::select! {
        () = story => {}
        () = others => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pods_stay_where_they_are_when_all_nodes_are_lost_at_once() {
    let cluster = cluster_with_grace(GRACE).await;
    for name in ["a", "b", "c"] {
        join(&cluster, name).await;
    }
    // On a busy machine the nodes join, and are lost, a second or two apart.
    pod(&cluster, "soon", 3).await;
    until("all are lost", async || {
        for name in ["a", "b", "c"] {
            if taints(&cluster, name).await.is_empty() {
                return None;
            }
        }
        Some(())
    })
    .await;
    tokio::time::sleep(GRACE + Duration::from_secs(4)).await;
    let kept = cluster.api::<Pod>().get("soon").await.unwrap();
    assert!(kept.metadata.deletion_timestamp.is_none(), "{}", kept.name_any());
}

/// Runs `story` while node `a` is unreachable and two others report.
async fn while_a_is_away(cluster: &Cluster, story: impl Future<Output = ()>) {
    let others = async {
        loop {
            beat(cluster, "b").await;
            beat(cluster, "c").await;
            tokio::time::sleep(GRACE / 10).await;
        }
    };
    let away = async {
        until("it is tainted", async || (taints(cluster, "a").await.len() == 2).then_some(())).await;
        story.await;
    };
    tokio::select! {
        () = away => {}
        () = others => {}
    }
}

async fn set_autonomy(cluster: &Cluster, value: &str) {
    let patch = Patch::Merge(json!({"metadata": {"annotations": {"sampan.dev/autonomous": value}}}));
    Api::<Node>::all(cluster.client.clone()).patch("a", &PatchParams::default(), &patch).await.unwrap();
}

async fn is_deleted(cluster: &Cluster, name: &str) -> bool {
    cluster.api::<Pod>().get(name).await.unwrap().metadata.deletion_timestamp.is_some()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_autonomous_node_keeps_its_pods_until_its_time_is_over() {
    let cluster = cluster_with_grace(GRACE).await;
    for name in ["a", "b", "c"] {
        join(&cluster, name).await;
    }
    set_autonomy(&cluster, "true").await;
    pod(&cluster, "soon", 0).await;
    while_a_is_away(&cluster, async {
        for value in ["true", "30d", "yes"] {
            set_autonomy(&cluster, value).await;
            tokio::time::sleep(GRACE / 2).await;
            assert!(!is_deleted(&cluster, "soon").await, "{value}");
        }
        set_autonomy(&cluster, "1s").await;
        until("it leaves", async || is_deleted(&cluster, "soon").await.then_some(())).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_pod_of_an_unreachable_node_gets_its_own_time() {
    let cluster = cluster_with_grace(GRACE).await;
    for name in ["a", "b", "c"] {
        join(&cluster, name).await;
    }
    pod(&cluster, "first", 3).await;
    while_a_is_away(&cluster, async {
        until("the first leaves", async || is_deleted(&cluster, "first").await.then_some(())).await;
        let created = std::time::Instant::now();
        pod(&cluster, "second", 3).await;
        until("the second leaves", async || is_deleted(&cluster, "second").await.then_some(())).await;
        // Timestamps have whole seconds.
        assert!(created.elapsed() >= Duration::from_secs(2), "{:?}", created.elapsed());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sites_node_that_is_lost_gets_the_last_contact_that_its_server_had() {
    let cluster = cluster_with_grace(GRACE).await;
    let nodes = Api::<Node>::all(cluster.client.clone());
    let node = json!({"metadata": {"name": "a", "labels": {"sampan.dev/site": "a"}}});
    nodes.create(&PostParams::default(), &serde_json::from_value(node).unwrap()).await.unwrap();
    beat(&cluster, "a").await;
    let leases = Api::<Lease>::namespaced(cluster.client.clone(), "kube-node-lease");
    let heard = "2020-01-01T00:00:00Z";
    for _ in 0..5 {
        let now = format!("{:.6}", Timestamp::now());
        let annotations = json!({"sampan.dev/link-heard-at": heard, "sampan.dev/link-renewed-at": now});
        let patch = json!({"metadata": {"annotations": annotations}, "spec": {"renewTime": now}});
        leases.patch("a", &PatchParams::default(), &Patch::Merge(patch)).await.unwrap();
        tokio::time::sleep(GRACE / 20).await;
    }
    let contact = until("it is lost", async || {
        nodes.get("a").await.unwrap().annotations().get("sampan.dev/last-contact").cloned()
    })
    .await;
    assert_eq!(contact, heard);
}
