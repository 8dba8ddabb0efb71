//! Requests from outside the cluster: through an ingress, through a load balancer, and with a network policy.

use std::time::Instant;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::{Ingress, NetworkPolicy};
use kube::api::{Api, DeleteParams, LogParams, PostParams};
use serde_json::json;

use crate::cluster::{Cluster, TEST_TIMEOUT, free_port};
use crate::examples;
use crate::request::Request;

async fn answers(cluster: &Cluster, url: &str, host: &str, part: &str) {
    examples::answers(cluster, Request::get(url).header("host", host), part).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_application_is_reached_by_its_host_and_its_load_balancer_unless_a_policy_forbids() {
    let (http, https, balanced) = (free_port().to_string(), free_port().to_string(), free_port());
    let flags = ["--ingress-http-port", &http, "--ingress-https-port", &https];
    let cluster = Cluster::start_with(&flags).await;
    let client = cluster.client().await;
    cluster
        .create_pod(json!({
            "metadata": {"name": "shop", "labels": {"app": "shop"}},
            "spec": {"containers": [{"name": "c", "image": "sampan/hello-http", "env": [{"name": "GREETING", "value": "Ahoy"}]}]},
        }))
        .await;
    let services: Api<Service> = Api::default_namespaced(client.clone());
    let service = json!({"metadata": {"name": "shop"}, "spec": {
        "type": "LoadBalancer", "selector": {"app": "shop"}, "ports": [{"port": balanced, "targetPort": 8080}],
    }});
    services.create(&PostParams::default(), &serde_json::from_value(service).unwrap()).await.unwrap();
    let ingresses: Api<Ingress> = Api::default_namespaced(client.clone());
    let backend = json!({"service": {"name": "shop", "port": {"number": balanced}}});
    let ingress = json!({"metadata": {"name": "shop"}, "spec": {"rules": [
        {"host": "shop.example", "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}},
    ]}});
    ingresses.create(&PostParams::default(), &serde_json::from_value(ingress).unwrap()).await.unwrap();

    let (by_host, by_port) = (format!("http://127.0.0.1:{http}/"), format!("http://127.0.0.1:{balanced}/"));
    answers(&cluster, &by_host, "shop.example", "Ahoy").await;
    answers(&cluster, &by_host, "other.example", "404").await;
    answers(&cluster, &by_port, "any", "Ahoy").await;
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let (service, ingress) = (services.get("shop").await.unwrap(), ingresses.get("shop").await.unwrap());
        let service = service.status.and_then(|status| status.load_balancer?.ingress).unwrap_or_default();
        let ingress = ingress.status.and_then(|status| status.load_balancer?.ingress).unwrap_or_default();
        if service.len() == 1 && ingress.len() == 1 && service[0].ip == ingress[0].ip {
            break;
        }
        assert!(Instant::now() < deadline, "no addresses: {service:?} {ingress:?}\n{}", cluster.errors());
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }

    // Once there is a policy, another pod cannot reach the shop; the machine can.
    let ask = format!("wget -q -T 2 -O - http://shop:{balanced}/");
    let asks = json!({"metadata": {"name": "client"}, "spec": {"restartPolicy": "Never", "containers": [{
        "name": "c", "image": "sampan/toolbox",
        "command": ["sh", "-c", format!("until {ask}; do sleep 0.1; done; while {ask}; do sleep 0.1; done")],
    }]}});
    cluster.create_pod(asks).await;
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !cluster
        .pods()
        .await
        .logs("client", &LogParams::default())
        .await
        .is_ok_and(|log| log.contains("Ahoy"))
    {
        assert!(Instant::now() < deadline, "the pod does not reach the shop: {}", cluster.errors());
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    let policies: Api<NetworkPolicy> = Api::default_namespaced(client);
    let policy =
        json!({"metadata": {"name": "closed"}, "spec": {"podSelector": {"matchLabels": {"app": "shop"}}}});
    policies.create(&PostParams::default(), &serde_json::from_value(policy).unwrap()).await.unwrap();
    cluster.wait_for_phase("client", "Succeeded").await;
    answers(&cluster, &by_host, "shop.example", "Ahoy").await;

    ingresses.delete("shop", &DeleteParams::default()).await.unwrap();
    answers(&cluster, &by_host, "shop.example", "refused").await;
}
