//! Guests' sockets have the pod's address.

use std::io::ErrorKind;
use std::net::TcpListener;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use sampan_cri::{ContainerConfig, ContainerPort, ContainerResources, ContainerRuntime as _};
use sampan_images::Flavor;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};

use super::node::{Node, Pod, TEST_TIMEOUT, container};
use super::text;

/// The codes of `wasi:sockets` 0.2 and 0.3 that the guests add to 100.
const P2_ADDRESS_NOT_BINDABLE: i32 = 111;
const P2_ACCESS_DENIED: i32 = 101;
const P3_ADDRESS_NOT_BINDABLE: i32 = 106;

async fn code(node: &Node, pod: &str, text: &str) -> i32 {
    node.pod(pod).await.run(container(&node.image(Flavor::CommandP2, text))).await.1.code
}

#[tokio::test]
async fn a_guest_sees_the_pods_address_for_the_wildcard_and_loopback_as_it_is() {
    let node = Node::new();
    // The guests exit with the last number of the local address that they see.
    for (address, seen) in [([0, 0, 0, 0], 77), ([127, 0, 0, 1], 1), ([127, 42, 6, 77], 77)] {
        assert_eq!(code(&node, "127.42.6.77", &text::binds_tcp_p2(address)).await, seen, "{address:?}");
        assert_eq!(code(&node, "127.42.6.77", &text::binds_tcp_p3(address)).await, seen, "{address:?}");
    }
}

#[tokio::test]
async fn an_address_that_is_not_the_pods_cannot_be_bound() {
    let node = Node::new();
    let other = [127, 42, 6, 78];
    assert_eq!(code(&node, "127.42.6.77", &text::binds_tcp_p2(other)).await, P2_ADDRESS_NOT_BINDABLE);
    assert_eq!(code(&node, "127.42.6.77", &text::binds_tcp_p3(other)).await, P3_ADDRESS_NOT_BINDABLE);
}

#[tokio::test]
async fn connections_leave_from_the_pods_address() {
    let node = Node::new();
    let other = TcpListener::bind("127.42.6.90:0").unwrap();
    let port = other.local_addr().unwrap().port();
    assert_eq!(code(&node, "127.42.6.77", &text::connects_tcp_p2([127, 42, 6, 90], port)).await, 77);
    assert_eq!(other.accept().unwrap().1.ip().to_string(), "127.42.6.77");
}

#[tokio::test]
async fn the_loopback_address_leads_to_the_pod_itself_and_not_to_the_node() {
    let node = Node::new();
    let own = TcpListener::bind("127.42.6.77:0").unwrap();
    let port = own.local_addr().unwrap().port();
    assert_eq!(code(&node, "127.42.6.77", &text::connects_tcp_p2([127, 0, 0, 1], port)).await, 1);
    assert_eq!(own.accept().unwrap().1.ip().to_string(), "127.42.6.77");
    let nodes_own = TcpListener::bind("127.0.0.53:0").unwrap();
    let port = nodes_own.local_addr().unwrap().port();
    assert_eq!(
        code(&node, "127.42.6.77", &text::connects_tcp_p2([127, 0, 0, 53], port)).await,
        P2_ACCESS_DENIED
    );
}

/// A container of the test guest with arguments.
fn told(image: &str, name: &str, words: &[&str]) -> ContainerConfig {
    let mut config = container(image);
    config.name = name.into();
    config.log_path = format!("{name}/0.log").into();
    config.args = words.iter().map(|word| (*word).to_owned()).collect();
    config
}

fn stdout(log: Vec<(String, String)>) -> Vec<String> {
    log.into_iter().filter(|(stream, _)| stream == "stdout").map(|(_, line)| line).collect()
}

