//! Several clusters without root on one machine.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, Service};
use kube::api::{Api, LogParams, PostParams};
use serde_json::json;

use crate::cluster::{Cluster, is_ready, restarts_of};
use crate::examples::answers;
use crate::node_directory::{LOOPBACK_RECORD, try_lock};
use crate::privileges::Privileges;
use crate::request::Request;

/// Waits until no other test searches for free loopback ranges: it could take those of a stopped cluster.
async fn lock_free_ranges() -> UnixDatagram {
    loop {
        match try_lock("free-ranges") {
            Some(lock) => return lock,
            None => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

fn new_cluster() -> Cluster {
    let cluster = Cluster::new(Privileges::Ordinary, &[]);
    crate::shared_code::copy_to(&cluster.data_dir());
    cluster
}

/// Starts a cluster with a pod that responds with `greeting`, and the service `web` for it.
async fn start(mut cluster: Cluster, greeting: &str) -> Cluster {
    cluster.resume().await;
    let container =
        json!({"name": "c", "image": "sampan/hello-http", "env": [{"name": "GREETING", "value": greeting}]});
    let pod =
        json!({"metadata": {"name": "web", "labels": {"app": "web"}}, "spec": {"containers": [container]}});
    cluster.create_pod(pod).await;
    let service =
        json!({"metadata": {"name": "web"}, "spec": {"selector": {"app": "web"}, "ports": [{"port": 8080}]}});
    let services: Api<Service> = Api::default_namespaced(cluster.client().await);
    services.create(&PostParams::default(), &serde_json::from_value(service).unwrap()).await.unwrap();
    cluster
}

/// Checks that the pod and the service respond at their addresses, and returns these.
async fn addresses(cluster: &Cluster, greeting: &str, restarts: i32) -> [String; 2] {
    let pod = cluster.wait_for("web", |pod| is_ready(pod) && restarts_of(pod) == restarts).await;
    let service = Api::<Service>::default_namespaced(cluster.client().await).get("web").await.unwrap();
    let addresses = [pod.status.unwrap().pod_ip.unwrap(), service.spec.unwrap().cluster_ip.unwrap()];
    for address in &addresses {
        assert!(address.starts_with("127."), "{address}");
        answers(cluster, Request::get(&format!("http://{address}:8080/")), greeting).await;
    }
    addresses
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clusters_that_start_together_have_different_addresses_and_keep_them() {
    let _ranges = lock_free_ranges().await;
    let (mut one, mut other) = tokio::join!(start(new_cluster(), "Ahoy"), start(new_cluster(), "Moin"));
    let before = [addresses(&one, "Ahoy", 0).await, addresses(&other, "Moin", 0).await];
    // In one of the two orders, the first free ranges are those of the other cluster.
    for restarts in [1, 2] {
        one.stop();
        other.kill();
        let mut order = [&mut one, &mut other];
        order.rotate_left(usize::from(restarts == 2));
        for cluster in order {
            cluster.resume().await;
        }
        assert_eq!(
            [addresses(&one, "Ahoy", restarts).await, addresses(&other, "Moin", restarts).await],
            before
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_whose_ranges_were_taken_while_it_was_stopped_moves_to_free_ones() {
    let _ranges = lock_free_ranges().await;
    let (moved, other) = (new_cluster(), new_cluster());
    moved.directory.assign_loopback_ranges();
    let mut moved = start(moved, "Ahoy").await;
    let [pod, service] = addresses(&moved, "Ahoy", 0).await;
    moved.stop();
    other.directory.assign_loopback_ranges();
    std::fs::copy(moved.data_dir().join(LOOPBACK_RECORD), other.data_dir().join(LOOPBACK_RECORD)).unwrap();
    let other = start(other, "Moin").await;
    assert_eq!(addresses(&other, "Moin", 0).await[0], pod);

    moved.resume().await;
    let address = |pod: &Pod| pod.status.as_ref()?.pod_ip.clone();
    let web = moved.wait_for("web", |web| is_ready(web) && address(web).is_some_and(|new| new != pod)).await;
    answers(&moved, Request::get(&format!("http://{}:8080/", address(&web).unwrap())), "Ahoy").await;
    // Its pods reach their own cluster's service by its unchanged address.
    let script = format!("until wget -q -T 2 -O - http://{service}:8080/; do sleep 0.1; done");
    let container = json!({"name": "c", "image": "sampan/toolbox", "command": ["sh", "-c", script]});
    let client = json!({"metadata": {"name": "client"}, "spec": {"restartPolicy": "Never", "containers": [container]}});
    moved.create_pod(client).await;
    moved.wait_for_phase("client", "Succeeded").await;
    let log = moved.pods().await.logs("client", &LogParams::default()).await.unwrap();
    assert!(log.contains("Ahoy"), "{log}");
    addresses(&other, "Moin", 0).await;
}
