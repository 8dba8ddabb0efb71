//! The network side of a handler: listening sockets, connections, and their end.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::future::select;
use futures::stream::{FuturesUnordered, StreamExt as _};
use http::header::{CONNECTION, HeaderValue};
use http::uri::Scheme;
use http::{Request, Response, StatusCode, Version};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use sampan_http::server::{Protocol, Server, Service};
use sampan_resources::Connection;
use sampan_resources::ports::{self, Owner, Transport};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;
use wasmtime_wasi_http::WasiBody;

use super::Handler;
use super::bodies::full;
use super::socket::Socket;
use crate::container::failures::CallKind;
use crate::container::host_ports::container_port;
use crate::container::{Container, Termination};
use crate::net::TcpBinding;

/// How long a client may take to send the headers of a request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(75);

/// After how long a quiet client must show that it still exists. Linux then probes it for eleven minutes.
const QUIET_BEFORE_PROBES: Duration = Duration::from_mins(10);

/// How long a connection must have been idle before it is closed: it is then unlikely that a request is on its
/// way. A request that comes earlier is answered, and the response tells the client to open a new connection.
const MIN_IDLE: Duration = Duration::from_secs(1);

/// The listening sockets of a container.
pub(crate) struct Listeners {
    /// Each with the container's port that it serves.
    sockets: Vec<(TcpListener, u16)>,
    _owner: Owner,
    _bindings: Vec<Arc<TcpBinding>>,
}

/// Registers an accepted socket with the current tokio runtime.
fn adopt(stream: std::net::TcpStream) -> io::Result<TcpStream> {
    stream.set_nonblocking(true)?;
    TcpStream::from_std(stream)
}

/// Awaits an event, but does not poll it whenever its task is woken for something else: that would take locks which all of
/// a container's connections share.
async fn when_woken(event: impl Future<Output = ()>) {
    FuturesUnordered::from_iter([event]).next().await;
}

/// Listens on `addresses`. Called on the handlers' threads.
///
/// # Errors
/// When an address is not available; the error names it.
pub(crate) fn listen(addresses: &[SocketAddr], container: &Container) -> io::Result<Listeners> {
    let owner = Owner::default();
    let net = &container.net;
    let mut sockets = Vec::new();
    let mut bindings = Vec::new();
    for &address in addresses {
        let socket = ports::bind(Transport::Tcp, address, &owner, |address| net.listen(address))?;
        bindings.extend(net.record_handler_socket(address, socket.local_addr()?)?);
        sockets.push((socket, container_port(&container.config.ports, net, Transport::Tcp, address)));
    }
    Ok(Listeners { sockets, _owner: owner, _bindings: bindings })
}

