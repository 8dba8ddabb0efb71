//! The proxy between a command and an API server: which one applies, and tunnels through it.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use sampan_http::BoxedStream;
use sampan_http::connect::Origin;
use sampan_http::proxy::{self, Proxies, ProxyError};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use sampan_base::error::CommandError;

/// The time limit for a connection to the server, direct or through a proxy.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
const SOCKS_PORT: u16 = 1080;

/// A proxy of one of the kinds that client-go supports.
#[derive(Clone)]
pub(super) enum Proxy {
    Http(proxy::Proxy),
    Socks(Socks),
}

/// A SOCKS5 proxy (RFC 1928), such as that of `ssh -D`.
#[derive(Clone)]
pub(super) struct Socks {
    host: String,
    port: u16,
    /// A user name and a password (RFC 1929).
    credentials: Option<[Vec<u8>; 2]>,
}

impl Proxy {
    /// The proxy for a server. A kubeconfig's `proxy-url` always applies; the variables do not apply to loopback
    /// addresses and to the hosts in `NO_PROXY`.
    pub(super) fn choose(
        server: &Origin,
        proxy_url: Option<&str>,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, CommandError> {
        let (name, url) = match (proxy_url, Proxies::from_variables(variable).of(server)) {
            (Some(url), _) => ("proxy-url", url.to_owned()),
            (None, Ok(proxy)) => return Ok(proxy.cloned().map(Self::Http)),
            // The variable applies, and may name a SOCKS proxy.
            (None, Err(ProxyError::Invalid(name))) => {
                let url = variable(name).filter(|url| !url.trim().is_empty());
                (name, url.or_else(|| variable(&name.to_ascii_lowercase())).unwrap_or_default())
            }
            (None, Err(error)) => return Err(CommandError::caused("the proxy cannot be used", error)),
        };
        let url = url.trim();
        let proxy = Socks::parse(url).map(Self::Socks).or_else(|| proxy::Proxy::parse(url).map(Self::Http));
        proxy.map(Some).ok_or_else(|| {
            CommandError::new(format!(
                "invalid {name}: expected http://[USER:PASSWORD@]HOST[:PORT], or the same with https or socks5"
            ))
        })
    }

    /// Opens a tunnel to the server. The error names the proxy.
    pub(super) async fn connect(&self, server: &Origin) -> io::Result<BoxedStream> {
        match self {
            Self::Http(proxy) => proxy.connect(server, TIMEOUT).await,
            Self::Socks(socks) => {
                let opened = tokio::time::timeout(TIMEOUT, socks.connect(server)).await;
                opened.map_err(io::Error::from).flatten().map_err(|error| {
                    io::Error::other(format!("the proxy socks5://{}:{}: {error}", socks.host, socks.port))
                })
            }
        }
    }
}

impl Socks {
    const VERSION: u8 = 5;
    const NO_AUTHENTICATION: u8 = 0;
    const PASSWORD: u8 = 2;
    const CONNECT: u8 = 1;
    const IPV4: u8 = 1;
    const NAME: u8 = 3;
    const IPV6: u8 = 4;

    fn parse(url: &str) -> Option<Self> {
        let rest = url.strip_prefix("socks5://").or_else(|| url.strip_prefix("socks5h://"))?;
        let (credentials, address) = rest.rsplit_once('@').unwrap_or(("", rest));
        let address: http::uri::Authority = address.trim_end_matches('/').parse().ok()?;
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let decoded = [user, password].map(|part| percent_decode_str(part).collect());
        Some(Self {
            host: address.host().to_owned(),
            port: address.port_u16().unwrap_or(SOCKS_PORT),
            credentials: (!user.is_empty()).then_some(decoded),
        })
    }

    async fn connect(&self, server: &Origin) -> io::Result<BoxedStream> {
        let mut stream = TcpStream::connect((self.host.trim_matches(['[', ']']), self.port)).await?;
        stream.set_nodelay(true)?;
        self.authenticate(&mut stream).await?;
        let address = match server.host.parse() {
            Ok(IpAddr::V4(address)) => [&[Self::IPV4], address.octets().as_slice()].concat(),
            Ok(IpAddr::V6(address)) => [&[Self::IPV6], address.octets().as_slice()].concat(),
            Err(_) => [vec![Self::NAME], with_length(server.host.as_bytes())?].concat(),
        };
        let request =
            [&[Self::VERSION, Self::CONNECT, 0], address.as_slice(), &server.port.to_be_bytes()].concat();
        stream.write_all(&request).await?;
        let length = match stream.read_u32().await?.to_be_bytes() {
            [Self::VERSION, 0, _, Self::IPV4] => 4,
            [Self::VERSION, 0, _, Self::IPV6] => 16,
            [Self::VERSION, 0, _, Self::NAME] => stream.read_u8().await?.into(),
            [_, code, ..] => {
                return Err(io::Error::other(format!("it did not connect to {server} (code {code})")));
            }
        };
        // The proxy's own address and port.
        stream.read_exact(&mut vec![0; length + 2]).await?;
        Ok(Box::new(stream))
    }

