//! The connections of one container, which its instances share.
//!
//! Each connection has a descriptor of the container and a task. The task closes it when it has been idle for a while,
//! when a network policy forbids it, or when the container ends. Without connections there is no task and no timer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use http::request::Parts;
use http::{Request, Response, Version};
use hyper::body::Incoming;
use parking_lot::Mutex;
use sampan_http::client::{self, Http1, Http2, Http2Options, Spawn};
use sampan_http::proxy::Proxy;
use sampan_http::{Body, BoxedStream};
use sampan_resources::{Lease, Share};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use wasmtime_wasi_http::Error;

use super::request::{self, Target};
use crate::account::{Account, Payer, Shortage};

/// How long an idle connection is kept: less than NAT routers remember one.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of idle connections.
pub(super) const MAX_IDLE: usize = 16;
/// The maximum number of concurrent requests on an HTTP/2 connection.
const MAX_STREAMS: u32 = 100;
/// How many bytes of an HTTP/2 response may arrive before the guest reads them.
const STREAM_WINDOW: u32 = 256 << 10;
/// How long an HTTP/1.1 connection may take to finish its previous request before another is opened.
const READY_TIMEOUT: Duration = Duration::from_secs(1);

/// What the pool needs of a container's [`Account`].
pub(super) trait Accounting: Send + Sync {
    /// Who is charged for the connections' buffers and CPU time.
    fn payer(&self) -> Payer;
    /// The container's share of the node's descriptors.
    fn descriptors(&self) -> &Share;
    /// Tells the user that a connection was refused for lack of descriptors.
    fn report_shortage(&self);
    /// Notified when what is idle must be freed.
    fn reclaim(&self) -> &Notify;
}

impl Accounting for Account {
    fn payer(&self) -> Payer {
        Payer::of(self)
    }

    fn descriptors(&self) -> &Share {
        Account::descriptors(self)
    }

    fn report_shortage(&self) {
        self.report(Shortage::Descriptors);
    }

    fn reclaim(&self) -> &Notify {
        &self.reclaim
    }
}

/// A stream on which HTTP can begin.
pub(super) struct OpenedStream {
    pub(super) stream: BoxedStream,
    pub(super) version: Version,
    /// The proxy at its other end, if that reads the requests; `None` for a tunnel.
    pub(super) proxy: Option<Proxy>,
    /// Completes when the connection is no longer allowed.
    pub(super) forbidden: BoxFuture<'static, ()>,
}

/// Why a request got no response.
pub(super) struct SendError {
    pub(super) error: Error,
    /// The request's body, if nothing of the request was sent.
    pub(super) unsent: Option<Body>,
}

/// See the module's description.
pub(super) struct Pool {
    account: Arc<dyn Accounting>,
    /// Cancelled when the container has ended.
    ended: CancellationToken,
    /// A connection is taken for a request, or closed for being idle, only under this lock.
    connections: Mutex<Vec<Arc<Connection>>>,
}

struct Connection {
    target: Target,
    proxy: Option<Proxy>,
    sender: Sender,
    /// The number of requests that use it.
    requests: watch::Sender<u32>,
    /// When its last request has ended, or else when it was opened.
    used_at: Mutex<Instant>,
    /// Whether it takes no further requests.
    retired: AtomicBool,
    /// Cancelling it ends its tasks.
    closed: CancellationToken,
    descriptor: Mutex<Option<Lease>>,
}

enum Sender {
    Http1(tokio::sync::Mutex<Http1>),
    Http2(Http2),
}

/// A request's use of a connection. If the request gets no response, the connection may be dead, and is not used again.
pub(super) struct PooledConnection {
    connection: Arc<Connection>,
    /// Whether an earlier request has used it.
    is_reused: bool,
    has_response: bool,
}

impl Pool {
    pub(super) fn new(account: Arc<dyn Accounting>, ended: CancellationToken) -> Arc<Self> {
        Arc::new(Self { account, ended, connections: Mutex::default() })
    }

    /// A connection to the target that can take a request. The oldest is preferred, so that spare ones expire.
    pub(super) fn checkout(&self, target: &Target) -> Option<PooledConnection> {
        let connections = self.connections.lock();
        let connection = connections.iter().find(|own| own.target == *target && own.has_room())?;
        connection.requests.send_modify(|count| *count += 1);
        Some(PooledConnection { connection: connection.clone(), is_reused: true, has_response: false })
    }

    /// The descriptor for a new connection. At the container's cap, an idle connection is closed for it.
    pub(super) fn descriptor(&self) -> Result<Lease, Error> {
        let lease = self.account.descriptors().take(1).or_else(|| self.evict());
        if lease.is_none() {
            self.account.report_shortage();
        }
        lease.ok_or(Error::ConnectionLimitReached)
    }

    fn evict(&self) -> Option<Lease> {
        let connections = self.connections.lock();
        connections.iter().filter(|connection| connection.is_idle()).find_map(|connection| connection.close())
    }

    /// Begins HTTP on a stream, for a first request.
    pub(super) async fn add(
        self: &Arc<Self>,
        target: Target,
        opened: OpenedStream,
        descriptor: Lease,
    ) -> Result<PooledConnection, Error> {
        let OpenedStream { stream, version, proxy, forbidden } = opened;
        let payer = self.account.payer();
        let closed = self.ended.child_token();
        let (sender, driver) = if version == Version::HTTP_2 {
            let (sender, driver) =
                client::http2_with(stream, http2_options(payer.clone(), closed.clone())).await?;
            (Sender::Http2(sender), driver)
        } else {
            let (sender, driver) = client::http1(stream).await?;
            (Sender::Http1(tokio::sync::Mutex::new(sender)), driver)
        };
        let connection = Arc::new(Connection {
            target,
            proxy,
            sender,
            requests: watch::Sender::new(1),
            used_at: Mutex::new(Instant::now()),
            retired: AtomicBool::new(false),
            closed,
            descriptor: Mutex::new(Some(descriptor)),
        });
        self.connections.lock().push(connection.clone());
        sampan_util::spawn(payer.poll(self.clone().run(connection.clone(), driver, forbidden)));
        Ok(PooledConnection { connection, is_reused: false, has_response: false })
    }

