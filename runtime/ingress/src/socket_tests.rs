//! The test is both client and backend, and writes their bytes itself.

use std::collections::BTreeSet;
use std::sync::Arc;

use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use sampan_api::gateway::{Backend, Rule, Table, TlsBackend, Validation};
use sampan_resources::Consumer;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::Routes;
use super::tests::{Harness, listener, start, to_web};

const GET: &str = "GET / HTTP/1.1\r\nhost: a.b\r\n\r\n";
const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";

/// An ingress, and the socket of its only endpoint.
async fn ingress(annotations: Value) -> (Harness, TcpListener) {
    let (pod, address) = listener().await;
    (start(&[to_web("a.b", &annotations)], &[address]).await, pod)
}

async fn send(stream: &mut TcpStream, text: &str) {
    stream.write_all(text.as_bytes()).await.unwrap();
}

async fn client(by: &Harness, text: &str) -> TcpStream {
    let mut stream = TcpStream::connect(by.http).await.unwrap();
    send(&mut stream, text).await;
    stream
}

async fn until(stream: &mut (impl AsyncRead + Unpin), end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        text.push(stream.read_u8().await.unwrap().into());
    }
    text
}

async fn head(stream: &mut (impl AsyncRead + Unpin)) -> String {
    until(stream, "\r\n\r\n").await
}

/// The next connection to the endpoint, behind the head of its first request.
async fn accept(pod: &TcpListener) -> TcpStream {
    let mut stream = pod.accept().await.unwrap().0;
    head(&mut stream).await;
    stream
}

async fn rest(mut stream: TcpStream) -> String {
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    text
}

/// Sends a request that the backend responds to with these bytes. Returns the head that the backend gets, and the status,
/// headers and body that the client gets.
async fn exchange(method: &str, response: &str) -> (String, (u16, BTreeSet<String>, String)) {
    let (by, pod) = ingress(json!({})).await;
    let stream = TokioIo::new(TcpStream::connect(by.http).await.unwrap());
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let client = async {
        let request = http::Request::builder().method(method).uri("/a%20b?c=d");
        let request = request.header("accept", "*/*").header("host", "A.b").header("x-scheme", "forged");
        let response = sender.send_request(request.body(Full::new(&b""[..])).unwrap()).await.unwrap();
        let (mut parts, body) = response.into_parts();
        assert!(parts.headers.remove("date").is_some());
        let headers =
            parts.headers.iter().map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()));
        let body = String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap();
        (parts.status.as_u16(), headers.collect(), body)
    };
    let backend = async {
        let mut stream = pod.accept().await.unwrap().0;
        let request = head(&mut stream).await;
        send(&mut stream, response).await;
        request
    };
    tokio::join!(backend, client)
}

#[tokio::test]
async fn responses_of_each_framing_are_forwarded_and_invalid_ones_are_not() {
    let body = "012345678".repeat(100_000);
    let large = format!("1 200 OK|content-length: 900000||{body}");
    let chunked: &[&str] = &["transfer-encoding: chunked"];
    let invalid =
        (502, &["content-length: 16", "content-type: text/plain; charset=utf-8"][..], "502 Bad Gateway\n");
    for (method, response, (status, headers, body)) in [
        (
            "GET",
            "1 200 OK|Content-Length: 2|Set-Cookie: a|Set-Cookie: b|Connection: x-own|X-Own: 1||ok",
            (200, &["content-length: 2", "set-cookie: a", "set-cookie: b"][..], "ok"),
        ),
        ("HEAD", "1 200 OK|content-length: 7||", (200, &["content-length: 7"], "")),
        ("DELETE", "1 204 No Content||", (204, &[], "")),
        ("GET", "1 200 OK|transfer-encoding: chunked||1;a|a|2|bc|0|sum: 3||", (200, chunked, "abc")),
        ("GET", "0 404 Not Found||until the end", (404, chunked, "until the end")),
        (
            "GET",
            "1 103 Early Hints|link: a||HTTP/1.1 200 OK|content-length: 1||a",
            (200, &["content-length: 1"], "a"),
        ),
        ("GET", "1 200 OK|content-length: 1|content-length: 2||ab", invalid),
        ("GET", "1 no status||", invalid),
        ("GET", "1 200 OK|unfinished: ", invalid),
        ("GET", &large, (200, &["content-length: 900000"], &body)),
    ] {
        let (request, got) = exchange(method, &format!("HTTP/1.{}", response.replace('|', "\r\n"))).await;
        assert!(request.starts_with(&format!("{method} /a%20b?c=d HTTP/1.1\r\n")), "{request}");
        for line in ["accept: */*", "host: A.b", "x-scheme: http"] {
            assert!(request.lines().any(|sent| sent == line), "{request}");
        }
        let expected = (status, headers.iter().map(ToString::to_string).collect(), body.to_owned());
        assert!(got == expected, "{response:.100}: {:.500}", format!("{got:?}"));
    }
}