    async fn authenticate(&self, stream: &mut TcpStream) -> io::Result<()> {
        let greeting: &[u8] = match self.credentials {
            Some(_) => &[Self::VERSION, 2, Self::NO_AUTHENTICATION, Self::PASSWORD],
            None => &[Self::VERSION, 1, Self::NO_AUTHENTICATION],
        };
        stream.write_all(greeting).await?;
        let is_accepted = match (stream.read_u16().await?.to_be_bytes(), &self.credentials) {
            ([Self::VERSION, Self::NO_AUTHENTICATION], _) => true,
            ([Self::VERSION, Self::PASSWORD], Some([user, password])) => {
                stream.write_all(&[vec![1], with_length(user)?, with_length(password)?].concat()).await?;
                matches!(stream.read_u16().await?.to_be_bytes(), [_, 0])
            }
            ([Self::VERSION, _], _) => false,
            _ => return Err(io::Error::other("its response is not SOCKS5")),
        };
        if is_accepted {
            Ok(())
        } else {
            Err(io::Error::other("the user name or password is missing or wrong"))
        }
    }
}

/// A string after its length in one byte.
fn with_length(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let length = u8::try_from(bytes.len()).map_err(|_| io::Error::other("a name or password is too long"))?;
    Ok([&[length], bytes].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(url: &str) -> Origin {
        Origin::of(&url.parse().unwrap()).unwrap()
    }

    #[test]
    fn the_proxy_is_that_of_client_go() {
        const REMOTE: &str = "https://api.example:6443";
        for (server, proxy_url, variables, expected) in [
            (REMOTE, None, "", "none"),
            (REMOTE, None, "HTTPS_PROXY=http://p:1", "http://p:1"),
            (REMOTE, None, "https_proxy=p:1", "http://p:1"),
            (REMOTE, None, "HTTP_PROXY=http://p:1", "none"),
            ("http://api.example", None, "HTTP_PROXY=http://p:1 HTTPS_PROXY=http://q:1", "http://p:1"),
            (REMOTE, None, "HTTPS_PROXY=http://p:1 NO_PROXY=.example", "none"),
            (REMOTE, None, "HTTPS_PROXY=http://p:1 NO_PROXY=p", "http://p:1"),
            ("https://192.0.2.1", None, "HTTPS_PROXY=http://p:1 no_proxy=192.0.2.0/24", "none"),
            ("https://127.0.0.1:6443", None, "HTTPS_PROXY=http://p:1", "none"),
            ("https://localhost:6443", None, "HTTPS_PROXY=ftp://invalid", "none"),
            (REMOTE, None, "https_proxy=socks5://p", "socks5://p:1080"),
            (REMOTE, None, "HTTPS_PROXY=ftp://u:secret@p", "invalid HTTPS_PROXY"),
            (REMOTE, Some("https://own:2"), "HTTPS_PROXY=http://p:1 NO_PROXY=*", "https://own:2"),
            ("https://127.0.0.1:6443", Some("socks5://own:2"), "", "socks5://own:2"),
            (REMOTE, Some("ftp://own"), "", "invalid proxy-url"),
        ] {
            let variable = |name: &str| {
                variables
                    .split(' ')
                    .find_map(|pair| pair.strip_prefix(&format!("{name}=")))
                    .map(str::to_owned)
            };
            let chosen = match Proxy::choose(&origin(server), proxy_url, &variable) {
                Ok(None) => "none".to_owned(),
                Ok(Some(Proxy::Http(proxy))) => proxy.origin.to_string(),
                Ok(Some(Proxy::Socks(socks))) => format!("socks5://{}:{}", socks.host, socks.port),
                Err(error) => error.to_string().split(':').next().unwrap().to_owned(),
            };
            assert_eq!(chosen, expected, "{server} {proxy_url:?} {variables}");
        }
    }

    #[tokio::test]
    async fn a_socks_proxy_gets_the_credentials_and_resolves_the_name() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socks = Socks::parse(&format!("socks5://me:a%40@{}", listener.local_addr().unwrap())).unwrap();
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(b"\x05\x02\x01\0\x05\0\0\x01\0\0\0\0\0\0data").await.unwrap();
            stream.shutdown().await.unwrap();
            let mut received = Vec::new();
            stream.read_to_end(&mut received).await.unwrap();
            received
        };
        let request = async {
            let mut stream = Proxy::Socks(socks).connect(&origin("https://a.invalid")).await.unwrap();
            let mut data = String::new();
            stream.read_to_string(&mut data).await.unwrap();
            data
        };
        let (received, data) = tokio::join!(serve, request);
        assert_eq!(received, b"\x05\x02\0\x02\x01\x02me\x02a@\x05\x01\0\x03\x09a.invalid\x01\xbb");
        assert_eq!(data, "data");
    }
}
