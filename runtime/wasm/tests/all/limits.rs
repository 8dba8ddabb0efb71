//! Guests with mistakes, and clients that overload a guest, harm that guest alone.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use sampan_cri::{
    ContainerConfig, ContainerEvent, ContainerId, ContainerRuntime as _, ContainerState, EventStream,
    MemoryVolumes, Mount, Streams,
};
use sampan_images::Flavor;
use sampan_resources::{Memory, Pool};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::http::{INSTANCE, REUSE, serving, status};
use super::node::{Node, TEST_TIMEOUT, container};
use super::text::{self, mistakes};

pub(crate) const MIB: u64 = 1 << 20;
const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: pod\r\n\r\n";

fn named(name: &str, config: ContainerConfig) -> ContainerConfig {
    ContainerConfig { name: name.into(), log_path: format!("{name}/0.log").into(), ..config }
}

fn limited(mebibytes: u64, mut config: ContainerConfig) -> ContainerConfig {
    config.resources.memory_limit_bytes = Some(mebibytes * MIB);
    config
}

/// A command that takes some memory, and keeps it.
pub(crate) fn holding(image: &str, name: &str, mebibytes: u64) -> ContainerConfig {
    let args = format!("alloc {mebibytes} then print holds then sleep");
    named(name, ContainerConfig { args: args.split(' ').map(str::to_owned).collect(), ..container(image) })
}

pub(crate) async fn runs(node: &Node, id: &ContainerId) -> bool {
    matches!(node.runtime.container_status(id).await.unwrap().state, ContainerState::Running { .. })
}

pub(crate) async fn until_memory(node: &Node, id: &ContainerId, such: impl Fn(u64) -> bool) {
    let wait = async {
        while !such(node.runtime.container_stats(id).await.unwrap().memory_bytes) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, wait).await.expect("the container's memory changes");
}

