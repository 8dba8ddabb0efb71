//! Requests over real sockets on loopback: client, ingress, backend.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::AtomicUsize;

use bytes::Bytes;
use http::header::{HOST, UPGRADE};
use http::{Request, Response, StatusCode, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use parking_lot::Mutex;
use sampan_client::Change;
use sampan_http::buffers::Pools;
use sampan_resources::{Budget, Consumer, Memory};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use sampan_network::dns::{Custom, Machine, Objects, Zone};
use sampan_network::service::{CachedService, CachedSlice};
use sampan_network::{LocalPods, Policies, ProxyConfig, ServiceRange};

/// The address of a handler in this process, which echoes bodies. No socket listens there.
const HANDLER: &str = "127.42.0.9:1";

struct OneHandler;

impl LocalPods for OneHandler {
    fn hand_over(
        &self,
        _: SocketAddr,
        connection: std::net::TcpStream,
        _: SocketAddr,
    ) -> Result<(), std::net::TcpStream> {
        Err(connection)
    }

    fn handler(&self, to: SocketAddr) -> Option<sampan_network::LocalHandler> {
        (to.to_string() == HANDLER)
            .then_some(Box::new(|request| Box::pin(async { Ok(Response::new(request.into_body())) })))
    }
}

struct NoObjects;

impl Objects for NoObjects {
    fn service(&self, _: &str, _: &str) -> Option<Arc<CachedService>> {
        None
    }

    fn services(&self, _: &dyn Fn(&CachedService) -> bool) -> Vec<Arc<CachedService>> {
        Vec::new()
    }

    fn slices(&self, _: &dyn Fn(&CachedSlice) -> bool) -> Vec<Arc<CachedSlice>> {
        Vec::new()
    }

    fn complete(&self) -> bool {
        true
    }
}

/// A resolver that has these hosts and sends no queries to other resolvers.
fn resolver(hosts: &str) -> Arc<Resolver> {
    let nowhere = std::path::Path::new("/nonexistent");
    let zone = Zone::new("cluster.local", None, Vec::new(), 1).unwrap();
    let resolver = Resolver::new(zone, None, Arc::new(NoObjects), Arc::new(Machine::new(nowhere, nowhere)));
    resolver
        .customise(Custom::parse(&[("names.override".to_owned(), format!("hosts {{\n{hosts}\n}}"))].into()));
    Arc::new(resolver)
}

/// A body of one piece.
struct Text(Option<Bytes>);

impl http_body::Body for Text {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: std::pin::Pin<&mut Self>,
        _: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Result<http_body::Frame<Bytes>, Infallible>>> {
        std::task::Poll::Ready(self.0.take().map(|text| Ok(http_body::Frame::data(text))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }
}

async fn read(mut body: Incoming) -> String {
    let mut all = Vec::new();
    while let Some(frame) = std::future::poll_fn(|cx| std::pin::Pin::new(&mut body).poll_frame(cx)).await {
        all.extend(frame.unwrap().into_data().unwrap_or_default());
    }
    String::from_utf8(all).unwrap()
}

/// A backend that returns a description of the request, and echoes after an upgrade.
async fn backend() -> (SocketAddr, Arc<AtomicUsize>) {
    backend_at("127.0.0.1:0").await
}

async fn backend_at(address: &str) -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind(address).await.unwrap();
    let (address, connections) = (listener.local_addr().unwrap(), Arc::new(AtomicUsize::new(0)));
    let counted = Arc::clone(&connections);
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            counted.fetch_add(1, Relaxed);
            tokio::spawn(async move {
                let service = service_fn(|request| async { Ok::<_, Infallible>(say(request).await) });
                let builder = auto::Builder::new(TokioExecutor::new());
                drop(builder.serve_connection_with_upgrades(TokioIo::new(stream), service).await);
            });
        }
    });
    (address, connections)
}