#[tokio::test]
async fn pods_reach_each_other_by_tcp_and_udp() {
    let node = Node::new();
    let image = node.testguest();
    let (server, client) = (node.pod("127.42.6.101").await, node.pod("127.42.6.102").await);
    for kind in ["tcp", "udp"] {
        let echo = format!("{kind}-echo");
        let serving = server.start(told(&image, &echo, &[&echo, "0.0.0.0:18083", "1"])).await;
        node.logged(&serving, "listening on 127.42.6.101:18083").await;
        let send = format!("{kind}-send");
        let (id, exit) = client.run(told(&image, &send, &[&send, "127.42.6.101:18083", "hello"])).await;
        assert_eq!((exit.code, stdout(node.log(&id).await)), (0, vec!["hello".to_owned()]), "{kind}");
        assert_eq!(node.ended(&serving).await.code, 0);
        let peers = stdout(node.log(&serving).await);
        assert!(kind == "udp" || peers.contains(&"connection from 127.42.6.102".to_owned()), "{peers:?}");
    }
}

/// Sends a text with the test guest, and returns the response; `None` if the guest fails.
async fn send(pod: &Pod<'_>, command: &str, address: &str) -> Option<String> {
    static RUNS: AtomicUsize = AtomicUsize::new(0);
    let name = format!("client-{}", RUNS.fetch_add(1, Relaxed));
    let (id, exit) = pod.run(told(&pod.node.testguest(), &name, &[command, address, "hello"])).await;
    let response = stdout(pod.node.log(&id).await).concat();
    (exit.code == 0).then_some(response)
}

async fn assert_echoes(stream: &mut TcpStream) {
    stream.write_u8(7).await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), 7);
}

#[tokio::test]
async fn a_tcp_port_on_the_loopback_address_serves_only_its_pod_and_port_forwarding() {
    let node = Node::new();
    let pod = node.pod("127.42.6.121").await;
    let other = node.pod("127.42.6.122").await;
    let mut config = told(&node.testguest(), "echo", &["tcp-echo", "127.0.0.1:18121", "2"]);
    config.ports = vec![ContainerPort {
        name: None,
        container_port: 18_121,
        host_port: Some(18_221),
        host_ip: None,
        protocol: "TCP".into(),
    }];
    let server = pod.start(config).await;
    node.logged(&server, "listening on 127.0.0.1:18121").await;

    let refused = TcpStream::connect("127.42.6.121:18121").await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
    assert_eq!(send(&other, "tcp-send", "127.42.6.121:18121").await, None);
    assert_eq!(send(&other, "tcp-send", "127.0.0.1:18121").await, None);
    assert_eq!(send(&pod, "tcp-send", "127.42.6.121:18121").await, None);
    assert!(node.runtime.connect(&other.sandbox, 18_121).await.unwrap().is_none());
    let by_host_port = async { TcpStream::connect("127.0.0.1:18221").await?.read_u8().await };
    assert!(tokio::time::timeout(TEST_TIMEOUT, by_host_port).await.unwrap().is_err());

    assert_eq!(send(&pod, "tcp-send", "127.0.0.1:18121").await.as_deref(), Some("hello"));
    let mut forwarded = node.runtime.connect(&pod.sandbox, 18_121).await.unwrap().unwrap();
    assert_echoes(&mut forwarded).await;
    drop(forwarded);
    assert_eq!(node.ended(&server).await.code, 0);
    assert_eq!(stdout(node.log(&server).await)[1..], ["connection from 127.0.0.1"; 2]);
}