async fn warned(events: &mut EventStream, wanted: &str) {
    let wait = async {
        while !matches!(events.next().await, Some(ContainerEvent::Warning { reason, .. }) if reason == wanted)
        {
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, wait).await.expect(wanted);
}

#[tokio::test]
async fn what_the_host_keeps_for_a_guest_counts_against_its_limit() {
    let node = Node::new();
    let image = node.image(Flavor::CommandP2, &mistakes::leaks_headers());
    let (id, exit) = node.pod("127.42.62.1").await.run(limited(8, container(&image))).await;
    assert_eq!((exit.code, exit.reason.as_str()), (137, "OOMKilled"), "{exit:?}");
    let stats = node.runtime.container_stats(&id).await.unwrap();
    assert!((8 * MIB..9 * MIB).contains(&stats.memory_peak_bytes), "{stats:?}");
    assert!(stats.memory_bytes < MIB, "{stats:?}");
}

#[tokio::test]
async fn a_leak_without_a_limit_ends_alone_at_the_nodes_budget() {
    let node = Node::with(|config| config.budget.memory = 32 * MIB);
    let pod = node.pod("127.42.62.2").await;
    let neighbour = pod.start(holding(&node.testguest(), "neighbour", 8)).await;
    node.logged(&neighbour, "holds").await;
    for (flavor, leak) in
        [(Flavor::CoreP1, mistakes::leaks_memory()), (Flavor::CommandP2, mistakes::leaks_headers())]
    {
        let (id, exit) = pod.run(container(&node.image(flavor, &leak))).await;
        assert!(exit.reason == "OOMKilled" && exit.message.contains("the node is out of memory"), "{exit:?}");
        let peak = node.runtime.container_stats(&id).await.unwrap().memory_peak_bytes;
        assert!((20 * MIB..25 * MIB).contains(&peak), "{peak}");
    }
    assert!(runs(&node, &neighbour).await);
}

#[tokio::test]
async fn the_victim_is_the_container_that_kubernetes_would_evict() {
    // The request and priority of the first container, and whether it outlives the second, which needs less.
    for (request, priority, survives) in [(None, 0, false), (Some(24 * MIB), 0, true), (None, 1000, true)] {
        let node = Node::with(|config| config.budget.memory = 32 * MIB);
        let (pod, image) = (node.pod("127.42.62.3").await, node.guest("testguest-core.wasm"));
        let mut config = ContainerConfig { priority, ..holding(&image, "first", 20) };
        config.resources.memory_request_bytes = request;
        let first = pod.start(config).await;
        node.logged(&first, "holds").await;
        let second = pod.start(holding(&image, "second", 14)).await;
        let (victim, survivor) = if survives { (second, first) } else { (first, second) };
        assert_eq!(node.ended(&victim).await.reason, "OOMKilled");
        node.logged(&survivor, "holds").await;
        assert!(runs(&node, &survivor).await);
    }
}

#[tokio::test]
async fn guests_do_not_get_memory_that_other_programs_have_taken() {
    let available = Arc::new(AtomicU64::new(1000 * MIB));
    let measured = available.clone();
    let node = Node::with(|config| {
        config.budget.measure =
            Arc::new(move || Memory { total: 120 * MIB, available: measured.load(Relaxed) });
    });
    let (pod, image) = (node.pod("127.42.62.4").await, node.guest("testguest-core.wasm"));
    let mut busy = holding(&image, "busy", 8);
    *busy.args.last_mut().unwrap() = "spin".into();
    let busy = pod.start(busy).await;
    node.logged(&busy, "holds").await;
    available.store(MIB, Relaxed);
    assert_eq!(node.ended(&busy).await.reason, "OOMKilled");
    assert_eq!(pod.run(holding(&image, "late", 1)).await.1.reason, "OOMKilled");
}

#[tokio::test]
async fn volumes_in_memory_count_against_the_pods_limit_and_the_nodes_budget() {
    for (limit_bytes, most) in [(Some(4 * MIB), 6 * MIB), (None, 18 * MIB)] {
        let node = Node::with(|config| config.budget.memory = 32 * MIB);
        let (pod, volume) = (node.pod("127.42.62.15").await, tempfile::tempdir_in("/dev/shm").unwrap());
        let run = async |image: String, args: &str| {
            pod.run(ContainerConfig {
                args: args.split(' ').map(str::to_owned).collect(),
                mounts: vec![Mount {
                    container_path: "/v".into(),
                    host_path: volume.path().into(),
                    read_only: false,
                }],
                memory_volumes: Some(MemoryVolumes { directories: vec![volume.path().into()], limit_bytes }),
                ..container(&image)
            })
            .await
            .1
        };
        let exit = run(node.image(Flavor::CoreP1, &mistakes::fills_a_file(4)), "").await;
        assert!(exit.reason == "OOMKilled" && exit.message.contains("volumes in memory"), "{exit:?}");
        assert!(volume.path().join("f").metadata().unwrap().len() < most);
        assert_eq!(
            run(node.guest("testguest-core.wasm"), "remove /v/f then fill /v/small 400").await.code,
            0
        );
    }
}

#[tokio::test]
async fn a_guest_that_fills_its_volume_in_memory_with_directories_is_ended() {
    let node = Node::new();
    let (pod, volume) = (node.pod("127.42.62.115").await, tempfile::tempdir_in("/dev/shm").unwrap());
    let commands: String = (0..2000).map(|name| format!("mkdir /v/{name} then ")).collect();
    let config = ContainerConfig {
        args: commands.split_whitespace().chain(["clock", "600000"]).map(str::to_owned).collect(),
        mounts: vec![Mount {
            container_path: "/v".into(),
            host_path: volume.path().into(),
            read_only: false,
        }],
        memory_volumes: Some(MemoryVolumes {
            directories: vec![volume.path().into()],
            limit_bytes: Some(MIB / 4),
        }),
        ..container(&node.guest("testguest-core.wasm"))
    };
    let exit = pod.run(config).await.1;
    assert!(exit.reason == "OOMKilled" && exit.message.contains("volumes in memory"), "{exit:?}");
}

#[tokio::test]
async fn a_command_in_a_handlers_container_does_not_block_its_requests() {
    let node = Node::new();
    let pod = node.pod("127.42.62.16").await;
    std::fs::create_dir(node.path("data")).unwrap();
    std::fs::write(node.path("data/spin.wasm"), wat::parse_str(text::spinner()).unwrap()).unwrap();
    let mut config = serving(&node.image(Flavor::HttpP2, &mistakes::slow_handler(0, 0)), &[18_081]);
    config.mounts =
        vec![Mount { container_path: "/data".into(), host_path: node.path("data"), read_only: true }];
    let id = pod.start(config).await;
    let request = async {
        until_memory(&node, &id, |bytes| bytes > INSTANCE).await;
        status("127.42.62.16:18081").await
    };
    tokio::select! {
        ended = node.runtime.exec(&id, vec!["/data/spin.wasm".into()], Streams::default()) => panic!("{ended:?}"),
        status = request => assert_eq!(status, 200),
    }
}

#[tokio::test]
async fn idle_instances_give_way_before_any_container_ends() {
    let node = Node::with(|config| {
        config.budget.memory = 32 * MIB;
        config.handlers.idle_timeout = Duration::from_secs(3600);
    });
    let pod = node.pod("127.42.62.5").await;
    let web =
        pod.start(serving(&node.image(Flavor::HttpP2, &mistakes::slow_handler(20, 0)), &[18_081])).await;
    assert_eq!(status("127.42.62.5:18081").await, 200);
    let command = pod.start(holding(&node.guest("testguest-core.wasm"), "command", 14)).await;
    node.logged(&command, "holds").await;
    assert!(runs(&node, &web).await);
}

#[tokio::test]
async fn a_guest_that_leaks_descriptors_gets_an_error_and_leaves_some_for_others() {
    let node = Node::with(|config| config.budget.descriptors = Pool::new(100, 7));
    let (pod, mut events) = (node.pod("127.42.62.6").await, node.runtime.events());
    let too_many_files = pod.run(container(&node.image(Flavor::CoreP1, &mistakes::leaks_files()))).await.1;
    assert_eq!(too_many_files.code, 33, "EMFILE: {too_many_files:?}");
    warned(&mut events, "TooManyOpenFiles").await;
    let new_socket_limit =
        pod.run(container(&node.image(Flavor::CommandP2, &mistakes::leaks_sockets("")))).await.1;
    assert_eq!(new_socket_limit.code, 110, "{new_socket_limit:?}");
    warned(&mut events, "TooManyOpenFiles").await;

    let hoarder = node.image(Flavor::CommandP2, &mistakes::leaks_sockets("(loop (br 0))"));
    for number in 0..3 {
        pod.start(named(&format!("hoarder-{number}"), container(&hoarder))).await;
        warned(&mut events, "TooManyOpenFiles").await;
    }
    pod.start(serving(&node.image(Flavor::HttpP2, &mistakes::slow_handler(0, 0)), &[18_081])).await;
    assert_eq!(status("127.42.62.6:18081").await, 200);
}

#[tokio::test]
async fn closed_descriptors_return_to_the_guest() {
    let node = Node::with(|config| config.budget.descriptors = Pool::new(8, 8));
    let pod = node.pod("127.42.62.7").await;
    let args: Vec<String> = "write /f text then ".repeat(100).split_whitespace().map(str::to_owned).collect();
    for guest in ["testguest.wasm", "testguest-core.wasm"] {
        let (id, exit) =
            pod.run(ContainerConfig { args: args.clone(), ..container(&node.guest(guest)) }).await;
        assert_eq!(exit.code, 0, "{guest}: {:?}", node.log(&id).await);
    }
}

#[tokio::test]
async fn closed_connections_return_to_a_server_of_wasi_0_3() {
    let node = Node::with(|config| config.budget.descriptors = Pool::new(200, 7));
    let pod = node.pod("127.42.62.71").await;
    let id = pod.start(container(&node.image(Flavor::CommandP3, &text::closes_tcp_p3(18_081, 600)))).await;
    for _ in 0..600 {
        let mut client = super::sockets::connect("127.42.62.71:18081").await;
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
    }
    assert_eq!(node.ended(&id).await.code, 0, "the guest got each connection");
}

#[tokio::test]
async fn idle_clients_make_room_for_new_ones() {
    let node = Node::with(|config| config.budget.descriptors = Pool::new(60, 7));
    let pod = node.pod("127.42.62.8").await;
    pod.start(serving(&node.image(Flavor::HttpP2, &mistakes::slow_handler(0, 0)), &[18_081])).await;
    let mut idle = Vec::new();
    for _ in 0..80 {
        idle.push(TcpStream::connect("127.42.62.8:18081").await.unwrap());
    }
    assert_eq!(status("127.42.62.8:18081").await, 200);
    assert_eq!(idle[0].read(&mut [0]).await.unwrap(), 0, "the oldest connection was closed");
}

#[tokio::test]
async fn clients_beyond_the_share_of_a_busy_handler_get_503() {
    let node = Node::with(|config| config.budget.descriptors = Pool::new(40, 7));
    let (pod, mut events) = (node.pod("127.42.62.9").await, node.runtime.events());
    pod.start(serving(&node.image(Flavor::HttpP2, &mistakes::slow_handler(0, 3_600_000)), &[18_081])).await;
    let mut clients = Vec::new();
    for _ in 0..40 {
        clients.push(TcpStream::connect("127.42.62.9:18081").await.unwrap());
        clients.last_mut().unwrap().write_all(REQUEST).await.unwrap();
    }
    assert_eq!(status("127.42.62.9:18081").await, 503);
    warned(&mut events, "TooManyConnections").await;
}

#[tokio::test]
async fn the_connections_of_a_handler_end_no_container_at_the_nodes_budget() {
    let node = Node::with(|config| config.budget.memory = 16 * MIB);
    let (pod, image) = (node.pod("127.42.62.40").await, node.guest("testguest-core.wasm"));
    let handler =
        pod.start(serving(&node.image(Flavor::HttpP2, &mistakes::slow_handler(0, 0)), &[18_081])).await;
    let mut clients = Vec::new();
    for _ in 0..200 {
        clients.push(TcpStream::connect("127.42.62.40:18081").await.unwrap());
    }
    until_memory(&node, &handler, |bytes| bytes > 3 * MIB).await;
    let neighbour = pod.start(holding(&image, "neighbour", 13)).await;
    node.logged(&neighbour, "holds").await;
    assert!(runs(&node, &handler).await && runs(&node, &neighbour).await);
}

#[tokio::test]
async fn requests_for_which_no_instance_fits_wait_and_never_end_the_container() {
    let node = Node::new();
    let pod = node.pod("127.42.62.10").await;
    // Its instances have their size from the start.
    let p3 =
        text::handler_p3("(global.set $count (i32.const 0)) (call $sleep (i64.const 20)) (call $answer)");
    let p2 = mistakes::slow_handler(0, 20);
    for (port, flavor, text) in [(18_081, Flavor::HttpP2, p2), (18_082, Flavor::HttpP3, p3)] {
        let large = text.replace(r#"(memory (export "memory") 1)"#, r#"(memory (export "memory") 64)"#);
        let id = pod.start(limited(16, serving(&node.image(flavor, &large), &[port]))).await;
        let address = format!("127.42.62.10:{port}");
        assert_eq!(join_all((0..60).map(|_| status(&address))).await, [200; 60], "{flavor:?}");
        assert!(runs(&node, &id).await);
    }
}

#[tokio::test]
async fn instances_that_outgrow_the_limit_together_take_turns_or_get_503() {
    let node = Node::new();
    let pod = node.pod("127.42.62.11").await;
    let grows_late = text::handler(
        "(call $sleep (i64.const 100))
         (if (i32.eq (local.get $n) (i32.const 1)) (then
           (drop (memory.grow (i32.const 48))) (call $sleep (i64.const 20)) (drop (memory.grow (i32.const 48)))))
         (call $answer (local.get $out) (i32.const 200))",
    );
    let id = pod.start(limited(16, serving(&node.image(Flavor::HttpP2, &grows_late), &[18_081]))).await;
    let statuses = join_all((0..12).map(|_| status("127.42.62.11:18081"))).await;
    assert!(
        statuses.contains(&200) && statuses.iter().all(|status| [200, 503].contains(status)),
        "{statuses:?}"
    );
    assert_eq!(status("127.42.62.11:18081").await, 200);
    assert!(node.runtime.container_stats(&id).await.unwrap().memory_peak_bytes < 17 * MIB);
}

#[tokio::test]
async fn a_slow_client_blocks_nobody_after_a_large_request_to_a_reused_instance() {
    let node = Node::new();
    let pod = node.pod("127.42.62.61").await;
    let address = "127.42.62.61:18081";
    // An instance's second request is large, and its third has a client that stays.
    let handler = text::handler(
        "(if (i32.eq (local.get $n) (i32.const 2)) (then (drop (memory.grow (i32.const 120)))))
         (if (i32.eq (local.get $n) (i32.const 3)) (then
           (call $begin (local.get $out)) (call $sleep (i64.const 3600000))))
         (call $answer (local.get $out) (i32.add (i32.const 200) (local.get $n)))",
    );
    let mut config = limited(16, serving(&node.image(Flavor::HttpP2, &handler), &[18_081]));
    config.annotations.insert(REUSE.to_owned(), "true".to_owned());
    pod.start(config).await;
    assert_eq!([status(address).await, status(address).await], [201, 202]);
    let mut slow = TcpStream::connect(address).await.unwrap();
    slow.write_all(REQUEST).await.unwrap();
    let mut head = [0_u8; 12];
    slow.read_exact(&mut head).await.unwrap();
    assert_eq!(&head, b"HTTP/1.1 200");
    assert_eq!(status(address).await, 201);
}

#[tokio::test]
async fn a_request_that_waits_too_long_for_an_instance_gets_503() {
    let node = Node::with(|config| config.handlers.request_timeout = Duration::from_secs(2));
    let (pod, mut events) = (node.pod("127.42.62.12").await, node.runtime.events());
    let stalls = text::handler("(call $begin (local.get $out)) (call $sleep (i64.const 3600000))");
    let large = stalls.replace(r#"(memory (export "memory") 1)"#, r#"(memory (export "memory") 160)"#);
    pod.start(limited(16, serving(&node.image(Flavor::HttpP2, &large), &[18_081]))).await;
    // On a busy machine the request that is to occupy the instance may time out itself.
    let occupy = async {
        loop {
            let mut stream = TcpStream::connect("127.42.62.12:18081").await.unwrap();
            stream.write_all(REQUEST).await.unwrap();
            let mut head = [0_u8; 12];
            stream.read_exact(&mut head).await.unwrap();
            if &head == b"HTTP/1.1 200" {
                return stream;
            }
        }
    };
    let _first = tokio::time::timeout(TEST_TIMEOUT, occupy).await.expect("a response begins");
    assert_eq!(status("127.42.62.12:18081").await, 503);
    warned(&mut events, "TooManyRequests").await;
}

#[tokio::test]
async fn an_instance_whose_client_has_left_ends() {
    let node = Node::with(|config| config.handlers.request_timeout = Duration::from_secs(3600));
    let pod = node.pod("127.42.62.13").await;
    let (grow, hang) = ("(drop (memory.grow (i32.const 16)))", "(call $sleep (i64.const 3600000))");
    for (port, flavor, text) in [
        (18_081, Flavor::HttpP2, text::handler(&format!("{grow} {hang}"))),
        (18_082, Flavor::HttpP2, text::handler(&format!("(call $begin (local.get $out)) {grow} {hang}"))),
        (18_083, Flavor::HttpP3, text::handler_p3(&format!("{grow} {hang}"))),
    ] {
        let id = pod.start(serving(&node.image(flavor, &text), &[port])).await;
        let mut client = TcpStream::connect(("127.42.62.13", port)).await.unwrap();
        client.write_all(REQUEST).await.unwrap();
        until_memory(&node, &id, |bytes| bytes > MIB).await;
        drop(client);
        until_memory(&node, &id, |bytes| bytes < INSTANCE).await;
    }
}

#[tokio::test]
async fn an_instance_may_go_on_working_after_its_response() {
    let node = Node::new();
    let pod = node.pod("127.42.62.14").await;
    let late = "(call $answer (local.get $out) (i32.const 200)) (call $sleep (i64.const 2000)) unreachable";
    let id = pod.start(serving(&node.image(Flavor::HttpP2, &text::handler(late)), &[18_081])).await;
    assert_eq!(status("127.42.62.14:18081").await, 200);
    node.logs(&id, |line| line.contains("unreachable")).await;
}

#[tokio::test]
async fn the_largest_container_ends_at_the_memory_limit_of_its_pod() {
    let node = Node::new();
    let image = node.testguest();
    let leaks = node.image(Flavor::CommandP2, &mistakes::leaks_headers());
    let pod = node.pod("127.42.62.41").await;
    let limit = |mebibytes| limited(mebibytes, container(&image)).resources;
    node.runtime.update_sandbox_resources(&pod.sandbox, limit(32)).await.unwrap();
    let large = pod.start(limited(32, holding(&image, "large", 24))).await;
    node.logged(&large, "holds").await;
    let small = pod.start(limited(32, holding(&image, "small", 10))).await;
    node.logged(&small, "holds").await;
    assert_eq!(node.ended(&large).await.reason, "OOMKilled");
    for config in [holding(&image, "again", 24), container(&leaks)] {
        let (id, exit) = pod.run(limited(32, config)).await;
        assert_eq!(exit.reason, "OOMKilled");
        assert!(node.runtime.container_stats(&id).await.unwrap().memory_peak_bytes < 23 * MIB);
    }
    assert!(node.runtime.update_sandbox_resources(&pod.sandbox, limit(8)).await.is_err());
    assert!(runs(&node, &small).await);
}

/// Sends a request as the ingress does, or with `extensions` as the kubelet does; the body of the response keeps it open.
async fn call(
    node: &Node,
    address: &str,
    extensions: http::Extensions,
) -> http::Response<impl Sized + use<>> {
    let mut request = http::Request::get("/").header("host", "pod").body(Default::default()).unwrap();
    *request.extensions_mut() = extensions;
    node.runtime.handler(address.parse().unwrap()).unwrap().send(request).await.unwrap()
}

fn probe() -> http::Extensions {
    let mut extensions = http::Extensions::new();
    extensions.insert(sampan_cri::ProbeRequest);
    extensions
}

#[tokio::test]
async fn a_probe_does_not_wait_behind_clients_and_learns_if_it_has_no_room() {
    let node = Node::with(|config| {
        config.handlers.max_instances = 1;
        config.handlers.max_reuse = 1;
        config.handlers.max_waiting = 0;
    });
    let sleeps = "(call $sleep (i64.const 3600000))";
    let p2 = node.image(Flavor::HttpP2, &text::handler(&format!("(call $begin (local.get $out)) {sleeps}")));
    let p3 = node.image(Flavor::HttpP3, &text::handler_p3("(call $begin) (return (call $forever))"));
    for (ip, image) in [("127.42.62.42", p2), ("127.42.62.43", p3)] {
        let id = node.pod(ip).await.start(serving(&image, &[18_081])).await;
        let address = format!("{ip}:18081");
        let streaming = call(&node, &address, http::Extensions::new()).await;
        assert!(streaming.status().is_success());
        assert_eq!(status(&address).await, 503);
        let probed = call(&node, &address, probe()).await;
        assert!(probed.status().is_success(), "{ip}");

        let mut resources = container(&image).resources;
        resources.memory_limit_bytes =
            Some(node.runtime.container_stats(&id).await.unwrap().memory_bytes + INSTANCE / 2);
        node.runtime.update_resources(&id, resources).await.unwrap();
        let refused = call(&node, &address, probe()).await;
        assert!(refused.extensions().get::<sampan_cri::HandlerBusy>().is_some(), "{ip}");
    }
}