async fn say(mut request: Request<Incoming>) -> Response<Text> {
    let header =
        |name: &str| request.headers().get(name).map_or("", |value| value.to_str().unwrap()).to_owned();
    let mut said = format!(
        "{:?} {} {} host={} for={} proto={}",
        request.version(),
        request.method(),
        request.uri().path_and_query().unwrap(),
        request.uri().authority().map_or_else(|| header("host"), ToString::to_string),
        header("x-forwarded-for"),
        header("x-forwarded-proto"),
    );
    if request.headers().contains_key("traceparent") {
        said = format!("{said} traceparent={}", header("traceparent"));
    }
    if request.headers().contains_key(UPGRADE) {
        let upgraded = hyper::upgrade::on(&mut request);
        tokio::spawn(async move {
            let (mut reading, mut writing) = tokio::io::split(TokioIo::new(upgraded.await.unwrap()));
            drop(tokio::io::copy(&mut reading, &mut writing).await);
        });
        let response =
            Response::builder().status(101).header(UPGRADE, "echo").header("connection", "upgrade");
        return response.body(Text(None)).unwrap();
    }
    let body = read(request.into_body()).await;
    if !body.is_empty() {
        said = format!("{said} body={}", body.len());
    }
    Response::new(Text(Some(said.into())))
}

pub(super) struct Harness {
    pub(super) http: SocketAddr,
    pub(super) https: SocketAddr,
    proxy: Proxy,
    /// That of a machine with 64 MiB and nothing to lend.
    pub(super) budget: Budget,
    pub(super) inner: Arc<Inner>,
}

/// An ingress that serves these, with a service `web` at these endpoints.
pub(super) async fn start(ingresses: &[Value], endpoints: &[SocketAddr]) -> Harness {
    start_with_tracer(ingresses, endpoints, None).await
}

async fn start_with_tracer(ingresses: &[Value], endpoints: &[SocketAddr], tracer: Option<Tracer>) -> Harness {
    let own = BTreeSet::from(["127.0.0.1".parse::<IpAddr>().unwrap()]);
    let budget = Budget::new(8 << 20, Memory::default);
    let config = ProxyConfig {
        descriptors: sampan_resources::limits::descriptors(),
        memory: Pools::new(budget.clone(), Consumer::Traffic),
        node: "here".into(),
        slices: sampan_network::service::Slices::new("here"),
        pods: "127.42.0.0/16".parse().unwrap(),
        own_pods: "127.42.0.0/24".parse().unwrap(),
        services: ServiceRange::set_up("127.43.0.0/16".parse().unwrap(), &sampan_network::SetUp::Routed),
        announced: watch::channel(BTreeSet::new()).1,
        policies: Policies::new(
            "here",
            "10.42.0.0/16".parse().unwrap(),
            "127.42.0.0/24".parse().unwrap(),
            watch::channel(own.clone()).1,
        ),
        addresses: watch::channel(own).1,
        local_pods: Arc::new(OneHandler),
        remote: None,
        routed: watch::channel(Default::default()).1,
        report: Arc::new(|_, _, _| {}),
    };
    let proxy = Proxy::new(config).unwrap();
    put(&proxy, endpoints);
    let ingresses: Vec<Arc<Ingress>> = ingresses
        .iter()
        .map(|spec| {
            let annotations = spec.get("annotations").cloned().unwrap_or_default();
            let object = json!({"metadata": {"namespace": "ns", "name": "i", "annotations": annotations}, "spec": spec});
            Arc::new(serde_json::from_value(object).unwrap())
        })
        .collect();
    let certificates = Arc::new(Certificates::default());
    let directory = tempfile::tempdir().unwrap();
    let default = DefaultCertificate { file: directory.path().join("default.pem"), names: Vec::new() };
    *certificates.fallback.write() = default.get(None, &BTreeSet::new()).map(Arc::new);
    *certificates.routes.write() = Arc::new(Routes::new(&ingresses, &[]));
    let tls = certificates::server_config(Arc::clone(&certificates)).unwrap();
    let (http, https) = (listener().await, listener().await);
    let inner = Arc::new(Inner {
        ports: Ports { http: http.1.port(), https: https.1.port() },
        certificates,
        tls: TlsAcceptor::from(Arc::new(tls)),
        clients: Clients::new(Connections::new(proxy.new_share()), proxy.new_allowance()),
        dialer: Dialer::new(proxy.clone()),
        names: resolver("127.43.9.9 outside.example\n 127.0.0.1 near.example"),
        counts: Counts::default(),
        tracer,
        limiter: Limiter::default(),
        proxy_protocol: Vec::new(),
        report: Arc::new(|_, _, _| {}),
        tls_port: AtomicU16::new(https.1.port()),
        stopping: CancellationToken::new(),
        stopped: CancellationToken::new(),
        connections: TaskTracker::new(),
    });
    for (listener, kind) in [(http.0, Kind::Plain), (https.0, Kind::Tls)] {
        let inner = Arc::clone(&inner);
        tokio::spawn(async move {
            while let Ok((stream, client)) = listener.accept().await {
                let admitted = listen::admit(&inner, kind).await;
                tokio::spawn(Arc::clone(&inner).serve(stream, client, kind, admitted));
            }
        });
    }
    Harness { http: http.1, https: https.1, proxy, budget, inner }
}

