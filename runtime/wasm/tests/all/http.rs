//! HTTP handlers.

use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
use sampan_cri::{ContainerConfig, ContainerPort, ContainerResources, ContainerRuntime as _, RuntimeError};
use sampan_images::Flavor;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::node::{Node, TEST_TIMEOUT, container};
use super::text;

pub(crate) fn serving(image: &str, ports: &[u16]) -> ContainerConfig {
    let mut config = container(image);
    let port = |port: &u16| ContainerPort {
        host_ip: None,
        name: None,
        container_port: *port,
        host_port: None,
        protocol: "TCP".into(),
    };
    config.ports = ports.iter().map(port).collect();
    config
}

/// The least memory of an instance; without one, a container has a few kilobytes.
pub(crate) const INSTANCE: u64 = 128 << 10;

pub(crate) const REUSE: &str = "sampan.dev/reuse-instances";

/// Counts its requests: 201, 202, …
pub(crate) const COUNTS: &str = "(call $answer (local.get $out) (i32.add (i32.const 200) (local.get $n)))";

pub(crate) async fn status(address: &str) -> u16 {
    let ask = async {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\nHost: pod\r\nConnection: close\r\n\r\n").await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer.split(' ').nth(1).unwrap_or_else(|| panic!("{answer:?}")).parse().unwrap()
    };
    tokio::time::timeout(TEST_TIMEOUT, ask).await.expect("an answer")
}

/// The text of a response; `None` unless the client can take it for complete.
async fn receive(address: &str, version: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream
        .write_all(format!("GET / HTTP/{version}\r\nHost: pod\r\nConnection: close\r\n\r\n").as_bytes())
        .await
        .unwrap();
    let mut text = String::new();
    let read = tokio::time::timeout(TEST_TIMEOUT, stream.read_to_string(&mut text)).await.unwrap();
    let has_end = !text.contains("chunked") || text.ends_with("0\r\n\r\n");
    (read.is_ok() && text.get(9..10) == Some("2") && has_end).then_some(text)
}

#[tokio::test]
async fn a_trap_in_the_middle_of_a_body_is_a_failure_and_one_after_its_end_is_none() {
    let node = Node::new();
    let pod = node.pod("127.42.8.61").await;
    let p2 = |handle: &str| node.image(Flavor::HttpP2, &text::handler(handle));
    let p3 = |handle: &str| node.image(Flavor::HttpP3, &text::handler_p3(handle));
    let cases = [
        (p2("(call $begin (local.get $out)) unreachable"), false),
        (p2("(call $begin (local.get $out)) (call $sleep (i64.const 50)) unreachable"), false),
        (p2("(call $zeros (local.get $in) (local.get $out) (i32.const 3)) unreachable"), true),
        (p2("(call $begin (local.get $out))"), true),
        (p3("(call $begin) unreachable"), false),
        (p3("(call $begin) (call $sleep (i64.const 100)) unreachable"), false),
        (p3("(call $answer)"), true),
    ];
    for (port, (image, is_complete)) in (18_081..).zip(cases) {
        let mut config = serving(&image, &[port]);
        config.name = format!("c{port}");
        config.annotations.insert(REUSE.to_owned(), "false".to_owned());
        pod.start(config).await;
        for version in ["1.0", "1.1"] {
            let text = receive(&format!("127.42.8.61:{port}"), version).await;
            assert_eq!(text.is_some(), is_complete, "{port} {version}: {text:?}");
        }
    }
}

#[tokio::test]
async fn a_handler_may_drop_its_request_before_the_headers() {
    let node = Node::new();
    let handle = "(drop (call $headers (local.get $in))) (call $drop-request (local.get $in))
        (call $answer (local.get $out) (i32.const 204))";
    let pod = node.pod("127.42.8.161").await;
    pod.start(serving(&node.image(Flavor::HttpP2, &text::handler(handle)), &[18_081])).await;
    assert_eq!(status("127.42.8.161:18081").await, 204);
}

#[tokio::test]
async fn a_handler_answers_on_its_ports_and_reuses_its_instance() {
    let node = Node::new();
    let pod = node.pod("127.42.8.1").await;
    let id = pod.start(serving(&node.image(Flavor::HttpP2, &text::handler(COUNTS)), &[18_081, 18_082])).await;
    assert_eq!(status("127.42.8.1:18081").await, 201);
    assert_eq!(status("127.42.8.1:18082").await, 202);
    assert_eq!(status("127.42.8.1:18081").await, 203);
    let stats = node.runtime.container_stats(&id).await.unwrap();
    assert!(stats.cpu_nanos > 0 && stats.memory_bytes >= 65_536, "{stats:?}");
}

