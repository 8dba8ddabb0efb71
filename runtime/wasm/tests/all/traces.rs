//! The spans of requests, and of their calls and queries.

use std::time::Duration;

use sampan_cri::{ContainerConfig, Owner};
use sampan_images::Flavor;
use sampan_trace::testing::{Collector, describe};
use sampan_trace::{Kind, Record};

use super::guests::get;
use super::http::{REUSE, serving};
use super::node::{Node, TEST_TIMEOUT, container};
use super::text;

fn traced_node() -> (Node, Collector) {
    let collector = Collector::default();
    (Node::with(|config| config.tracing = Some(collector.tracing())), collector)
}

/// A request in the trace with this ID, whose caller has the span 1.
fn request(path: &str, trace_id: u128) -> String {
    let traceparent = format!("00-{trace_id:032x}-{:016x}-01", 1);
    format!("GET {path} HTTP/1.1\r\nHost: pod\r\nConnection: close\r\ntraceparent: {traceparent}\r\n\r\n")
}

/// The spans of a trace in the order of their beginnings, once there are so many.
async fn spans<const N: usize>(collector: &Collector, trace_id: u128) -> [Record; N] {
    let complete = async {
        loop {
            let mut records = collector.records();
            records.retain(|record| record.context.trace_id == trace_id);
            if records.len() >= N {
                records.sort_by_key(|record| record.start);
                return records.try_into().unwrap();
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let complete = tokio::time::timeout(TEST_TIMEOUT, complete).await;
    complete.unwrap_or_else(|_| panic!("{:#?}", collector.records()))
}

/// A container that relays its requests to `host`, or echoes their headers.
fn relay(node: &Node, port: u16, host: &str) -> ContainerConfig {
    let mut config = serving(&node.image(Flavor::HttpP2, &text::relay(host)), &[port]);
    config.name = format!("c{port}");
    config.annotations.insert(REUSE.to_owned(), "true".to_owned());
    config
}

#[tokio::test]
async fn a_trace_follows_a_request_through_two_handlers() {
    let (node, collector) = traced_node();
    let pod = node.pod("127.42.94.1").await;
    let owner = Some(Owner { kind: "Deployment".to_owned(), name: "shop".to_owned() });
    pod.start(ContainerConfig { owner, ..relay(&node, 18_081, "127.42.94.1:18082") }).await;
    pod.start(relay(&node, 18_082, "")).await;
    // The second request gets the instances of the first.
    for trace_id in [7, 8] {
        let response = get("127.42.94.1:18081", &request("/cart?key=secret", trace_id)).await;
        let [front, call, back] = spans(&collector, trace_id).await;
        assert_eq!(
            describe(&front),
            "Server GET http.request.method=GET url.scheme=http url.path=/cart server.address=pod \
             http.response.status_code=200 service.name=shop service.namespace=default k8s.namespace.name=default \
             k8s.pod.name=pod k8s.pod.uid=uid k8s.container.name=c18081"
        );
        let expected = "Client GET http.request.method=GET url.full=http://127.42.94.1:18082/inner \
             server.address=127.42.94.1 server.port=18082 http.response.status_code=200 service.name=shop";
        assert!(describe(&call).starts_with(expected), "{call:?}");
        let parents = [&front, &call, &back].map(|span| span.context.parent_id.unwrap());
        assert_eq!(parents, [1, front.context.span_id, call.context.span_id]);
        let seen = format!("traceparent: 00-{trace_id:032x}-{:016x}-01", back.context.span_id);
        assert!(response.contains(&seen), "{response}");
    }
}

#[tokio::test]
async fn without_an_export_headers_stay_as_they_are() {
    let node = Node::new();
    let pod = node.pod("127.42.94.2").await;
    pod.start(relay(&node, 18_081, "127.42.94.2:18082")).await;
    pod.start(relay(&node, 18_082, "")).await;
    let relayed = get("127.42.94.2:18081", &request("/", 7)).await;
    assert!(relayed.starts_with("HTTP/1.1 200") && !relayed.contains("traceparent"), "{relayed}");
    assert!(get("127.42.94.2:18082", &request("/", 7)).await.contains("7-0000000000000001-01"));
}

#[tokio::test]
async fn a_refused_call_a_trap_and_a_broken_body_are_failures() {
    let (node, collector) = traced_node();
    let pod = node.pod("127.42.94.3").await;
    pod.start(relay(&node, 18_081, "127.42.94.3:18089")).await;
    get("127.42.94.3:18081", &request("/", 7)).await;
    let [_, call] = spans(&collector, 7).await;
    assert!(call.has_failed && describe(&call).contains("error.type=ConnectionRefused "), "{call:?}");

    let breaks_off = "(call $begin (local.get $out)) (call $sleep (i64.const 50)) unreachable";
    for (port, handle, expected) in [(18_082, "unreachable", "500"), (18_083, breaks_off, "IncompleteBody")] {
        let config = serving(&node.image(Flavor::HttpP2, &text::handler(handle)), &[port]);
        pod.start(ContainerConfig { name: format!("c{port}"), ..config }).await;
        let mut stream = tokio::net::TcpStream::connect(("127.42.94.3", port)).await.unwrap();
        tokio::io::AsyncWriteExt::write_all(&mut stream, request("/", port.into()).as_bytes()).await.unwrap();
        let [span] = spans(&collector, port.into()).await;
        assert!(span.has_failed && describe(&span).contains(&format!("error.type={expected} ")), "{span:?}");
    }
}

#[tokio::test]
async fn requests_that_share_an_instance_keep_their_own_queries() {
    let (node, collector) = traced_node();
    let mut config = container(&node.guest("spinguest.wasm"));
    config.annotations.insert(REUSE.to_owned(), "true".to_owned());
    node.pod("127.42.94.4").await.start(config).await;
    // It leaves an idle instance, which the others find.
    get("127.42.94.4:8080", &request("/sqlite", 100)).await;
    let requests = (1..=8).map(async |trace_id| get("127.42.94.4:8080", &request("/sqlite", trace_id)).await);
    futures::future::join_all(requests).await;
    for trace_id in 1..=8 {
        let [server, queries @ ..] = spans::<4>(&collector, trace_id).await;
        assert_eq!(
            queries.each_ref().map(|span| span.name.as_str()),
            ["CREATE visits", "INSERT visits", "SELECT visits"]
        );
        assert!(queries.iter().all(|span| span.context.parent_id == Some(server.context.span_id)));
        let expected = "Client INSERT visits db.system.name=sqlite db.namespace=default \
             db.query.text=INSERT INTO visits VALUES (?) db.query.summary=INSERT visits service.name=pod";
        assert!(describe(&queries[1]).starts_with(expected), "{queries:?}");
    }
}

#[tokio::test]
async fn a_server_with_its_own_sockets_names_its_requests() {
    let (node, collector) = traced_node();
    let image = node.image(Flavor::CommandP2, include_str!("text/traced_server.wat"));
    let (_, exit) = node.pod("127.42.94.5").await.run(container(&image)).await;
    assert_eq!(exit.code, 0, "{exit:?}");
    let [server, query] = spans(&collector, 7).await;
    assert_eq!(collector.records().len(), 2, "the second query belongs to no request");
    let expected =
        "Server GET http.request.method=GET url.scheme=http url.path=/cart http.response.status_code=201 ";
    assert!(describe(&server).starts_with(expected), "{server:?}");
    assert_eq!((query.kind, query.context.parent_id), (Kind::Client, Some(server.context.span_id)));
    assert!(query.has_failed && !describe(&query).contains("secret"), "{query:?}");
}
