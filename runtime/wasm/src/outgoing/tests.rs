//! A container's client against servers in this process.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use bytes::Bytes;
use http::HeaderMap;
use http_body::Frame;
use http_body_util::{BodyExt as _, Empty, StreamBody};
use sampan_cri::{DnsConfig, PodRef, SandboxConfig};
use sampan_http::BoxedStream;
use sampan_http::server::{Protocol, Server, Service};
use sampan_resources::Share;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;

use super::pool::{Accounting, IDLE_TIMEOUT, MAX_IDLE};
use super::*;
use crate::account::Payer;
use crate::fs::Volumes;
use crate::net::{HostNetwork, PodConnectivity, Transport};

/// The address of the name `upstream`.
const UPSTREAM: &str = "127.42.9.8";
const LONG: Duration = Duration::from_secs(600);

/// A container's surroundings: a network that resolves no names and forbids one port, and an account.
struct Node {
    forbidden_port: watch::Sender<u16>,
    descriptors: Share,
    reclaim: Notify,
    ended: CancellationToken,
    /// The container's root directory.
    root: tempfile::TempDir,
}

#[async_trait::async_trait]
impl PodConnectivity for Node {
    async fn resolve(&self, _: &PodRef, _: &DnsConfig, _: &str) -> Result<Vec<IpAddr>, ResolveError> {
        Err(ResolveError::Unresolvable)
    }

    fn is_cluster(&self, address: IpAddr) -> bool {
        HostNetwork::default().is_cluster(address)
    }

    fn may_connect(&self, pod: &PodRef, remote: SocketAddr, by: Transport) -> bool {
        remote.port() != *self.forbidden_port.borrow() && HostNetwork::default().may_connect(pod, remote, by)
    }

    fn may_accept(&self, _: &PodRef, _: SocketAddr, _: Transport, _: &[u16]) -> bool {
        true
    }

    async fn until_forbidden(&self, _: &PodRef, remote: SocketAddr) {
        let mut forbidden = self.forbidden_port.subscribe();
        drop(forbidden.wait_for(|port| *port == remote.port()).await);
    }
}

impl Accounting for Node {
    fn payer(&self) -> Payer {
        Payer::current()
    }

    fn descriptors(&self) -> &Share {
        &self.descriptors
    }

    fn report_shortage(&self) {}

    fn reclaim(&self) -> &Notify {
        &self.reclaim
    }
}