#[tokio::test]
async fn an_instance_is_reused_only_if_the_annotation_or_else_the_module_allows_it() {
    let node = Node::new();
    let pod = node.pod("127.42.8.31").await;
    let marked = node.image(Flavor::HttpP2, &text::handler(COUNTS));
    let unmarked = node.image(Flavor::HttpP2, &text::handler(COUNTS).replace("sampan.reuse", "other"));
    let p3 = node.image(Flavor::HttpP3, &text::handler_p3("(call $answer)"));
    let cases = [
        (&unmarked, None, [201, 201, 201]),
        (&unmarked, Some("true"), [201, 202, 203]),
        (&marked, None, [201, 202, 203]),
        (&marked, Some("false"), [201, 201, 201]),
        (&p3, Some("false"), [201, 201, 201]),
    ];
    for (port, (image, annotation, expected)) in (18_081_u16..).zip(cases) {
        let mut config = serving(image, &[port]);
        config.annotations.extend(annotation.map(|value| (REUSE.to_owned(), value.to_owned())));
        pod.start(config).await;
        let address = format!("127.42.8.31:{port}");
        assert_eq!(
            [status(&address).await, status(&address).await, status(&address).await],
            expected,
            "{port}"
        );
    }
}

#[tokio::test]
async fn requests_at_once_each_get_a_new_instance_of_a_module_without_the_mark() {
    let node = Node::with(|config| config.handlers.max_instances = 4);
    let pod = node.pod("127.42.8.32").await;
    let unmarked = text::handler(COUNTS).replace("sampan.reuse", "other");
    pod.start(serving(&node.image(Flavor::HttpP2, &unmarked), &[18_081])).await;
    assert_eq!(futures::future::join_all((0..64).map(|_| status("127.42.8.32:18081"))).await, [201; 64]);
}

#[tokio::test]
async fn a_body_of_many_writes_arrives_whole_whether_or_not_it_fits_into_the_buffer() {
    let node = Node::new();
    let pod = node.pod("127.42.8.77").await;
    for writes in [3, 16, 100_u16] {
        let handler =
            text::handler(&format!("(call $zeros (local.get $in) (local.get $out) (i32.const {writes}))"));
        let config = serving(&node.image(Flavor::HttpP2, &handler), &[18_000 + writes]);
        pod.start(ContainerConfig { name: format!("writes-{writes}"), ..config }).await;
        let (mut stream, mut response) =
            (TcpStream::connect(("127.42.8.77", 18_000 + writes)).await.unwrap(), Vec::new());
        stream.write_all(b"GET / HTTP/1.1\r\nHost: pod\r\nConnection: close\r\n\r\n").await.unwrap();
        stream.read_to_end(&mut response).await.unwrap();
        assert!(response.ends_with(b"\r\n0\r\n\r\n"));
        let zeros = response.iter().filter(|byte| **byte == 0).count();
        assert_eq!(zeros, usize::from(writes) * 4096);
    }
}

