//! Outgoing requests of `wasi:http` guests: HTTP/1.1 and HTTP/2, from the pod's own address, with the pod's own names,
//! and with the proxies and CA certificates that the container's environment names. The MQTT client uses [`dial`] too.

mod body;
mod certificates;
mod connect;
mod pool;
mod request;
#[cfg(test)]
mod tests;
pub(crate) mod tls;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, Request, Response};
use hyper::body::Incoming;
use sampan_http::Body;
use sampan_http::proxy::Proxies;
use sampan_http::tls::Trust;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;
use tokio_rustls::rustls::ClientConfig;
use tokio_util::sync::CancellationToken;
use wasmtime_wasi::sockets::SocketAddrUse;
use wasmtime_wasi_http::{Error, RequestOptions, WasiBody};

use self::body::{TimeoutBody, Upload};
pub(crate) use self::certificates::Certificates;
use self::pool::{Pool, PooledConnection, SendError};
use self::request::{Target, is_repeatable};
use self::tls::{Settings, TlsConfigError};
use crate::account::Account;
use crate::net::{PodNet, ResolveError};

/// The timeout for guests that set none.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(600);

/// Completes when the request's body has been sent, which may be after the response has begun.
type Driver = Box<dyn Future<Output = Result<(), Error>> + Send>;
pub(crate) type SendResult = Result<(Response<WasiBody>, Driver), Error>;

/// Settings of a request that `wasi:http` cannot express. The toolbox gives them for each request, and each gets a
/// connection of its own, as separate runs of `curl` would: a loop over a service reaches all its pods.
pub(crate) struct NextRequest {
    host: Option<HeaderValue>,
    tls: Option<Settings>,
}

/// Why the settings for the next request are refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NextRequestError {
    #[error("invalid Host header")]
    InvalidHost,
    #[error(transparent)]
    Tls(#[from] TlsConfigError),
}

impl NextRequest {
    /// Checks the `Host` header and the settings of TLS.
    pub(crate) fn new(host: Option<String>, tls: Option<&Settings>) -> Result<Self, NextRequestError> {
        let host = host.map(HeaderValue::try_from).transpose().map_err(|_| NextRequestError::InvalidHost)?;
        if let Some(tls) = tls {
            tls.config(tls.trust()?.unwrap_or(Trust::Any))?;
        }
        Ok(Self { host, tls: tls.cloned() })
    }
}

/// The HTTP client of a container, which its instances share.
pub(crate) struct Client {
    net: Arc<PodNet>,
    proxies: Proxies,
    certificates: Certificates,
    pool: Arc<Pool>,
}

impl Client {
    /// A client without connections.
    pub(crate) fn new(
        net: Arc<PodNet>,
        account: Arc<Account>,
        ended: CancellationToken,
        proxies: Proxies,
        certificates: Certificates,
    ) -> Self {
        Self { net, proxies, certificates, pool: Pool::new(account, ended) }
    }

    /// The configuration for a TLS connection that the guest makes itself; an error names the invalid setting.
    pub(crate) async fn tls_config(&self, settings: &Settings) -> Result<ClientConfig, TlsConfigError> {
        self.certificates.config(settings).await
    }

