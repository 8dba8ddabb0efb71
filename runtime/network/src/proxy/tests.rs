//! The proxy with real sockets on loopback addresses; the tests pass services and slices as data.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::remote::{BoxedDatagrams, BoxedStream};
use crate::service::{Neighbours, StatedSlices};

/// A container of this process at one address; it keeps the connections that it gets.
#[derive(Default)]
struct OneLocalPod {
    at: Mutex<Option<SocketAddr>>,
    taken: Mutex<Vec<std::net::TcpStream>>,
}

impl LocalPods for OneLocalPod {
    fn hand_over(
        &self,
        to: SocketAddr,
        connection: std::net::TcpStream,
        _: SocketAddr,
    ) -> Result<(), std::net::TcpStream> {
        if *self.at.lock() != Some(to) {
            return Err(connection);
        }
        self.taken.lock().push(connection);
        Ok(())
    }
}

/// Other nodes, whose pods send the node's name and end.
struct Elsewhere;

#[async_trait]
impl RemotePods for Elsewhere {
    async fn connect(&self, node: &str, _: SocketAddr) -> std::io::Result<BoxedStream> {
        if node == "down" {
            return Err(ErrorKind::HostUnreachable.into());
        }
        if node == "silent" {
            return std::future::pending().await;
        }
        let (near, mut far) = tokio::io::duplex(100);
        far.write_all(node.as_bytes()).await?;
        Ok(Box::new(near))
    }

    async fn api(&self) -> std::io::Result<BoxedStream> {
        self.connect("api", ([0, 0, 0, 0], 0).into()).await
    }

    async fn datagrams(&self, _: &str, to: SocketAddr, _: Option<IpAddr>) -> std::io::Result<BoxedDatagrams> {
        let socket = UdpSocket::bind("127.0.0.1:0").await?;
        socket.connect(to).await?;
        Ok(Box::new(Socket(socket)))
    }
}

struct Socket(UdpSocket);

#[async_trait]
impl crate::remote::Datagrams for Socket {
    async fn send(&self, datagram: &[u8]) -> std::io::Result<()> {
        self.0.send(datagram).await.map(drop)
    }

    async fn receive(&self, buffer: &mut [u8]) -> std::io::Result<usize> {
        self.0.recv(buffer).await
    }
}

struct Harness {
    proxy: Proxy,
    local_pods: Arc<OneLocalPod>,
    told: Arc<Mutex<Vec<String>>>,
    shutdown: CancellationToken,
}

impl Drop for Harness {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

async fn start() -> Harness {
    let harness = start_before_policies().await;
    harness.proxy.0.config.policies.set_known();
    harness
}

async fn start_before_policies() -> Harness {
    let local_pods = Arc::new(OneLocalPod::default());
    let told: Arc<Mutex<Vec<String>>> = Arc::default();
    let reported = told.clone();
    let own = BTreeSet::from(["127.0.0.1".parse::<IpAddr>().unwrap(), "127.0.0.2".parse().unwrap()]);
    let config = ProxyConfig {
        descriptors: sampan_resources::limits::descriptors(),
        memory: sampan_http::buffers::Pools::of(sampan_resources::Consumer::Traffic),
        node: "here".into(),
        slices: Slices::new("here"),
        pods: "127.42.0.0/16".parse().unwrap(),
        own_pods: "127.42.0.0/24".parse().unwrap(),
        services: ServiceRange::set_up("127.43.0.0/16".parse().unwrap(), &crate::SetUp::Routed),
        announced: watch::channel(BTreeSet::new()).1,
        policies: Policies::new(
            "here",
            "10.42.0.0/16".parse().unwrap(),
            "127.42.0.0/24".parse().unwrap(),
            watch::channel(own.clone()).1,
        ),
        addresses: watch::channel(own).1,
        local_pods: local_pods.clone(),
        remote: Some(Arc::new(Elsewhere)),
        routed: watch::channel([("routed".to_owned(), "127.42.7.0/24".parse().unwrap())].into()).1,
        report: Arc::new(move |port, reason, _| reported.lock().push(format!("{port} {reason}"))),
    };
    let proxy = Proxy::new(config).unwrap();
    let shutdown = CancellationToken::new();
    tokio::spawn(proxy.clone().run(shutdown.clone()));
    Harness { proxy, local_pods, told, shutdown }
}

impl Harness {
    fn service(&self, spec: Value) {
        self.named("web", spec);
    }

    fn named(&self, name: &str, spec: Value) {
        let object = json!({"metadata": {"name": name, "namespace": "default"}, "spec": spec});
        self.proxy.service_changed(&Change::Added(Arc::new(serde_json::from_value(object).unwrap())));
    }