impl Node {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            forbidden_port: watch::Sender::new(0),
            descriptors: sampan_resources::Pool::new(256, 32).share(),
            reclaim: Notify::new(),
            ended: CancellationToken::new(),
            root: tempfile::tempdir().unwrap(),
        })
    }

    fn client(self: &Arc<Self>, variables: &[(&str, &str)]) -> Client {
        let config = SandboxConfig {
            pod: PodRef { namespace: "default".into(), name: "web".into(), uid: "1".into() },
            attempt: 0,
            hostname: "web".into(),
            addresses: vec!["127.42.9.7".parse().unwrap()],
            host_network: false,
            log_directory: "/tmp".into(),
            host_aliases: vec![(UPSTREAM.parse().unwrap(), vec!["upstream".into()])],
            dns: DnsConfig::default(),
            linux: Default::default(),
        };
        let variable =
            |name: &str| variables.iter().find(|(own, _)| *own == name).map(|(_, v)| (*v).to_owned());
        Client {
            net: Arc::new(PodNet::new(&config, self.clone())),
            proxies: Proxies::from_variables(variable),
            certificates: Certificates::new(
                variable,
                "/etc",
                Arc::<Volumes>::default().tree_for_test(self.root.path()),
                crate::account::FileThreads::new().unwrap(),
            ),
            pool: Pool::new(self.clone(), self.ended.clone()),
        }
    }

    fn write(&self, path: &str, content: &str) {
        let path = self.root.path().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content).unwrap();
    }

    /// Waits until the container has this many connections. It gives up before idle connections would expire.
    async fn has_connections(&self, count: u64) {
        for _ in 0..2000 {
            if self.descriptors.held() == count {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("{} connections, not {count}", self.descriptors.held());
    }
}

/// A server's side of TLS with HTTP/2, and its self-signed certificate.
fn tls(host: &str) -> (TlsAcceptor, String) {
    let made = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
    let mut config = ServerConfig::builder_with_provider(Arc::new(sampan_http::tls::provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key)
        .unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    (TlsAcceptor::from(Arc::new(config)), made.cert.pem())
}

async fn read_head(stream: &mut TcpStream) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    String::from_utf8(head).unwrap()
}

/// Starts a server that returns each request's headers, body and trailers, and describes the request in the header
/// `seen`: the connection's number, the version and the URL. After a `CONNECT` it plays the server behind the tunnel.
async fn echo(tls: Option<TlsAcceptor>) -> u16 {
    let listener = TcpListener::bind((UPSTREAM, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        for number in 1_u32.. {
            let (stream, peer) = listener.accept().await.unwrap();
            assert_eq!(peer.ip().to_string(), "127.42.9.7", "requests leave from the pod's address");
            tokio::spawn(serve(stream, number, tls.clone()));
        }
    });
    port
}

async fn serve(mut stream: TcpStream, number: u32, tls: Option<TlsAcceptor>) {
    let mut first = [0];
    let mut tunnel = String::new();
    if stream.peek(&mut first).await.is_ok() && first == *b"C" {
        let head = read_head(&mut stream).await;
        tunnel = format!(" in {}", head.lines().next().unwrap());
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
    }
    let stream: BoxedStream = match tls {
        None => Box::new(stream),
        Some(tls) => match tls.accept(stream).await {
            Ok(stream) => Box::new(stream),
            Err(_) => return,
        },
    };
    let service: Service = Box::new(move |request| {
        let (head, body) = request.into_parts();
        let mut response = Response::new(sampan_http::body(body));
        *response.headers_mut() = head.headers;
        let seen = format!("{number} {:?} {}{tunnel}", head.version, head.uri);
        response.headers_mut().insert("seen", seen.parse().unwrap());
        Box::pin(std::future::ready(response))
    });
    let server = Server::new(Protocol::Either, LONG);
    drop(server.serve(stream, service, Box::pin(std::future::pending())).await);
}

fn request(method: &str, url: &str, body: WasiBody) -> Request<WasiBody> {
    let host = url.split('/').nth(2).unwrap();
    Request::builder().method(method).uri(url).header("host", host).body(body).unwrap()
}

fn get(url: &str) -> Request<WasiBody> {
    request("GET", url, Empty::<Bytes>::new().map_err(Error::from).boxed_unsync())
}

fn post(url: &str, content_type: &str, frames: Vec<Frame<Bytes>>) -> Request<WasiBody> {
    let frames = futures::stream::iter(frames.into_iter().map(Ok::<_, Infallible>));
    let mut request = request("POST", url, StreamBody::new(frames).map_err(Error::from).boxed_unsync());
    request.headers_mut().insert("content-type", content_type.parse().unwrap());
    request
}

/// Sends a request and reads all of the response; returns its header `seen`.
async fn seen(client: &Client, request: Request<WasiBody>) -> Result<String, Error> {
    let (response, driver) = client.send(request, RequestOptions::default(), None).await?;
    let seen = response.headers()["seen"].to_str().unwrap().to_owned();
    response.into_body().collect().await?;
    Box::into_pin(driver).await?;
    Ok(seen)
}

#[tokio::test]
async fn connections_are_reused_until_they_expire() {
    let node = Node::new();
    let port = echo(None).await;
    let client = node.client(&[]);
    let url = format!("http://upstream:{port}/path?query");
    for request in [get(&url), post(&url, "text/plain", vec![Frame::data("text".into())]), get(&url)] {
        assert_eq!(seen(&client, request).await.unwrap(), "1 HTTP/1.1 /path?query");
    }
    let toolbox = NextRequest::new(Some("other".into()), None).ok();
    let (response, _) = client.send(get(&url), RequestOptions::default(), toolbox).await.unwrap();
    assert_eq!(response.headers()["seen"], "2 HTTP/1.1 /path?query");
    assert_eq!(response.headers()["host"], "other");
    drop(response);
    node.has_connections(1).await;
    tokio::time::pause();
    tokio::time::sleep(IDLE_TIMEOUT * 2).await;
    assert_eq!(node.descriptors.held(), 0);
}

#[tokio::test]
async fn idle_connections_give_way() {
    let node = Node::new();
    let port = echo(None).await;
    let client = node.client(&[]);
    let url = format!("http://upstream:{port}/");
    let mut unread = Vec::new();
    for _ in 0..MAX_IDLE + 2 {
        let request = post(&url, "text/plain", vec![Frame::data("text".into())]);
        unread.push(client.send(request, RequestOptions::default(), None).await.unwrap());
    }
    assert_eq!(node.descriptors.held(), MAX_IDLE as u64 + 2);

    let mut rest = node.descriptors.empty_lease();
    while rest.grow(1) {}
    assert!(matches!(seen(&client, get(&url)).await, Err(Error::ConnectionLimitReached)));
    for (response, _) in unread {
        response.into_body().collect().await.unwrap();
    }
    node.has_connections(rest.amount() + MAX_IDLE as u64).await;
    while rest.grow(1) {}
    seen(&client, get(&format!("http://{UPSTREAM}:{port}/"))).await.unwrap();
    drop(rest);

    node.ended.cancel();
    node.has_connections(0).await;
}

#[tokio::test]
async fn a_burst_to_one_server_leaves_room_for_a_connection_to_another() {
    let listener = TcpListener::bind((UPSTREAM, 0)).await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    tokio::spawn(async move {
        let (mut only, _) = listener.accept().await.unwrap();
        drop(listener);
        for _ in 0..3 {
            read_head(&mut only).await;
            only.write_all(b"HTTP/1.1 204 No Content\r\nseen: 1\r\n\r\n").await.unwrap();
        }
    });
    let node = Node::new();
    let client = node.client(&[]);
    let other = format!("http://upstream:{}/", echo(None).await);
    let mut unread = Vec::new();
    for _ in 0..MAX_IDLE {
        let request = post(&other, "text/plain", vec![Frame::data("text".into())]);
        unread.push(client.send(request, RequestOptions::default(), None).await.unwrap());
    }
    for (response, _) in unread {
        response.into_body().collect().await.unwrap();
    }
    for _ in 0..2 {
        assert_eq!(seen(&client, get(&url)).await.unwrap(), "1");
        node.has_connections(MAX_IDLE as u64).await;
    }
}

#[tokio::test]
async fn only_a_request_that_reads_is_repeated_when_the_server_closes_a_reused_connection() {
    let listener = TcpListener::bind((UPSTREAM, 0)).await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let connections = Arc::new(AtomicUsize::new(0));
    let counter = connections.clone();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let number = counter.fetch_add(1, SeqCst) + 1;
            read_head(&mut stream).await;
            let response = format!("HTTP/1.1 204 No Content\r\nseen: {number}\r\n\r\n");
            stream.write_all(response.as_bytes()).await.unwrap();
            read_head(&mut stream).await;
        }
    });
    let client = Node::new().client(&[]);
    assert_eq!(seen(&client, get(&url)).await.unwrap(), "1");
    assert_eq!(seen(&client, get(&url)).await.unwrap(), "2");
    assert!(seen(&client, post(&url, "text/plain", Vec::new())).await.is_err());
    assert_eq!(connections.load(SeqCst), 2);
}

