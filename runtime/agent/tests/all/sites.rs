//! The servers' check of connections between the pods of different sites.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{Api, Patch, PatchParams, PostParams};
use sampan_agent::NodeRouter;
use sampan_api::sites::{LABEL, SHARED_LABEL};
use sampan_network::remote::RemotePods;
use sampan_transport::{Role, Target};
use sampan_tunnel::streams::{self, Kind, StreamRequest};
use serde_json::json;

use crate::cluster::*;
use crate::pods::{connect, echo, open, serve, talk};

async fn register(server: &TestServer, name: &str, site: Option<&str>) {
    let labels = site.map_or(json!({}), |site| json!({LABEL: site}));
    let node: Node = from(json!({"metadata": {"name": name, "labels": labels}}));
    Api::all(server.admin()).create(&PostParams::default(), &node).await.unwrap();
}

/// Returns when the server's watch cache has all earlier writes.
async fn settle(server: &TestServer) {
    Api::<Node>::all(server.admin()).list(&Default::default()).await.unwrap();
}

/// A connected node that has the pod.
async fn start(authority: &Authority, name: &str, server: &TestServer, pod: SocketAddr) -> TestLink {
    let link = TestLink::start(authority, name, vec![server.address()]);
    link.at(server).await;
    open(&link.router, pod);
    link
}

async fn reaches(from: &NodeRouter, node: &str, pod: SocketAddr) -> bool {
    match connect(from, node, pod).await {
        Ok(stream) => talk(stream, b"hello").await == b"hello",
        Err(error) if error.kind() == ErrorKind::PermissionDenied => false,
        Err(error) => panic!("{from:?} to {node}: {error}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_relay_keeps_streams_on_their_site() {
    let authority = Authority::new();
    let [one, two] = servers(&authority, ["one", "two"]).await;
    set_servers(&[&one, &two], None);
    for (name, site) in
        [("a1", Some("a")), ("a2", Some("a")), ("b1", Some("b")), ("hub", None), ("one", None)]
    {
        register(&one, name, site).await;
    }
    settle(&one).await;
    settle(&two).await;
    let pod = serve(echo).await;
    let (a1, _a2) = (start(&authority, "a1", &one, pod).await, start(&authority, "a2", &two, pod).await);
    let (_b1, hub) = (start(&authority, "b1", &two, pod).await, start(&authority, "hub", &one, pod).await);
    let unregistered = start(&authority, "new", &one, pod).await;
    let own = NodeRouter::new("one");
    open(&own, pod);
    one.tunnels.connect_local(Arc::new(own));
    for (from, to, is_allowed) in [
        (&a1, "a2", true),
        (&a1, "b1", false),
        (&a1, "hub", false),
        (&a1, "one", false),
        (&hub, "b1", true),
        (&hub, "one", true),
        (&unregistered, "a1", false),
        (&unregistered, "hub", false),
    ] {
        assert_eq!(reaches(&from.router, to, pod).await, is_allowed, "{:?} to {to}", from.router);
    }
    let target =
        Target { addresses: vec![one.address()], role: Role::Server, key: Some(one.key), allow_tcp: false };
    let line = a1.endpoint.connect(&target).await.unwrap();
    streams::ask(&line, &StreamRequest::Line).await.unwrap();
    // These nodes have no overlay, so a request that reaches one is not supported.
    for (to, kind) in [("b1", Kind::Forbidden), ("hub", Kind::Unsupported)] {
        let ask = StreamRequest::Packets { node: to.into(), from: "a1".into() };
        assert_eq!(streams::ask(&line, &ask).await.err().map(|error| error.kind), Some(kind), "{to}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn another_site_reaches_the_endpoints_of_a_service_while_it_is_shared() {
    let authority = Authority::new();
    let [one] = servers(&authority, ["one"]).await;
    set_servers(&[&one], None);
    for site in ["a", "b", "c"] {
        register(&one, site, Some(site)).await;
    }
    let [a, b, c] = ["a", "b", "c"].map(|name| TestLink::start(&authority, name, vec![one.address()]));
    for link in [&a, &b, &c] {
        link.at(&one).await;
    }
    // The API refuses loopback addresses in slices. No node has this pod, so the error shows who has refused.
    let shared: SocketAddr = "192.0.2.9:80".parse().unwrap();
    let services = Api::<Service>::default_namespaced(one.admin());
    let service = json!({"metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}]}});
    services.create(&PostParams::default(), &from(service)).await.unwrap();
    let slice: EndpointSlice = from(json!({
        "metadata": {"name": "web-1", "labels": {"kubernetes.io/service-name": "web"}}, "addressType": "IPv4",
        "ports": [{"port": 80}], "endpoints": [{"addresses": [shared.ip()], "nodeName": "b"}],
    }));
    Api::default_namespaced(one.admin()).create(&PostParams::default(), &slice).await.unwrap();
    let is_relayed = |error: Option<std::io::Error>| error.unwrap().to_string().contains("not a pod address");
    for value in ["false", "true", "false"] {
        let patch = Patch::Merge(json!({"metadata": {"labels": {SHARED_LABEL: value}}}));
        services.patch("web", &PatchParams::default(), &patch).await.unwrap();
        settle(&one).await;
        assert_eq!(is_relayed(connect(&a.router, "b", shared).await.err()), value == "true");
        assert!(!is_relayed(connect(&a.router, "c", shared).await.err()), "another node");
        assert!(!is_relayed(connect(&a.router, "b", SocketAddr::new(shared.ip(), 81)).await.err()));
        assert!(!is_relayed(a.router.datagrams("b", shared, None).await.err()), "another protocol");
    }
}
