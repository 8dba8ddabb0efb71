//! Endpoints of services.

use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use k8s_openapi::api::core::v1::{Endpoints, Node, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::runtime::watcher::{self, watcher};
use serde_json::{Value, json};

use crate::cluster::{Cluster, cluster, until};

async fn node(cluster: &Cluster, name: &str) {
    let node: Node = serde_json::from_value(json!({"metadata": {"name": name}})).unwrap();
    Api::all(cluster.client.clone()).create(&PostParams::default(), &node).await.unwrap();
}

async fn service(cluster: &Cluster, selector: Value) {
    let spec = json!({"clusterIP": "None", "selector": selector, "ports": [{"port": 80}]});
    cluster.create::<Service>(json!({"metadata": {"name": "web"}, "spec": spec})).await;
}

/// How many endpoints are there, and how many are ready.
async fn counts(cluster: &Cluster) -> (usize, usize) {
    let of_service = ListParams::default().labels("kubernetes.io/service-name=web");
    let slices = cluster.api::<EndpointSlice>().list(&of_service).await.unwrap();
    let endpoints: Vec<_> = slices.items.into_iter().flat_map(|slice| slice.endpoints).collect();
    let ready = endpoints.iter().filter(|e| e.conditions.as_ref().and_then(|c| c.ready) == Some(true));
    (endpoints.len(), ready.count())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hundred_pods_at_once_all_reach_their_slice() {
    let cluster = cluster().await;
    node(&cluster, "n1").await;
    service(&cluster, json!({"app": "web"})).await;
    join_all((0..100).map(|number| {
        cluster.create::<Pod>(json!({
            "metadata": {"name": format!("p{number}"), "labels": {"app": "web"}},
            "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "i"}]},
        }))
    }))
    .await;
    // Each gets its address, and so becomes an endpoint.
    let pods = cluster.api::<Pod>();
    join_all((0..100).map(async |number| {
        let patch = Patch::Merge(json!({"status": {"podIP": format!("10.42.0.{}", number + 1),
            "podIPs": [{"ip": format!("10.42.0.{}", number + 1)}]}}));
        pods.patch_status(&format!("p{number}"), &PatchParams::default(), &patch).await.unwrap();
    }))
    .await;
    until("all are ready", async || (counts(&cluster).await == (100, 100)).then_some(())).await;

    pods.delete("p7", &DeleteParams::default()).await.unwrap();
    until("one is gone", async || (counts(&cluster).await == (99, 99)).then_some(())).await;
    let found = until("the older form", async || {
        let endpoints = cluster.api::<Endpoints>().get_opt("web").await.unwrap()?;
        let addresses = endpoints.subsets?.into_iter().next()?.addresses?;
        (addresses.len() == 99).then_some(addresses)
    })
    .await;
    assert_eq!(found[0].node_name.as_deref(), Some("n1"));

    // Nothing is written where nothing changes.
    let mut changes = std::pin::pin!(watcher(cluster.api::<EndpointSlice>(), watcher::Config::default()));
    let mut writes = 0;
    while let Ok(Some(event)) = tokio::time::timeout(Duration::from_millis(500), changes.next()).await {
        writes += usize::from(matches!(event, Ok(watcher::Event::Apply(_))));
    }
    assert_eq!(writes, 0);

    cluster.api::<Service>().delete("web", &DeleteParams::default()).await.unwrap();
    until("the slices are gone", async || (counts(&cluster).await == (0, 0)).then_some(())).await;
    until("the endpoints are gone", async || {
        cluster.api::<Endpoints>().get_opt("web").await.unwrap().is_none().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoints_made_by_hand_are_in_a_slice() {
    let cluster = cluster().await;
    service(&cluster, Value::Null).await;
    let subsets = json!([{"addresses": [{"ip": "192.0.2.1"}], "ports": [{"port": 80}]}]);
    cluster.create::<Endpoints>(json!({"metadata": {"name": "web"}, "subsets": subsets})).await;
    until("it is mirrored", async || (counts(&cluster).await == (1, 1)).then_some(())).await;
    cluster.api::<Endpoints>().delete("web", &DeleteParams::default()).await.unwrap();
    until("its slice is gone", async || (counts(&cluster).await == (0, 0)).then_some(())).await;
}
