//! A deployment that is scaled to zero while it gets no requests.

use std::time::Duration;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::core::v1::Service;
use kube::api::{Api, PostParams};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::cluster::{Cluster, TEST_TIMEOUT};

fn object<K: serde::de::DeserializeOwned>(value: Value) -> K {
    serde_json::from_value(value).unwrap()
}

/// Repeats `ask` until it returns a value.
async fn until<T, F: Future<Output = Option<T>>>(what: &str, mut ask: impl FnMut() -> F) -> T {
    let asking = async {
        loop {
            if let Some(found) = ask().await {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, asking).await.unwrap_or_else(|_| panic!("{what}: not in time"))
}

async fn get(mut stream: TcpStream) -> std::io::Result<String> {
    stream.write_all(b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n").await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_request_brings_the_first_pod_and_silence_takes_it() {
    let cluster = Cluster::start().await;
    let client = cluster.client().await;
    let create = PostParams::default();
    let services = Api::<Service>::default_namespaced(client.clone());
    let service = json!({"metadata": {"name": "web"}, "spec": {
        "selector": {"app": "web"}, "ports": [{"port": 8080, "targetPort": 8080}],
    }});
    let made = services.create(&create, &object(service)).await.unwrap();
    let address = made.spec.unwrap().cluster_ip.unwrap();
    let deployments = Api::<Deployment>::default_namespaced(client.clone());
    let container = json!({"name": "c", "image": "sampan/hello-http", "ports": [{"containerPort": 8080}]});
    let deployment = json!({"metadata": {"name": "web"}, "spec": {
        "replicas": 0, "selector": {"matchLabels": {"app": "web"}},
        "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [container]}},
    }});
    deployments.create(&create, &object(deployment)).await.unwrap();
    let requests = json!({"type": "Object", "object": {
        "describedObject": {"apiVersion": "v1", "kind": "Service", "name": "web"},
        "metric": {"name": "requests-per-second"}, "target": {"type": "AverageValue", "averageValue": "100"},
    }});
    let autoscaler = json!({"metadata": {"name": "web"}, "spec": {
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"},
        "minReplicas": 0, "maxReplicas": 3, "metrics": [requests],
        "behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}},
    }});
    let autoscalers = Api::<HorizontalPodAutoscaler>::default_namespaced(client.clone());
    autoscalers.create(&create, &object(autoscaler)).await.unwrap();
    until("the service is marked", || async {
        services.get("web").await.ok()?.metadata.annotations?.get("sampan.dev/scales-from-zero").cloned()
    })
    .await;
    let replicas = || async { deployments.get("web").await.unwrap().spec.unwrap().replicas };
    let connect = || TcpStream::connect((address.as_str(), 8080));
    let asked = async |stream| {
        let answer = tokio::time::timeout(TEST_TIMEOUT, get(stream)).await.unwrap().unwrap();
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        assert_eq!(replicas().await, Some(1));
    };
    assert_eq!(replicas().await, Some(0));
    // The node sees the mark later than the API has it, and refuses connections until then.
    let first = until("the node accepts a connection", || async { connect().await.ok() }).await;
    asked(first).await;
    until("nobody asks, and no pod is left", || async {
        (replicas().await == Some(0)).then_some(())?;
        let left = cluster.pods().await.list(&kube::api::ListParams::default()).await.ok()?;
        left.items.is_empty().then_some(())
    })
    .await;
    asked(connect().await.unwrap()).await;
}
