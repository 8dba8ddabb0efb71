//! The API over a node's connection, requests in the other direction, and moves between servers.

use std::time::{Duration, Instant};

use axum::Router;
use axum::routing::get;
use futures::{StreamExt, TryStreamExt};
use http::Request;
use http_body_util::BodyExt;
use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, ListParams, Patch, PatchParams, PostParams, WatchEvent, WatchParams};
use sampan_agent::{ApiError, ApiOverStreams};
use sampan_apiserver::{Body, NodeConnector};
use sampan_transport::{Endpoint, Role, Target};
use sampan_tunnel::streams::{self, StreamRequest};
use serde_json::json;

use crate::cluster::*;

fn kubelet(text: &'static str) -> Router {
    Router::new().route("/healthz", get(move || async move { text }))
}

async fn ask(server: &TestServer, node: &str, path: &str) -> Result<String, String> {
    let request = Request::get(path).body(Body::empty()).unwrap();
    let answer = server.tunnels.request(node, request).await.map_err(|error| error.to_string())?;
    let body = answer.into_body().collect().await.map_err(|error| error.to_string())?;
    Ok(String::from_utf8(body.to_bytes().to_vec()).unwrap())
}

fn client(link: &TestLink) -> kube::Client {
    kube::Client::new(ApiOverStreams::new(link.link.clone()), "default")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_reads_writes_and_watches_as_itself() {
    let authority = Authority::new();
    let [one] = servers(&authority, ["one"]).await;
    let link = TestLink::start(&authority, "n1", vec![one.address()]);
    link.at(&one).await;
    let nodes: Api<Node> = Api::all(client(&link));
    let mut watch = nodes.watch(&WatchParams::default(), "0").await.unwrap().boxed();
    nodes.create(&PostParams::default(), &from(json!({"metadata": {"name": "n1"}}))).await.unwrap();
    let patch = Patch::Merge(json!({"metadata": {"labels": {"a": "b"}}}));
    nodes.patch("n1", &PatchParams::default(), &patch).await.unwrap();
    let listed = nodes.list(&ListParams::default()).await.unwrap();
    assert_eq!(listed.items[0].metadata.labels.as_ref().unwrap()["a"], "b");
    let mut seen = Vec::new();
    while seen.len() < 2 {
        match tokio::time::timeout(TEST_TIMEOUT, watch.try_next()).await.unwrap().unwrap().unwrap() {
            WatchEvent::Added(_) => seen.push("added"),
            WatchEvent::Modified(_) => seen.push("modified"),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(seen, ["added", "modified"]);
    let who = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    let request = Request::post("/apis/authentication.k8s.io/v1/selfsubjectreviews")
        .header("content-type", "application/json")
        .body(who.to_string().into_bytes())
        .unwrap();
    let answer: serde_json::Value = client(&link).request(request).await.unwrap();
    assert_eq!(answer["status"]["userInfo"]["username"], "system:node:n1");
    let missing = nodes.get("n2").await.unwrap_err();
    assert!(matches!(missing, kube::Error::Api(status) if status.code == 404));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_reaches_the_kubelet_through_the_nodes_connection() {
    let authority = Authority::new();
    let [one] = servers(&authority, ["one"]).await;
    assert_eq!(ask(&one, "n1", "/healthz").await.unwrap_err(), "node \"n1\" is not connected");
    let link = TestLink::start(&authority, "n1", vec![one.address()]);
    link.at(&one).await;
    eventually("the tunnel server knows the node", || async { one.tunnels.connected().pop() }).await;
    assert_eq!(ask(&one, "n1", "/healthz").await.unwrap(), "the node is still starting");
    link.router.connect(kubelet("well"));
    assert_eq!(ask(&one, "n1", "/healthz").await.unwrap(), "well");
    let connected = one.tunnels.connected();
    assert_eq!(connected.len(), 1);
    assert_eq!((connected[0].node.as_str(), connected[0].quic), ("n1", true));
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_a_nodes_second_connection_does_not_affect_the_first() {
    let authority = Authority::new();
    let [one] = servers(&authority, ["one"]).await;
    let (node, addresses) = (node_endpoint(&authority, "n1"), vec![one.address()]);
    let target = Target { addresses, role: Role::Server, key: Some(one.key), allow_tcp: false };
    let since = || one.tunnels.connected().pop().map(|connected| connected.since);
    let kept = node.connect(&target).await.unwrap();
    let first = eventually("it is connected", || async { since() }).await;
    let given_up = node.connect(&target).await.unwrap();
    eventually("the other connection was opened later", || async { since().filter(|since| *since != first) })
        .await;
    given_up.close("the node has another connection");
    eventually("the first one is in use", || async { since().filter(|since| *since == first) }).await;
    assert_eq!(kept.close_reason(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_main_connections_from_two_sockets_are_taken_for_two_machines() {
    let authority = Authority::new();
    let [one, two] = servers(&authority, ["one", "two"]).await;
    set_servers(&[&one, &two], None);
    let nodes: Api<Node> = Api::all(one.admin());
    for name in ["n1", "n2", "n3", "n4", "n5"] {
        nodes.create(&PostParams::default(), &from(json!({"metadata": {"name": name}}))).await.unwrap();
    }
    let connect_to = async |server: &TestServer, node: &Endpoint| {
        let addresses = vec![server.address()];
        let target = Target { addresses, role: Role::Server, key: Some(server.key), allow_tcp: false };
        let connection = node.connect(&target).await.unwrap();
        // A response shows that the server has registered the connection.
        streams::ask(&connection, &StreamRequest::Known).await.unwrap();
        let accepting = connection.clone();
        tokio::spawn(async move {
            while let Ok((_, stream)) = accepting.accept().await {
                tokio::spawn(sampan_apiserver::http1::serve(stream, kubelet("well")));
            }
        });
        connection
    };
    let connect = async |node: &Endpoint| connect_to(&one, node).await;

    // Node n1 opens two connections for pods at once. Each has a socket of its own, as with TCP.
    let sockets: [Endpoint; 3] = node_endpoints(&authority, "n1");
    let kept = [connect(&sockets[0]).await, connect(&sockets[1]).await, connect(&sockets[2]).await];
    for line in &kept[1..] {
        streams::ask(line, &StreamRequest::Line).await.unwrap();
    }
    // Node n2 opens two main connections from one socket.
    let endpoint = node_endpoint(&authority, "n2");
    let (older, _newer) = (connect(&endpoint).await, connect(&endpoint).await);
    // A clone of n3 connects while the original opens a connection for pods.
    let [original, clone] = node_endpoints(&authority, "n3");
    let (replaced, line, _clones) =
        (connect(&original).await, connect(&original).await, connect(&clone).await);
    streams::ask(&line, &StreamRequest::Line).await.unwrap();
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let metered = ["n5", "n5", "n4", "n4"].map(|name| metered_endpoint_with(&authority, name, &key));
    // Node n5 moves to the second server, and no longer responds on the connection that it has left.
    let addresses = vec![one.address()];
    let target = Target { addresses, role: Role::Server, key: Some(one.key), allow_tcp: false };
    let _moved = (metered[0].connect(&target).await.unwrap(), connect_to(&two, &metered[1]).await);
    // Node n4 has two metered machines, each with a server of its own.
    let _apart = (connect(&metered[2]).await, connect_to(&two, &metered[3]).await);

    let mark = async |name| {
        let mut annotations = nodes.get(name).await.unwrap().metadata.annotations?;
        annotations.remove("sampan.dev/cloned")
    };
    for connection in [older, replaced] {
        eventually("the older one is closed", || async { connection.close_reason() }).await;
    }
    assert_eq!(eventually("the last node is marked", || mark("n3")).await, "127.0.0.1,127.0.0.1");
    assert_eq!(eventually("the metered clones are marked", || mark("n4")).await, "127.0.0.1,127.0.0.1");
    assert_eq!([mark("n1").await, mark("n2").await, mark("n5").await], [None, None, None]);
    assert_eq!(line.close_reason(), None);
    assert_eq!(kept.map(|connection| connection.close_reason()), [None, None, None]);
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_without_a_connection_fail_and_open_ones_end_with_it() {
    let authority = Authority::new();
    let [mut one] = servers(&authority, ["one"]).await;
    let link = TestLink::start(&authority, "n1", vec![one.address()]);
    link.at(&one).await;
    let nodes: Api<Node> = Api::all(client(&link));
    let watch = nodes.watch(&WatchParams::default(), "0").await.unwrap();
    one.vanish().await;
    let rest: Result<Vec<_>, _> =
        tokio::time::timeout(TEST_TIMEOUT, watch.try_collect()).await.expect("it ends");
    // Which error kube returns for a broken stream does not matter, only that the client does not wait for ever.
    drop(rest);
    let mut state = link.link.state();
    state.wait_for(|state| state.connected.is_none()).await.unwrap();
    let request = Request::get("/version").body(Body::empty()).unwrap();
    let refused = ApiOverStreams::new(link.link.clone()).request(request).await;
    assert!(matches!(refused, Err(ApiError::NotConnected)), "{refused:?}");
    one.reappear().await;
    link.at(&one).await;
    assert_eq!(link.link.state().borrow().generation, 2);
    assert!(nodes.list(&ListParams::default()).await.unwrap().items.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_server_is_replaced_by_another_from_its_list() {
    let authority = Authority::new();
    let [mut one, two] = servers(&authority, ["one", "two"]).await;
    set_servers(&[&one, &two], Some(&one));
    // Only the first server is configured; the second comes from its list.
    let link = TestLink::start(&authority, "n1", vec![one.address()]);
    link.at(&one).await;
    link.link.state().wait_for(|state| state.servers.servers.len() == 2).await.unwrap();
    let nodes: Api<Node> = Api::all(client(&link));
    let node = from(json!({"metadata": {"name": "n1"}}));
    nodes.create(&PostParams::default(), &node).await.unwrap();
    one.vanish().await;
    link.at(&two).await;
    assert_eq!(nodes.get("n1").await.unwrap().metadata.name.as_deref(), Some("n1"));
    let labelled = Patch::Merge(json!({"metadata": {"labels": {"a": "b"}}}));
    nodes.patch("n1", &PatchParams::default(), &labelled).await.unwrap();
    assert_eq!(link.link.state().borrow().connected.as_ref().unwrap().server, "two");
    // The list is stored for the next run.
    let text = std::fs::read_to_string(link.dir.path().join("servers.json")).unwrap();
    assert!(text.contains(&two.address()) && text.contains(&two.key.to_string()), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_moves_to_the_leader_without_losing_its_connection() {
    let authority = Authority::new();
    let [one, two, three] = servers(&authority, ["one", "two", "three"]).await;
    let all = [&one, &two, &three];
    set_servers(&all, None);
    let link = TestLink::start(&authority, "n1", vec![one.address()]);
    link.at(&one).await;
    link.router.connect(kubelet("well"));
    let nodes: Api<Node> = Api::all(client(&link));
    let mut watch = nodes.watch(&WatchParams::default(), "0").await.unwrap().boxed();
    set_servers(&all, Some(&two));
    link.at(&two).await;
    // Open requests on the old connection may continue for a while.
    let node = from(json!({"metadata": {"name": "n1"}}));
    nodes.create(&PostParams::default(), &node).await.unwrap();
    let event = tokio::time::timeout(TEST_TIMEOUT, watch.try_next()).await.unwrap().unwrap();
    assert!(matches!(event, Some(WatchEvent::Added(_))), "{event:?}");
    set_servers(&all, Some(&three));
    link.at(&three).await;
    assert_eq!(link.link.state().borrow().generation, 1, "there always was a connection");
    eventually("old connections are closed", || async {
        (one.tunnels.connected().is_empty() && two.tunnels.connected().is_empty()).then_some(())
    })
    .await;
    assert_eq!(ask(&three, "n1", "/healthz").await.unwrap(), "well");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_leader_does_not_affect_the_connection() {
    let authority = Authority::new();
    let [one, mut two] = servers(&authority, ["one", "two"]).await;
    two.vanish().await;
    set_servers(&[&one, &two], Some(&two));
    let link = TestLink::start(&authority, "n1", vec![one.address()]);
    link.at(&one).await;
    link.link.state().wait_for(|state| state.servers.leader.is_some()).await.unwrap();
    let nodes: Api<Node> = Api::all(client(&link));
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_secs(2) {
        nodes.list(&ListParams::default()).await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    two.reappear().await;
    link.at(&two).await;
    assert_eq!(link.link.state().borrow().generation, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn tcp_is_used_where_udp_packets_are_dropped() {
    let authority = Authority::new();
    let [one] = servers(&authority, ["one"]).await;
    let link = TestLink::start(&authority, "n1", vec![one.listen_tcp().await]);
    link.at(&one).await;
    link.router.connect(kubelet("over TCP"));
    assert!(!link.link.state().borrow().connected.as_ref().unwrap().quic);
    let nodes: Api<Node> = Api::all(client(&link));
    let mut watch = nodes.watch(&WatchParams::default(), "0").await.unwrap().boxed();
    nodes.create(&PostParams::default(), &from(json!({"metadata": {"name": "n1"}}))).await.unwrap();
    let event = tokio::time::timeout(TEST_TIMEOUT, watch.try_next()).await.unwrap().unwrap();
    assert!(matches!(event, Some(WatchEvent::Added(_))), "{event:?}");
    assert_eq!(ask(&one, "n1", "/healthz").await.unwrap(), "over TCP");
}

#[tokio::test(flavor = "multi_thread")]
async fn quic_replaces_tcp_when_it_works_again() {
    let authority = Authority::new();
    let [one] = servers(&authority, ["one"]).await;
    let link = TestLink::start(&authority, "n1", vec![one.listen_tcp().await]);
    link.at(&one).await;
    let mut state = link.link.state();
    assert!(!state.borrow().connected.as_ref().unwrap().quic);
    // The address in the list accepts QUIC.
    set_servers(&[&one], Some(&one));
    let quic = state.wait_for(|state| state.connected.as_ref().is_some_and(|c| c.quic));
    assert_eq!(tokio::time::timeout(TEST_TIMEOUT, quic).await.expect("it moves").unwrap().generation, 1);
    let nodes: Api<Node> = Api::all(client(&link));
    assert!(nodes.list(&ListParams::default()).await.unwrap().items.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn many_watches_do_not_use_up_the_streams_for_writes() {
    let authority = Authority::new();
    let [one] = servers(&authority, ["one"]).await;
    for address in [one.address(), one.listen_tcp().await] {
        let link = TestLink::start(&authority, "n1", vec![address]);
        link.at(&one).await;
        let nodes: Api<Node> = Api::all(client(&link));
        let (mut held, mut refused) = (Vec::new(), 0);
        for _ in 0..sampan_tunnel::compressed::MAX_WATCHES + 10 {
            match nodes.watch(&WatchParams::default(), "0").await {
                Ok(watch) => held.push(watch),
                Err(_) => refused += 1,
            }
        }
        assert!(refused > 0 && held.len() >= 40, "{} held, {refused} refused", held.len());
        let all = ListParams::default();
        let listed = tokio::time::timeout(TEST_TIMEOUT, nodes.list(&all));
        listed.await.expect("a stream is free").unwrap();
        held.clear();
        eventually("streams are free again", || async {
            nodes.watch(&WatchParams::default(), "0").await.ok().map(drop)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_connection_survives_another_address() {
    let authority = Authority::new();
    let [one] = servers(&authority, ["one"]).await;
    let link = TestLink::start(&authority, "n1", vec![one.address()]);
    link.at(&one).await;
    link.router.connect(kubelet("still there"));
    let nodes: Api<Node> = Api::all(client(&link));
    node(&one.admin(), "n1").await;
    let before = link.endpoint.local_address();
    link.endpoint.rebind("127.0.0.1:0".parse().unwrap()).unwrap();
    assert_ne!(link.endpoint.local_address(), before);
    nodes.get("n1").await.unwrap();
    assert_eq!(ask(&one, "n1", "/healthz").await.unwrap(), "still there");
    assert_eq!(link.link.state().borrow().generation, 1);
}