#[tokio::test]
async fn a_handler_without_ports_is_at_8080() {
    let node = Node::new();
    let pod = node.pod("127.42.8.2").await;
    pod.start(serving(&node.image(Flavor::HttpP2, &text::handler(COUNTS)), &[])).await;
    assert_eq!(status("127.42.8.2:8080").await, 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_takes_connections_that_others_accepted_until_it_ends() {
    let node = Node::new();
    let pod = node.pod("127.42.8.14").await;
    let id = pod.start(serving(&node.image(Flavor::HttpP2, &text::handler(COUNTS)), &[18_081])).await;
    let service = std::net::TcpListener::bind("127.43.8.14:0").unwrap();
    let address = service.local_addr().unwrap().to_string();
    let hand_over = |to: &str| {
        let (connection, client) = service.accept().unwrap();
        node.runtime.hand_over(to.parse().unwrap(), connection, client)
    };
    let asked = tokio::spawn({
        let address = address.clone();
        async move { status(&address).await }
    });
    let accepted = tokio::task::block_in_place(|| hand_over("127.42.8.14:18081"));
    assert!(accepted.is_ok());
    assert_eq!(asked.await.unwrap(), 201);
    let _client = TcpStream::connect(&address).await.unwrap();
    assert!(hand_over("127.42.8.14:18082").is_err(), "no handler listens there");
    node.runtime.stop_container(&id, Duration::from_secs(5)).await.unwrap();
    let _client = TcpStream::connect(&address).await.unwrap();
    assert!(hand_over("127.42.8.14:18081").is_err(), "it has ended");
}

#[tokio::test]
async fn an_idle_handler_has_no_instance_and_no_files() {
    let node = Node::with(|config| config.handlers.idle_timeout = Duration::from_millis(50));
    let pod = node.pod("127.42.8.3").await;
    let id = pod.start(serving(&node.image(Flavor::HttpP2, &text::handler(COUNTS)), &[18_081])).await;
    assert!(!node.path("runtime/files").join(&id.0).exists());
    assert!(!node.path("logs/guest/0.log").exists());
    assert_eq!(status("127.42.8.3:18081").await, 201);
    let idle = async {
        while node.runtime.container_stats(&id).await.unwrap().memory_bytes >= INSTANCE {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, idle).await.expect("the instance goes");
    assert_eq!(status("127.42.8.3:18081").await, 201);
}

#[tokio::test]
async fn no_instance_is_kept_warm_for_a_probe() {
    let node = Node::with(|config| config.handlers.idle_timeout = Duration::from_secs(3600));
    let pod = node.pod("127.42.8.13").await;
    let id = pod.start(serving(&node.image(Flavor::HttpP2, &text::handler(COUNTS)), &[18_081])).await;
    for _ in 0..2 {
        let probe = http::Request::get("/").header("host", "pod").extension(sampan_cri::ProbeRequest);
        let handler = node.runtime.handler("127.42.8.13:18081".parse().unwrap()).unwrap();
        let response = handler.send(probe.body(Default::default()).unwrap()).await.unwrap();
        assert_eq!(response.status(), 201, "by a fresh instance");
        http_body_util::BodyExt::collect(response).await.unwrap();
        let gone = async {
            while node.runtime.container_stats(&id).await.unwrap().memory_bytes >= INSTANCE {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, gone).await.expect("the instance goes");
    }
    // A client that calls itself a probe is none: its instance stays.
    for status in ["201", "202"] {
        let mut stream = TcpStream::connect("127.42.8.13:18081").await.unwrap();
        let request =
            b"GET / HTTP/1.1\r\nHost: pod\r\nUser-Agent: kube-probe/1.35\r\nConnection: close\r\n\r\n";
        stream.write_all(request).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert_eq!(response.split(' ').nth(1), Some(status));
    }
}

#[tokio::test]
async fn a_trap_is_a_500_with_a_line_in_the_log_and_the_next_request_is_served() {
    let node = Node::new();
    let pod = node.pod("127.42.8.4").await;
    let third_traps = format!("(if (i32.eq (local.get $n) (i32.const 3)) (then unreachable)) {COUNTS}");
    let id = pod.start(serving(&node.image(Flavor::HttpP2, &text::handler(&third_traps)), &[18_081])).await;
    let mut seen = Vec::new();
    for _ in 0..4 {
        seen.push(status("127.42.8.4:18081").await);
    }
    assert_eq!(seen, [201, 202, 500, 201]);
    node.logs(&id, |line| line.contains("unreachable")).await;
}

#[tokio::test]
async fn a_request_to_a_handler_that_never_answers_times_out() {
    let node = Node::with(|config| config.handlers.request_timeout = Duration::from_millis(300));
    let pod = node.pod("127.42.8.5").await;
    pod.start(serving(&node.image(Flavor::HttpP2, &text::handler("(loop (br 0))")), &[18_081])).await;
    assert_eq!(status("127.42.8.5:18081").await, 504);

    // A handler that returns without a response fails instead. It has the default timeout, which a busy machine meets.
    let node = Node::new();
    let pod = node.pod("127.42.8.5").await;
    pod.start(serving(&node.image(Flavor::HttpP2, &text::handler("")), &[18_082])).await;
    assert_eq!(status("127.42.8.5:18082").await, 500);
}

#[tokio::test]
async fn memory_over_all_instances_is_held_against_the_limit() {
    let node = Node::new();
    let pod = node.pod("127.42.8.6").await;
    let grows = "(loop (drop (memory.grow (i32.const 16))) (br 0))";
    let mut config = serving(&node.image(Flavor::HttpP2, &text::handler(grows)), &[18_081]);
    config.resources = ContainerResources { memory_limit_bytes: Some(8 << 20), ..Default::default() };
    let id = pod.start(config).await;
    let _ = TcpStream::connect("127.42.8.6:18081")
        .await
        .unwrap()
        .write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        .await;
    // The connection may be closed during the request; the test is about the container's end.
    let ask = async {
        let mut stream = TcpStream::connect("127.42.8.6:18081").await?;
        stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await?;
        stream.read(&mut [0; 64]).await
    };
    let _ = tokio::time::timeout(TEST_TIMEOUT, ask).await;
    let exit = node.ended(&id).await;
    assert_eq!((exit.code, exit.reason.as_str()), (137, "OOMKilled"));
}

#[tokio::test]
async fn a_stopped_handler_finishes_what_it_has_begun_and_frees_its_port() {
    let node = Node::new();
    let pod = node.pod("127.42.8.7").await;
    let image = node.image(Flavor::HttpP2, &text::handler(COUNTS));
    let id = pod.start(serving(&image, &[18_081])).await;
    // An open idle connection must not delay the end.
    let mut idle = TcpStream::connect("127.42.8.7:18081").await.unwrap();
    idle.write_all(b"GET / HTTP/1.1\r\nHost: pod\r\n\r\n").await.unwrap();
    let mut head = [0; 12];
    idle.read_exact(&mut head).await.unwrap();
    assert_eq!(&head, b"HTTP/1.1 201");
    node.runtime.stop_container(&id, TEST_TIMEOUT).await.unwrap();
    assert_eq!(node.ended(&id).await.code, 143);
    assert!(TcpStream::connect("127.42.8.7:18081").await.is_err());
    let mut again = serving(&image, &[18_081]);
    again.attempt = 1;
    pod.start(again).await;
    assert_eq!(status("127.42.8.7:18081").await, 201);
}

#[tokio::test]
async fn a_stopping_handler_answers_open_connections_and_closes_them() {
    let node = Node::new();
    let pod = node.pod("127.42.8.12").await;
    let image = node.image(Flavor::HttpP2, &text::handler("(call $answer (local.get $out) (i32.const 200))"));
    let id = pod.start(serving(&image, &[18_081])).await;
    let mut clients = Vec::new();
    for pause in 0..8_u64 {
        let (answered, mut first_answer) = tokio::sync::watch::channel(());
        clients.push(tokio::spawn(async move {
            let mut stream = TcpStream::connect("127.42.8.12:18081").await.unwrap();
            loop {
                stream.write_all(b"GET / HTTP/1.1\r\nHost: pod\r\n\r\n").await.unwrap();
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    head.push(stream.read_u8().await.expect("an answer to every request"));
                }
                let head = String::from_utf8(head).unwrap().to_ascii_lowercase();
                assert!(head.starts_with("http/1.1 200") && head.contains("content-length: 0"), "{head}");
                if head.contains("connection: close") {
                    assert_eq!(stream.read(&mut [0; 1]).await.unwrap(), 0, "an orderly end");
                    return;
                }
                answered.send_replace(());
                tokio::time::sleep(Duration::from_millis(pause * 20)).await;
            }
        }));
        first_answer.changed().await.unwrap();
    }
    node.runtime.stop_container(&id, TEST_TIMEOUT).await.unwrap();
    for client in clients {
        tokio::time::timeout(TEST_TIMEOUT, client).await.expect("it ends").unwrap();
    }
}

#[tokio::test]
async fn a_port_in_use_fails_the_start_with_the_address() {
    let node = Node::new();
    let pod = node.pod("127.42.8.8").await;
    let _taken = std::net::TcpListener::bind("127.42.8.8:18081").unwrap();
    let config = serving(&node.image(Flavor::HttpP2, &text::handler(COUNTS)), &[18_081]);
    let id = node.runtime.create_container(&pod.sandbox, config).await.unwrap();
    let error = node.runtime.start_container(&id).await.unwrap_err();
    assert!(matches!(&error, RuntimeError::Start { why } if why.contains("127.42.8.8:18081")), "{error}");
    let exit = node.ended(&id).await;
    assert_eq!((exit.code, exit.reason.as_str()), (128, "StartError"));
}

#[tokio::test]
async fn many_requests_at_once_are_all_answered() {
    let node = Node::with(|config| config.handlers.max_instances = 4);
    let pod = node.pod("127.42.8.9").await;
    let answers = "(call $answer (local.get $out) (i32.const 204))";
    pod.start(serving(&node.image(Flavor::HttpP2, &text::handler(answers)), &[18_081])).await;
    let asks: Vec<_> = (0..64).map(|_| tokio::spawn(status("127.42.8.9:18081"))).collect();
    for ask in asks {
        assert_eq!(ask.await.unwrap(), 204);
    }
}

#[tokio::test]
async fn host_ports_lead_to_handlers_and_commands() {
    let node = Node::with(|config| {
        config.host_addresses = tokio::sync::watch::channel(vec!["127.42.8.100".parse().unwrap()]).1
    });
    let pod = node.pod("127.42.8.10").await;
    let mut config = serving(&node.image(Flavor::HttpP2, &text::handler(COUNTS)), &[18_081]);
    config.ports[0].host_port = Some(18_091);
    pod.start(config).await;
    assert_eq!(status("127.42.8.100:18091").await, 201);

    let mut config = serving(&node.testguest(), &[18_082]);
    config.name = "echo".into();
    config.log_path = "echo/0.log".into();
    config.args = vec!["tcp-echo".into(), "0.0.0.0:18082".into()];
    config.ports[0].host_port = Some(18_092);
    let id = pod.start(config).await;
    node.logged(&id, "listening on 127.42.8.10:18082").await;
    let mut stream = TcpStream::connect("127.42.8.100:18092").await.unwrap();
    stream.write_all(b"over").await.unwrap();
    let mut answer = [0; 4];
    stream.read_exact(&mut answer).await.unwrap();
    assert_eq!(&answer, b"over");
    node.runtime.stop_container(&id, TEST_TIMEOUT).await.unwrap();
    assert!(TcpStream::connect("127.42.8.100:18092").await.is_err());
}

#[tokio::test]
async fn handlers_of_the_third_preview_answer_fail_and_are_reused() {
    let node = Node::new();
    let pod = node.pod("127.42.8.11").await;
    let handle = "(if (i32.eq (global.get $count) (i32.const 2)) (then (call $refuse)) (else (call $answer)))
                  (if (i32.eq (global.get $count) (i32.const 4)) (then unreachable))";
    let id = pod.start(serving(&node.image(Flavor::HttpP3, &text::handler_p3(handle)), &[18_081])).await;
    let mut seen = Vec::new();
    for _ in 0..3 {
        seen.push(status("127.42.8.11:18081").await);
    }
    assert_eq!(seen, [201, 500, 203]);
    // The fourth request traps after its response: whichever comes first, the instance is replaced.
    receive("127.42.8.11:18081", "1.1").await;
    node.logs(&id, |line| line.starts_with("error: request failed: ")).await;
    assert_eq!(status("127.42.8.11:18081").await, 201);
}

#[tokio::test]
async fn a_request_of_this_process_needs_no_connection_and_delays_the_stop() {
    let node = Node::new();
    let pod = node.pod("127.42.8.15").await;
    let id = pod.start(serving(&node.guest("hello-http.wasm"), &[18_081])).await;
    let (address, sent) = ("127.42.8.15:18081".parse().unwrap(), bytes::Bytes::from(vec![7; 5 << 20]));
    let call = node.runtime.handler(address).unwrap();
    let echo = async {
        while node.runtime.handler(address).is_some() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let body = Full::new(sent.clone()).map_err(|never| match never {}).boxed_unsync();
        let response =
            call.send(http::Request::post("/echo").header("host", "pod").body(body).unwrap()).await;
        response.unwrap().collect().await.unwrap().to_bytes()
    };
    let (stopped, echoed) = tokio::join!(node.runtime.stop_container(&id, TEST_TIMEOUT), echo);
    stopped.unwrap();
    assert!(echoed == sent);
    assert_eq!(node.ended(&id).await.code, 143);
}

#[tokio::test]
async fn requests_beyond_the_queue_are_refused() {
    let node = Node::with(|config| (config.handlers.max_instances, config.handlers.max_waiting) = (1, 1));
    let pod = node.pod("127.42.8.16").await;
    pod.start(serving(&node.image(Flavor::HttpP2, &text::handler("(loop (br 0))")), &[18_081])).await;
    let requests = [(); 3].map(|()| Box::pin(status("127.42.8.16:18081")));
    assert_eq!(futures::future::select_all(requests).await.0, 503);
}

#[tokio::test]
async fn short_requests_are_held_to_the_cpu_limit() {
    let node = Node::new();
    let pod = node.pod("127.42.8.17").await;
    let mut config = serving(&node.image(Flavor::HttpP2, &text::handler(COUNTS)), &[18_081]);
    config.resources.cpu_limit_millis = Some(10);
    let id = pod.start(config).await;
    let (begun, mut used) = (std::time::Instant::now(), 0);
    while used < 15_000_000 {
        used = node.runtime.container_stats(&id).await.unwrap().cpu_nanos;
        status("127.42.8.17:18081").await;
    }
    assert!(begun.elapsed() >= 90 * Duration::from_nanos(used), "{used} ns in {:?}", begun.elapsed());
}
