//! Kinds that are defined while the controllers run: they have owners, namespaces and quotas as all others.

use k8s_openapi::api::core::v1::{ConfigMap, Namespace, ResourceQuota};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, ApiResource, DeleteParams, DynamicObject, PostParams};
use kube::core::GroupVersionKind;
use serde_json::json;

use crate::cluster::{Cluster, cluster, until};

fn widgets() -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk("example.com", "v1", "Widget"))
}

async fn define(cluster: &Cluster) {
    let definition = json!({
        "metadata": {"name": "widgets.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}],
        },
    });
    let definition: CustomResourceDefinition = serde_json::from_value(definition).unwrap();
    Api::all(cluster.client.clone()).create(&PostParams::default(), &definition).await.unwrap();
}

async fn widget(cluster: &Cluster, namespace: &str, name: &str) -> Result<DynamicObject, kube::Error> {
    let api = Api::<DynamicObject>::namespaced_with(cluster.client.clone(), namespace, &widgets());
    api.create(&PostParams::default(), &DynamicObject::new(name, &widgets())).await
}

#[tokio::test(start_paused = true)]
async fn dependents_of_a_custom_resource_go_after_it() {
    let cluster = cluster().await;
    define(&cluster).await;
    let owner = widget(&cluster, "default", "owner").await.unwrap();
    let reference =
        json!({"apiVersion": "example.com/v1", "kind": "Widget", "name": "owner", "uid": owner.metadata.uid});
    cluster.create::<ConfigMap>(json!({"metadata": {"name": "child", "ownerReferences": [reference]}})).await;
    let api = Api::<DynamicObject>::default_namespaced_with(cluster.client.clone(), &widgets());
    api.delete("owner", &DeleteParams::background()).await.unwrap();
    let look = async || cluster.api::<ConfigMap>().get_opt("child").await.unwrap().is_none().then_some(());
    until("the child gone", look).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn namespaces_take_custom_resources_with_them_and_quotas_count_them() {
    let cluster = cluster().await;
    define(&cluster).await;
    let namespaces = Api::<Namespace>::all(cluster.client.clone());
    let namespace = serde_json::from_value(json!({"metadata": {"name": "team"}})).unwrap();
    namespaces.create(&PostParams::default(), &namespace).await.unwrap();
    let quotas = Api::<ResourceQuota>::namespaced(cluster.client.clone(), "team");
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"count/widgets.example.com": "1"}}});
    quotas.create(&PostParams::default(), &serde_json::from_value(quota).unwrap()).await.unwrap();
    until("the quota's status", async || quotas.get("q").await.unwrap().status?.used).await;
    widget(&cluster, "team", "a").await.unwrap();
    let refused = widget(&cluster, "team", "b").await.unwrap_err().to_string();
    assert!(refused.contains("exceeded quota: q, requested: count/widgets.example.com=1"), "{refused}");
    namespaces.delete("team", &DeleteParams::background()).await.unwrap();
    until("the namespace gone", async || namespaces.get_opt("team").await.unwrap().is_none().then_some(()))
        .await;
}
