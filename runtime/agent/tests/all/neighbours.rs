//! The nodes of a site among themselves.

use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, PostParams};
use sampan_api::sites::LABEL;
use sampan_network::Overlay;
use sampan_network::lan::Presence;
use sampan_network::overlay::{MACHINE, Machine};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::cluster::*;
use crate::pods::{connect, echo, open, serve, talk};

async fn register(server: &TestServer, name: &str, site: &str, number: u8, machine: Option<Machine>) {
    let range = format!("10.42.{number}.0/24");
    let node: Node = from(json!({
        "metadata": {"name": name, "labels": {LABEL: site}, "annotations": {MACHINE: json!(machine).to_string()}},
        "spec": {"podCIDR": range, "podCIDRs": [range]},
        "status": {"addresses": [{"type": "InternalIP", "address": "127.0.0.1"}]},
    }));
    Api::all(server.admin()).create(&PostParams::default(), &node).await.unwrap();
}

/// A node whose Node object has a port that it no longer has.
async fn start(
    authority: &Authority,
    server: &TestServer,
    (name, site, number): (&str, &str, u8),
    former_port: u16,
) -> (TestLink, DropGuard) {
    let link = TestLink::start(authority, name, vec![server.address()]);
    let router = link.router.clone();
    router.set_endpoint(link.endpoint.clone());
    register(server, name, site, number, Some(Machine { port: former_port, ..router.machine().unwrap() }))
        .await;
    let own_range = format!("10.42.{number}.0/24").parse().unwrap();
    let overlay = Overlay::new(name, "10.42.0.0/16".parse().unwrap(), own_range);
    let (links, stop) = (router.carry_packets(overlay.clone()), CancellationToken::new());
    tokio::spawn(overlay.clone().run(server.admin(), links, false, stop.clone()));
    tokio::spawn(router.clone().accept());
    tokio::spawn(
        stop.clone().run_until_cancelled_owned(async move { router.follow_neighbours(&overlay).await }),
    );
    (link, stop.drop_guard())
}

async fn until<T>(receiver: &mut watch::Receiver<T>, holds: impl Fn(&T) -> bool) {
    tokio::time::timeout(TEST_TIMEOUT, receiver.wait_for(holds)).await.expect("it happens").unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs broadcasts on the loopback interface")]
async fn nodes_of_a_site_find_each_other_at_new_ports_and_exchange_notes_without_a_server() {
    let authority = Authority::new();
    let [mut one] = servers(&authority, ["one"]).await;
    one.vanish().await;
    let former = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let port = former.local_addr().unwrap().port();
    let (a, _a) = start(&authority, &one, ("a", "shop", 1), port).await;
    a.router.post_note("greeting", "early".into());
    let (stranger, _stranger) = start(&authority, &one, ("stranger", "depot", 3), port).await;
    stranger.router.post_note("greeting", "foreign".into());
    register(
        &one,
        "old",
        "shop",
        4,
        Some(Machine { server: false, port, key: "0".repeat(64), notes: false }),
    )
    .await;
    let (b, _b) = start(&authority, &one, ("b", "shop", 2), port).await;

    let mut notes = b.router.notes("greeting");
    until(&mut notes, |notes| notes.get("a").is_some_and(|note| note == "early")).await;
    a.router.post_note("greeting", "late".into());
    until(&mut notes, |notes| notes["a"] == "late").await;
    assert_eq!(notes.borrow().len(), 1);
    assert!(stranger.router.notes("greeting").borrow().is_empty());

    let pod = serve(echo).await;
    open(&a.router, pod);
    assert_eq!(talk(connect(&b.router, "a", pod).await.unwrap(), b"hello").await, b"hello");

    a.endpoint.close("the node stops").await;
    until(&mut notes, |notes| notes.is_empty()).await;
    let expected = [("a".to_owned(), Presence::Silent), ("old".to_owned(), Presence::Unknown)].into();
    until(&mut b.router.neighbours(), |presence| *presence == expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_starts_from_its_mirror_knows_its_neighbours() {
    let authority = Authority::new();
    let [mut one] = servers(&authority, ["one"]).await;
    set_servers(&[&one], Some(&one));
    register(&one, "n1", "shop", 1, None).await;
    register(&one, "n2", "shop", 2, None).await;
    let ranges = |client: kube::Client| async move {
        let request = http::Request::get("/api/v1/nodes?sampanView=overlay").body(Vec::new()).unwrap();
        let list: Value = client.request(request).await.unwrap();
        let nodes = list["items"].as_array().unwrap().iter();
        nodes.map(|node| node["spec"]["podCIDRs"][0].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let dir = tempfile::tempdir().unwrap();
    let first = agent(&authority, dir.path(), vec![one.address()]).await;
    until(&mut first.link(), |link| link.connected.is_some()).await;
    Api::<Node>::all(first.client()).get("n1").await.unwrap();
    ranges(first.client()).await;
    first.stop().await;
    one.vanish().await;
    let second = agent(&authority, dir.path(), Vec::new()).await;
    assert_eq!(ranges(second.client()).await, ["10.42.1.0/24", "10.42.2.0/24"]);
}