    /// Sets the endpoints, each `address:port` or `address:port@node`; all must have the same port.
    fn endpoints(&self, protocol: &str, endpoints: &[&str]) {
        let mut port = 0;
        let endpoints: Vec<Value> = endpoints
            .iter()
            .map(|text| {
                let (address, node) = text.split_once('@').unwrap_or((text, "here"));
                let address: SocketAddr = address.parse().unwrap();
                port = address.port();
                json!({"addresses": [address.ip()], "nodeName": node})
            })
            .collect();
        let object = json!({
            "metadata": {"name": "web-1", "namespace": "default", "labels": {"kubernetes.io/service-name": "web"}},
            "addressType": "IPv4", "endpoints": endpoints, "ports": [{"port": port, "protocol": protocol}],
        });
        self.proxy.slice_changed(&Change::Added(Arc::new(serde_json::from_value(object).unwrap())));
    }
}

/// A pod that sends its address, then echoes until its client has ended.
async fn pod(address: &str) -> SocketAddr {
    let listener = TcpListener::bind(address).await.unwrap();
    let own = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            tokio::spawn(async move {
                client.write_all(format!("{own} ").as_bytes()).await.unwrap();
                let (mut reading, mut writing) = client.split();
                let _ = tokio::io::copy(&mut reading, &mut writing).await;
            });
        }
    });
    own
}

/// The response to `text`.
async fn ask(to: &str, text: &str) -> std::io::Result<String> {
    let mut client = TcpStream::connect(to).await?;
    client.write_all(text.as_bytes()).await?;
    client.shutdown().await?;
    let mut answer = String::new();
    client.read_to_string(&mut answer).await?;
    Ok(answer)
}

fn at(ip: &str, port: u16) -> Value {
    json!({"clusterIP": ip, "ports": [{"port": port}]})
}

