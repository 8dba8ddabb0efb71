//! Connections to a backend's endpoints: an idle one, or a new one to the first endpoint that can be reached.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use http::{Request, Response, StatusCode};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use sampan_http::buffers::Sizes;
use sampan_http::{Body, client};
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use super::body::{BodyError, Download, Upload};
use super::pool::{Pool, Shared, Single, Target};
use super::settings::{BackendProtocol, Settings};
use sampan_network::Proxy;
use sampan_network::remote::BoxedStream;
use sampan_network::service::{Endpoint, Protocol, ServicePort, Via};

/// For how long after a request to another backend new clients stay off the handlers' threads.
const DIAL_MEMORY: Duration = Duration::from_secs(600);

/// Why a backend did not respond.
#[derive(Debug, thiserror::Error)]
pub(super) enum BackendError {
    /// The service has no endpoint.
    #[error("the service has no endpoints")]
    NoEndpoint,
    /// Network policies keep this node from all endpoints.
    #[error("network policies deny access to all endpoints")]
    Denied,
    /// No endpoint could be reached.
    #[error("no endpoint can be reached")]
    Unreachable(#[source] io::Error),
    /// The response took too long.
    #[error("timed out waiting for the response")]
    TimedOut,
    /// The client's body is larger than allowed.
    #[error("the request's body is too large")]
    TooLarge,
    /// The service has no memory for the request or for a body.
    #[error("the service has used up its share of memory")]
    NoMemory,
    /// The endpoint closed the connection early.
    #[error("the endpoint closed the connection early")]
    Broken(#[source] sampan_http::BodyError),
}

impl BackendError {
    /// The error when no endpoint is left to try; `failed` is the error of the last one, if there was one.
    fn of_last(failed: Option<io::Error>) -> Self {
        match failed {
            Some(error) if error.kind() == io::ErrorKind::TimedOut => Self::TimedOut,
            Some(error) => Self::Unreachable(error),
            None => Self::NoEndpoint,
        }
    }

    /// The status for the client.
    pub(super) fn status(&self) -> StatusCode {
        match self {
            Self::NoEndpoint | Self::Denied | Self::NoMemory => StatusCode::SERVICE_UNAVAILABLE,
            Self::Unreachable(_) | Self::Broken(_) => StatusCode::BAD_GATEWAY,
            Self::TimedOut => StatusCode::GATEWAY_TIMEOUT,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        }
    }
}

impl From<hyper::Error> for BackendError {
    fn from(error: hyper::Error) -> Self {
        let mut source = std::error::Error::source(&error);
        while let Some(cause) = source {
            match cause.downcast_ref() {
                Some(BodyError::TooLarge) => return Self::TooLarge,
                Some(BodyError::NoMemory(_)) => return Self::NoMemory,
                _ => source = cause.source(),
            }
        }
        Self::Broken(error.into())
    }
}

/// The properties of the connection that a request needs.
pub(super) struct ConnectParams<'a> {
    pub(super) port: &'a ServicePort,
    pub(super) client: IpAddr,
    pub(super) settings: &'a Settings,
    pub(super) backend_protocol: BackendProtocol,
    /// Whether the connection will change its protocol, so that it cannot be used again.
    pub(super) is_upgrade: bool,
}

/// Sends requests to endpoints.
pub(super) struct Dialer {
    pub(super) proxy: Proxy,
    pool: Pool,
    tls: Option<TlsConnector>,
    /// When a request last went over a connection to a backend.
    dialled_at: Mutex<Option<Instant>>,
    /// Whether one has gone to a handler of this process.
    has_called: AtomicBool,
}

impl Dialer {
    pub(super) fn new(proxy: Proxy) -> Self {
        let tls = sampan_http::tls::unverified_config()
            .inspect_err(|error| tracing::error!(%error, "failed to set up TLS for ingress backends"));
        Self {
            pool: Pool::new(proxy.new_share(), proxy.new_allowance()),
            proxy,
            tls: tls.ok().map(|config| TlsConnector::from(Arc::new(config))),
            dialled_at: Mutex::default(),
            has_called: AtomicBool::new(false),
        }
    }

