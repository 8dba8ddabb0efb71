//! Pods whose images only some nodes can run.

use std::time::Instant;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{Api, ListParams, Patch, PatchParams, PostParams};
use sampan_images::Digest;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use crate::cluster::{Cluster, TEST_TIMEOUT};

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

/// Starts a registry whose only image is for Linux, and returns its address.
async fn registry() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let config = json!({
        "os": "linux", "architecture": "amd64", "config": {"Cmd": ["/bin/sh"]},
        "rootfs": {"type": "layers", "diff_ids": []},
    });
    let config = config.to_string();
    let descriptor = json!({
        "mediaType": "application/vnd.oci.image.config.v1+json",
        "digest": Digest::of(config.as_bytes()).to_string(), "size": config.len(),
    });
    let manifest =
        json!({"schemaVersion": 2, "mediaType": MANIFEST, "config": descriptor, "layers": []}).to_string();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let (manifest, config) = (manifest.clone(), config.clone());
            tokio::spawn(async move {
                let mut asked = [0; 4096];
                let length = client.read(&mut asked).await.unwrap_or(0);
                let asked = String::from_utf8_lossy(&asked[..length]);
                let (status, body) = match asked.as_ref() {
                    asked if asked.contains("/manifests/") => ("200 OK", manifest),
                    asked if asked.contains("/blobs/") => ("200 OK", config),
                    // The registry does not support TLS.
                    _ => ("400 Bad Request", String::new()),
                };
                let head = format!(
                    "HTTP/1.1 {status}\r\nContent-Type: {MANIFEST}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
                    body.len()
                );
                drop(client.write_all(format!("{head}{body}").as_bytes()).await);
            });
        }
    });
    address
}

/// Reports that a node is ready and runs Linux containers; the node exists only as an object.
async fn heartbeat(nodes: &Api<Node>) {
    let now = jiff::Timestamp::now().to_string();
    let ready = json!({"type": "Ready", "status": "True", "reason": "Test", "message": "",
        "lastHeartbeatTime": now, "lastTransitionTime": now});
    let room = json!({"cpu": "4", "memory": "8Gi", "pods": "110", "ephemeral-storage": "10Gi"});
    let status = json!({"status": {"conditions": [ready], "allocatable": room, "capacity": room}});
    nodes.patch_status("both", &PatchParams::default(), &Patch::Merge(status)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_moves_to_the_first_node_that_can_run_its_image() {
    let cluster = Cluster::start().await;
    let client = cluster.client().await;
    let image = format!("{}/some/program:v1", registry().await);
    let deployment: Deployment = serde_json::from_value(json!({"metadata": {"name": "web"}, "spec": {
        "selector": {"matchLabels": {"app": "web"}},
        "template": {"metadata": {"labels": {"app": "web"}},
            "spec": {"containers": [{"name": "c", "image": image}]}},
    }}))
    .unwrap();
    let deployments = Api::<Deployment>::default_namespaced(client.clone());
    deployments.create(&PostParams::default(), &deployment).await.unwrap();
    let pods = cluster.pods().await;
    let reason = |pod: &Pod| -> Value {
        let pod = serde_json::to_value(pod).unwrap();
        pod.pointer("/status/containerStatuses/0/state/waiting/reason").cloned().unwrap_or_default()
    };
    let node_of = |pod: &Pod| pod.spec.as_ref().and_then(|spec| spec.node_name.clone());
    let begun = Instant::now();
    while !pods
        .list(&ListParams::default())
        .await
        .unwrap()
        .iter()
        .any(|pod| reason(pod) == "ImageNotSupported")
    {
        assert!(begun.elapsed() < TEST_TIMEOUT, "{}", cluster.errors());
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    let nodes = Api::<Node>::all(client);
    let node = json!({"metadata": {"name": "both", "labels": {"sampan.dev/linux-containers": "true"}}});
    nodes.create(&PostParams::default(), &serde_json::from_value(node).unwrap()).await.unwrap();
    loop {
        heartbeat(&nodes).await;
        let there = pods.list(&ListParams::default()).await.unwrap();
        if there.iter().any(|pod| node_of(pod).as_deref() == Some("both")) {
            break;
        }
        assert!(begun.elapsed() < TEST_TIMEOUT, "{there:?} {}", cluster.errors());
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    }
}