pub(super) async fn listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

fn put(proxy: &Proxy, endpoints: &[SocketAddr]) {
    let service = json!({"metadata": {"namespace": "ns", "name": "web"},
        "spec": {"clusterIP": "None", "ports": [{"name": "http", "port": 80}]}});
    proxy.service_changed(&Change::Added(Arc::new(serde_json::from_value(service).unwrap())));
    for (i, endpoint) in endpoints.iter().enumerate() {
        proxy.slice_changed(&Change::Added(slice(&format!("web-{i}"), *endpoint, "here")));
    }
}

/// A slice of the service `web` with one endpoint.
fn slice(name: &str, endpoint: SocketAddr, node: &str) -> Arc<sampan_network::service::CachedSlice> {
    let slice = json!({
        "metadata": {"namespace": "ns", "name": name, "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "ports": [{"name": "http", "port": endpoint.port()}],
        "endpoints": [{"addresses": [endpoint.ip()], "nodeName": node}],
    });
    Arc::new(serde_json::from_value(slice).unwrap())
}

/// An ingress for all paths of one host.
pub(super) fn to_web(host: &str, annotations: &Value) -> Value {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    json!({"annotations": annotations, "rules": [{"host": host, "http": {"paths": [
        {"path": "/", "pathType": "Prefix", "backend": backend},
        {"path": "/gone", "pathType": "Prefix", "backend": {"service": {"name": "gone", "port": {"number": 80}}}},
    ]}}]})
}

async fn ask(to: SocketAddr, host: &str, path: &str, body: &'static str) -> (StatusCode, String) {
    let stream = TokioIo::new(TcpStream::connect(to).await.unwrap());
    let (mut sender, connection) = http1::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let method = if body.is_empty() { "GET" } else { "POST" };
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(HOST, host)
        .body(Text((!body.is_empty()).then(|| body.into())));
    let response = sender.send_request(request.unwrap()).await.unwrap();
    (response.status(), read(response.into_body()).await)
}

#[tokio::test]
async fn a_request_has_a_span_which_its_backend_is_told() {
    let collector = sampan_trace::testing::Collector::default();
    let (endpoint, _) = backend().await;
    let by = start_with_tracer(&[to_web("a.b", &json!({}))], &[endpoint], Some(collector.tracer())).await;
    let (_, said) = ask(by.http, "a.b", "/cart?key=secret", "").await;
    ask(by.http, "a.b", "/gone", "").await;
    let [served, failed] = collector.records().try_into().unwrap();
    let named =
        format!(" traceparent=00-{:032x}-{:016x}-01", served.context.trace_id, served.context.span_id);
    assert!(said.ends_with(&named), "{said}");
    assert_eq!(
        sampan_trace::testing::describe(&served),
        "Server GET http.request.method=GET url.scheme=http url.path=/cart server.address=a.b \
         http.response.status_code=200"
    );
    assert!(failed.has_failed && failed.context.trace_id != served.context.trace_id);
}

#[tokio::test]
async fn requests_stay_on_the_node_as_the_service_says() {
    for (field, value, without_own_pod) in
        [("trafficDistribution", "PreferSameNode", 200), ("internalTrafficPolicy", "Local", 503)]
    {
        let ((near, _), (far, far_connections)) = (backend().await, backend().await);
        let by = start(&[to_web("a.b", &json!({}))], &[]).await;
        let service = json!({"metadata": {"namespace": "ns", "name": "web"},
            "spec": {"clusterIP": "None", "ports": [{"name": "http", "port": 80}], field: value}});
        by.proxy.service_changed(&Change::Added(Arc::new(serde_json::from_value(service).unwrap())));
        by.proxy.slice_changed(&Change::Added(slice("web-far", far, "there")));
        by.proxy.slice_changed(&Change::Added(slice("web-near", near, "here")));
        for _ in 0..4 {
            assert_eq!(ask(by.http, "a.b", "/", "").await.0, 200, "{field}");
        }
        assert_eq!(far_connections.load(Relaxed), 0, "{field}");
        by.proxy.slice_changed(&Change::Deleted(slice("web-near", near, "here")));
        assert_eq!(ask(by.http, "a.b", "/", "").await.0, without_own_pod, "{field}");
    }
}

#[tokio::test]
async fn a_request_reaches_its_backend_with_the_clients_address() {
    let (address, connections) = backend().await;
    let by = start(&[to_web("a.b", &json!({}))], &[address]).await;
    for _ in 0..3 {
        let (status, said) = ask(by.http, "a.b:80", "/x?y=z", "").await;
        assert_eq!(
            (status.as_u16(), said.as_str()),
            (200, "HTTP/1.1 GET /x?y=z host=a.b:80 for=127.0.0.1 proto=http")
        );
    }
    assert_eq!(connections.load(Relaxed), 1, "a connection is used again");
    assert_eq!(
        ask(by.http, "a.b", "/", "question").await.1,
        "HTTP/1.1 POST / host=a.b for=127.0.0.1 proto=http body=8"
    );
}

#[tokio::test]
async fn a_service_that_is_another_name_leads_to_that_host_but_not_to_this_machine() {
    let (address, _) = backend_at("127.43.9.9:0").await;
    let path = |path: &str, service: &str| {
        json!({"path": path, "pathType": "Prefix",
        "backend": {"service": {"name": service, "port": {"number": address.port()}}}})
    };
    let paths = json!([path("/out", "outside"), path("/near", "near")]);
    let by = start(&[json!({"rules": [{"host": "a.b", "http": {"paths": paths}}]})], &[]).await;
    for name in ["outside", "near"] {
        let service = json!({"metadata": {"namespace": "ns", "name": name},
            "spec": {"type": "ExternalName", "externalName": format!("{name}.example")}});
        by.proxy.service_changed(&Change::Added(Arc::new(serde_json::from_value(service).unwrap())));
    }
    let (status, said) = ask(by.http, "a.b", "/out", "").await;
    assert_eq!(
        (status.as_u16(), said.as_str()),
        (200, "HTTP/1.1 GET /out host=a.b for=127.0.0.1 proto=http")
    );
    assert_eq!(ask(by.http, "a.b", "/near", "").await.0.as_u16(), 503);
}

#[tokio::test]
async fn rules_of_gateways_are_served() {
    let (address, _) = backend().await;
    let by = start(&[], &[address]).await;
    let table = json!({"certificates": [], "rules": [
        {"namespace": "ns", "route": "r", "tls": false, "host": "a.b", "path": {"Prefix": "/old"},
         "redirect": {"scheme": "https", "status": 301}},
        {"namespace": "ns", "route": "r", "tls": false, "host": "a.b", "path": {"Prefix": "/v1"},
         "changes": {"path": {"Prefix": "/"}, "host": "inside"},
         "backends": [{"namespace": "ns", "service": "web", "port": 80, "weight": 1}]},
    ]});
    let routes = Routes::default().with_gateways(serde_json::from_value(table).unwrap());
    *by.inner.certificates.routes.write() = Arc::new(routes);
    let (status, said) = ask(by.http, "a.b", "/v1/x?y=z", "").await;
    assert_eq!(
        (status.as_u16(), said.as_str()),
        (200, "HTTP/1.1 GET /x?y=z host=inside for=127.0.0.1 proto=http")
    );
    assert_eq!(ask(by.http, "a.b", "/old", "").await.0.as_u16(), 301);
    assert_eq!(ask(by.http, "a.b", "/other", "").await.0.as_u16(), 404);
}

#[tokio::test]
async fn what_cannot_be_answered_has_the_status_that_says_why() {
    let closed = listener().await.1;
    let by = start(&[to_web("a.b", &json!({}))], &[closed]).await;
    for (host, path, status) in [("a.b", "/", 502), ("a.b", "/gone", 503), ("c.d", "/", 404)] {
        assert_eq!(ask(by.http, host, path, "").await.0.as_u16(), status, "{host}{path}");
    }
    let counted = by.inner.counts.list();
    assert_eq!(counted, [(String::new(), 404, 1), ("ns/i".to_owned(), 502, 1), ("ns/i".to_owned(), 503, 1)]);
}

#[tokio::test]
async fn an_endpoint_that_does_not_answer_is_left_for_another() {
    let (address, _) = backend().await;
    let by = start(&[to_web("a.b", &json!({}))], &[listener().await.1, address]).await;
    for _ in 0..4 {
        assert_eq!(ask(by.http, "a.b", "/", "").await.0.as_u16(), 200);
    }
}

#[tokio::test]
async fn annotations_change_how_a_request_is_handled() {
    let (address, _) = backend().await;
    for (name, value, path, status, said) in [
        ("rewrite-target", "/new", "/old?a=b", 200, "POST /new?a=b"),
        ("upstream-vhost", "inner", "/", 200, "host=inner"),
        ("proxy-body-size", "4", "/", 413, "413"),
        ("auth-url", "http://x", "/", 503, "503"),
        ("whitelist-source-range", "192.0.2.0/24", "/", 403, "403"),
        ("permanent-redirect", "https://c.d", "/", 301, ""),
        ("backend-protocol", "GRPC", "/", 200, "HTTP/2.0 POST /"),
    ] {
        let annotations = json!({format!("nginx.ingress.kubernetes.io/{name}"): value});
        let by = start(&[to_web("a.b", &annotations)], &[address]).await;
        let (got, text) = ask(by.http, "a.b", path, "12345").await;
        assert_eq!(got.as_u16(), status, "{name}: {text}");
        assert!(text.contains(said), "{name}: {text}");
    }
}

#[tokio::test]
async fn an_unusual_body_is_forwarded_too() {
    let (address, _) = backend().await;
    let by = start(&[to_web("a.b", &json!({}))], &[address]).await;
    let mut stream = TcpStream::connect(by.http).await.unwrap();
    let head = "GET / HTTP/1.1\r\nhost: a.b\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    assert!(answer.contains("GET /") && answer.contains("body=3"), "{answer}");
}

#[tokio::test]
async fn a_connection_is_upgraded_to_another_protocol() {
    let (address, _) = backend().await;
    let by = start(&[to_web("a.b", &json!({}))], &[address]).await;
    let mut stream = TcpStream::connect(by.http).await.unwrap();
    let head = "GET /ws HTTP/1.1\r\nhost: a.b\r\nconnection: Upgrade\r\nupgrade: echo\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"\r\n\r\n") {
        answer.push(stream.read_u8().await.unwrap());
    }
    assert!(answer.starts_with(b"HTTP/1.1 101 "), "{}", String::from_utf8_lossy(&answer));
    stream.write_all(b"hello").await.unwrap();
    let mut back = [0; 5];
    stream.read_exact(&mut back).await.unwrap();
    assert_eq!(&back, b"hello");
}