#[tokio::test]
async fn endpoints_on_demand_are_fetched_once_for_the_first_client() {
    let harness = start().await;
    let served = pod("127.42.0.2:0").await;
    let list = json!({"metadata": {"resourceVersion": "5"}, "items": [{
        "metadata": {"name": "web-1", "namespace": "default", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "ports": [{"port": served.port()}],
        "endpoints": [{"addresses": [served.ip()], "nodeName": "here"}],
    }]});
    let lists: Arc<Mutex<Vec<String>>> = Arc::default();
    let seen = lists.clone();
    let api = tower::service_fn(move |request: http::Request<kube::client::Body>| {
        let uri = request.uri().to_string();
        let response = (!uri.contains("watch=true")).then(|| http::Response::new(list.to_string()));
        seen.lock().extend(response.is_some().then_some(uri));
        async move {
            let Some(response) = response else { return std::future::pending().await };
            Ok::<_, std::convert::Infallible>(response)
        }
    });
    let client = kube::Client::new(api, "default");
    harness.proxy.fetch_endpoints_on_demand(client);
    harness.named("unused", at("127.43.9.200", 4901));
    let ports = json!([{"port": 4903, "nodePort": 31903}]);
    harness.named("exposed", json!({"type": "NodePort", "clusterIP": "127.43.9.202", "ports": ports}));
    harness.service(at("127.43.9.201", 4902));
    for _ in 0..2 {
        assert_eq!(ask("127.43.9.201:4902", "x").await.unwrap(), format!("{served} x"));
    }
    let lists = lists.lock().clone();
    assert!(matches!(&lists[..], [only] if only.contains("%3Dweb&")), "{lists:?}");
    assert!(harness.told.lock().is_empty(), "no pod is asked for");
}

#[tokio::test]
async fn without_a_server_the_first_client_gets_the_endpoints_that_the_node_states() {
    let harness = start().await;
    let served = pod("127.42.0.2:0").await;
    let silent = tower::service_fn(|_: http::Request<kube::client::Body>| {
        std::future::pending::<Result<http::Response<String>, std::convert::Infallible>>()
    });
    harness.proxy.fetch_endpoints_on_demand(kube::Client::new(silent, "default"));
    harness.service(at("127.43.9.203", 4904));
    let slice = json!({"metadata": {}, "addressType": "IPv4", "ports": [{"port": served.port()}],
        "endpoints": [{"addresses": [served.ip()], "nodeName": "here"}]});
    let stated =
        StatedSlices { slices: vec![Arc::new(serde_json::from_value(slice).unwrap())], is_shared: false };
    let slices = &harness.proxy.0.config.slices;
    slices.set_stated(Neighbours::default(), vec![(ObjectKey::new("default", "web"), stated)]);
    let route = || harness.proxy.route([127, 42, 0, 9].into(), "127.43.9.203:4904".parse().unwrap());
    assert_eq!(
        route(),
        None,
        "a pod's first connection goes to the proxy, which asks for the other endpoints"
    );
    assert_eq!(ask("127.43.9.203:4904", "x").await.unwrap(), format!("{served} x"));
    assert_eq!(route(), Some(served));
}

#[tokio::test]
async fn connections_reach_every_endpoint_and_are_refused_where_there_is_none() {
    let harness = start().await;
    let first = pod("127.42.0.2:0").await;
    let second = pod(&format!("127.42.0.3:{}", first.port())).await;
    harness.service(at("127.43.1.1", 4001));
    assert_eq!(ask("127.43.1.1:4001", "x").await.unwrap_err().kind(), ErrorKind::ConnectionRefused);
    harness.endpoints("TCP", &[&first.to_string(), &second.to_string()]);
    // The socket is open as soon as the call returns.
    let mut answers = BTreeSet::new();
    for _ in 0..2 {
        answers.insert(ask("127.43.1.1:4001", "hello").await.unwrap());
    }
    assert_eq!(answers, BTreeSet::from([format!("{first} hello"), format!("{second} hello")]));
    harness.endpoints("TCP", &[]);
    assert_eq!(ask("127.43.1.1:4001", "x").await.unwrap_err().kind(), ErrorKind::ConnectionRefused);
}

#[tokio::test]
async fn clients_wait_where_the_first_request_brings_the_first_pod() {
    let harness = start().await;
    let object = json!({
        "metadata": {"name": "web", "namespace": "default", "annotations": {"sampan.dev/scales-from-zero": "web"}},
        "spec": at("127.43.1.20", 4020),
    });
    harness.proxy.service_changed(&Change::Added(Arc::new(serde_json::from_value(object).unwrap())));
    let waiting = tokio::spawn(ask("127.43.1.20:4020", "hello"));
    while *harness.told.lock() != ["default/web RequestWaits"] {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert!(!waiting.is_finished());
    let pod = pod("127.42.0.2:0").await;
    harness.endpoints("TCP", &[&pod.to_string()]);
    assert_eq!(waiting.await.unwrap().unwrap(), format!("{pod} hello"));
}

#[tokio::test]
async fn an_endpoint_that_does_not_answer_costs_nobody_a_connection() {
    let harness = start().await;
    let alive = pod("127.42.0.2:0").await;
    let port = alive.port();
    harness.service(at("127.43.1.2", 4002));
    let dead = [format!("127.42.0.9:{port}"), format!("127.42.0.8:{port}@down")];
    harness.endpoints("TCP", &[&dead[0], &alive.to_string(), &dead[1]]);
    for _ in 0..6 {
        assert_eq!(ask("127.43.1.2:4002", "x").await.unwrap(), format!("{alive} x"));
    }
    harness.endpoints("TCP", &[&dead[0]]);
    let error = ask("127.43.1.2:4002", "x").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset, "an orderly end would look like an empty response");
}

#[tokio::test]
async fn pods_of_other_nodes_are_reached_over_the_machines_own_connections() {
    let harness = start().await;
    harness.service(at("127.43.1.3", 4003));
    harness.endpoints("TCP", &["127.42.7.1:80@far"]);
    assert_eq!(ask("127.43.1.3:4003", "").await.unwrap(), "far");
}

#[tokio::test]
async fn a_node_that_is_cut_off_is_avoided_before_its_endpoints_are_removed() {
    let harness = start().await;
    harness.service(at("127.43.1.37", 4037));
    harness.endpoints("TCP", &["127.42.7.1:80@far", "127.42.8.1:80@silent"]);
    for _ in 0..4 {
        assert_eq!(ask("127.43.1.37:4037", "").await.unwrap(), "far");
    }
    let port = harness.proxy.backend(&ObjectKey::new("default", "web"), &PortRef::Number(4037)).unwrap();
    let silent = port.at("127.42.8.1:80".parse().unwrap()).unwrap();
    // Whatever time has passed, at most one of two connections waits for that node.
    let connect = || harness.proxy.connect(&port, silent).now_or_never();
    let error = connect().or_else(connect).unwrap().err().unwrap();
    assert_eq!(error.kind(), ErrorKind::HostUnreachable);
}

#[tokio::test]
async fn the_first_request_of_an_ingress_gives_up_early_on_a_node_that_is_cut_off() {
    let harness = start().await;
    harness.service(at("127.43.1.238", 4238));
    harness.endpoints("TCP", &["127.42.7.1:80@far", "127.42.8.1:80@silent"]);
    let port = harness.proxy.backend(&ObjectKey::new("default", "web"), &PortRef::Number(4238)).unwrap();
    let silent = port.at("127.42.8.1:80".parse().unwrap()).unwrap();
    // After the whole time limit, the error would be `TimedOut`.
    let error = harness.proxy.connect(&port, silent).await.err().unwrap();
    assert_eq!(error.kind(), ErrorKind::HostUnreachable);
}

#[tokio::test]
async fn the_api_is_reached_by_the_way_that_the_node_has() {
    let harness = start().await;
    harness.named("kubernetes", at("127.43.1.9", 4009));
    let slice = json!({
        "metadata": {"name": "kubernetes", "namespace": "default", "labels": {"kubernetes.io/service-name": "kubernetes"}},
        "addressType": "IPv4", "endpoints": [{"addresses": ["192.0.2.1"]}], "ports": [{"port": 6443}],
    });
    harness.proxy.slice_changed(&Change::Added(Arc::new(serde_json::from_value(slice).unwrap())));
    assert_eq!(ask("127.43.1.9:4009", "").await.unwrap(), "api");
}

#[tokio::test]
async fn a_connection_outlasts_changes_of_the_endpoints() {
    let harness = start().await;
    let first = pod("127.42.0.2:0").await;
    let second = pod(&format!("127.42.0.3:{}", first.port())).await;
    harness.service(at("127.43.1.4", 4004));
    harness.endpoints("TCP", &[&first.to_string()]);
    let mut client = TcpStream::connect("127.43.1.4:4004").await.unwrap();
    let mut heard = vec![0; first.to_string().len() + 1];
    client.read_exact(&mut heard).await.unwrap();
    let second = second.to_string();
    for endpoints in [&[second.as_str()][..], &[]] {
        harness.endpoints("TCP", endpoints);
        client.write_all(b"x").await.unwrap();
        assert_eq!(client.read(&mut heard).await.unwrap(), 1);
    }
}

#[tokio::test]
async fn a_handler_of_this_process_gets_the_clients_own_connection() {
    let harness = start().await;
    harness.service(at("127.43.1.5", 4005));
    *harness.local_pods.at.lock() = Some("127.42.0.5:80".parse().unwrap());
    harness.endpoints("TCP", &["127.42.0.5:80"]);
    let client = TcpStream::connect("127.43.1.5:4005").await.unwrap();
    while harness.local_pods.taken.lock().is_empty() {
        tokio::task::yield_now().await;
    }
    let taken = harness.local_pods.taken.lock().pop().unwrap();
    assert_eq!(taken.peer_addr().unwrap(), client.local_addr().unwrap());
    // Pods choose the endpoint themselves if it is on their node.
    let route = |to: &str| harness.proxy.route("127.42.0.7".parse().unwrap(), to.parse().unwrap());
    assert_eq!(route("127.43.1.5:4005"), Some("127.42.0.5:80".parse().unwrap()));
    assert_eq!(route("127.43.1.5:4006"), None);
    harness.endpoints("TCP", &["127.42.7.5:80@far"]);
    assert_eq!(route("127.43.1.5:4005"), None);
}

#[tokio::test]
async fn a_port_in_use_is_reported_and_opened_when_it_is_free() {
    let harness = start().await;
    let pod = pod("127.42.0.2:0").await;
    let other = TcpListener::bind("127.43.1.6:4006").await.unwrap();
    harness.service(json!({"clusterIP": "127.43.1.6", "ports": [{"port": 4006, "name": ""}]}));
    harness.endpoints("TCP", &[&pod.to_string()]);
    assert_eq!(*harness.told.lock(), ["default/web PortUnavailable"]);
    drop(other);
    for _ in 0..100 {
        if harness.told.lock().len() > 1 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(*harness.told.lock(), ["default/web PortUnavailable", "default/web PortOpened"]);
    assert_eq!(ask("127.43.1.6:4006", "x").await.unwrap(), format!("{pod} x"));
}

#[tokio::test]
async fn a_node_port_answers_on_each_address_of_the_node() {
    let harness = start().await;
    let pod = pod("127.42.0.2:0").await;
    harness.service(
        json!({"clusterIP": "127.43.1.7", "type": "NodePort", "ports": [{"port": 4007, "nodePort": 30_407}]}),
    );
    harness.endpoints("TCP", &[&pod.to_string()]);
    for address in ["127.0.0.1:30407", "127.0.0.2:30407", "127.43.1.7:4007"] {
        assert_eq!(ask(address, "x").await.unwrap(), format!("{pod} x"), "{address}");
    }
    assert!(ask("127.0.0.3:30407", "x").await.is_err());
}

#[tokio::test]
async fn datagrams_reach_an_endpoint_and_responses_have_the_services_address() {
    let harness = start().await;
    harness.service(json!({"clusterIP": "127.43.1.8", "ports": [{"port": 4008, "protocol": "UDP"}]}));
    let pod = UdpSocket::bind("127.42.0.2:0").await.unwrap();
    let other = UdpSocket::bind(("127.42.0.3", pod.local_addr().unwrap().port())).await.unwrap();
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    client.connect("127.43.1.8:4008").await.unwrap();
    let port = pod.local_addr().unwrap().port();
    // The first is on this node, the second seems to be on another one, and a removed endpoint gets no datagrams.
    for (server, endpoint) in
        [(&pod, format!("127.42.0.2:{port}")), (&other, format!("127.42.0.3:{port}@far"))]
    {
        harness.endpoints("UDP", &[&endpoint]);
        for question in ["one", "two"] {
            client.send(question.as_bytes()).await.unwrap();
            let mut buffer = [0; 100];
            let (length, from) = server.recv_from(&mut buffer).await.unwrap();
            assert_eq!(&buffer[..length], question.as_bytes());
            server.send_to(b"answer", from).await.unwrap();
            let length = client.recv(&mut buffer).await.unwrap();
            assert_eq!(&buffer[..length], b"answer");
        }
    }
}

#[tokio::test]
async fn clients_wait_until_the_policies_have_been_read() {
    let harness = start_before_policies().await;
    let pod = pod("127.42.0.2:0").await;
    harness.service(at("127.43.1.77", 4077));
    harness.endpoints("TCP", &[&pod.to_string()]);
    let mut asked = std::pin::pin!(ask("127.43.1.77:4077", "x"));
    assert!(tokio::time::timeout(std::time::Duration::from_millis(200), &mut asked).await.is_err());
    harness.proxy.0.config.policies.set_known();
    assert_eq!(asked.await.unwrap(), format!("{pod} x"));
}

#[tokio::test]
async fn pods_connect_to_other_nodes_endpoints_themselves_where_packets_arrive() {
    let by = start().await;
    by.service(json!({"clusterIP": "127.43.7.77", "ports": [{"port": 18_080}]}));
    for (endpoint, is_direct) in
        [("127.42.7.2:80@routed", true), ("127.42.7.2:80@other", false), ("127.0.0.9:80@routed", false)]
    {
        by.endpoints("TCP", &[endpoint]);
        let routed = by.proxy.route([127, 42, 0, 2].into(), ([127, 43, 7, 77], 18_080).into());
        assert_eq!(routed.is_some(), is_direct, "{endpoint}");
    }
}

#[tokio::test]
async fn policies_hold_for_a_pod_that_enters_by_a_port_of_its_own_node() {
    let by = start().await;
    let service = json!({"metadata": {"namespace": "ns", "name": "web"}, "spec": {
        "type": "LoadBalancer", "clusterIP": "127.43.7.7", "ports": [{"port": 977, "nodePort": 30_977}]}});
    by.proxy.service_changed(&Change::Added(Arc::new(serde_json::from_value(service).unwrap())));
    let slice = json!({
        "metadata": {"namespace": "ns", "name": "web", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "ports": [{"port": 80}], "endpoints": [{"addresses": ["127.42.0.3"], "nodeName": "here"}],
    });
    by.proxy.slice_changed(&Change::Added(Arc::new(serde_json::from_value(slice).unwrap())));
    let pod = |name: &str, address: &str| {
        json!({"metadata": {"namespace": "ns", "name": name, "labels": {"pod": name}},
            "spec": {"nodeName": "here"}, "status": {"phase": "Running", "podIP": address}})
    };
    let pods = json!([pod("denied", "127.42.0.1"), pod("free", "127.42.0.2"), pod("web", "127.42.0.3")]);
    let spec = json!({"podSelector": {"matchLabels": {"pod": "denied"}}, "policyTypes": ["Egress"]});
    by.proxy.0.config.policies.set(json!({"metadata": {"namespace": "ns", "name": "p"}, "spec": spec}), pods);
    for (port, is_front) in [(30_977, true), (977, true), (10_977, true), (22, false)] {
        let may_enter = |pod| {
            by.proxy.may_enter(&ObjectKey::new("ns", pod), ([127, 0, 0, 2], port).into(), Protocol::Tcp)
        };
        assert_eq!((may_enter("denied"), may_enter("free")), (!is_front, true), "{port}");
    }
}
