//! HTTP between the program and the cluster's Services, in both directions. Bodies are whole, so they have a limit.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode, Uri, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use sampan_client::ObjectKey;
use sampan_http::BoxedStream;
use sampan_network::Proxy;
use sampan_network::service::{PortRef, Via};
use sampan_util::bounded;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::error::Cause;
use sampan_base::error::{CommandError, WithContext};
use sampan_config::local_service::{Listener, LocalService};

const MAX_BODY_BYTES: u64 = 1 << 20;
/// The most connections of one handler. Further clients wait.
const MAX_CONNECTIONS: usize = 64;
/// How long a client may take for the head of a request, or for its body.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause after a failure to accept, such as a lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The program's handler of a Service.
pub(super) type Handler = Arc<dyn Fn(Request<Bytes>) -> BoxFuture<'static, Response<Bytes>> + Send + Sync>;

pub(super) fn boxed<F, R>(handler: F) -> Handler
where
    F: Fn(Request<Bytes>) -> R + Send + Sync + 'static,
    R: Future<Output = Response<Bytes>> + Send + 'static,
{
    Arc::new(move |request| handler(request).boxed())
}

/// Serves a handler on a port of the loopback until `ended`, and returns the setting that leads a Service there.
pub(super) async fn listen(
    service: &str,
    handler: Handler,
    ended: CancellationToken,
) -> Result<LocalService, CommandError> {
    let failed = || format!("failed to serve {service}");
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.with_context(failed)?;
    let address = listener.local_addr().with_context(failed)?;
    let setting = LocalService::new(service, Listener::Tcp(address)).with_context(failed)?;
    sampan_util::spawn(ended.run_until_cancelled_owned(accept(listener, handler)).map(drop));
    Ok(setting)
}

async fn accept(listener: TcpListener, handler: Handler) {
    let mut connections = JoinSet::new();
    loop {
        if connections.len() >= MAX_CONNECTIONS {
            connections.join_next().await;
        }
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        drop(stream.set_nodelay(true));
        let handler = handler.clone();
        let service = hyper::service::service_fn(move |request| {
            respond(handler.clone(), request).map(|response| Ok::<_, Infallible>(response.map(Full::new)))
        });
        let mut server = hyper::server::conn::http1::Builder::new();
        server.timer(TokioTimer::new()).header_read_timeout(READ_TIMEOUT);
        connections.spawn(server.serve_connection(TokioIo::new(stream), service));
    }
}

async fn respond(handler: Handler, request: Request<Incoming>) -> Response<Bytes> {
    let (head, body) = request.into_parts();
    let body = match tokio::time::timeout(READ_TIMEOUT, bounded::collect(body, MAX_BODY_BYTES)).await {
        Ok(Ok(body)) => body,
        Ok(Err(error)) if error.kind() == std::io::ErrorKind::FileTooLarge => {
            return bare(StatusCode::PAYLOAD_TOO_LARGE);
        }
        Ok(Err(_)) => return bare(StatusCode::BAD_REQUEST),
        Err(_) => return bare(StatusCode::REQUEST_TIMEOUT),
    };
    let responding = async { handler(Request::from_parts(head, body)).await };
    AssertUnwindSafe(responding)
        .catch_unwind()
        .await
        .unwrap_or_else(|_| bare(StatusCode::INTERNAL_SERVER_ERROR))
}

fn bare(status: StatusCode) -> Response<Bytes> {
    let mut response = Response::default();
    *response.status_mut() = status;
    response
}

/// Connects to a ready endpoint of the Service with the DNS name `NAME` or `NAME.NAMESPACE`.
pub(super) async fn connect(proxy: &Proxy, host: &str, port: u16) -> Result<BoxedStream, Cause> {
    let short = host.trim_end_matches('.').trim_end_matches(".cluster.local").trim_end_matches(".svc");
    let (name, namespace) = short.split_once('.').unwrap_or((short, "default"));
    let service = ObjectKey::new(namespace, name);
    let backend = proxy.backend(&service, &PortRef::Number(port));
    let backend = backend.ok_or_else(|| format!("there is no service {service} with the TCP port {port}"))?;
    let mut failure = Cause::from(format!("the service {service} has no ready endpoints"));
    for endpoint in backend.choose(Via::Cluster, Ipv4Addr::LOCALHOST.into(), Instant::now()) {
        match proxy.connect(&backend, &endpoint).await {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = error.into(),
        }
    }
    Err(failure)
}

/// Sends a request to the Service that its URL names.
pub(super) async fn send(proxy: &Proxy, request: Request<Bytes>) -> Result<Response<Bytes>, Cause> {
    let (mut head, body) = request.into_parts();
    let (Some("http"), Some(authority)) = (head.uri.scheme_str(), head.uri.authority().cloned()) else {
        return Err(format!("expected http://NAME.NAMESPACE:PORT/PATH, not {}", head.uri).into());
    };
    let stream = connect(proxy, authority.host(), authority.port_u16().unwrap_or(80)).await?;
    head.headers.entry(header::HOST).or_insert(authority.as_str().parse()?);
    head.uri = head.uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();

    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let exchange = async move {
        let (head, body) =
            sender.send_request(Request::from_parts(head, Full::new(body))).await?.into_parts();
        Ok(Response::from_parts(head, bounded::collect(body, MAX_BODY_BYTES).await?))
    };
    // The connection ends with the sender, and its errors reach the exchange too.
    tokio::join!(exchange, connection).0
}