#[tokio::test]
async fn a_host_with_a_certificate_is_served_over_tls_alone() {
    let (address, _) = backend().await;
    let mut ingress = to_web("a.b", &json!({}));
    ingress["tls"] = json!([{"hosts": ["a.b"], "secretName": "missing"}]);
    let by = start(&[ingress], &[address]).await;
    assert_eq!(ask(by.http, "a.b", "/x", "").await.0.as_u16(), 308);
    let config = sampan_http::tls::unverified_config().unwrap();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let name = "a.b".try_into().unwrap();
    let stream =
        connector.with_alpn(vec![b"h2".to_vec()]).connect(name, TcpStream::connect(by.https).await.unwrap());
    let (mut sender, connection) =
        http2::handshake(TokioExecutor::new(), TokioIo::new(stream.await.unwrap())).await.unwrap();
    tokio::spawn(connection);
    let request = Request::get("https://a.b/x").version(Version::HTTP_2).body(Text(None)).unwrap();
    let response = sender.send_request(request).await.unwrap();
    assert_eq!(read(response.into_body()).await, "HTTP/1.1 GET /x host=a.b for=127.0.0.1 proto=https");
}

#[tokio::test]
async fn a_port_in_use_is_reported_and_opened_once_it_is_free() {
    let told: Arc<Mutex<Vec<String>>> = Arc::default();
    let heard = Arc::clone(&told);
    let by = start(&[], &[]).await;
    let taken = listener().await;
    let inner = Arc::new(Inner {
        ports: Ports { http: taken.1.port(), https: 0 },
        certificates: Arc::clone(&by.inner.certificates),
        tls: by.inner.tls.clone(),
        clients: Clients::new(Connections::new(by.proxy.new_share()), by.proxy.new_allowance()),
        dialer: Dialer::new(by.proxy.clone()),
        names: resolver(""),
        counts: Counts::default(),
        tracer: None,
        limiter: Limiter::default(),
        proxy_protocol: Vec::new(),
        report: Arc::new(move |_, reason, _| heard.lock().push(reason.to_owned())),
        tls_port: AtomicU16::new(0),
        stopping: CancellationToken::new(),
        stopped: CancellationToken::new(),
        connections: TaskTracker::new(),
    });
    let own = BTreeSet::from([taken.1.ip()]);
    let mut listeners = Listeners::default();
    listeners.reconcile(&inner, &own);
    assert!(listeners.any_failed());
    drop(taken.0);
    listeners.reconcile(&inner, &own);
    assert!(!listeners.any_failed());
    assert_eq!(*told.lock(), ["IngressPortUnavailable"]);
    assert_eq!(ask(taken.1, "a.b", "/", "").await.0.as_u16(), 404);
    listeners.clear();
    tokio::time::timeout(Duration::from_mins(1), async {
        while TcpStream::connect(taken.1).await.is_ok() {
            tokio::task::yield_now().await;
        }
    })
    .await
    .unwrap();
}