#[tokio::test]
async fn the_hidden_port_resets_other_clients_even_from_the_pods_address() {
    let node = Node::new();
    let pod = node.pod("127.42.6.123").await;
    let server = pod.start(told(&node.testguest(), "echo", &["tcp-echo", "127.0.0.1:18123", "2"])).await;
    node.logged(&server, "listening on 127.0.0.1:18123").await;
    let forwarded = node.runtime.connect(&pod.sandbox, 18_123).await.unwrap().unwrap();
    let hidden = forwarded.peer_addr().unwrap();
    drop(forwarded);

    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.42.6.123:0".parse().unwrap()).unwrap();
    let read = async { socket.connect(hidden).await?.read_u8().await };
    let error = tokio::time::timeout(TEST_TIMEOUT, read).await.unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn a_loopback_port_of_wasi_0_3_is_private_too() {
    let node = Node::new();
    let pod = node.pod("127.42.6.124").await;
    pod.start(container(&node.image(Flavor::CommandP3, &text::echoes_tcp_p3([127, 0, 0, 1], 18124)))).await;
    let forwarding = async {
        loop {
            match node.runtime.connect(&pod.sandbox, 18_124).await {
                Ok(Some(stream)) => return stream,
                _ => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    let mut forwarded = tokio::time::timeout(TEST_TIMEOUT, forwarding).await.unwrap();
    assert_echoes(&mut forwarded).await;
    assert!(TcpStream::connect("127.42.6.124:18124").await.is_err());
}

#[tokio::test]
async fn a_loopback_port_conflicts_with_the_wildcard_but_not_with_the_pods_address() {
    let node = Node::new();
    let image = node.testguest();
    let pod = node.pod("127.42.6.125").await;
    for (port, first, second, is_free) in [
        (18_125, "127.0.0.1", "127.0.0.1", false),
        (18_126, "127.0.0.1", "0.0.0.0", false),
        (18_127, "0.0.0.0", "127.0.0.1", false),
        (18_128, "127.0.0.1", "127.42.6.125", true),
        (18_129, "127.42.6.125", "127.0.0.1", true),
    ] {
        let listener = |role: &str, ip: &str, connections: &str| {
            told(&image, &format!("{role}-{port}"), &["tcp-echo", &format!("{ip}:{port}"), connections])
        };
        let holder = pod.start(listener("first", first, "1")).await;
        node.logs(&holder, |line| line.starts_with("listening on")).await;
        let (_, exit) = pod.run(listener("second", second, "0")).await;
        assert_eq!(exit.code == 0, is_free, "{first}, then {second}");
        node.runtime.stop_container(&holder, Duration::ZERO).await.unwrap();
        assert_eq!(
            pod.run(listener("third", second, "0")).await.1.code,
            0,
            "{second} after {first} has ended"
        );
    }
}

#[tokio::test]
async fn a_udp_port_on_the_loopback_address_receives_only_from_its_pod() {
    let node = Node::new();
    let pod = node.pod("127.42.6.126").await;
    let server = pod.start(told(&node.testguest(), "echo", &["udp-echo", "127.0.0.1:18130", "1"])).await;
    node.logged(&server, "listening on 127.0.0.1:18130").await;
    // The server ends after one datagram, so the pod gets a response only if these are dropped.
    for source in ["127.0.0.1:0", "127.42.6.126:0", "127.42.6.127:0"] {
        let stranger = UdpSocket::bind(source).await.unwrap();
        stranger.send_to(b"stranger", "127.42.6.126:18130").await.unwrap();
    }
    assert_eq!(send(&pod, "udp-send", "127.0.0.1:18130").await.as_deref(), Some("hello"));
}

#[tokio::test]
async fn a_pod_knows_itself_by_name() {
    let node = Node::new();
    let pod = node.pod("127.42.6.103").await;
    let image = node.testguest();
    for (name, address) in [("pod", "127.42.6.103"), ("localhost", "127.0.0.1"), ("10.9.8.7", "10.9.8.7")] {
        let (id, exit) = pod.run(told(&image, name, &["resolve", name])).await;
        assert_eq!(exit.code, 0);
        let lines = stdout(node.log(&id).await);
        assert!(lines.iter().any(|line| line.starts_with(address)), "{name}: {lines:?}");
    }
    let (_, exit) = pod.run(told(&image, "none", &["resolve", "no-such-name.invalid"])).await;
    assert_eq!(exit.code, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_connection_keeps_its_remote_address_in_wasi_0_3() {
    let node = Node::new();
    let pod = node.pod("127.42.6.78").await;
    let id = pod.start(container(&node.image(Flavor::CommandP3, &text::accepts_tcp_p3(18094)))).await;
    // The guest waits for the second connection before it looks at the first.
    connect("127.42.6.78:18094").await.set_zero_linger().unwrap();
    let _second = connect("127.42.6.78:18094").await;
    assert_eq!(node.ended(&id).await.code, 127);
}

/// Connects as soon as a guest listens.
pub(crate) async fn connect(address: &str) -> TcpStream {
    let connecting = async {
        loop {
            match TcpStream::connect(address).await {
                Ok(connection) => return connection,
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, connecting).await.expect("the guest listens")
}

#[tokio::test]
async fn a_server_that_is_asked_to_stop_ends_when_its_connections_are_idle_or_closed() {
    let node = Node::new();
    let p2 = told(&node.testguest(), "echo", &["tcp-echo", "0.0.0.0:18095"]);
    let p3 = container(&node.image(Flavor::CommandP3, &text::echoes_tcp_p3([0; 4], 18095)));
    for (ip, config) in [("127.42.6.111", p2), ("127.42.6.112", p3)] {
        let id = node.pod(ip).await.start(config).await;
        assert!(node.runtime.stops_promptly(&id).await);
        let address = format!("{ip}:18095");
        let mut client = connect(&address).await;
        let mut echo = async || {
            client.write_u8(7).await.unwrap();
            assert_eq!(client.read_u8().await.unwrap(), 7);
        };
        echo().await;
        assert!(!node.runtime.stops_promptly(&id).await);
        let exchange = async {
            for _ in 0..10 {
                tokio::time::sleep(Duration::from_millis(20)).await;
                echo().await;
            }
            // This makes the guest of WASI 0.3 drop the first connection. The other one keeps it, idle.
            connect(&address).await
        };
        let (stopped, _second) = tokio::join!(node.runtime.stop_container(&id, TEST_TIMEOUT), exchange);
        stopped.unwrap();
        assert_eq!(node.ended(&id).await.code, 143, "{ip}");
    }
}

#[tokio::test]
async fn a_udp_host_port_serves_more_clients_than_it_has_sockets_and_closes_with_its_container() {
    let node = Node::with(|config| config.budget.descriptors = sampan_resources::Pool::new(48, 7));
    let mut config = told(&node.testguest(), "echo", &["udp-echo", "0.0.0.0:18096"]);
    config.ports = vec![ContainerPort {
        name: None,
        container_port: 18_096,
        host_port: Some(18_197),
        host_ip: None,
        protocol: "UDP".into(),
    }];
    let id = node.pod("127.42.6.113").await.start(config).await;
    node.logged(&id, "listening on 127.42.6.113:18096").await;
    for number in 0..64 {
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        client.connect("127.0.0.1:18197").await.unwrap();
        client.send(&[number]).await.unwrap();
        let mut response = [u8::MAX];
        tokio::time::timeout(TEST_TIMEOUT, client.recv(&mut response)).await.unwrap().unwrap();
        assert_eq!(response, [number]);
    }

    // A flood is dropped at the container's limit, and leaves no debt that the guest would have to wait for.
    let limited = ContainerResources { cpu_limit_millis: Some(10), ..Default::default() };
    node.runtime.update_resources(&id, limited).await.unwrap();
    let used = async || Duration::from_nanos(node.runtime.container_stats(&id).await.unwrap().cpu_nanos);
    let started = std::time::Instant::now();
    let before = used().await;
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for _ in 0..50_000 {
        client.send_to(b"flood", "127.0.0.1:18197").await.unwrap();
    }
    let spent = used().await - before;
    assert!(spent <= started.elapsed() / 100 + Duration::from_millis(60), "{spent:?}");

    node.runtime.stop_container(&id, Duration::ZERO).await.unwrap();
    UdpSocket::bind("127.0.0.1:18197").await.unwrap();
}
