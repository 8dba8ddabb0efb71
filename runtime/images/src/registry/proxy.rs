//! Connections to registries through an HTTP proxy, if the environment has one as for other
//! programs: `HTTPS_PROXY` and `NO_PROXY`. Registries without TLS are local and reached directly.

use std::net::IpAddr;
use std::task::{Context, Poll};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::{BoxFuture, FutureExt as _};
use http::Uri;
use http::uri::Scheme;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use ipnet::IpNet;
use sampan_util::error::chain;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tower::Service;
use url::Url;

/// The longest response of a proxy to `CONNECT`, in bytes.
const HEAD: usize = 8 << 10;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The proxy settings of the environment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Proxies {
    proxy: Option<Url>,
    /// Hosts that are reached directly.
    direct: Vec<String>,
}

impl Proxies {
    /// Reads the environment variables that other programs use.
    pub(super) fn from_environment() -> Self {
        let read = |names: [&str; 2]| {
            names.iter().filter_map(|name| std::env::var(name).ok()).find(|value| !value.trim().is_empty())
        };
        Self::new(
            read(["HTTPS_PROXY", "https_proxy"]).as_deref(),
            &read(["NO_PROXY", "no_proxy"]).unwrap_or_default(),
        )
    }

    fn new(proxy: Option<&str>, direct: &str) -> Self {
        let full = |text: &str| {
            if text.contains("://") { Url::parse(text) } else { Url::parse(&format!("http://{text}")) }
        };
        let direct = direct.split([',', ' ']).map(|entry| entry.trim().to_lowercase());
        Self {
            proxy: proxy.and_then(|text| full(text.trim()).ok()),
            direct: direct.filter(|entry| !entry.is_empty()).collect(),
        }
    }

    /// The proxy for a host.
    fn of(&self, host: &str) -> Option<&Url> {
        let host = host.trim_matches(['[', ']']).to_lowercase();
        let address: Option<IpAddr> = host.parse().ok();
        let local = host == "localhost" || address.is_some_and(|address| address.is_loopback());
        let excepted = self.direct.iter().any(|entry| {
            let domain = entry.trim_start_matches("*.").trim_start_matches('.');
            let below = host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
            let range = entry.parse::<IpNet>().ok().zip(address);
            entry == "*" || below || range.is_some_and(|(range, address)| range.contains(&address))
        });
        self.proxy.as_ref().filter(|_| !local && !excepted)
    }
}

/// Connects to a host, through its proxy if it has one.
#[derive(Clone)]
pub(super) struct Dial {
    tcp: HttpConnector,
    proxies: Proxies,
}

impl Dial {
    pub(super) fn new(tcp: HttpConnector, proxies: Proxies) -> Self {
        Self { tcp, proxies }
    }
}

impl Service<Uri> for Dial {
    type Response = TokioIo<TcpStream>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.tcp.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let host = to.host().unwrap_or_default();
        let proxy = self.proxies.of(host).filter(|_| to.scheme() == Some(&Scheme::HTTPS));
        let Some(proxy) = proxy.cloned() else {
            let connecting = self.tcp.call(to);
            return async move { connecting.await.map_err(Into::into) }.boxed();
        };
        let target = format!("{host}:{}", to.port_u16().unwrap_or(443));
        let address = format!("{}://{}", proxy.scheme(), super::config::host_of(&proxy));
        let connecting = address.parse::<Uri>().map(|address| self.tcp.call(address));
        async move {
            let through = async {
                let stream = connecting?.await?;
                tunnel(stream.into_inner(), &proxy, &target).await
            };
            through.await.map(TokioIo::new).map_err(|error: BoxError| {
                // The proxy's URL may contain a password, which the error must not show.
                format!("the proxy {address}: {}", chain(&*error)).into()
            })
        }
        .boxed()
    }
}

/// Asks a proxy for a connection to `target`.
async fn tunnel(mut stream: TcpStream, proxy: &Url, target: &str) -> Result<TcpStream, BoxError> {
    let mut request = format!("CONNECT {target} HTTP/1.1\r\nhost: {target}\r\n");
    if !proxy.username().is_empty() {
        let decoded = |text: &str| {
            url::form_urlencoded::parse(text.replace('+', "%2B").as_bytes())
                .next()
                .map(|(name, _)| name.into_owned())
                .unwrap_or_default()
        };
        let pair = format!("{}:{}", decoded(proxy.username()), decoded(proxy.password().unwrap_or_default()));
        request.push_str(&format!("proxy-authorization: Basic {}\r\n", STANDARD.encode(pair)));
    }
    request.push_str("\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    while !answer.ends_with(b"\r\n\r\n") {
        if answer.len() >= HEAD {
            return Err("the response to CONNECT is too long".into());
        }
        // Byte by byte: everything after the headers comes from the registry.
        answer.push(stream.read_u8().await?);
    }
    let answer = String::from_utf8_lossy(&answer);
    let status = answer.split_whitespace().nth(1).unwrap_or_default();
    if status.starts_with('2') { Ok(stream) } else { Err(format!("CONNECT returned {status}").into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_hosts_are_reached_directly() {
        let proxies = Proxies::new(Some("proxy:3128"), "example.com, .corp,*.lan,10.0.0.0/8,192.168.1.1");
        for (host, by_proxy) in [
            ("ghcr.io", true),
            ("example.com", false),
            ("a.example.com", false),
            ("myexample.com", true),
            ("x.corp", false),
            ("x.lan", false),
            ("10.1.2.3", false),
            ("11.1.2.3", true),
            ("192.168.1.1", false),
            ("localhost", false),
            ("127.0.0.1", false),
            ("[::1]", false),
        ] {
            assert_eq!(proxies.of(host).is_some(), by_proxy, "{host}");
        }
        assert_eq!(Proxies::new(Some("proxy:1"), "*").of("ghcr.io"), None);
        assert_eq!(Proxies::new(None, "").of("ghcr.io"), None);
    }
}