    /// The thread for a new client. While all requests go to handlers of this process, clients are served on their threads, which
    /// spares each request two changes of threads. Other backends must not wait for those, which guests keep busy.
    pub(super) fn thread_for_client(&self) -> &tokio::runtime::Handle {
        let has_dialled = self.dialled_at.lock().is_some_and(|at| at.elapsed() < DIAL_MEMORY);
        let has_only_called = self.has_called.load(Relaxed) && !has_dialled;
        let handlers = self.proxy.handler_threads().filter(|_| has_only_called);
        handlers.unwrap_or_else(|| self.proxy.threads().next())
    }

    /// Sends a request to an endpoint.
    pub(super) async fn send(
        &self,
        params: &ConnectParams<'_>,
        request: Request<Upload>,
    ) -> Result<Response<Download>, BackendError> {
        let (mut failed, mut is_denied) = (None, false);
        // A handler would get the error of a body that is too large, and respond in the ingress's place.
        let is_plain = params.backend_protocol == BackendProtocol::Http
            && !params.is_upgrade
            && !request.body().may_exceed_limit();
        let mut request = request.map(sampan_http::body);
        let verified_by = params.settings.backend_tls.as_ref().map(|tls| tls.id);
        for endpoint in params.port.choose(Via::Cluster, params.client, Instant::now()) {
            if !self.proxy.machine_may_reach(&endpoint, Protocol::Tcp) {
                is_denied = true;
                continue;
            }
            if is_plain && let Some(handler) = self.proxy.handler(&endpoint) {
                self.has_called.store(true, Relaxed);
                let response =
                    handler(request.map(|body| body.map_err(io::Error::other).boxed_unsync())).await;
                return Ok(response.map_err(BackendError::Unreachable)?.map(Download::Local));
            }
            *self.dialled_at.lock() = Some(Instant::now());
            let target =
                Target::new(&endpoint.locality, endpoint.address, params.backend_protocol, verified_by);
            // The endpoint may just have closed an idle connection. The request is sent again if it was not written yet,
            // and once more, on a new connection, if it can be repeated.
            while let Some(waiting) = self.waiting(params, &target) {
                let copy = copy_for_retry(&request);
                match (waiting.send(self, request).await, copy) {
                    (Ok(answer), _) => return Ok(answer),
                    (Err((Some(unsent), _)), _) => request = unsent,
                    (Err((None, _)), Some(copy)) => {
                        request = copy;
                        break;
                    }
                    (Err((None, failure)), None) => return Err(failure),
                }
            }
            // Boxed, so that requests on idle connections do not carry the state of a TLS handshake.
            match Box::pin(self.connect(params, &endpoint, target)).await {
                Ok(connection) => match connection.send(self, request).await {
                    Ok(answer) => return Ok(answer),
                    Err((_, failure)) => return Err(failure),
                },
                Err(error) => failed = Some(error),
            }
        }
        if is_denied && failed.is_none() {
            self.proxy.report_denied(params.port);
            return Err(BackendError::Denied);
        }
        Err(BackendError::of_last(failed))
    }

    fn waiting(&self, params: &ConnectParams<'_>, target: &Target) -> Option<Connection> {
        if params.is_upgrade {
            return None;
        }
        match params.backend_protocol {
            BackendProtocol::Http2 | BackendProtocol::Http2Tls => {
                self.pool.shared(target).map(Connection::Shared)
            }
            BackendProtocol::Http | BackendProtocol::Https => {
                let single = self.pool.take(target)?;
                Some(Connection::Single(single, Some(target.clone())))
            }
        }
    }

