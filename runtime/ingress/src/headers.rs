//! Changes the headers of a request between a client and a backend. Pure.

use std::net::IpAddr;
use std::sync::Arc;

use http::header::{CONNECTION, CONTENT_TYPE, COOKIE, FORWARDED, HOST, HeaderName, HeaderValue, TE, UPGRADE};
use http::uri::{PathAndQuery, Scheme, Uri};
use http::{HeaderMap, Version, request};

use super::memory::Admitted;

/// Headers that are valid for one connection only.
const HOP_BY_HOP: [&str; 6] =
    ["connection", "transfer-encoding", "te", "upgrade", "keep-alive", "proxy-connection"];

/// The headers that tell a backend about the client.
static X_FORWARDED: [HeaderName; 7] = [
    HeaderName::from_static("x-real-ip"),
    HeaderName::from_static("x-forwarded-for"),
    HeaderName::from_static("x-forwarded-host"),
    HeaderName::from_static("x-forwarded-port"),
    HeaderName::from_static("x-forwarded-proto"),
    HeaderName::from_static("x-forwarded-scheme"),
    HeaderName::from_static("x-scheme"),
];

static HTTP: HeaderValue = HeaderValue::from_static("http");
static HTTPS: HeaderValue = HeaderValue::from_static("https");
static PROXY: HeaderName = HeaderName::from_static("proxy");

/// The client of a request.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) address: IpAddr,
    /// Its address and the port of the proxy that it connected to, for all its requests to share.
    address_header: HeaderValue,
    port_header: HeaderValue,
    pub(super) tls: bool,
    pub(super) connection: Arc<Admitted>,
}

impl Client {
    pub(super) fn new(address: IpAddr, port: u16, tls: bool, connection: Arc<Admitted>) -> Self {
        // An address has no character that a header refuses.
        let address_header = HeaderValue::try_from(address.to_canonical().to_string());
        let address_header = address_header.unwrap_or(HeaderValue::from_static("unknown"));
        Self { address, address_header, port_header: port.into(), tls, connection }
    }

    /// A client at 192.0.2.7 that has connected with TLS.
    #[cfg(test)]
    pub(super) fn example() -> Self {
        let connections = sampan_resources::Connections::new(sampan_resources::Pool::new(1, 1).share());
        let allowance = sampan_http::buffers::Pools::of(sampan_resources::Consumer::Traffic).allowance();
        let clients = super::memory::Clients::new(connections, allowance);
        Self::new(
            [192, 0, 2, 7].into(),
            443,
            true,
            Arc::new(clients.admit(super::serve::Kind::Tls, std::time::Instant::now()).unwrap()),
        )
    }

    /// The headers that tell a backend about this client, and about the host that it has asked for.
    fn forwarded(&self, host: HeaderValue) -> impl Iterator<Item = (&'static HeaderName, HeaderValue)> {
        let scheme = || if self.tls { HTTPS.clone() } else { HTTP.clone() };
        let address = || self.address_header.clone();
        let port = self.port_header.clone();
        X_FORWARDED.iter().zip([address(), address(), host, port, scheme(), scheme(), scheme()])
    }
}

/// The host of a request, as the client wrote it.
pub(super) fn host(parts: &request::Parts) -> Option<&str> {
    let named = parts.uri.authority().map(|authority| authority.as_str());
    named.or_else(|| parts.headers.get(HOST)?.to_str().ok())
}

/// Removes a host's port and converts it to lower case.
pub(super) fn normalize_host(host: &str) -> String {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|b| b.is_ascii_digit()) => name,
        _ => host,
    };
    name.trim_end_matches('.').to_ascii_lowercase()
}

/// Whether a client asks to change the connection's protocol.
pub(super) fn wants_upgrade(parts: &request::Parts) -> bool {
    let connection = parts.headers.get_all(CONNECTION).iter().filter_map(|value| value.to_str().ok());
    let mut tokens = connection.flat_map(|value| value.split(','));
    parts.version == Version::HTTP_11
        && parts.headers.contains_key(UPGRADE)
        && tokens.any(|token| token.trim().eq_ignore_ascii_case("upgrade"))
}

/// Whether it is a gRPC call, which needs HTTP/2. gRPC-Web does not.
pub(super) fn is_grpc(headers: &HeaderMap) -> bool {
    let rest = headers.get(CONTENT_TYPE).and_then(|value| value.as_bytes().strip_prefix(b"application/grpc"));
    rest.is_some_and(|rest| !rest.starts_with(b"-web"))
}

/// Whether a header is valid for one connection only.
pub(super) fn is_hop_by_hop(name: &str) -> bool {
    HOP_BY_HOP.iter().any(|known| name.eq_ignore_ascii_case(known))
}

