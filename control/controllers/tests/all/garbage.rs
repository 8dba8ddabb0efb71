//! Owners and what they leave behind.

use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Secret};
use kube::api::{Api, DeleteParams, PostParams, PropagationPolicy};
use serde_json::{Value, json};

use crate::cluster::{Cluster, cluster, until};

/// A Secret, or a ConfigMap, with an owner.
fn owned(name: &str, owner: &Value) -> Value {
    json!({"metadata": {"name": name, "ownerReferences": [owner]}})
}

fn reference(kind: &str, object: &k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta) -> Value {
    json!({"apiVersion": "v1", "kind": kind, "name": object.name, "uid": object.uid, "blockOwnerDeletion": true})
}

async fn family(cluster: &Cluster) {
    let owner = cluster.create::<ConfigMap>(json!({"metadata": {"name": "owner"}})).await;
    let child = cluster.create::<Secret>(owned("child", &reference("ConfigMap", &owner.metadata))).await;
    cluster.create::<ConfigMap>(owned("grandchild", &reference("Secret", &child.metadata))).await;
    // Once the collector has deleted these, it knows those, which came before.
    let never = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "never", "uid": "none"});
    cluster.create::<ConfigMap>(owned("stray", &never)).await;
    cluster.create::<Secret>(owned("stray", &never)).await;
    gone(cluster, &["stray"], &["stray"]).await;
}

async fn gone(cluster: &Cluster, maps: &[&str], secrets: &[&str]) {
    for name in maps {
        let look = async || cluster.api::<ConfigMap>().get_opt(name).await.unwrap().is_none().then_some(());
        until(&format!("{name} gone"), look).await;
    }
    for name in secrets {
        let look = async || cluster.api::<Secret>().get_opt(name).await.unwrap().is_none().then_some(());
        until(&format!("{name} gone"), look).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dependents_go_after_their_owner() {
    let cluster = cluster().await;
    family(&cluster).await;
    cluster.api::<ConfigMap>().delete("owner", &DeleteParams::background()).await.unwrap();
    gone(&cluster, &["owner", "grandchild"], &["child"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dependents_go_before_their_owner_if_asked() {
    let cluster = cluster().await;
    family(&cluster).await;
    // A finalizer holds the grandchild: all wait for it.
    let hold = kube::api::Patch::Merge(json!({"metadata": {"finalizers": ["example.com/hold"]}}));
    let free = kube::api::Patch::Merge(json!({"metadata": {"finalizers": null}}));
    let maps = cluster.api::<ConfigMap>();
    maps.patch("grandchild", &Default::default(), &hold).await.unwrap();
    maps.delete("owner", &DeleteParams::foreground()).await.unwrap();
    until("the grandchild's turn", async || {
        maps.get("grandchild").await.unwrap().metadata.deletion_timestamp
    })
    .await;
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    assert!(maps.get_opt("owner").await.unwrap().is_some());
    assert!(cluster.api::<Secret>().get_opt("child").await.unwrap().is_some());
    maps.patch("grandchild", &Default::default(), &free).await.unwrap();
    gone(&cluster, &["owner", "grandchild"], &["child"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn orphans_stay() {
    let cluster = cluster().await;
    family(&cluster).await;
    let orphan = DeleteParams { propagation_policy: Some(PropagationPolicy::Orphan), ..Default::default() };
    cluster.api::<ConfigMap>().delete("owner", &orphan).await.unwrap();
    gone(&cluster, &["owner"], &[]).await;
    let child = cluster.api::<Secret>().get("child").await.unwrap();
    assert_eq!(child.metadata.owner_references.unwrap_or_default(), []);
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    assert!(cluster.api::<ConfigMap>().get_opt("grandchild").await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_whose_owner_never_was_goes_and_one_with_another_owner_stays() {
    let cluster = cluster().await;
    let never = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "never", "uid": "nobody"});
    let there = cluster.create::<ConfigMap>(json!({"metadata": {"name": "there"}})).await;
    let there = reference("ConfigMap", &there.metadata);
    cluster.create::<Secret>(json!({"metadata": {"name": "both", "ownerReferences": [never, there]}})).await;
    cluster.create::<Secret>(owned("lost", &never)).await;
    gone(&cluster, &[], &["lost"]).await;
    until("the absent owner to be struck out", async || {
        let owners = cluster.api::<Secret>().get("both").await.unwrap().metadata.owner_references?;
        (owners.len() == 1 && owners[0].name == "there").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_scoped_object_owns_in_every_namespace() {
    let cluster = cluster().await;
    let namespaces = Api::<Namespace>::all(cluster.client.clone());
    let owner: Namespace = serde_json::from_value(json!({"metadata": {"name": "owner"}})).unwrap();
    let owner = namespaces.create(&PostParams::default(), &owner).await.unwrap();
    cluster.create::<Secret>(owned("child", &reference("Namespace", &owner.metadata))).await;
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    assert!(cluster.api::<Secret>().get_opt("child").await.unwrap().is_some());
    namespaces.delete("owner", &DeleteParams::default()).await.unwrap();
    gone(&cluster, &[], &["child"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_namespace_takes_everything_in_it_along() {
    let cluster = cluster().await;
    let namespaces = Api::<Namespace>::all(cluster.client.clone());
    let full: Namespace = serde_json::from_value(json!({"metadata": {"name": "full"}})).unwrap();
    namespaces.create(&PostParams::default(), &full).await.unwrap();
    let secrets = Api::<Secret>::namespaced(cluster.client.clone(), "full");
    let secret = serde_json::from_value(json!({"metadata": {"name": "a"}})).unwrap();
    secrets.create(&PostParams::default(), &secret).await.unwrap();
    // This Job keeps a deleted pod until there is another one for its index.
    let pod = json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]});
    let spec = json!({"completionMode": "Indexed", "completions": 1, "backoffLimitPerIndex": 1, "template": {"spec": pod}});
    let job = serde_json::from_value(json!({"metadata": {"name": "job"}, "spec": spec})).unwrap();
    let jobs = Api::<k8s_openapi::api::batch::v1::Job>::namespaced(cluster.client.clone(), "full");
    jobs.create(&PostParams::default(), &job).await.unwrap();
    until("the Job's pod", async || jobs.get("job").await.unwrap().status?.active).await;
    namespaces.delete("full", &DeleteParams::default()).await.unwrap();
    until("the namespace to go", async || namespaces.get_opt("full").await.unwrap().is_none().then_some(()))
        .await;
    assert!(secrets.list(&Default::default()).await.unwrap().items.is_empty());
}