    /// Connects to an endpoint, with TLS if the backend speaks that.
    async fn open(&self, params: &ConnectParams<'_>, endpoint: &Endpoint) -> io::Result<BoxedStream> {
        let connecting = async {
            let stream = self.proxy.connect(params.port, endpoint).await?;
            match params.backend_protocol {
                BackendProtocol::Https | BackendProtocol::Http2Tls => {
                    self.encrypt(stream, endpoint, params).await
                }
                BackendProtocol::Http | BackendProtocol::Http2 => Ok(stream),
            }
        };
        tokio::time::timeout(params.settings.connect, connecting).await?
    }

    async fn connect(
        &self,
        params: &ConnectParams<'_>,
        endpoint: &Endpoint,
        target: Target,
    ) -> io::Result<Connection> {
        let stream = self.open(params, endpoint).await?;
        match params.backend_protocol {
            BackendProtocol::Http2 | BackendProtocol::Http2Tls => {
                let (sender, driver) = client::http2(stream).await.map_err(io::Error::other)?;
                sampan_util::spawn(driver.map(log_end));
                self.pool.share(target, sender.clone());
                Ok(Connection::Shared(sender))
            }
            BackendProtocol::Http | BackendProtocol::Https => {
                let (sender, driver) = client::http1(stream).await.map_err(io::Error::other)?;
                let driver = sampan_util::spawn(driver.map(log_end));
                // After an upgrade the driver hands over the stream, which outlives the request.
                let single =
                    Single { sender, _driver: (!params.is_upgrade).then(|| AbortOnDropHandle::new(driver)) };
                Ok(Connection::Single(single, (!params.is_upgrade).then_some(target)))
            }
        }
    }

    async fn encrypt(
        &self,
        stream: BoxedStream,
        to: &Endpoint,
        params: &ConnectParams<'_>,
    ) -> io::Result<BoxedStream> {
        let (tls, name) = match &params.settings.backend_tls {
            Some(tls) => (TlsConnector::from(Arc::clone(&tls.config)), tls.server_name.clone()),
            None => (
                self.tls.clone().ok_or(io::ErrorKind::Unsupported)?,
                ServerName::IpAddress(to.address.ip().into()),
            ),
        };
        let protocol: &[u8] =
            if params.backend_protocol == BackendProtocol::Http2Tls { b"h2" } else { b"http/1.1" };
        let mut stream = tls.with_alpn(vec![protocol.to_vec()]).connect(name, stream).await?;
        stream.get_mut().1.set_buffer_limit(Some(Sizes::of_this_machine().copy()));
        Ok(Box::new(stream))
    }
}

/// A copy of a request that is idempotent and has no body.
fn copy_for_retry(request: &Request<Body>) -> Option<Request<Body>> {
    (request.method().is_idempotent() && request.body().is_end_stream()).then(|| {
        let mut copy = Request::new(Body::default());
        *copy.method_mut() = request.method().clone();
        *copy.uri_mut() = request.uri().clone();
        *copy.version_mut() = request.version();
        *copy.headers_mut() = request.headers().clone();
        copy
    })
}

fn log_end(ended: hyper::Result<()>) {
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection to a backend ended early");
    }
}

enum Connection {
    /// An HTTP/1.1 connection, with its key in the pool if it may return there.
    Single(Single, Option<Target>),
    Shared(Shared),
}

impl Connection {
    /// Sends a request; returns it if it was not sent.
    async fn send(
        self,
        by: &Dialer,
        request: Request<Body>,
    ) -> Result<Response<Download>, (Option<Request<Body>>, BackendError)> {
        let (answer, lease) = match self {
            Self::Single(mut connection, target) => {
                let answer = connection.sender.try_send_request(request).await;
                let lease = target.map(|target| by.pool.lease(target, connection));
                (answer, lease)
            }
            Self::Shared(mut connection) => (connection.try_send_request(request).await, None),
        };
        match answer {
            Ok(answer) => Ok(answer.map(|body| Download::Backend(body, lease))),
            Err(mut error) => {
                if let Some(lease) = lease {
                    lease.forget();
                }
                Err((error.take_message(), error.into_error().into()))
            }
        }
    }
}
