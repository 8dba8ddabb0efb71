//! Connections to pods' ports through the agent's server.

use axum::body::Body;
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper_util::rt::TokioIo;
use sampan_apiserver::http1;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::harness::TestNode;

async fn connect(node: &TestNode, pod: &str, port: u16, uid: &str) -> Response<Body> {
    let request = Request::get(format!("/portForward/ns/{pod}/{port}?uid={uid}"))
        .header("connection", "upgrade")
        .header("upgrade", "tcp")
        .body(Body::empty())
        .unwrap();
    http1::through_a_pipe(request, node.kubelet.server()).await.unwrap()
}

async fn refusal(response: Response<Body>) -> (u16, String) {
    let code = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (code, String::from_utf8(body.to_vec()).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_reaches_only_the_requested_pod() {
    let node = TestNode::start().await;
    node.simple("p", "Always", &["run"]);
    let pod = node.phase("p", "Running").await;
    let (uid, address) = (pod["metadata"]["uid"].as_str().unwrap(), pod["status"]["podIP"].as_str().unwrap());
    let listener = TcpListener::bind((address, 0)).await.unwrap();
    let listening = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut heard = String::new();
        stream.read_to_string(&mut heard).await.unwrap();
        stream.write_all(heard.to_uppercase().as_bytes()).await.unwrap();
    });
    let response = connect(&node, "p", listening.port(), uid).await;
    assert_eq!(response.status(), StatusCode::SWITCHING_PROTOCOLS);
    let mut stream = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    stream.write_all(b"abc").await.unwrap();
    stream.shutdown().await.unwrap();
    let mut heard = String::new();
    stream.read_to_string(&mut heard).await.unwrap();
    assert_eq!(heard, "ABC");

    let port = sampan_cri::testing::reserved_port(address);
    let told = format!(
        "failed to connect to localhost:{port} inside the pod: dial tcp {address}:{port}: connect: connection refused"
    );
    assert_eq!(refusal(connect(&node, "p", port, uid).await).await, (502, told));
    let other = (404, "pod \"p\" is not on this node".to_owned());
    assert_eq!(refusal(connect(&node, "p", listening.port(), "another").await).await, other);
    assert_eq!(node.ask(&format!("/portForward/ns/p/{port}")).await.0, 400);

    let is_pod = node.kubelet.is_pod();
    assert!(is_pod(listening));
    assert!(!is_pod("127.0.0.1:22".parse().unwrap()));
    node.stop().await;
}
