//! Connections of this process to the server of a URL.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use rustls::{CertificateError, ClientConfig};
use sampan_util::error::chain;
use tokio::net::TcpStream;
use tower::ServiceExt as _;

use crate::proxy::{Proxies, Proxy, ProxyError};
use crate::tls::Authorities;
use crate::{BoxedStream, tls};

/// The scheme of a URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    /// Without TLS.
    Http,
    /// With TLS.
    Https,
}

/// Scheme, host and port of a server. It is displayed as a URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// Whether it uses TLS.
    pub scheme: Scheme,
    /// A name in lower case, or an address without brackets.
    pub host: String,
    /// Its TCP port.
    pub port: u16,
}

impl Scheme {
    fn default_port(self) -> u16 {
        if self == Self::Https { 443 } else { 80 }
    }
}

impl Origin {
    /// The origin of a URL; `None` unless it is `http` or `https` and has a host.
    #[must_use]
    pub fn of(url: &Uri) -> Option<Self> {
        let scheme = match url.scheme_str()? {
            "http" => Scheme::Http,
            "https" => Scheme::Https,
            _ => return None,
        };
        let host = url.host()?.trim_matches(['[', ']']).to_ascii_lowercase();
        let port = url.port_u16().unwrap_or(scheme.default_port());
        (!host.is_empty()).then_some(Self { scheme, host, port })
    }

    /// The value of the `Host` header: the port is left out if it is the scheme's default.
    #[must_use]
    pub fn authority(&self) -> String {
        if self.port == self.scheme.default_port() { self.url_host() } else { self.host_and_port() }
    }

    pub(crate) fn host_and_port(&self) -> String {
        format!("{}:{}", self.url_host(), self.port)
    }

    /// The host as it stands in a URL.
    pub(crate) fn url_host(&self) -> String {
        if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() }
    }
}

impl std::fmt::Display for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let scheme = if self.scheme == Scheme::Https { "https" } else { "http" };
        write!(f, "{scheme}://{}", self.authority())
    }
}

/// Opens connections. Servers without TLS are local, and always reached directly.
#[derive(Clone, Debug)]
pub struct Connector {
    /// The settings for servers and proxies with TLS.
    pub tls: Arc<ClientConfig>,
    /// The proxies; only that for HTTPS is used.
    pub proxies: Proxies,
    /// The time limit for a TCP connection, which the host's addresses share.
    pub timeout: Duration,
}

impl Connector {
    /// A connector that follows the process's `HTTPS_PROXY` and `NO_PROXY`.
    #[must_use]
    pub fn new(tls: ClientConfig, timeout: Duration) -> Self {
        Self { tls: Arc::new(tls), proxies: Proxies::from_environment(), timeout }
    }

    /// Opens a connection, with TLS for `https`.
    ///
    /// # Errors
    /// Those of [`tls::handshake`] with the server; all others are of the kind `Other`.
    pub async fn connect(&self, origin: &Origin) -> io::Result<BoxedStream> {
        let proxy = if origin.scheme == Scheme::Https { self.proxies.of(origin) } else { Ok(None) };
        let Some(proxy) = proxy.map_err(io::Error::other)? else {
            let stream = tcp(origin, self.timeout).await.map_err(|error| io::Error::other(chain(&error)))?;
            return secure(&self.tls, origin, Box::new(stream)).await;
        };
        let stream = tunnel(proxy, origin, &self.tls, self.timeout).await?;
        secure(&self.tls, origin, stream).await.inspect_err(|error| {
            let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
            if matches!(cause, Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer))) {
                tracing::warn!(
                    server = %origin,
                    proxy = %proxy.origin,
                    "the server's certificate has an unknown issuer; if the proxy intercepts TLS, trust its CA or exempt the server"
                );
            }
        })
    }
}

impl Proxy {
    /// Opens a tunnel to `server`, without TLS inside it. A proxy with TLS is verified by the machine's CAs.
    ///
    /// # Errors
    /// When the proxy refuses, or there is no tunnel within `limit`. The message names the proxy.
    pub async fn connect(&self, server: &Origin, limit: Duration) -> io::Result<BoxedStream> {
        let has_tls = self.origin.scheme == Scheme::Https;
        let authorities = if has_tls { Authorities::of_machine() } else { Authorities::default() };
        let tls = Arc::new(tls::client_config(authorities.into(), None).map_err(io::Error::other)?);
        let opened = tokio::time::timeout(limit, Box::pin(tunnel(self, server, &tls, limit))).await;
        opened.unwrap_or_else(|_| {
            let seconds = limit.as_secs();
            Err(io::Error::other(format!("the proxy {}: no tunnel within {seconds} s", self.origin)))
        })
    }
}

