//! What follows from the labels of sites.

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use kube::ResourceExt;
use kube::api::{Api, ListParams, Patch, PatchParams, PostParams};
use serde_json::{Value, json};

use crate::cluster::{Cluster, cluster, until};

const SITE: &str = "sampan.dev/site";

async fn add_node(cluster: &Cluster, name: &str, labels: Value) {
    let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
    let node = json!({"metadata": {"name": name, "labels": labels}, "status": status});
    let node: Node = serde_json::from_value(node).unwrap();
    Api::all(cluster.client.clone()).create(&PostParams::default(), &node).await.unwrap();
}

async fn bound(cluster: &Cluster, site: &str) {
    let namespaces = Api::<Namespace>::all(cluster.client.clone());
    until(&format!("the namespace of {site}"), async || {
        let namespace = namespaces.get_opt(&format!("site-{site}")).await.unwrap()?;
        (namespace.labels().get(SITE)? == site).then_some(())
    })
    .await;
}

/// Waits until the pods are these, each as `namespace/app@node`.
async fn placed(cluster: &Cluster, expected: &[&str]) {
    until(&format!("{expected:?}"), async || {
        let pods = Api::<Pod>::all(cluster.client.clone()).list(&ListParams::default()).await.unwrap();
        let brief = |pod: &Pod| {
            let node = pod.spec.as_ref()?.node_name.as_ref()?;
            Some(format!("{}/{}@{node}", pod.namespace()?, pod.labels()["app"]))
        };
        let mut found: Vec<String> = pods.iter().map(brief).collect::<Option<_>>()?;
        found.sort();
        (found == expected).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn sites_get_namespaces_and_only_their_pods_also_after_a_node_has_moved() {
    let cluster = cluster().await;
    let prepared: Namespace = serde_json::from_value(json!({"metadata": {"name": "site-b"}})).unwrap();
    Api::all(cluster.client.clone()).create(&PostParams::default(), &prepared).await.unwrap();
    for (name, labels) in [("n", json!({})), ("a1", json!({SITE: "a"})), ("b1", json!({SITE: "b"}))] {
        add_node(&cluster, name, labels).await;
    }
    bound(&cluster, "a").await;
    bound(&cluster, "b").await;

    let containers = json!([{"name": "c", "image": "v1"}]);
    let everywhere = json!([{"key": SITE, "operator": "Exists"}]);
    for (namespace, app, tolerations) in
        [("default", "central", json!([])), ("default", "fleet", everywhere), ("site-a", "own", json!([]))]
    {
        let spec = json!({"containers": containers, "tolerations": tolerations});
        let template = json!({"metadata": {"labels": {"app": app}}, "spec": spec});
        let spec = json!({"selector": {"matchLabels": {"app": app}}, "template": template});
        let set: DaemonSet =
            serde_json::from_value(json!({"metadata": {"name": app}, "spec": spec})).unwrap();
        Api::namespaced(cluster.client.clone(), namespace)
            .create(&PostParams::default(), &set)
            .await
            .unwrap();
    }
    let metadata = json!({"name": "bare", "labels": {"app": "bare"}});
    cluster
        .create::<Pod>(json!({"metadata": metadata, "spec": {"nodeName": "n", "containers": containers}}))
        .await;
    let fleet = ["default/fleet@a1", "default/fleet@b1", "default/fleet@n"];
    placed(&cluster, &[&["default/bare@n", "default/central@n"], &fleet[..], &["site-a/own@a1"]].concat())
        .await;

    let moved = Patch::Merge(json!({"metadata": {"labels": {SITE: "a"}}}));
    Api::<Node>::all(cluster.client.clone()).patch("n", &PatchParams::default(), &moved).await.unwrap();
    placed(&cluster, &[&fleet[..], &["site-a/own@a1", "site-a/own@n"]].concat()).await;
}