#[tokio::test]
async fn grpc_uses_http2_without_tls_and_has_trailers_both_ways() {
    let node = Node::new();
    let port = echo(None).await;
    let client = node.client(&[]);
    let url = format!("http://upstream:{port}/a.B/C");
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    let mut responses = Vec::new();
    for content_type in ["application/grpc", "application/grpc+proto"] {
        let frames = vec![Frame::data("message".into()), Frame::trailers(trailers.clone())];
        let request = post(&url, content_type, frames);
        responses.push(client.send(request, RequestOptions::default(), None).await.unwrap());
    }
    for (response, _) in responses {
        assert_eq!(response.headers()["seen"].to_str().unwrap(), format!("1 HTTP/2.0 {url}"));
        let body = response.into_body().collect().await.unwrap();
        assert_eq!(body.trailers(), Some(&trailers));
        assert_eq!(body.to_bytes(), "message");
    }
    let web = post(&url, "application/grpc-web", vec![Frame::data("message".into())]);
    assert_eq!(seen(&client, web).await.unwrap(), "2 HTTP/1.1 /a.B/C");
}

#[tokio::test]
async fn servers_are_verified_with_the_containers_certificates_and_may_choose_http2() {
    let node = Node::new();
    let (acceptor, pem) = tls("upstream");
    let url = format!("https://upstream:{}/", echo(Some(acceptor)).await);
    node.write("etc/ca.pem", &pem);
    node.write("etc/other.pem", &tls("upstream").1);
    node.write("certs/README", "no certificate");
    std::os::unix::fs::symlink("../etc/ca.pem", node.root.path().join("certs/1234.0")).unwrap();
    let on_node = node.root.path().join("etc/ca.pem");
    let result = async |name: &str, value: &str| seen(&node.client(&[(name, value)]), get(&url)).await;
    for (name, value) in
        [("SSL_CERT_FILE", "/etc/ca.pem"), ("SSL_CERT_FILE", "ca.pem"), ("SSL_CERT_DIR", "/none:/certs")]
    {
        assert!(result(name, value).await.unwrap().ends_with(&format!(" HTTP/2.0 {url}")), "{value}");
    }
    for value in ["", "/etc/other.pem"] {
        assert!(matches!(result("SSL_CERT_FILE", value).await, Err(Error::TlsCertificateError)), "{value}");
    }
    let error = result("SSL_CERT_FILE", on_node.to_str().unwrap()).await.unwrap_err();
    assert!(matches!(&error, Error::InternalError(Some(why)) if why.contains("found no CA")), "{error}");

    // `sampan:tls` uses the same files, and sees when they change.
    let client = node.client(&[("SSL_CERT_FILE", "/etc/ca.pem")]);
    let settings = Settings { authorities: None, identity: None, alpn: None, insecure: false };
    assert!(client.tls_config(&settings).await.is_ok());
    node.write("etc/ca.pem", "");
    tokio::time::pause();
    tokio::time::advance(certificates::MAX_AGE).await;
    assert!(
        sampan_util::error::chain(&client.tls_config(&settings).await.unwrap_err())
            .contains("found no CA certificate in /etc/ca.pem")
    );
}