#[tokio::test]
async fn pipelined_requests_are_forwarded_in_order() {
    let (by, pod) = ingress(json!({})).await;
    let chunked = "PUT /2 HTTP/1.1\r\nhost: a.b\r\ntransfer-encoding: chunked\r\n\r\n2\r\nde\r\n0\r\n\r\n";
    let mut client = client(&by, "PUT /1 HTTP/1.1\r\nho").await;
    send(&mut client, &format!("st: a.b\r\ncontent-length: 3\r\n\r\nabc{GET}{chunked}")).await;
    let mut first = accept(&pod).await;
    assert_eq!(until(&mut first, "c").await, "abc");
    send(&mut first, OK).await;
    assert!(head(&mut first).await.starts_with("GET / "));
    send(&mut first, OK).await;
    assert!(head(&mut first).await.starts_with("PUT /2 "));
    assert_eq!(head(&mut first).await, "2\r\nde\r\n0\r\n\r\n");
    send(&mut first, OK).await;
    for _ in 0..3 {
        assert!(head(&mut client).await.starts_with("HTTP/1.1 200 "));
    }
    assert_eq!(by.inner.counts.list(), [("ns/i".to_owned(), 200, 3)]);
}

#[tokio::test]
async fn only_an_idempotent_request_is_sent_again_after_an_idle_connection_broke() {
    let (by, pod) = ingress(json!({})).await;
    let mut client = client(&by, &format!("{GET}{GET}{}", GET.replace("GET", "POST"))).await;
    for _ in 0..2 {
        let mut backend = accept(&pod).await;
        send(&mut backend, OK).await;
        head(&mut backend).await;
    }
    for status in ["200", "200", "502"] {
        assert_eq!(head(&mut client).await.split(' ').nth(1), Some(status));
    }
}

#[tokio::test]
async fn what_a_backend_sends_beyond_its_response_reaches_no_client() {
    let (by, pod) = ingress(json!({})).await;
    let mut client = client(&by, &GET.repeat(2)).await;
    let mut first = accept(&pod).await;
    send(&mut first, &format!("{OK}HTTP/1.1 418 Surplus\r\ncontent-length: 0\r\n\r\n")).await;
    send(&mut accept(&pod).await, OK).await;
    for _ in 0..2 {
        assert!(head(&mut client).await.starts_with("HTTP/1.1 200 "));
    }
}

#[tokio::test]
async fn a_body_is_streamed_and_ends_early_when_either_side_leaves() {
    let (by, pod) = ingress(json!({})).await;
    let begun = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\none\r\n";
    for client_leaves in [true, false] {
        let (mut client, mut backend) = (client(&by, GET).await, accept(&pod).await);
        send(&mut backend, begun).await;
        until(&mut client, "one\r\n").await;
        let (leaving, staying) = if client_leaves { (client, backend) } else { (backend, client) };
        drop(leaving);
        assert_eq!(rest(staying).await, "");
    }
    let (impatient, backend) = (client(&by, GET).await, accept(&pod).await);
    drop(impatient);
    assert_eq!(rest(backend).await, "");
}

#[tokio::test]
async fn a_response_that_takes_too_long_is_given_up() {
    let (by, pod) = ingress(json!({"nginx.ingress.kubernetes.io/proxy-read-timeout": "1"})).await;
    let client = client(&by, "GET / HTTP/1.1\r\nhost: a.b\r\nconnection: close\r\n\r\n").await;
    assert_eq!(rest(accept(&pod).await).await, "");
    assert!(rest(client).await.ends_with("\r\n\r\n504 Gateway Timeout\n"));
}