    /// Sends a request, on a pooled connection unless it has settings of its own.
    pub(crate) async fn send(
        &self,
        request: Request<WasiBody>,
        options: RequestOptions,
        next: Option<NextRequest>,
    ) -> SendResult {
        let (mut head, body) = request.into_parts();
        if let Some(host) = next.as_ref().and_then(|next| next.host.clone()) {
            head.headers.insert(http::header::HOST, host);
        }
        let target = Target::of(&head)?;
        let is_repeatable = is_repeatable(&head);
        let uploaded = CancellationToken::new();
        let body = Upload::boxed(body, uploaded.clone());
        // A body that is not sent stays open meanwhile, so that the guest can finish it.
        let (mut body, unused) = if is_repeatable { (Body::default(), Some(body)) } else { (body, None) };
        let mut pooled = if next.is_none() { self.pool.checkout(&target) } else { None };
        let (response, connection) = loop {
            let mut connection = match pooled.take() {
                Some(connection) => connection,
                None => {
                    let connecting = Box::pin(self.connect(&target, next.as_ref()));
                    let connected =
                        timeout(options.connect_timeout.unwrap_or(DEFAULT_TIMEOUT), connecting).await;
                    connected.map_err(|_| Error::ConnectionTimeout)??
                }
            };
            let first_byte = options.first_byte_timeout.unwrap_or(DEFAULT_TIMEOUT);
            let sent = timeout(first_byte, connection.send(&head, body)).await;
            // A server may close an idle connection at any moment; then a new one is tried.
            body = match sent.map_err(|_| Error::ConnectionReadTimeout)? {
                Ok(response) => break (response, connection),
                Err(SendError { unsent: Some(unsent), .. }) if connection.is_reused() => unsent,
                Err(_) if connection.is_reused() && is_repeatable => Body::default(),
                Err(failed) => return Err(failed.error),
            };
        };
        drop(unused);
        let pause = options.between_bytes_timeout.unwrap_or(DEFAULT_TIMEOUT);
        Ok(for_guest(response, connection, uploaded, pause))
    }

    async fn connect(&self, target: &Target, next: Option<&NextRequest>) -> Result<PooledConnection, Error> {
        let descriptor = self.pool.descriptor()?;
        let settings = next.and_then(|next| next.tls.as_ref());
        let opened = self.open(target, settings).await?;
        let connection = self.pool.add(target.clone(), opened, descriptor).await?;
        if next.is_some() {
            connection.retire();
        }
        Ok(connection)
    }
}

/// The response for the guest. The connection is in use until both bodies have ended or are dropped.
fn for_guest(
    response: Response<Incoming>,
    connection: PooledConnection,
    uploaded: CancellationToken,
    pause: Duration,
) -> (Response<WasiBody>, Driver) {
    let connection = Arc::new(connection);
    let uploading = if uploaded.is_cancelled() { None } else { Some(connection.clone()) };
    let driver: Driver = Box::new(async move {
        uploaded.cancelled().await;
        drop(uploading);
        Ok::<(), Error>(())
    });
    (response.map(|body| WasiBody::new(TimeoutBody::new(body, pause, connection))), driver)
}

/// Tries the addresses of `host` in order.
pub(crate) async fn dial(net: &PodNet, host: &str, port: u16) -> Result<TcpStream, Error> {
    let addresses = net.resolve(host).await.map_err(|error| match error {
        ResolveError::Invalid => Error::HttpRequestUriInvalid,
        ResolveError::Unresolvable => Error::DnsError { rcode: Some("NXDOMAIN".to_owned()), info_code: None },
        ResolveError::Temporary => Error::DnsTimeout,
    })?;
    let mut failed = Error::DestinationNotFound;
    for address in addresses {
        let wanted = SocketAddr::new(address, port);
        let remote = net.connection_target(wanted);
        if !net.permits(remote, SocketAddrUse::TcpConnect) {
            failed = Error::DestinationIpProhibited;
            continue;
        }
        match connect_to(net, wanted, remote).await {
            Ok(stream) => return Ok(stream),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                failed = Error::ConnectionRefused
            }
            Err(error) => failed = Error::Connect(error),
        }
    }
    Err(failed)
}

/// Connects to `wanted`, whose target is `remote`.
async fn connect_to(net: &PodNet, wanted: SocketAddr, remote: SocketAddr) -> io::Result<TcpStream> {
    if let Some(stream) = net.connect_loopback(wanted).await? {
        return Ok(stream);
    }
    let itself = net.connect_address(wanted);
    match connect_from(net, remote).await {
        // The chosen pod of the service may have just ended; the proxy at the service's own address tries the others.
        Err(_) if remote != itself => connect_from(net, itself).await,
        other => other,
    }
}

async fn connect_from(net: &PodNet, remote: SocketAddr) -> io::Result<TcpStream> {
    let socket = net.inside(if remote.is_ipv4() { TcpSocket::new_v4 } else { TcpSocket::new_v6 })??;
    let stream = sampan_resources::ports::connect_from(socket, net.source_address(remote), remote).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
