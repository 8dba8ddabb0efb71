//! Updates that keep an old pod until its node has the new images.

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt;
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams, PostParams};
use sampan_api::next_images::{CONDITION, NextImages};
use serde_json::{Value, json};

use crate::cluster::{Cluster, cluster, until};

/// The only pod, once it runs this image and its node is asked for `next`.
async fn only_pod(cluster: &Cluster, image: &str, next: Option<&str>) -> Pod {
    until(&format!("a pod of {image} that asks for {next:?}"), async || {
        let [pod] = <[Pod; 1]>::try_from(cluster.pods().await).ok()?;
        let asked = NextImages::of(pod.metadata.annotations.as_ref());
        let is_running = pod.status.as_ref()?.phase.as_deref() == Some("Running");
        let has_image = pod.spec.as_ref()?.containers[0].image.as_deref() == Some(image);
        let asks = asked.as_ref().map(|asked| asked.containers[0].image.as_str()) == next;
        (is_running && has_image && asks).then_some(pod)
    })
    .await
}

/// Reports the result of a pull, as the pod's node does.
async fn report(cluster: &Cluster, pod: &Pod, status: &str) {
    let revision = NextImages::of(pod.metadata.annotations.as_ref()).unwrap().revision;
    let conditions = json!([{"type": CONDITION, "status": status, "reason": revision}]);
    let patch = Patch::Strategic(json!({"status": {"conditions": conditions}}));
    cluster.api::<Pod>().patch_status(&pod.name_any(), &PatchParams::default(), &patch).await.unwrap();
}

async fn the_old_pod_runs_until_the_image_is_there(kind: &str, mut spec: Value) {
    let cluster = cluster().await;
    let node: Node = serde_json::from_value(json!({
        "metadata": {"name": "n", "annotations": {"sampan.dev/autonomous": "true"}},
        "status": {"conditions": [{"type": "Ready", "status": "True"}],
            "nodeInfo": {"kubeletVersion": "v1.35.0+sampan.0.5.0"}},
    }))
    .unwrap();
    Api::all(cluster.client.clone()).create(&PostParams::default(), &node).await.unwrap();
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk("apps", "v1", kind));
    let workloads = Api::<DynamicObject>::default_namespaced_with(cluster.client.clone(), &resource);
    spec["selector"] = json!({"matchLabels": {"app": "w"}});
    let mut apply = async |image: &str| {
        let containers = json!([{"name": "c", "image": image}]);
        spec["template"] = json!({"metadata": {"labels": {"app": "w"}}, "spec": {"containers": containers}});
        let object = json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": "w"}, "spec": spec});
        workloads.patch("w", &PatchParams::apply("test"), &Patch::Apply(object)).await.unwrap();
    };
    apply("app:1").await;
    let first = only_pod(&cluster, "app:1", None).await;
    // A pod that the controller has not seen running is replaced at once.
    until("the workload is ready", async || {
        let workload = workloads.get("w").await.ok()?;
        let status = workload.data.get("status")?;
        (status.get("numberReady").or(status.get("readyReplicas"))? == 1).then_some(())
    })
    .await;

    // An image that never comes costs nothing, and the update can be undone.
    apply("app:typo").await;
    report(&cluster, &only_pod(&cluster, "app:1", Some("app:typo")).await, "False").await;
    apply("app:1").await;
    only_pod(&cluster, "app:1", None).await;

    apply("app:2").await;
    let waiting = only_pod(&cluster, "app:1", Some("app:2")).await;
    assert_eq!((waiting.uid(), &waiting.metadata.deletion_timestamp), (first.uid(), &None));
    report(&cluster, &waiting, "True").await;
    only_pod(&cluster, "app:2", None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_daemon_set_waits_for_the_image() {
    the_old_pod_runs_until_the_image_is_there("DaemonSet", json!({})).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stateful_set_waits_for_the_image() {
    the_old_pod_runs_until_the_image_is_there("StatefulSet", json!({})).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deployment_that_stops_all_its_pods_waits_for_the_image() {
    let rolling = json!({"rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}});
    for strategy in [json!({"type": "Recreate"}), rolling] {
        the_old_pod_runs_until_the_image_is_there("Deployment", json!({"strategy": strategy})).await;
    }
}
