//! Linux pods with IPv4 and IPv6, with a real containerd. Needs root, and a network namespace of its own because it
//! leaves a table of network policies: `.ci/deep network` runs it.

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::api::{Api, PostParams};
use sampan_linux::testing::{BUSYBOX, Containerd};
use serde_json::json;

use crate::cluster::{Cluster, is_ready};
use crate::containerd::{exec, pod};
use crate::privileges::Privileges;

#[ignore = "needs root and containerd"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn linux_pods_have_both_families_and_policies_hold_in_both() {
    let containerd = Containerd::start();
    let socket = containerd.socket();
    let mut cluster = Cluster::start_as(
        Privileges::Root,
        &[
            "--cluster-cidr=10.42.0.0/16,fd42::/56",
            "--service-cidr=10.43.0.0/16,fd43::/112",
            "--container-runtime-endpoint",
            socket.to_str().unwrap(),
        ],
    )
    .await;
    let serve = "mkdir /tmp/www; echo hello >/tmp/www/index.html; exec httpd -f -v -p 8000 -h /tmp/www";
    cluster.create_pod(pod("server", BUSYBOX, json!({ "command": ["sh", "-c", serve] }))).await;
    cluster.create_pod(pod("client", BUSYBOX, json!({ "command": ["sleep", "600"] }))).await;
    let service = json!({ "metadata": { "name": "web" },
        "spec": { "ipFamilyPolicy": "RequireDualStack", "selector": { "app": "server" }, "ports": [{ "port": 8000 }] } });
    let services: Api<Service> = Api::default_namespaced(cluster.client().await);
    let service =
        services.create(&PostParams::default(), &serde_json::from_value(service).unwrap()).await.unwrap();
    let mut targets = service.spec.unwrap().cluster_ips.unwrap();
    targets.extend(
        cluster
            .wait_for("server", is_ready)
            .await
            .status
            .unwrap()
            .pod_ips
            .unwrap()
            .into_iter()
            .map(|one| one.ip),
    );
    assert_eq!(targets.len(), 4);
    cluster.wait_for("client", is_ready).await;
    // `until` returns once each target has responded, `while` once each has failed.
    let each = async |repeat: &str| {
        for target in &targets {
            let target = std::net::SocketAddr::new(target.parse().unwrap(), 8000);
            let script = format!("{repeat} busybox timeout 1 wget -qO- http://{target}/; do sleep 0.1; done");
            assert_eq!(exec(&cluster, "client", &script).await.1, 0, "{script}");
        }
    };
    each("until").await;
    let policies: Api<NetworkPolicy> = Api::default_namespaced(cluster.client().await);
    let from_client = json!([{ "from": [{ "podSelector": { "matchLabels": { "app": "client" } } }] }]);
    for (name, ingress, repeat) in [("deny", json!([]), "while"), ("allow", from_client, "until")] {
        let policy =
            json!({ "metadata": { "name": name }, "spec": { "podSelector": {}, "ingress": ingress } });
        policies.create(&PostParams::default(), &serde_json::from_value(policy).unwrap()).await.unwrap();
        each(repeat).await;
    }
    cluster.stop();
}
