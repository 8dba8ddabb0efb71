//! The bytes that a server sends to a node, counted by a relay between them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use k8s_openapi::api::core::v1::Service;
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams, PostParams};
use sampan_agent::Agent;
use serde_json::json;
use tokio::net::UdpSocket;

use crate::cluster::*;

/// Returns the relay's address and the count of the server's bytes. It serves one node.
async fn relay(server: SocketAddr) -> (String, Arc<AtomicUsize>) {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (address, count) = (socket.local_addr().unwrap().to_string(), Arc::new(AtomicUsize::new(0)));
    let counted = Arc::clone(&count);
    tokio::spawn(async move {
        let (mut packet, mut node) = (vec![0; 65_536], server);
        while let Ok((length, from)) = socket.recv_from(&mut packet).await {
            let to = if from == server {
                counted.fetch_add(length, Relaxed);
                node
            } else {
                node = from;
                server
            };
            drop(socket.send_to(&packet[..length], to).await);
        }
    });
    (address, count)
}

/// An agent that is connected through a new relay.
async fn connected(
    authority: &Authority,
    server: &TestServer,
    dir: &std::path::Path,
) -> (Agent, Arc<AtomicUsize>) {
    let (address, count) = relay(server.endpoint.local_address()).await;
    let agent = agent(authority, dir, vec![address]).await;
    agent.link().wait_for(|state| state.connected.is_some()).await.unwrap();
    (agent, count)
}

/// 16 kB that compress to half.
fn noise() -> String {
    let mut bytes = vec![0; 8000];
    getrandom::fill(&mut bytes).unwrap();
    sampan_util::hex::encode(&bytes)
}

fn service(name: &str, note: &str) -> Service {
    from(
        json!({"metadata": {"name": name, "annotations": {"note": note}}, "spec": {"ports": [{"port": 80}]}}),
    )
}

/// The node's list of services, and the bytes that it took.
async fn list(agent: &Agent, count: &AtomicUsize) -> (Vec<Service>, usize) {
    let before = count.load(Relaxed);
    let listed = Api::<Service>::all(agent.client()).list(&ListParams::default()).await.unwrap();
    (listed.items, count.load(Relaxed) - before)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_node_gets_only_what_has_changed() {
    let authority = Authority::new();
    let [one] = servers(&authority, ["one"]).await;
    let services: Api<Service> = Api::namespaced(one.admin(), "default");
    for n in 0..20 {
        services.create(&PostParams::default(), &service(&format!("s{n}"), &noise())).await.unwrap();
    }
    let dir = tempfile::tempdir().unwrap();
    let (first, count) = connected(&authority, &one, dir.path()).await;
    let (_, whole) = list(&first, &count).await;
    first.stop().await;
    services.delete("s3", &DeleteParams::default()).await.unwrap();
    let change = Patch::Merge(json!({"metadata": {"labels": {"a": "b"}}}));
    services.patch("s5", &PatchParams::default(), &change).await.unwrap();

    let (second, count) = connected(&authority, &one, dir.path()).await;
    let (mut resumed, bytes) = list(&second, &count).await;
    assert!(whole > 160_000 && bytes < 50_000, "{whole} bytes at first, then {bytes}");
    let mut expected = Api::<Service>::all(one.admin()).list(&ListParams::default()).await.unwrap().items;
    for service in resumed.iter_mut().chain(&mut expected) {
        service.metadata.managed_fields = None;
    }
    assert!(resumed == expected);
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_are_compressed_against_earlier_ones() {
    let authority = Authority::new();
    let [one] = servers(&authority, ["one"]).await;
    let services: Api<Service> = Api::namespaced(one.admin(), "default");
    services.create(&PostParams::default(), &service("s", &noise())).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (agent, count) = connected(&authority, &one, dir.path()).await;
    let before = count.load(Relaxed);
    for _ in 0..20 {
        Api::<Service>::namespaced(agent.client(), "default").get("s").await.unwrap();
    }
    // Each response alone would take 8 kB.
    let bytes = count.load(Relaxed) - before;
    assert!(bytes < 60_000, "{bytes}");
    agent.stop().await;
}
