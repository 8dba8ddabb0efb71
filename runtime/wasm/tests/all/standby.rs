//! The instance of a handler that stays beyond its idle timeout.

use std::sync::Arc;
use std::time::Duration;

use sampan_cri::{ContainerId, ContainerResources, ContainerRuntime as _};
use sampan_images::Flavor;
use sampan_resources::Memory;

use super::http::{COUNTS, INSTANCE, serving, status};
use super::limits::{MIB, holding, runs, until_memory};
use super::node::Node;
use super::text::{self, mistakes};

const IDLE_TIMEOUT: Duration = Duration::from_millis(20);

/// A node on which the start of each instance counts as costly.
fn node_with_mebibytes(mebibytes: u64) -> Node {
    Node::with(|config| {
        config.budget.memory = mebibytes * MIB;
        config.budget.measure = Arc::new(|| Memory { total: 4096 * MIB, available: 4096 * MIB });
        config.handlers.idle_timeout = IDLE_TIMEOUT;
        config.handlers.costly_start = Duration::ZERO;
    })
}

/// Both answer 200 plus the number of their instance's requests.
fn counting_images(node: &Node) -> [String; 2] {
    [
        node.image(Flavor::HttpP2, &text::handler(COUNTS)),
        node.image(Flavor::HttpP3, &text::handler_p3("(call $answer)")),
    ]
}

async fn pause() {
    tokio::time::sleep(IDLE_TIMEOUT * 10).await;
}

async fn until_no_instance(node: &Node, id: &ContainerId) {
    until_memory(node, id, |bytes| bytes < INSTANCE).await;
}

#[tokio::test]
async fn a_costly_instance_stays_until_the_node_wants_its_memory() {
    let node = node_with_mebibytes(160);
    let pod = node.pod("127.42.65.1").await;
    for (port, image) in (18_081..).zip(counting_images(&node)) {
        let address = format!("127.42.65.1:{port}");
        let id = pod.start(serving(&image, &[port])).await;
        for expected in [201, 202, 203] {
            assert_eq!(status(&address).await, expected);
            pause().await;
        }
        assert!(node.runtime.free_spare_memory().await);
        until_no_instance(&node, &id).await;
        assert!(!node.runtime.free_spare_memory().await);

        assert_eq!(status(&address).await, 201);
        pause().await;
        let command = pod.start(holding(&node.guest("testguest-core.wasm"), &format!("c{port}"), 40)).await;
        node.logged(&command, "holds").await;
        until_no_instance(&node, &id).await;
        assert!(runs(&node, &id).await);
        node.runtime.stop_container(&command, Duration::ZERO).await.unwrap();
    }
}

#[tokio::test]
async fn a_small_node_keeps_no_instance_on_standby() {
    let node = node_with_mebibytes(128);
    let pod = node.pod("127.42.65.2").await;
    for (port, image) in (18_081..).zip(counting_images(&node)) {
        let id = pod.start(serving(&image, &[port])).await;
        assert_eq!(status(&format!("127.42.65.2:{port}")).await, 201);
        until_no_instance(&node, &id).await;
    }
}

#[tokio::test]
async fn only_one_of_several_instances_stays_and_it_gives_way_to_its_pods_limit() {
    let node = node_with_mebibytes(1024);
    let pod = node.pod("127.42.65.3").await;
    let id =
        pod.start(serving(&node.image(Flavor::HttpP2, &mistakes::slow_handler(8, 300)), &[18_081])).await;
    let address = "127.42.65.3:18081";
    assert_eq!(status(address).await, 200);
    pause().await;
    assert_eq!(tokio::join!(status(address), status(address), status(address)), (200, 200, 200));
    assert!(node.runtime.container_stats(&id).await.unwrap().memory_peak_bytes > 16 * MIB);
    until_memory(&node, &id, |bytes| bytes < 16 * MIB).await;
    pause().await;
    assert!(node.runtime.container_stats(&id).await.unwrap().memory_bytes > 8 * MIB);

    let smaller = ContainerResources { memory_limit_bytes: Some(4 * MIB), ..ContainerResources::default() };
    assert!(node.runtime.update_sandbox_resources(&pod.sandbox, smaller).await.is_err());
    until_no_instance(&node, &id).await;
}

#[tokio::test]
async fn the_costly_instance_of_a_probe_stays_for_clients() {
    let node = node_with_mebibytes(1024);
    let pod = node.pod("127.42.65.4").await;
    pod.start(serving(&node.image(Flavor::HttpP2, &text::handler(COUNTS)), &[18_081])).await;
    let probe = http::Request::get("/").header("host", "pod").extension(sampan_cri::ProbeRequest);
    let handler = node.runtime.handler("127.42.65.4:18081".parse().unwrap()).unwrap();
    let response = handler.send(probe.body(Default::default()).unwrap()).await.unwrap();
    http_body_util::BodyExt::collect(response).await.unwrap();
    pause().await;
    assert_eq!(status("127.42.65.4:18081").await, 202);
}