#[tokio::test]
async fn requests_follow_the_containers_proxies() {
    let node = Node::new();
    let (acceptor, pem) = tls("server.invalid");
    node.write("ca.pem", &pem);
    let plain = echo(None).await;
    let secure = echo(Some(acceptor)).await;
    let direct = echo(None).await;
    let client = node.client(&[
        ("http_proxy", format!("http://a:b@upstream:{plain}").as_str()),
        ("HTTPS_PROXY", format!("upstream:{secure}").as_str()),
        ("NO_PROXY", format!("upstream:{direct}").as_str()),
        ("SSL_CERT_FILE", "/ca.pem"),
    ]);
    let (response, _) =
        client.send(get("http://server.invalid/a"), RequestOptions::default(), None).await.unwrap();
    assert_eq!(response.headers()["seen"], "1 HTTP/1.1 http://server.invalid/a");
    assert_eq!(response.headers()["proxy-authorization"], "Basic YTpi");
    for (request, expected) in [
        (
            get("https://server.invalid/b"),
            "1 HTTP/2.0 https://server.invalid/b in CONNECT server.invalid:443 HTTP/1.1",
        ),
        (
            post("http://server.invalid/c", "application/grpc", Vec::new()),
            "2 HTTP/2.0 http://server.invalid/c in CONNECT server.invalid:80 HTTP/1.1",
        ),
        (get(&format!("http://upstream:{direct}/d")), "1 HTTP/1.1 /d"),
    ] {
        assert_eq!(seen(&client, request).await.unwrap(), expected);
    }
}

#[tokio::test]
async fn policies_and_the_loopback_guard_apply_to_pooled_connections_and_behind_proxies() {
    let node = Node::new();
    let server = echo(None).await;
    let proxy = echo(None).await;
    let url = format!("http://upstream:{server}/");
    let direct = node.client(&[]);
    let proxied = node.client(&[("HTTP_PROXY", format!("upstream:{proxy}").as_str())]);
    let is_prohibited = async |client: &Client, url: &str| {
        matches!(seen(client, get(url)).await, Err(Error::DestinationIpProhibited))
    };
    assert!(!is_prohibited(&direct, &url).await && !is_prohibited(&proxied, &url).await);
    node.has_connections(2).await;
    node.forbidden_port.send_replace(server);
    node.has_connections(0).await;
    assert!(is_prohibited(&direct, &url).await && is_prohibited(&proxied, &url).await);
    node.forbidden_port.send_replace(proxy);
    assert!(is_prohibited(&proxied, "http://server.invalid/").await);

    node.forbidden_port.send_replace(0);
    let service = TcpListener::bind("127.0.0.2:0").await.unwrap();
    let address = service.local_addr().unwrap().to_string();
    let url = format!("http://{address}/");
    assert!(is_prohibited(&direct, &url).await && is_prohibited(&proxied, &url).await);
    assert!(is_prohibited(&node.client(&[("HTTP_PROXY", address.as_str())]), "http://server.invalid/").await);
}

#[tokio::test]
async fn errors_say_why_a_host_cannot_be_reached() {
    let free = sampan_cri::testing::reserved_port(UPSTREAM);
    let client = Node::new().client(&[]);
    let error = async |url: &str| seen(&client, get(url)).await.unwrap_err();
    assert!(matches!(error(&format!("http://upstream:{free}/")).await, Error::ConnectionRefused));
    assert!(matches!(error("http://no-such-name.invalid/").await, Error::DnsError { .. }));
    assert!(matches!(error("ftp://upstream/").await, Error::HttpProtocolError));
}

#[tokio::test]
async fn a_request_to_a_silent_server_times_out_and_its_connection_is_closed() {
    let node = Node::new();
    let silent = TcpListener::bind((UPSTREAM, 0)).await.unwrap();
    let request = post(&format!("http://{}/", silent.local_addr().unwrap()), "application/grpc", Vec::new());
    let options =
        RequestOptions { first_byte_timeout: Some(Duration::from_millis(50)), ..RequestOptions::default() };
    let error = node.client(&[]).send(request, options, None).await.err().unwrap();
    assert!(matches!(error, Error::ConnectionReadTimeout), "{error}");
    let (mut stream, _) = silent.accept().await.unwrap();
    timeout(LONG, stream.read_to_end(&mut Vec::new())).await.unwrap().unwrap();
    node.has_connections(0).await;
}
