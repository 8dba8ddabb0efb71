//! The addresses in the statuses of ingresses.

use k8s_openapi::api::core::v1::{Namespace, Node};
use k8s_openapi::api::networking::v1::Ingress;
use kube::api::{Api, Patch, PatchParams, PostParams};
use sampan_api::sites::LABEL;
use serde_json::{from_value, json};

use crate::cluster::{cluster, until};

#[tokio::test]
async fn a_status_has_only_the_addresses_of_its_own_site() {
    let cluster = cluster().await;
    let nodes = Api::<Node>::all(cluster.client.clone());
    for (name, labels, address) in [
        ("hub", json!({}), "192.0.2.1"),
        ("a1", json!({LABEL: "a"}), "192.0.2.2"),
        ("b1", json!({LABEL: "b"}), "192.0.2.3"),
    ] {
        let node = from_value(json!({"metadata": {"name": name, "labels": labels}})).unwrap();
        nodes.create(&PostParams::default(), &node).await.unwrap();
        let status = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}],
            "addresses": [{"type": "InternalIP", "address": address}]}});
        nodes.patch_status(name, &PatchParams::default(), &Patch::Merge(status)).await.unwrap();
    }
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let spec = json!({"ingressClassName": "sampan", "defaultBackend": backend});
    let ingress = cluster.create::<Ingress>(json!({"metadata": {"name": "web"}, "spec": spec})).await;
    let has_only = async |address: &str| {
        let status = cluster.api::<Ingress>().get("web").await.ok()?.status?;
        let points = status.load_balancer?.ingress?;
        points.iter().map(|point| point.ip.as_deref()).eq([Some(address)]).then_some(())
    };
    until("the central node's address", async || has_only("192.0.2.1").await).await;
    let bind = Patch::Merge(json!({"metadata": {"labels": {LABEL: "a"}}}));
    let namespaces = Api::<Namespace>::all(cluster.client.clone());
    namespaces.patch(&ingress.metadata.namespace.unwrap(), &PatchParams::default(), &bind).await.unwrap();
    until("the site's address", async || has_only("192.0.2.2").await).await;
}
