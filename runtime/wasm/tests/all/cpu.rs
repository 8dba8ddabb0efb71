//! CPU limits and requests are enforced. The tests measure the used share of the machine, not its speed.

use std::time::{Duration, Instant};

use sampan_cri::{ContainerId, ContainerResources, ContainerRuntime as _, Mount};
use sampan_images::Flavor;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::http::{serving, status};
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

async fn until_used(node: &Node, id: &ContainerId, time: Duration) {
    let wait = async {
        while used(node, id).await < time {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(4 * TEST_TIMEOUT, wait).await.expect("the container runs");
}

/// The CPU times of two containers at a moment when both are about to run. One turn can be long, as when it faults pages in,
/// and the other container then catches up.
async fn used_in_step(node: &Node, first: &ContainerId, second: &ContainerId) -> (Duration, Duration) {
    let deadline = Instant::now() + 4 * TEST_TIMEOUT;
    loop {
        let before = (used(node, first).await, used(node, second).await);
        tokio::time::sleep(Duration::from_millis(20)).await;
        if used(node, first).await > before.0 && used(node, second).await > before.1 {
            return before;
        }
        assert!(Instant::now() < deadline, "the containers do not take turns");
    }
}

#[tokio::test]
async fn a_command_and_a_handler_with_many_clients_share_a_core_by_their_requests() {
    for (of_command, of_handler) in [(400_u32, 100_u32), (100, 400)] {
        let node = Node::with(|config| config.threads = 1);
        let pod = node.pod("127.42.7.2").await;
        let mut config = serving(&node.image(Flavor::HttpP2, &text::handler("(loop (br 0))")), &[18_081]);
        config.resources.cpu_request_millis = Some(of_handler.into());
        let handler = pod.start(config).await;
        let mut clients = Vec::new();
        for _ in 0..16 {
            let mut client = TcpStream::connect("127.42.7.2:18081").await.unwrap();
            client.write_all(b"GET / HTTP/1.1\r\nHost: pod\r\n\r\n").await.unwrap();
            clients.push(client);
        }
        let resources =
            ContainerResources { cpu_request_millis: Some(of_command.into()), ..Default::default() };
        let command = spin(&pod, &node.image(Flavor::CoreP1, &text::spinner()), "command", resources).await;
        for id in [&command, &handler] {
            until_used(&node, id, Duration::from_millis(40)).await;
        }
        let (command_before, handler_before) = used_in_step(&node, &command, &handler).await;
        until_used(&node, &command, command_before + Duration::from_millis(of_command.into())).await;
        let (command_after, handler_after) = used_in_step(&node, &command, &handler).await;
        let command_share = (command_after - command_before) / of_command;
        let handler_share = (handler_after - handler_before) / of_handler;
        let ratio = command_share.div_duration_f64(handler_share);
        assert!((0.8..1.2).contains(&ratio), "{of_command}m against {of_handler}m: {ratio}");
    }
}

#[tokio::test]
async fn the_limit_of_a_pod_holds_for_its_containers_together() {
    let node = Node::new();
    let pod = node.pod("127.42.7.1").await;
    node.runtime.update_sandbox_resources(&pod.sandbox, limited(100)).await.unwrap();
    let image = node.image(Flavor::CoreP1, &text::spinner());
    let started = Instant::now();
    let first = spin(&pod, &image, "first", limited(100)).await;
    let second = spin(&pod, &image, "second", limited(100)).await;
    for id in [&first, &second] {
        until_used(&node, id, Duration::from_millis(100)).await;
    }
    // As above, 60 of these 200 ms may come on top of the limit.
    assert!(started.elapsed() >= Duration::from_millis(1400), "{:?}", started.elapsed());
}

#[tokio::test]
async fn the_time_limits_of_a_script_leave_out_the_time_for_which_it_is_throttled() {
    let node = Node::new();
    let pod = node.pod("127.42.7.3").await;
    let directory = tempfile::tempdir().unwrap();
    let script = "export function http() { for (const end = Date.now() + 2000; Date.now() < end; ); return new Response(); }";
    std::fs::write(directory.path().join("main.js"), script).unwrap();
    let mut config = serving(&node.guest("js.wasm"), &[8080]);
    config.mounts = vec![Mount {
        container_path: "/etc/scripts".into(),
        host_path: directory.path().into(),
        read_only: true,
    }];
    config.env =
        ["SAMPAN_JS_TIMEOUT", "SAMPAN_JS_BUSY_TIMEOUT"].map(|name| (name.into(), "1s".into())).into();
    let id = pod.start(config).await;
    drop(super::sockets::connect("127.42.7.3:8080").await);
    node.runtime.update_resources(&id, limited(50)).await.unwrap();
    assert_eq!(status("127.42.7.3:8080").await, 200, "{:?}", node.log(&id).await);
}
