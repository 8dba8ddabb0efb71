//! Opens the stream of a new connection: TCP from the pod's address, a proxy's tunnel, TLS.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, select_all};
use http::Version;
use sampan_http::BoxedStream;
use sampan_http::connect::{Origin, Scheme};
use sampan_http::proxy::ProxyError;
use sampan_http::tls::handshake;
use sampan_util::error::chain;
use wasmtime_wasi::sockets::SocketAddrUse;
use wasmtime_wasi_http::Error;

use super::pool::OpenedStream;
use super::request::Target;
use super::tls::Settings;
use super::{Client, dial};
use crate::net::PodNet;

impl Client {
    /// Connects to a target, through its proxy if it has one. The pod must be allowed to connect to the proxy like to
    /// any other server.
    pub(super) async fn open(
        &self,
        target: &Target,
        settings: Option<&Settings>,
    ) -> Result<OpenedStream, Error> {
        let origin = &target.origin;
        let mut proxy = self.proxies.of(origin).map_err(proxy_error)?;
        let mut remotes =
            if proxy.is_some() { check_behind_proxy(&self.net, origin).await? } else { Vec::new() };
        let peer = proxy.map_or(origin, |proxy| &proxy.origin);
        let tcp = dial(&self.net, &peer.host, peer.port).await?;
        remotes.push(self.net.peer_of(&tcp).map_err(Error::Connect)?);
        let mut stream: BoxedStream = Box::new(tcp);
        if proxy.is_some() && peer.scheme == Scheme::Https {
            let config = self.certificates.for_proxy().await.map_err(invalid_setting)?;
            stream = Box::new(handshake(config, &peer.host, stream).await.map_err(handshake_error)?);
        }
        // Proxies forward only plain HTTP/1.1 themselves.
        if (origin.scheme == Scheme::Https || target.is_h2c)
            && let Some(proxy) = proxy.take()
        {
            proxy.tunnel(&mut stream, origin).await.map_err(proxy_error)?;
        }
        let mut is_http2 = target.is_h2c;
        if origin.scheme == Scheme::Https {
            let config =
                self.certificates.for_server(&origin.host, settings).await.map_err(invalid_setting)?;
            let tls = handshake(config, &origin.host, stream).await.map_err(handshake_error)?;
            is_http2 = tls.get_ref().1.alpn_protocol() == Some(b"h2".as_slice());
            stream = Box::new(tls);
        }
        let version = if is_http2 { Version::HTTP_2 } else { Version::HTTP_11 };
        Ok(OpenedStream { stream, version, proxy: proxy.cloned(), forbidden: forbidden(&self.net, remotes) })
    }
}

/// Checks that the pod may reach a server behind a proxy, and returns the addresses that were checked. Names outside the
/// cluster have none: only the proxy resolves them, and a site with a proxy often has no resolver for them.
async fn check_behind_proxy(net: &PodNet, server: &Origin) -> Result<Vec<SocketAddr>, Error> {
    let addresses = match server.address() {
        Some(address) => vec![address],
        None if is_cluster_name(&server.host) => net.resolve(&server.host).await.unwrap_or_default(),
        None => Vec::new(),
    };
    let mut remotes = Vec::new();
    for address in addresses {
        let remote = net.connection_target(SocketAddr::new(address, server.port));
        if !net.permits(remote, SocketAddrUse::TcpConnect) {
            return Err(Error::DestinationIpProhibited);
        }
        remotes.push(remote);
    }
    Ok(remotes)
}

/// Whether a name has the form of a service's or a pod's: `db`, `db.ns.svc`, `10-42-0-7.ns.pod.cluster.local`.
fn is_cluster_name(name: &str) -> bool {
    !name.contains('.') || name.split('.').skip(2).any(|label| matches!(label, "svc" | "pod"))
}

/// Completes when the pod may no longer be connected to one of the addresses, of which there is at least one.
fn forbidden(net: &Arc<PodNet>, remotes: Vec<SocketAddr>) -> BoxFuture<'static, ()> {
    let watch = |remote: SocketAddr| {
        let net = net.clone();
        async move { net.until_forbidden(remote).await }.boxed()
    };
    select_all(remotes.into_iter().map(watch)).map(drop).boxed()
}

/// The only error of `wasi:http` that has a message.
fn invalid_setting(error: impl std::error::Error) -> Error {
    Error::InternalError(Some(chain(&error)))
}

fn proxy_error(error: ProxyError) -> Error {
    match error {
        ProxyError::Invalid(_) => invalid_setting(error),
        ProxyError::Refused(400..500) => Error::HttpRequestDenied,
        ProxyError::Refused(_) => Error::DestinationUnavailable,
        ProxyError::Response => Error::HttpProtocolError,
        ProxyError::Io(error) => Error::Connect(error),
    }
}

fn handshake_error(error: io::Error) -> Error {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(tokio_rustls::rustls::Error::InvalidCertificate(_)) => Error::TlsCertificateError,
        _ => Error::Tls(error),
    }
}
