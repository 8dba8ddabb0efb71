//! Sites as `kubectl get sites` shows them, and the mark of a cloned node.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Event, Namespace, Node};
use kube::api::{
    Api, ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams,
    PostParams,
};
use serde_json::{Value, json};

use crate::cluster::{Cluster, cluster, until};

fn api(cluster: &Cluster, group: &str, kind: &str, namespace: Option<&str>) -> Api<DynamicObject> {
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, "v1", kind));
    match namespace {
        Some(namespace) => Api::namespaced_with(cluster.client.clone(), namespace, &resource),
        None => Api::all_with(cluster.client.clone(), &resource),
    }
}

fn sites(cluster: &Cluster) -> Api<DynamicObject> {
    api(cluster, "sampan.dev", "Site", None)
}

/// Adds the node `n`, to which the test's scheduler binds all pods.
async fn node_at(cluster: &Cluster, site: &str) -> Api<Node> {
    let nodes = Api::<Node>::all(cluster.client.clone());
    let node = json!({"metadata": {"name": "n", "labels": {"sampan.dev/site": site}}});
    nodes.create(&PostParams::default(), &serde_json::from_value(node).unwrap()).await.unwrap();
    heartbeat(&nodes, "2026-01-01T00:00:00Z").await;
    nodes
}

async fn heartbeat(nodes: &Api<Node>, at: &str) {
    let status =
        json!({"status": {"conditions": [{"type": "Ready", "status": "True", "lastHeartbeatTime": at}]}});
    nodes.patch_status("n", &PatchParams::default(), &Patch::Merge(status)).await.unwrap();
}

async fn site_with(cluster: &Cluster, name: &str, field: &str, value: &str) -> DynamicObject {
    until(&format!("{field} of {name} is {value}"), async || {
        sites(cluster).get_opt(name).await.unwrap().filter(|site| site.data["status"][field] == value)
    })
    .await
}

#[tokio::test]
async fn a_site_follows_its_workloads_and_is_not_written_while_nothing_changes() {
    let cluster = cluster().await;
    let namespace =
        json!({"metadata": {"name": "site-a", "labels": {"sampan.dev/site": "a", "region": "north"}}});
    let namespaces = Api::<Namespace>::all(cluster.client.clone());
    namespaces.create(&PostParams::default(), &serde_json::from_value(namespace).unwrap()).await.unwrap();
    site_with(&cluster, "a", "state", "Empty").await;
    let nodes = node_at(&cluster, "a").await;
    let site = site_with(&cluster, "a", "health", "Ready").await;
    let selection = ListParams::default().labels("region=north").fields("status.state=Online");
    assert_eq!(sites(&cluster).list(&selection).await.unwrap().items.len(), 1);

    heartbeat(&nodes, "2026-01-01T00:05:00Z").await;
    tokio::time::sleep(Duration::from_millis(2500)).await;
    assert_eq!(sites(&cluster).get("a").await.unwrap().metadata, site.metadata);
    let refusal = sites(&cluster).replace("a", &PostParams::default(), &site).await.unwrap_err();
    assert!(refusal.to_string().contains("on the namespace site-a"), "{refusal}");

    let pod = json!({"metadata": {"labels": {"app": "till"}}, "spec": {"containers": [{"name": "c", "image": "broken"}]}});
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "till"},
        "spec": {"selector": {"matchLabels": {"app": "till"}}, "template": pod}});
    let deployments = api(&cluster, "apps", "Deployment", Some("site-a"));
    deployments.create(&PostParams::default(), &serde_json::from_value(deployment).unwrap()).await.unwrap();
    let names_the_pod = |site: &DynamicObject| {
        site.data["status"]["message"].as_str().is_some_and(|text| text.starts_with("pod site-a/till-"))
    };
    until("the cause", async || sites(&cluster).get("a").await.ok().filter(names_the_pod)).await;
    deployments.delete("till", &DeleteParams::default()).await.unwrap();
    site_with(&cluster, "a", "health", "Ready").await;
}

#[tokio::test]
async fn a_pod_of_the_fleet_counts_at_its_node_and_a_site_goes_with_its_last_namespace_and_node() {
    let cluster = cluster().await;
    let nodes = node_at(&cluster, "a").await;
    let spec = json!({"nodeName": "n", "tolerations": [{"key": "sampan.dev/site", "operator": "Exists"}],
        "containers": [{"name": "c", "image": "broken"}]});
    let _: k8s_openapi::api::core::v1::Pod =
        cluster.create(json!({"metadata": {"name": "probe"}, "spec": spec})).await;
    let site = site_with(&cluster, "a", "health", "NotReady").await;
    assert_eq!(site.data["status"]["problems"][0]["object"]["name"], "probe");
    nodes.delete("n", &DeleteParams::default()).await.unwrap();
    let namespaces = Api::<Namespace>::all(cluster.client.clone());
    if namespaces.get_opt("site-a").await.unwrap().is_some() {
        namespaces.delete("site-a", &DeleteParams::default()).await.unwrap();
    }
    until("the site is gone", async || sites(&cluster).get_opt("a").await.unwrap().is_none().then_some(()))
        .await;
}

#[tokio::test]
async fn a_clone_is_shown_until_its_mark_expires() {
    let cluster = cluster().await;
    let nodes = node_at(&cluster, "a").await;
    let mark = async |seconds: i64| {
        let until = jiff::Timestamp::now() + jiff::SignedDuration::from_secs(seconds);
        let annotations =
            json!({"sampan.dev/cloned": "192.0.2.1,192.0.2.2", "sampan.dev/cloned-until": until.to_string()});
        let patch: Value = json!({"metadata": {"annotations": annotations}});
        nodes.patch("n", &PatchParams::default(), &Patch::Merge(patch)).await.unwrap();
    };
    mark(3600).await;
    site_with(&cluster, "a", "state", "Cloned").await;
    mark(1).await;
    site_with(&cluster, "a", "state", "Online").await;
    for reason in ["NodeCloned", "NodeCloneGone"] {
        let selection = ListParams::default().fields(&format!("reason={reason}"));
        until(reason, async || cluster.api::<Event>().list(&selection).await.unwrap().items.pop()).await;
    }
}