impl Listeners {
    /// The next connection on any of them, with its client and the container's port.
    async fn accept(&self) -> io::Result<(TcpStream, SocketAddr, u16)> {
        std::future::poll_fn(|cx| {
            for (listener, port) in &self.sockets {
                if let Poll::Ready(accepted) = listener.poll_accept(cx) {
                    return Poll::Ready(accepted.map(|(stream, client)| {
                        (stream, ports::client_address(Transport::Tcp, listener, client), *port)
                    }));
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Closes the sockets; returns the connections that clients have made and that were not accepted yet.
    fn close(self) -> Vec<(TcpStream, SocketAddr, u16)> {
        let mut waiting = Vec::new();
        for (listener, port) in self.sockets {
            let Ok(listener) = listener.into_std() else { continue };
            while let Ok((stream, remote)) = listener.accept() {
                let remote = ports::client_address(Transport::Tcp, &listener, remote);
                if let Ok(stream) = adopt(stream) {
                    waiting.push((stream, remote, port));
                }
            }
        }
        waiting
    }
}

/// The requests and responses that a connection has carried.
struct Activity(Mutex<ActivityCounts>);

struct ActivityCounts {
    in_progress: usize,
    /// When the last response began.
    last: Instant,
    /// Whether closing it tells the client which requests were not served, as in HTTP/2.
    names_unserved: bool,
}

impl Default for Activity {
    fn default() -> Self {
        Self(Mutex::new(ActivityCounts { in_progress: 0, last: Instant::now(), names_unserved: false }))
    }
}

impl Activity {
    fn begin(&self, version: Version) {
        let mut passed = self.0.lock();
        passed.in_progress += 1;
        passed.names_unserved = version >= Version::HTTP_2;
    }

    fn end(&self) {
        let mut passed = self.0.lock();
        passed.in_progress -= 1;
        passed.last = Instant::now();
    }

    /// When the connection can be closed without losing a request that is on its way.
    fn idle_from(&self) -> Instant {
        let passed = self.0.lock();
        if passed.names_unserved || passed.in_progress > 0 { passed.last } else { passed.last + MIN_IDLE }
    }

    /// Waits until then; a request that comes meanwhile moves that time.
    async fn idle(&self) {
        while self.idle_from() > Instant::now() {
            tokio::time::sleep_until(self.idle_from()).await;
        }
    }
}

impl Handler {
    /// Serves until the container has to end; returns how it ended.
    pub(crate) async fn run(self: Arc<Self>, listeners: Listeners) -> Termination {
        let container = &self.container;
        let mut last_admitted = std::time::Instant::now();
        let early = loop {
            tokio::select! {
                biased;
                () = container.kill.cancelled() => break Some(Termination::Killed),
                reason = container.account.killed() => break Some(Termination::OutOfMemory(reason)),
                () = container.stop.cancelled() => break None,
                accepted = listeners.accept() => self.accepted(accepted, &mut last_admitted).await,
            }
        };
        self.close(listeners);
        let ended = match early {
            Some(ended) => ended,
            None => self.drain().await,
        };
        self.gone.cancel();
        ended
    }

    /// Serves further listeners, until the container has to end.
    pub(crate) async fn listen_also(self: Arc<Self>, listeners: Listeners) {
        let mut last_admitted = std::time::Instant::now();
        while let Some(accepted) = self.container.stop.run_until_cancelled(listeners.accept()).await {
            self.accepted(accepted, &mut last_admitted).await;
        }
        self.close(listeners);
    }

    /// The kernel would reset the connections in the backlog, whose clients may have sent a request already.
    fn close(self: &Arc<Self>, listeners: Listeners) {
        for (stream, remote, port) in listeners.close() {
            self.connection(stream, remote, port, self.admit());
        }
    }

    async fn accepted(
        self: &Arc<Self>,
        accepted: io::Result<(TcpStream, SocketAddr, u16)>,
        last_admitted: &mut std::time::Instant,
    ) {
        match accepted {
            Ok((stream, remote, port)) => {
                let admitted = self.admit_or_wait(last_admitted).await;
                self.connection(stream, remote, port, admitted);
            }
            Err(error) => {
                // Usually the process has no free descriptors; connections that close will free some.
                tracing::warn!(%error, "cannot accept connections");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }

    /// Waits for the requests in progress; their connections close afterwards.
    async fn drain(&self) -> Termination {
        self.connections.close();
        self.router.wake_idle();
        tokio::select! {
            biased;
            () = self.container.kill.cancelled() => Termination::Killed,
            reason = self.container.account.killed() => Termination::OutOfMemory(reason),
            () = self.connections.wait() => Termination::Stopped,
        }
    }

    /// Serves a connection that the caller accepted. Must be called within the handlers' tokio runtime.
    ///
    /// # Errors
    /// The container is ending: the error returns the connection.
    pub(crate) fn take(
        self: &Arc<Self>,
        stream: std::net::TcpStream,
        remote: SocketAddr,
        port: u16,
    ) -> Result<(), std::net::TcpStream> {
        if self.container.is_ending() {
            return Err(stream);
        }
        match adopt(stream) {
            Ok(stream) => self.connection(stream, remote, port, self.admit()),
            Err(error) => tracing::warn!(%error, "a connection could not be passed to its container"),
        }
        Ok(())
    }

    fn connection(
        self: &Arc<Self>,
        stream: TcpStream,
        remote: SocketAddr,
        port: u16,
        admitted: Option<Connection>,
    ) {
        if !self.container.net.admits(remote, Transport::Tcp, port) {
            return;
        }
        let Some(admitted) = admitted.map(Arc::new) else {
            if let Ok(stream) = stream.into_std() {
                self.refuse(stream);
            }
            return;
        };
        let _ = stream.set_nodelay(true);
        // A device that loses power during a quiet stream would keep its instance for ever.
        let probes = TcpKeepalive::new().with_time(QUIET_BEFORE_PROBES);
        let _ = SockRef::from(&stream).set_tcp_keepalive(&probes);
        let handler = self.clone();
        let account = self.container.account.count_connection();
        self.connections.spawn(async move {
            let cut_off = pin!(when_woken(async {
                tokio::select! {
                    () = handler.gone.cancelled() => {}
                    () = admitted.evicted() => {}
                    () = handler.container.net.until_client_forbidden(remote, port) => {}
                }
            }));
            let serving = pin!(account.run(handler.serve_connection(stream, remote, admitted.clone())));
            select(serving, cut_off).await;
        });
    }

    async fn serve_connection(
        self: &Arc<Self>,
        stream: TcpStream,
        remote: SocketAddr,
        admitted: Arc<Connection>,
    ) {
        let stop = &self.container.stop;
        let (stream, versions) = sampan_http::reset::Connection::new(stream);
        let shared = Arc::new((self.clone(), Activity::default()));
        let of_service = shared.clone();
        let service: Service = Box::new(move |request| {
            let shared = of_service.clone();
            let in_flight = admitted.begin();
            versions.record(request.version());
            let request = request.map(|body| body.map_err(wasmtime_wasi_http::Error::from).boxed_unsync());
            Box::pin(async move {
                let (handler, activity) = &*shared;
                let version = request.version();
                activity.begin(version);
                let mut response = handler.respond(request, Some(remote)).await;
                if version < Version::HTTP_2 && handler.container.stop.is_cancelled() {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                activity.end();
                // The request is in flight until its response's body is dropped.
                let holding = move |error| {
                    let _held = &in_flight;
                    error
                };
                response.map(|body| sampan_http::body(body.map_err(holding)))
            })
        });
        let closing = Box::pin(async {
            when_woken(stop.cancelled()).await;
            shared.1.idle().await;
        });
        let mut server = Server::new(Protocol::Either, HEAD_TIMEOUT);
        server.http2.max_concurrent_streams(100);
        if let Err(error) = server.serve(Box::new(Socket::new(stream, stop.clone())), service, closing).await
        {
            tracing::debug!(%error, "a connection ended early");
        }
    }

    /// Responds to a request, with an error's status if no guest does.
    pub(super) async fn respond(
        &self,
        mut request: Request<WasiBody>,
        client: Option<SocketAddr>,
    ) -> Response<WasiBody> {
        if let Err(error) = super::host::normalize(&mut request, self.container.net.hostname()) {
            return full(StatusCode::BAD_REQUEST, format!("{error}\n").into());
        }
        let is_probe = request.extensions().get::<sampan_cri::ProbeRequest>().is_some();
        if !is_probe {
            self.container.requests.add();
        }
        let span = match &self.container.tracer {
            Some(tracer) if !is_probe => Some(tracer.server_span(&mut request, &Scheme::HTTP)),
            _ => None,
        };
        if let Some(span) = &span {
            request.extensions_mut().insert(span.as_parent().clone());
        }
        let traffic = &self.container.traffic;
        let response = self.router.respond(traffic.received.request(request), client).await;
        if !is_probe {
            self.record_outcome(&response);
        }
        let response = traffic.sent.response(response);
        match span {
            Some(span) => span.end_with(response).map(WasiBody::new),
            None => response,
        }
    }

    /// A refused request says nothing about the handler, and neither does the node's own response to an overload.
    fn record_outcome(&self, response: &Response<WasiBody>) {
        let status = response.status();
        if status.is_client_error() || response.extensions().get::<sampan_cri::HandlerBusy>().is_some() {
            return;
        }
        if status.is_server_error() {
            self.container.record_failure(CallKind::Request);
        } else {
            self.container.record_success(CallKind::Request);
        }
    }
}
