//! CPU limits are enforced. The tests measure the used share of the machine, not its speed.

use std::time::{Duration, Instant};

use sampan_cri::{ContainerId, ContainerResources, ContainerRuntime as _};
use sampan_images::Flavor;

use super::node::{Node, Pod, TEST_TIMEOUT, container};
use super::text;

fn limited(millis: u64) -> ContainerResources {
    ContainerResources { cpu_limit_millis: Some(millis), ..Default::default() }
}

async fn spin(pod: &Pod<'_>, image: &str, name: &str, resources: ContainerResources) -> ContainerId {
    let mut config = container(image);
    config.name = name.into();
    config.log_path = format!("{name}/0.log").into();
    config.resources = resources;
    pod.start(config).await
}

async fn used(node: &Node, id: &ContainerId) -> Duration {
    Duration::from_nanos(node.runtime.container_stats(id).await.unwrap().cpu_nanos)
}

#[tokio::test]
async fn a_busy_guest_uses_no_more_than_its_limit() {
    let node = Node::new();
    let pod = node.pod("127.42.7.1").await;
    let image = node.image(Flavor::CoreP1, &text::spinner());
    let started = Instant::now();
    let small = spin(&pod, &image, "small", limited(50)).await;
    let large = spin(&pod, &image, "large", limited(250)).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    for (id, millis) in [(&small, 50_u32), (&large, 250)] {
        // A throttled guest keeps running: it gets another second's allowance, which is fifty bursts. An overloaded
        // machine may take much longer than a second for that, so the deadline only ends a test that hangs.
        let wanted = used(&node, id).await + Duration::from_millis(millis.into());
        let deadline = Instant::now() + 4 * TEST_TIMEOUT;
        loop {
            let (spent, wall) = (used(&node, id).await, started.elapsed());
            // The burst and one time slice may come on top.
            let allowed = wall * millis / 1000 + Duration::from_millis(60);
            assert!(spent <= allowed, "{millis}m used {spent:?} in {wall:?}");
            if spent >= wanted {
                break;
            }
            assert!(Instant::now() < deadline, "{millis}m used only {spent:?} in {wall:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

#[tokio::test]
async fn a_limit_can_be_changed_while_the_guest_runs() {
    let node = Node::new();
    let pod = node.pod("127.42.7.1").await;
    let image = node.image(Flavor::CoreP1, &text::spinner());
    let id = spin(&pod, &image, "spinner", ContainerResources::default()).await;
    node.logged(&id, "up").await;
    node.runtime.update_resources(&id, limited(20)).await.unwrap();
    // Debt from before the change is not charged under the new limit.
    tokio::time::sleep(Duration::from_millis(300)).await;
    let (before, started) = (used(&node, &id).await, Instant::now());
    tokio::time::sleep(Duration::from_secs(2)).await;
    let spent = used(&node, &id).await - before;
    assert!(spent <= started.elapsed() * 20 / 1000 + Duration::from_millis(60), "{spent:?}");
}

#[tokio::test]
async fn busy_guests_do_not_hold_up_the_node_nor_each_other() {
    let node = Node::with(|config| config.threads = 1);
    let pod = node.pod("127.42.7.1").await;
    let image = node.image(Flavor::CoreP1, &text::spinner());
    for number in 0..20 {
        spin(&pod, &image, &format!("spinner-{number}"), ContainerResources::default()).await;
    }
    let exits = node.image(Flavor::CoreP1, &text::core("", "(call $exit (i32.const 4))"));
    let (_, exit) = pod.run(container(&exits)).await;
    assert_eq!(exit.code, 4);
}