/// A body whose frames the test sends one by one.
struct Frames(tokio::sync::mpsc::Receiver<http_body::Frame<Bytes>>);

impl http_body::Body for Frames {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Result<http_body::Frame<Bytes>, Infallible>>> {
        self.0.poll_recv(cx).map(|frame| frame.map(Ok))
    }
}

#[tokio::test]
async fn a_grpc_call_streams_both_ways_and_ends_with_trailers() {
    let (listener, echo) = listener().await;
    tokio::spawn(async move {
        let stream = TokioIo::new(listener.accept().await.unwrap().0);
        let echo = service_fn(|request: Request<Incoming>| async {
            Ok::<_, Infallible>(Response::new(request.into_body()))
        });
        drop(
            hyper::server::conn::http2::Builder::new(TokioExecutor::new())
                .serve_connection(stream, echo)
                .await,
        );
    });
    let harness = start(&[to_web("a.b", &json!({}))], &[echo]).await;
    let stream = TokioIo::new(TcpStream::connect(harness.http).await.unwrap());
    let (mut client, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let (send, frames) = tokio::sync::mpsc::channel(1);
    let call = Request::post("http://a.b/Echo").header("content-type", "application/grpc");
    let mut body = client.send_request(call.body(Frames(frames)).unwrap()).await.unwrap().into_body();
    let mut echoed = async |frame| {
        send.send(frame).await.unwrap();
        std::future::poll_fn(|cx| std::pin::Pin::new(&mut body).poll_frame(cx)).await.unwrap().unwrap()
    };
    assert_eq!(echoed(http_body::Frame::data(Bytes::from("one"))).await.into_data().unwrap(), "one");
    let mut status = http::HeaderMap::new();
    status.insert("grpc-status", 5_u16.into());
    assert_eq!(echoed(http_body::Frame::trailers(status.clone())).await.into_trailers().unwrap(), status);
}

#[tokio::test]
async fn a_handler_of_this_process_gets_requests_without_a_connection() {
    let by = start(&[to_web("a.b", &json!({}))], &[HANDLER.parse().unwrap()]).await;
    assert_eq!(ask(by.http, "a.b", "/", "question").await, (StatusCode::OK, "question".to_owned()));
}