/// Removes headers of the connection, including those that `Connection` names.
pub(super) fn clean(headers: &mut HeaderMap) {
    let named: Vec<HeaderName> = headers
        .get_all(CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter(|name| *name != "keep-alive")
        .filter_map(|name| name.trim().parse().ok())
        .chain(headers.keys().filter(|name| is_hop_by_hop(name.as_str())).cloned())
        .collect();
    for name in named {
        headers.remove(name);
    }
}

/// Converts a client's request to one for a backend. `host` is the host for the backend, `path` the path
/// if it is rewritten. Returns `None` if they are not valid header values.
pub(super) fn forward(
    parts: &mut request::Parts,
    client: &Client,
    host: &str,
    path: Option<&str>,
    is_http2: bool,
) -> Option<()> {
    let upgrade = wants_upgrade(parts).then(|| parts.headers.get(UPGRADE).cloned()).flatten();
    let trailers = parts.headers.get(TE).is_some_and(|te| te.as_bytes().eq_ignore_ascii_case(b"trailers"));
    let asked = HeaderValue::from_bytes(self::host(parts).unwrap_or_default().as_bytes()).ok()?;
    let headers = &mut parts.headers;
    clean(headers);
    // Forwarding headers that the client sent are replaced.
    headers.reserve(X_FORWARDED.len());
    for (name, value) in client.forwarded(asked) {
        headers.insert(name, value);
    }
    headers.remove(FORWARDED);
    // CGI turns this header into the variable HTTP_PROXY.
    headers.remove(&PROXY);
    remove_lookalikes(headers, |name| X_FORWARDED.iter().any(|own| own == name));
    let target: PathAndQuery = match (path, parts.uri.query()) {
        (Some(path), Some(query)) => format!("{path}?{query}").parse().ok()?,
        (Some(path), None) => path.parse().ok()?,
        (None, _) => parts.uri.path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/")),
    };
    let mut uri = http::uri::Parts::default();
    uri.path_and_query = Some(target);
    if is_http2 {
        headers.remove(HOST);
        uri.scheme = Some(Scheme::HTTP);
        uri.authority = Some(host.parse().ok()?);
        parts.version = Version::HTTP_2;
        if trailers {
            headers.insert(TE, HeaderValue::from_static("trailers"));
        }
    } else {
        parts.version = Version::HTTP_11;
        if !headers.get_all(HOST).iter().eq([host]) {
            headers.insert(HOST, HeaderValue::from_bytes(host.as_bytes()).ok()?);
        }
        join_cookies(headers);
        if let Some(protocol) = upgrade {
            headers.insert(UPGRADE, protocol);
            headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        }
    }
    parts.uri = Uri::from_parts(uri).ok()?;
    Some(())
}

/// Removes the headers whose names are protected once their underscores are hyphens: CGI and WSGI do not tell these apart.
pub(super) fn remove_lookalikes(headers: &mut HeaderMap, is_protected: impl Fn(&str) -> bool) {
    let is_lookalike =
        |name: &&HeaderName| name.as_str().contains('_') && is_protected(&name.as_str().replace('_', "-"));
    let lookalikes: Vec<HeaderName> = headers.keys().filter(is_lookalike).cloned().collect();
    for name in lookalikes {
        headers.remove(name);
    }
}

/// Joins cookies: HTTP/2 allows a header for each, HTTP/1.1 only one for all.
fn join_cookies(headers: &mut HeaderMap) {
    if headers.get_all(COOKIE).iter().nth(1).is_none() {
        return;
    }
    let all: Vec<&[u8]> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if let Ok(joined) = HeaderValue::from_bytes(&all.join(&b"; "[..])) {
        headers.insert(COOKIE, joined);
    }
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn client() -> Client {
        Client::example()
    }

    fn parts(request: http::request::Builder) -> request::Parts {
        request.body(()).unwrap().into_parts().0
    }

    #[test]
    fn a_backend_gets_the_clients_address_but_no_headers_of_its_connection() {
        let mut parts = parts(
            Request::get("/api/a?b=c")
                .header("host", "Shop.Example:443")
                .header("connection", "close, x-own")
                .header("x-own", "1")
                .header("x-forwarded-for", "10.0.0.1")
                .header("X_Forwarded_For", "10.0.0.1")
                .header("proxy", "http://a")
                .header("api_key", "k")
                .header("cookie", "a=1")
                .header("cookie", "b=2"),
        );
        forward(&mut parts, &client(), "Shop.Example:443", Some("/a"), false).unwrap();
        assert_eq!(parts.uri, "/a?b=c");
        let header = |name: &str| parts.headers.get(name).map(|value| value.to_str().unwrap());
        for (name, value) in [
            ("host", Some("Shop.Example:443")),
            ("connection", None),
            ("x-own", None),
            ("x_forwarded_for", None),
            ("proxy", None),
            ("api_key", Some("k")),
            ("x-forwarded-for", Some("192.0.2.7")),
            ("x-forwarded-proto", Some("https")),
            ("x-forwarded-port", Some("443")),
            ("cookie", Some("a=1; b=2")),
        ] {
            assert_eq!(header(name), value, "{name}");
        }
    }

    #[test]
    fn http2_names_the_host_in_the_target() {
        let grpc = Request::post("https://a.b/pkg.Service/Call").version(Version::HTTP_2);
        let mut parts = parts(grpc.header("te", "trailers").header("content-type", "application/grpc+proto"));
        assert!(is_grpc(&parts.headers));
        assert!(!is_grpc(
            &self::parts(Request::post("/").header("content-type", "application/grpc-web")).headers
        ));
        forward(&mut parts, &client(), "a.b", None, true).unwrap();
        assert_eq!(parts.uri, "http://a.b/pkg.Service/Call");
        assert_eq!(parts.headers["te"], "trailers");
        assert!(!parts.headers.contains_key("host"));
    }

    #[test]
    fn an_upgrade_is_passed_on() {
        let ask =
            Request::get("/ws").header("connection", "keep-alive, Upgrade").header("upgrade", "websocket");
        let mut parts = parts(ask);
        assert!(wants_upgrade(&parts));
        forward(&mut parts, &client(), "a", None, false).unwrap();
        assert_eq!(
            (&parts.headers["connection"], &parts.headers["upgrade"]),
            (&HeaderValue::from_static("upgrade"), &HeaderValue::from_static("websocket"))
        );
        assert!(!wants_upgrade(&self::parts(Request::get("/").header("upgrade", "h2c"))));
    }

    #[test]
    fn hosts_are_compared_without_port_and_case() {
        for (host, expected) in [("A.b:80", "a.b"), ("a.b.", "a.b"), ("[::1]:80", "[::1]"), ("", "")] {
            assert_eq!(normalize_host(host), expected);
        }
    }
}