#[tokio::test]
async fn an_upload_to_a_stuck_backend_frees_its_memory_when_it_times_out() {
    let (by, pod) = ingress(json!({"nginx.ingress.kubernetes.io/proxy-send-timeout": "1"})).await;
    let mut client = client(&by, "PUT / HTTP/1.1\r\nhost: a.b\r\ncontent-length: 9000000000\r\n\r\n").await;
    let _stuck = accept(&pod).await;
    assert!(by.budget.leased(Consumer::Traffic) > 200 << 10);
    while client.write_all(&[0; 8192]).await.is_ok() {}
    while by.budget.leased(Consumer::Traffic) > 0 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn requests_beyond_the_memory_of_their_service_are_asked_to_retry() {
    let (by, _stuck) = ingress(json!({})).await;
    let mut responses = tokio::task::JoinSet::new();
    for _ in 0..120 {
        let mut client = client(&by, GET).await;
        responses.spawn(async move { head(&mut client).await });
    }
    let first = responses.join_next().await.unwrap().unwrap();
    assert!(first.starts_with("HTTP/1.1 503 ") && first.contains("retry-after: 1"), "{first}");
    assert!(by.budget.leased(Consumer::Traffic) < by.budget.capacity());
}

#[tokio::test]
async fn an_ingress_that_stops_finishes_its_requests() {
    let (by, pod) = ingress(json!({})).await;
    let (idle, busy) = (client(&by, "").await, client(&by, GET).await);
    let mut backend = accept(&pod).await;
    by.inner.stopping.cancel();
    assert_eq!(rest(idle).await, "");
    send(&mut backend, OK).await;
    let answer = rest(busy).await;
    assert!(answer.starts_with("HTTP/1.1 200 ") && answer.contains("connection: close"), "{answer}");
}

#[tokio::test]
async fn a_client_with_tls_is_served_too() {
    let (by, pod) = ingress(json!({})).await;
    let tls = tokio_rustls::TlsConnector::from(Arc::new(sampan_http::tls::unverified_config().unwrap()));
    let stream = TcpStream::connect(by.https).await.unwrap();
    let mut client = tls.connect("a.b".try_into().unwrap(), stream).await.unwrap();
    client.write_all(GET.as_bytes()).await.unwrap();
    let mut backend = pod.accept().await.unwrap().0;
    assert!(head(&mut backend).await.contains("x-forwarded-proto: https"));
    send(&mut backend, OK).await;
    assert!(head(&mut client).await.starts_with("HTTP/1.1 200 "));
}

/// The response's status for a request, and the head that the backend gets, if any.
async fn forwarded(by: &Harness, pod: &TcpListener, request: &str) -> (u16, String) {
    let mut client = client(by, request).await;
    let mut received = String::new();
    let backend = async {
        let mut stream = pod.accept().await.unwrap().0;
        received = head(&mut stream).await;
        send(&mut stream, "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").await;
        std::future::pending().await
    };
    let response = tokio::select! { response = head(&mut client) => response, never = backend => never };
    (response.split(' ').nth(1).unwrap().parse().unwrap(), received)
}

fn at_path(path: &str, annotations: &[(&str, &str)]) -> Value {
    let annotations =
        annotations.iter().map(|(name, value)| (format!("nginx.ingress.kubernetes.io/{name}"), *value));
    let mut ingress = to_web("a.b", &annotations.collect());
    ingress["rules"][0]["http"]["paths"][0]["path"] = path.into();
    ingress
}

#[tokio::test]
async fn a_rule_holds_however_its_path_is_spelt_and_backends_see_no_path_of_another_rule() {
    let (pod, address) = listener().await;
    let restricted = ("allowlist-source-range", "203.0.113.0/24");
    let ingresses = [
        at_path("/", &[]),
        at_path("/admin", &[restricted]),
        at_path("/admin/open", &[]),
        at_path("/secret/(?!x).*", &[restricted, ("use-regex", "true")]),
        at_path("/files(.*)", &[("rewrite-target", "/static/$1")]),
        at_path("/same", &[("rewrite-target", "/same")]),
        at_path("/once", &[("limit-rpm", "1"), ("limit-burst-multiplier", "0")]),
    ];
    let by = start(&ingresses, &[address]).await;
    for (path, status, seen) in [
        ("/admin/x", 403, ""),
        ("//admin/x", 403, ""),
        ("/%61dmin/x", 403, ""),
        ("/admin%2Fx", 403, ""),
        ("/x/../admin/x", 403, ""),
        ("/admin/open/%2e%2e/x", 403, ""),
        ("/secret/a", 403, ""),
        ("/../x", 400, ""),
        ("/%zz", 400, ""),
        ("/files../admin", 400, ""),
        ("/admin/../x?a=/../", 200, "/x?a=/../"),
        ("/admin//open", 200, "/admin/open"),
        ("/projects/a%2Fb//c", 200, "/projects/a%2Fb//c"),
        ("/%66ilesa%20b", 200, "/static/a%20b"),
        ("/same/a", 200, "/same/a"),
        ("/once", 200, "/once"),
        ("/once", 503, ""),
    ] {
        let (got, head) = forwarded(&by, &pod, &GET.replacen('/', path, 1)).await;
        assert_eq!((got, head.split(' ').nth(1).unwrap_or_default()), (status, seen), "{path}");
    }
}

#[tokio::test]
async fn the_headers_that_a_route_sets_reach_its_backend_whatever_the_client_sends() {
    let (by, pod) = ingress(json!({})).await;
    let backend = Backend { namespace: "ns".into(), service: "web".into(), port: 80, weight: 1, tls: None };
    let mut rule = Rule { backends: vec![backend], ..Rule::default() };
    rule.changes.request.set =
        vec![("X-User".into(), "guest".into()), ("X-Forwarded-Proto".into(), "https".into())];
    let table = Table { rules: vec![rule], ..Table::default() };
    *by.inner.certificates.routes.write() = Arc::new(Routes::default().with_gateways(table));
    let request = "GET / HTTP/1.1\r\nhost: a.b\r\nconnection: x-user\r\nx_user: root\r\n\r\n";
    let (_, head) = forwarded(&by, &pod, request).await;
    let lines: BTreeSet<_> =
        head.lines().filter(|line| line.contains("user") || line.contains("proto")).collect();
    assert_eq!(lines, BTreeSet::from(["x-user: guest", "x-forwarded-proto: https"]));
}

/// A backend with a certificate for `web.internal` and `spiffe://a/web`, which keeps its connections open. Returns its
/// address, the certificate of its CA, and its own.
async fn tls_backend() -> (std::net::SocketAddr, String, String) {
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, "CA");
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let ca = rcgen::CertifiedIssuer::self_signed(
        params,
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    )
    .unwrap();
    let mut params = rcgen::CertificateParams::new(vec!["web.internal".to_owned()]).unwrap();
    params.subject_alt_names.push(rcgen::SanType::URI("spiffe://a/web".try_into().unwrap()));
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let certificate = params.signed_by(&key, &ca).unwrap();
    let config = rustls::ServerConfig::builder_with_provider(Arc::new(sampan_http::tls::provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key.serialize_der().try_into().unwrap());
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
    let (pod, address) = listener().await;
    tokio::spawn(async move {
        let mut open = Vec::new();
        loop {
            let Ok(mut stream) = acceptor.accept(pod.accept().await.unwrap().0).await else { continue };
            assert_eq!(stream.get_ref().1.server_name(), Some("sni.example"));
            head(&mut stream).await;
            stream.write_all(OK.as_bytes()).await.unwrap();
            stream.flush().await.unwrap();
            open.push(stream);
        }
    });
    (address, ca.pem(), certificate.pem())
}

#[tokio::test]
async fn a_backend_with_a_tls_policy_gets_requests_only_if_its_certificate_is_verified() {
    let (address, ca, own) = tls_backend().await;
    let other = rcgen::generate_simple_self_signed(vec!["web.internal".to_owned()]).unwrap().cert.pem();
    let by = start(&[to_web("a.b", &json!({}))], &[address]).await;
    for (bundle, dns_name, uri, status) in [
        (&ca, "web.internal", "", 200),
        (&other, "web.internal", "", 502),
        (&ca, "db.internal", "spiffe://a/db", 502),
        (&ca, "db.internal", "spiffe://a/web", 200),
        (&own, "web.internal", "", 200),
        (&"-----BEGIN CERTIFICATE-----\n".to_owned(), "web.internal", "", 500),
    ] {
        let validation = Validation {
            hostname: "sni.example".into(),
            ca_bundles: vec!["ns/ca".into()],
            dns_names: vec![dns_name.into()],
            uris: vec![uri.into()],
        };
        let tls = Some(TlsBackend { service: "web".into(), validation });
        let backend = Backend { namespace: "ns".into(), service: String::new(), port: 80, weight: 1, tls };
        let table = Table {
            rules: vec![Rule { backends: vec![backend], ..Rule::default() }],
            ca_bundles: [("ns/ca".to_owned(), bundle.clone())].into(),
            ..Table::default()
        };
        *by.inner.certificates.routes.write() = Arc::new(Routes::default().with_gateways(table));
        let response = head(&mut client(&by, GET).await).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{dns_name} {uri}: {response}");
    }
}