    /// The task of a connection. Its errors reach the guest through responses and their bodies.
    async fn run(
        self: Arc<Self>,
        connection: Arc<Connection>,
        driver: client::Driver,
        forbidden: BoxFuture<'static, ()>,
    ) {
        let finished = async {
            drop(driver.await);
            if matches!(connection.sender, Sender::Http2(_)) {
                // After GOAWAY, the responses that are under way still arrive.
                connection.retire();
                let mut requests = connection.requests.subscribe();
                drop(requests.wait_for(|count| *count == 0).await);
            }
        };
        tokio::select! {
            () = finished => {}
            () = forbidden => {}
            () = connection.closed.cancelled() => {}
            () = self.expired(&connection) => {}
        }
        self.connections.lock().retain(|other| !Arc::ptr_eq(other, &connection));
        drop(connection.close());
    }

    /// Returns when a connection is idle and not worth keeping.
    async fn expired(&self, connection: &Connection) {
        let mut requests = connection.requests.subscribe();
        loop {
            drop(requests.wait_for(|count| *count == 0).await);
            self.close_surplus();
            if !connection.is_retired() {
                tokio::select! {
                    _ = requests.changed() => continue,
                    () = tokio::time::sleep(IDLE_TIMEOUT) => {}
                    () = self.account.reclaim().notified() => {}
                }
            }
            if self.retire_if_idle(connection) {
                return;
            }
        }
    }

    /// Closes the connections that have been idle longest, if too many are.
    fn close_surplus(&self) {
        let connections = self.connections.lock();
        let mut idle = Vec::from_iter(connections.iter().filter(|own| own.is_idle() && !own.is_retired()));
        idle.sort_by_cached_key(|connection| std::cmp::Reverse(*connection.used_at.lock()));
        for connection in idle.into_iter().skip(MAX_IDLE) {
            drop(connection.close());
        }
    }

    fn retire_if_idle(&self, connection: &Connection) -> bool {
        let _no_checkout = self.connections.lock();
        let is_idle = connection.is_idle();
        if is_idle {
            connection.retire();
        }
        is_idle
    }
}

/// Settings by which the container is charged for a connection's tasks, and they end with it.
fn http2_options(payer: Payer, closed: CancellationToken) -> Http2Options {
    let spawn: Spawn = Arc::new(move |task: BoxFuture<'static, ()>| {
        sampan_util::spawn(payer.clone().poll(closed.clone().run_until_cancelled_owned(task)));
    });
    Http2Options {
        spawn: Some(spawn),
        stream_window: Some(STREAM_WINDOW),
        // Responses that the guest does not read yet never hold up the one that it reads.
        connection_window: Some(STREAM_WINDOW * MAX_STREAMS),
    }
}

impl Connection {
    fn is_idle(&self) -> bool {
        *self.requests.borrow() == 0
    }

    fn is_retired(&self) -> bool {
        self.retired.load(SeqCst)
    }

    fn retire(&self) {
        self.retired.store(true, SeqCst);
    }

    fn has_room(&self) -> bool {
        let capacity = if matches!(self.sender, Sender::Http2(_)) { MAX_STREAMS } else { 1 };
        *self.requests.borrow() < capacity && !self.is_retired()
    }

    /// Closes it; the first call returns its descriptor.
    fn close(&self) -> Option<Lease> {
        self.retire();
        self.closed.cancel();
        self.descriptor.lock().take()
    }
}

impl PooledConnection {
    pub(super) fn is_reused(&self) -> bool {
        self.is_reused
    }

    /// Makes this request the connection's last.
    pub(super) fn retire(&self) {
        self.connection.retire();
    }

    /// Sends the request; returns when the response's headers have come.
    pub(super) async fn send(&mut self, head: &Parts, body: Body) -> Result<Response<Incoming>, SendError> {
        let Connection { target, proxy, sender, .. } = &*self.connection;
        let version = if matches!(sender, Sender::Http2(_)) { Version::HTTP_2 } else { Version::HTTP_11 };
        let head = request::for_connection(head.clone(), target, version, proxy.as_ref());
        let request = Request::from_parts(head.map_err(|error| SendError { error, unsent: None })?, body);
        let sent = match sender {
            Sender::Http1(sender) => {
                let mut sender = sender.lock().await;
                if self.is_reused {
                    // If it is not ready even then, it hands the request back.
                    drop(tokio::time::timeout(READY_TIMEOUT, sender.ready()).await);
                }
                sender.try_send_request(request).await
            }
            Sender::Http2(sender) => {
                let mut sender = sender.clone();
                sender.try_send_request(request).await
            }
        };
        self.has_response = sent.is_ok();
        sent.map_err(|mut failed| {
            let unsent = failed.take_message().map(Request::into_body);
            SendError { error: failed.into_error().into(), unsent }
        })
    }
}

impl Drop for PooledConnection {
    fn drop(&mut self) {
        if !self.has_response {
            self.connection.retire();
        }
        *self.connection.used_at.lock() = Instant::now();
        self.connection.requests.send_modify(|count| *count -= 1);
    }
}
