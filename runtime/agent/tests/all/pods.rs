//! Connections to pods of other nodes.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use sampan_agent::NodeRouter;
use sampan_network::remote::{BoxedStream, RemotePods};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::cluster::*;

/// Serves a pod's connections with a function.
pub async fn serve<Fut: Future<Output = ()> + Send + 'static>(
    pod: impl Fn(TcpStream) -> Fut + Send + Sync + Copy + 'static,
) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(pod(stream));
        }
    });
    address
}

/// Echoes the data after the client has ended its stream.
pub async fn echo(mut stream: TcpStream) {
    let mut heard = Vec::new();
    stream.read_to_end(&mut heard).await.unwrap();
    stream.write_all(&heard).await.unwrap();
}

pub fn open(node: &NodeRouter, address: SocketAddr) {
    node.open_pods(Arc::new(move |wanted| wanted == address));
}

pub async fn connect(from: &NodeRouter, node: &str, to: SocketAddr) -> io::Result<BoxedStream> {
    timeout(TEST_TIMEOUT, RemotePods::connect(from, node, to)).await.expect("an answer")
}

/// Sends `text`, ends that direction, and reads until the end.
pub async fn talk(mut stream: BoxedStream, text: &[u8]) -> Vec<u8> {
    let (mut read, mut write) = tokio::io::split(&mut stream);
    let mut heard = Vec::new();
    let say = async {
        write.write_all(text).await.unwrap();
        write.shutdown().await.unwrap();
    };
    let (_, listened) = tokio::join!(say, read.read_to_end(&mut heard));
    listened.unwrap();
    heard
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_is_reached_from_every_node_through_the_servers() {
    let authority = Authority::new();
    let [one, two] = servers(&authority, ["one", "two"]).await;
    // Without a leader the nodes stay connected to their servers.
    set_servers(&[&one, &two], None);
    let (far, near) = (
        TestLink::start(&authority, "far", vec![one.address()]),
        TestLink::start(&authority, "near", vec![one.address()]),
    );
    let other = TestLink::start(&authority, "other", vec![two.address()]);
    far.at(&one).await;
    near.at(&one).await;
    other.at(&two).await;
    let own = NodeRouter::new("two");
    two.tunnels.connect_local(Arc::new(own.clone()));
    let pod = serve(echo).await;
    open(&far.router, pod);
    open(&own, pod);
    let text: Vec<u8> = (0..3_000_000_u32).map(|n| (n % 251) as u8).collect();
    for (from, to) in [
        (&near.router, "far"),
        (&other.router, "far"),
        (&own, "far"),
        (&near.router, "two"),
        (&other.router, "two"),
    ] {
        let stream = connect(from, to, pod).await.unwrap_or_else(|e| panic!("{from:?} to {to}: {e}"));
        let heard = timeout(TEST_TIMEOUT, talk(stream, &text)).await.expect("it is carried");
        assert!(heard == text, "{from:?} to {to}");
    }
    assert_eq!(one.tunnels.connected().len(), 2, "connections for pods are no nodes");
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_in_pods_reach_the_api_through_the_nodes_connection() {
    let authority = Authority::new();
    let [one] = servers(&authority, ["one"]).await;
    set_servers(&[&one], None);
    let node = TestLink::start(&authority, "far", vec![one.address()]);
    node.at(&one).await;
    let early = RemotePods::api(&node.router).await.err().map(|error| error.kind());
    assert_eq!(early, Some(io::ErrorKind::HostUnreachable));
    one.tunnels.open_api(serve(echo).await);
    let api = timeout(TEST_TIMEOUT, RemotePods::api(&node.router)).await.expect("an answer").unwrap();
    assert_eq!(talk(api, b"hello").await, b"hello");
    // A server's own node connects directly.
    let own = NodeRouter::new("one");
    one.tunnels.connect_local(Arc::new(own.clone()));
    let own = RemotePods::api(&own).await.err().map(|error| error.kind());
    assert_eq!(own, Some(io::ErrorKind::Unsupported));
}

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_pods_have_distinct_errors() {
    let authority = Authority::new();
    let [one] = servers(&authority, ["one"]).await;
    set_servers(&[&one], None);
    let far = TestLink::start(&authority, "far", vec![one.address()]);
    let near = TestLink::start(&authority, "near", vec![one.address()]);
    far.at(&one).await;
    near.at(&one).await;
    let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    open(&far.router, closed);
    let kind = |error: io::Result<BoxedStream>| error.err().map(|error| error.kind());
    let pod = serve(echo).await;
    for (node, to, expected) in [
        ("far", closed, io::ErrorKind::ConnectionRefused),
        ("far", pod, io::ErrorKind::PermissionDenied),
        ("none", pod, io::ErrorKind::HostUnreachable),
    ] {
        assert_eq!(kind(connect(&near.router, node, to).await), Some(expected), "{node} {to}");
    }
    assert_eq!(kind(connect(&NodeRouter::new("x"), "far", pod).await), Some(io::ErrorKind::HostUnreachable));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broken_connection_is_an_error_on_both_sides_and_never_an_orderly_end() {
    let authority = Authority::new();
    let [one] = servers(&authority, ["one"]).await;
    set_servers(&[&one], None);
    let far = TestLink::start(&authority, "far", vec![one.address()]);
    let near = TestLink::start(&authority, "near", vec![one.address()]);
    far.at(&one).await;
    near.at(&one).await;
    // The pod sends some data and resets the connection.
    let breaks = |mut stream: TcpStream| async move {
        stream.read_u8().await.unwrap();
        stream.set_zero_linger().unwrap();
    };
    // The pod reports how its client's connection ended.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (broken, listening) = (serve(breaks).await, listener.local_addr().unwrap());
    far.router.open_pods(Arc::new(|_| true));
    let mut stream = connect(&near.router, "far", broken).await.unwrap();
    stream.write_u8(1).await.unwrap();
    stream.flush().await.unwrap();
    let read = timeout(TEST_TIMEOUT, stream.read_u8()).await.expect("it ends");
    assert_ne!(read.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);

    let stream = connect(&near.router, "far", listening).await.unwrap();
    let (mut seen, _) = listener.accept().await.unwrap();
    drop(stream);
    let read = timeout(TEST_TIMEOUT, seen.read(&mut [0])).await.expect("it ends");
    assert_eq!(read.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
}

#[tokio::test(flavor = "multi_thread")]
async fn many_clients_that_do_not_read_delay_neither_others_nor_the_api() {
    let authority = Authority::new();
    let [one] = servers(&authority, ["one"]).await;
    set_servers(&[&one], None);
    let far = TestLink::start(&authority, "far", vec![one.address()]);
    let near = TestLink::start(&authority, "near", vec![one.address()]);
    far.at(&one).await;
    near.at(&one).await;
    let pours = |mut stream: TcpStream| async move { while stream.write_all(&[1; 65536]).await.is_ok() {} };
    let (pouring, pod) = (serve(pours).await, serve(echo).await);
    far.router.open_pods(Arc::new(|_| true));
    let mut held = Vec::new();
    for _ in 0..100 {
        held.push(connect(&near.router, "far", pouring).await.unwrap());
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    let stream = connect(&near.router, "far", pod).await.unwrap();
    assert_eq!(timeout(TEST_TIMEOUT, talk(stream, b"quick")).await.expect("it is carried"), b"quick");
    for link in [&near, &far] {
        let api = sampan_agent::ApiOverStreams::new(link.link.clone());
        let request = http::Request::get("/readyz/store").body(sampan_apiserver::Body::empty()).unwrap();
        let answer = timeout(TEST_TIMEOUT, api.request(request)).await.expect("the API answers").unwrap();
        assert_eq!(answer.status(), http::StatusCode::OK);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn datagrams_arrive_complete_in_both_directions() {
    let authority = Authority::new();
    let [one] = servers(&authority, ["one"]).await;
    set_servers(&[&one], None);
    let far = TestLink::start(&authority, "far", vec![one.address()]);
    let near = TestLink::start(&authority, "near", vec![one.address()]);
    far.at(&one).await;
    near.at(&one).await;
    let pod = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = pod.local_addr().unwrap();
    open(&far.router, address);
    tokio::spawn(async move {
        let mut buffer = vec![0; 65536];
        while let Ok((length, from)) = pod.recv_from(&mut buffer).await {
            pod.send_to(&buffer[..length], from).await.unwrap();
        }
    });
    let way = near.router.datagrams("far", address, None).await.unwrap();
    let mut buffer = vec![0; 65536];
    for length in [0, 1, 1400, 60_000] {
        let datagram = vec![7; length];
        way.send(&datagram).await.unwrap();
        let got = timeout(TEST_TIMEOUT, way.receive(&mut buffer)).await.expect("an echo").unwrap();
        assert_eq!(buffer[..got], datagram);
    }
    assert!(way.send(&vec![0; 65_508]).await.is_err());
}