async fn tunnel(
    proxy: &Proxy,
    server: &Origin,
    tls: &Arc<ClientConfig>,
    timeout: Duration,
) -> io::Result<BoxedStream> {
    let opened = async {
        let mut stream = secure(tls, &proxy.origin, Box::new(tcp(&proxy.origin, timeout).await?)).await?;
        proxy.tunnel(&mut stream, server).await?;
        Ok::<_, ProxyError>(stream)
    };
    opened.await.map_err(|error| io::Error::other(format!("the proxy {}: {}", proxy.origin, chain(&error))))
}

/// Opens a direct TCP connection that sends small writes at once. The host's addresses share the time limit.
///
/// # Errors
/// All are of the kind `Other`, and have the system's error among their sources.
pub async fn tcp(origin: &Origin, timeout: Duration) -> io::Result<TcpStream> {
    let url: Uri = origin.to_string().parse().map_err(io::Error::other)?;
    // It tries IPv6 and IPv4 side by side.
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(timeout));
    Ok(tcp.oneshot(url).await.map_err(io::Error::other)?.into_inner())
}

async fn secure(tls: &Arc<ClientConfig>, origin: &Origin, stream: BoxedStream) -> io::Result<BoxedStream> {
    if origin.scheme == Scheme::Http {
        return Ok(stream);
    }
    Ok(Box::new(tls::handshake(Arc::clone(tls), &origin.host, stream).await?))
}

/// Lets hyper's pooling client use these connections.
impl Connection for BoxedStream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

#[cfg(test)]
mod tests {
    use rustls::ServerConfig;
    use rustls::pki_types::PrivateKeyDer;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;

    #[test]
    fn the_host_header_has_no_default_port() {
        for (url, expected) in [
            ("https://ID.example/a", Some("id.example")),
            ("https://id.example:443/", Some("id.example")),
            ("http://id.example:443/", Some("id.example:443")),
            ("https://me@[::1]:8443/", Some("[::1]:8443")),
            ("http://[::1]/", Some("[::1]")),
            ("ftp://id.example/", None),
            ("/path", None),
        ] {
            let authority = Origin::of(&url.parse().unwrap()).map(|origin| origin.authority());
            assert_eq!(authority.as_deref(), expected, "{url}");
        }
    }

    #[tokio::test]
    async fn a_connection_sends_small_writes_at_once() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let origin = Origin { scheme: Scheme::Https, host: "127.0.0.1".to_owned(), port };
        assert!(tcp(&origin, Duration::from_secs(60)).await.unwrap().nodelay().unwrap());
    }

    #[tokio::test]
    async fn the_server_behind_a_proxy_is_verified_by_its_own_name() {
        let made = rcgen::generate_simple_self_signed(["server.invalid".to_owned()]).unwrap();
        let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
        let config = ServerConfig::builder_with_provider(Arc::new(crate::tls::provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![made.cert.der().clone()], key)
            .unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        // The proxy plays the server too, and sends the client its own CONNECT request.
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            let mut stream = TlsAcceptor::from(Arc::new(config)).accept(stream).await.unwrap();
            stream.write_all(&head).await.unwrap();
            stream.shutdown().await.unwrap();
            let (mut refused, _) = listener.accept().await.unwrap();
            refused.write_all(b"HTTP/1.1 407 No\r\n\r\n").await.unwrap();
            drop(refused.read_to_end(&mut Vec::new()).await);
        });
        let trust = Authorities::from_pem(made.cert.pem().as_bytes()).unwrap().into();
        let url = format!("http://me:a%3Db+c@{address}");
        let connector = Connector {
            tls: Arc::new(tls::client_config(trust, None).unwrap()),
            proxies: Proxies::from_variables(|name| (name == "https_proxy").then(|| url.clone())),
            timeout: Duration::from_secs(60),
        };
        let origin = Origin::of(&Uri::from_static("https://server.invalid/")).unwrap();
        let mut head = String::new();
        connector.connect(&origin).await.unwrap().read_to_string(&mut head).await.unwrap();
        // The credentials are `me:a=b+c`.
        let expected = "CONNECT server.invalid:443 HTTP/1.1\r\nhost: server.invalid:443\r\n\
            proxy-authorization: Basic bWU6YT1iK2M=\r\n\r\n";
        assert_eq!(head, expected);
        let error = connector.connect(&origin).await.err().unwrap().to_string();
        let advice = "the proxy's user name or password is missing or wrong";
        assert_eq!(error, format!("the proxy http://{address}: CONNECT returned 407 ({advice})"));
    }
}
