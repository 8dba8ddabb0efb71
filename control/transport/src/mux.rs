//! Many streams over one TLS connection on TCP, for machines that UDP does not reach.
//!
//! A driver task owns the multiplexer (yamux). The first stream, opened by the dialler, carries messages
//! of the connection itself: the reason when one side closes, and keep-alives unless [`records`] has them.
//! Memory is bounded by the number of streams: each may hold one window (256 KiB) unread, and one that is read fast more.

mod records;
mod socket;
mod streams;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use sampan_http::buffers::Sizes;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt, TokioAsyncReadCompatExt};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::error::TransportError;
use crate::frame;
use crate::keep_alive::{Channel, KeepAlive, PeerActivity};
use crate::traffic::Traffic;
use socket::{ActivitySocket, Socket};
use streams::{Lease, Raw};
pub(crate) use streams::{MuxRead, MuxWrite};

/// Streams that one side may have open at once, at most.
const MAX_STREAMS: u32 = 64;
/// The same on a connection for pods, on the largest machines.
const POD_STREAMS: usize = crate::quic::POD_STREAMS as usize;
/// What the multiplexer lets every stream hold.
const WINDOW: usize = yamux::DEFAULT_CREDIT as usize;
/// The longest message on the control stream.
const LIMIT: usize = 16 * 1024;
/// The number of the first stream that a dialler opens.
const FIRST: u32 = 1;
const CLOSED_HERE: &str = "closed on this side";
pub(crate) const NO_ANSWER: &str = "the peer does not respond";
const PEER_CLOSED: &str = "the peer closed it";
/// How long it may take to tell the peer why the connection closes.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Which end this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Dialler,
    Acceptor,
}

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The keep-alives that replace those on the control stream.
    pub(crate) beneath: Option<Arc<KeepAlive>>,
    keep_alive: Duration,
    idle_timeout: Duration,
    streams: usize,
}

impl Settings {
    pub(crate) fn new(keep_alive: Duration, idle_timeout: Duration, max_streams: u32) -> Self {
        let streams = usize::try_from(max_streams.clamp(1, MAX_STREAMS)).unwrap_or(1);
        Self { beneath: None, keep_alive, idle_timeout, streams }
    }
}

/// The multiplexer's settings. They cannot be changed later, so they suit a connection for pods; the lower limit of
/// other connections is enforced in [`Driver::arrived`].
fn yamux_config() -> yamux::Config {
    // Each side's open streams, those not accepted yet, and some that one side has dropped and the
    // other has not.
    let all = POD_STREAMS * 3 + POD_STREAMS / 2;
    let mut config = yamux::Config::default();
    config.set_max_connection_receive_window(Some(all * WINDOW)).set_max_num_streams(all);
    config
}

/// The messages on the control stream.
#[derive(Debug, Serialize, Deserialize)]
enum ControlMessage {
    KeepAlive,
    Close(String),
}

/// What the tasks of a connection and its handles share.
struct State {
    /// Why it ended.
    ended: watch::Sender<Option<String>>,
    /// Cancelled once there is such a reason: streams break then.
    over: CancellationToken,
    /// The reason for closing that is still to be sent to the other side.
    unsent_reason: Mutex<Option<String>>,
    /// The reason was sent, or cannot be.
    done: CancellationToken,
    /// Whether the other side should close the socket: if we did while it still writes, it would lose
    /// what it has not read yet.
    linger: AtomicBool,
    begun: Instant,
    /// When bytes last came in, in milliseconds since `begun`.
    heard: AtomicU64,
    /// How often bytes came in.
    reads: AtomicU64,
    traffic: Mutex<Traffic>,
    /// How many streams each side may have open.
    streams: AtomicUsize,
}

impl State {
    fn end(&self, why: &str) {
        self.ended.send_if_modified(|ended| {
            let first = ended.is_none();
            if first {
                *ended = Some(why.to_owned());
            }
            first
        });
        self.over.cancel();
    }

    /// Waits for the end, and says why.
    async fn ended(&self) -> String {
        let mut ended = self.ended.subscribe();
        let ended = ended.wait_for(Option::is_some).await;
        ended.ok().and_then(|why| why.clone()).unwrap_or_default()
    }

    fn silence(&self) -> Duration {
        let heard = Duration::from_millis(self.heard.load(Ordering::Relaxed));
        self.begun.elapsed().saturating_sub(heard)
    }
}

/// What all handles and streams of a connection share; the connection ends with it.
pub(crate) struct Shared {
    state: Arc<State>,
    opens: mpsc::Sender<oneshot::Sender<yamux::Stream>>,
    inbound: tokio::sync::Mutex<mpsc::Receiver<yamux::Stream>>,
    may_open: Arc<Semaphore>,
    may_accept: Arc<Semaphore>,
    remote: SocketAddr,
    keep_alive: Option<Arc<KeepAlive>>,
}

impl Shared {
    pub(crate) fn close(&self, reason: &str) {
        if self.state.ended.borrow().is_none() {
            *self.state.unsent_reason.lock() = Some(reason.chars().take(LIMIT / 8).collect());
        }
        self.state.end(CLOSED_HERE);
    }
}

/// A connection's handle.
#[derive(Clone)]
pub(crate) struct Handle(Arc<Shared>);

/// Starts to multiplex, in tasks of `tasks`; `io` has been authenticated.
pub(crate) fn start<S>(
    io: S,
    side: Side,
    remote: SocketAddr,
    settings: Settings,
    tasks: &TaskTracker,
) -> Handle
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let state = Arc::new(State {
        ended: watch::Sender::new(None),
        over: CancellationToken::new(),
        unsent_reason: Mutex::default(),
        done: CancellationToken::new(),
        linger: AtomicBool::new(false),
        begun: Instant::now(),
        heard: AtomicU64::new(0),
        reads: AtomicU64::new(0),
        traffic: Mutex::default(),
        streams: AtomicUsize::new(settings.streams),
    });
    let (opens, to_open) = mpsc::channel(settings.streams);
    let (arrivals, inbound) = mpsc::channel(POD_STREAMS);
    let (first, control) = oneshot::channel();
    let mode = match side {
        Side::Dialler => yamux::Mode::Client,
        Side::Acceptor => yamux::Mode::Server,
    };
    let mut io: Box<dyn Socket> = Box::new(ActivitySocket { io, state: Arc::clone(&state) });
    if let Some(keep_alive) = settings.beneath.clone() {
        let (near, far) = tokio::io::duplex(records::PIPE);
        let socket = std::mem::replace(&mut io, Box::new(near));
        tasks.spawn(run_records(socket, far, keep_alive, Arc::clone(&state)));
    }
    let driver = Driver {
        connection: yamux::Connection::new(io.compat(), yamux_config(), mode),
        to_open,
        opening: VecDeque::new(),
        arrivals,
        first: Some(first),
        side,
        state: Arc::clone(&state),
    };
    tasks.spawn(drive(driver));
    tasks.spawn(run_control_stream(control, settings.clone(), Arc::clone(&state)));
    Handle(Arc::new(Shared {
        state,
        opens,
        inbound: tokio::sync::Mutex::new(inbound),
        may_open: Arc::new(Semaphore::new(settings.streams)),
        may_accept: Arc::new(Semaphore::new(settings.streams)),
        remote,
        keep_alive: settings.beneath,
    }))
}

/// Runs the layer beneath the multiplexer, with its keep-alives.
async fn run_records(
    socket: Box<dyn Socket>,
    multiplexer: tokio::io::DuplexStream,
    keep_alive: Arc<KeepAlive>,
    state: Arc<State>,
) {
    let observed = Arc::clone(&state);
    let (channel, carrier) =
        Channel::new(move || PeerActivity { received: observed.reads.load(Ordering::Relaxed), remote: None });
    let keeping = async {
        if let Some(why) = state.over.run_until_cancelled(keep_alive.run(channel)).await {
            state.end(why);
        }
        // The last records may never be sent.
        state.done.cancelled().await;
        tokio::time::sleep(2 * CLOSE_TIMEOUT).await;
    };
    tokio::select! {
        () = records::carry(socket, multiplexer, carrier) => {}
        () = keeping => {}
    }
}

impl Handle {
    /// See [`crate::Connection::carry_many`].
    pub(crate) fn widen_for_pods(&self) {
        let streams = crate::windows::pod_streams_over_tcp(Sizes::of_this_machine());
        let more = streams.saturating_sub(self.0.state.streams.fetch_max(streams, Ordering::Relaxed));
        self.0.may_open.add_permits(more);
        self.0.may_accept.add_permits(more);
    }

    /// Opens a stream; waits while there are as many as allowed.
    pub(crate) async fn open(&self) -> Result<(MuxRead, MuxWrite), TransportError> {
        let opened = async {
            let permit = Arc::clone(&self.0.may_open).acquire_owned().await.ok()?;
            let (reply, stream) = oneshot::channel();
            self.0.opens.send(reply).await.ok()?;
            Some(self.lease(stream.await.ok()?, permit))
        };
        self.unless_ended(opened).await
    }

    /// The next stream that the other side opened. Cancellation-safe.
    pub(crate) async fn accept(&self) -> Result<(MuxRead, MuxWrite), TransportError> {
        let accepted = async {
            let permit = Arc::clone(&self.0.may_accept).acquire_owned().await.ok()?;
            let stream = self.0.inbound.lock().await.recv().await?;
            Some(self.lease(stream, permit))
        };
        self.unless_ended(accepted).await
    }

    async fn unless_ended<T>(&self, attempt: impl Future<Output = Option<T>>) -> Result<T, TransportError> {
        tokio::select! {
            biased;
            why = self.closed() => Err(TransportError::Closed(why)),
            got = attempt => match got {
                Some(got) => Ok(got),
                None => Err(TransportError::Closed(self.closed().await)),
            },
        }
    }

    fn lease(&self, stream: yamux::Stream, permit: tokio::sync::OwnedSemaphorePermit) -> (MuxRead, MuxWrite) {
        streams::halves(stream, self.0.state.over.clone(), Lease::new(Arc::clone(&self.0), permit))
    }

    pub(crate) fn close(&self, reason: &str) {
        self.0.close(reason);
    }

    pub(crate) async fn closed(&self) -> String {
        self.0.state.ended().await
    }

    pub(crate) fn close_reason(&self) -> Option<String> {
        self.0.state.ended.borrow().clone()
    }

    pub(crate) fn remote(&self) -> SocketAddr {
        self.0.remote
    }

    pub(crate) fn traffic(&self) -> Traffic {
        *self.0.state.traffic.lock()
    }

    /// How often bytes came in.
    pub(crate) fn reads(&self) -> u64 {
        self.0.state.reads.load(Ordering::Relaxed)
    }

    pub(crate) fn keep_alive(&self) -> Option<Arc<KeepAlive>> {
        self.0.keep_alive.clone()
    }

    pub(crate) fn downgrade(&self) -> Weak<Shared> {
        Arc::downgrade(&self.0)
    }
}

struct Driver<S> {
    connection: yamux::Connection<Compat<S>>,
    to_open: mpsc::Receiver<oneshot::Sender<yamux::Stream>>,
    opening: VecDeque<oneshot::Sender<yamux::Stream>>,
    arrivals: mpsc::Sender<yamux::Stream>,
    /// Gets the control stream.
    first: Option<oneshot::Sender<yamux::Stream>>,
    side: Side,
    state: Arc<State>,
}

/// Runs a connection to its end.
async fn drive<S: AsyncRead + AsyncWrite + Unpin>(mut driver: Driver<S>) {
    let state = Arc::clone(&driver.state);
    tokio::select! {
        why = std::future::poll_fn(|cx| driver.poll(cx)) => state.end(&why),
        () = state.done.cancelled() => {
            if state.linger.load(Ordering::Relaxed) {
                let _ = timeout(CLOSE_TIMEOUT, std::future::poll_fn(|cx| driver.poll(cx))).await;
            }
        }
    }
    state.done.cancel();
    // What streams have written goes out first.
    let _ = timeout(CLOSE_TIMEOUT, std::future::poll_fn(|cx| driver.connection.poll_close(cx))).await;
}

impl<S: AsyncRead + AsyncWrite + Unpin> Driver<S> {
    /// Ready with the reason when the connection is over.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<String> {
        if self.side == Side::Dialler
            && let Some(first) = self.first.take()
        {
            self.opening.push_back(first);
        }
        loop {
            match self.to_open.poll_recv(cx) {
                Poll::Ready(Some(reply)) => self.opening.push_back(reply),
                Poll::Ready(None) => {
                    self.state.end(CLOSED_HERE);
                    break;
                }
                Poll::Pending => break,
            }
        }
        while !self.opening.is_empty() {
            match self.connection.poll_new_outbound(cx) {
                Poll::Ready(Ok(stream)) => {
                    if let Some(reply) = self.opening.pop_front() {
                        // The caller stopped waiting: the stream is dropped, and the other side never
                        // learns of it.
                        let _ = reply.send(stream);
                    }
                }
                Poll::Ready(Err(error)) => return Poll::Ready(describe(&error)),
                Poll::Pending => break,
            }
        }
        loop {
            match self.connection.poll_next_inbound(cx) {
                Poll::Ready(Some(Ok(stream))) => self.arrived(stream),
                Poll::Ready(Some(Err(error))) => return Poll::Ready(describe(&error)),
                Poll::Ready(None) => return Poll::Ready(PEER_CLOSED.to_owned()),
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    fn arrived(&mut self, stream: yamux::Stream) {
        let waiting = self.arrivals.max_capacity() - self.arrivals.capacity();
        // Other streams may show before it.
        if self.first.is_some() && stream.id().val() == FIRST {
            if let Some(first) = self.first.take() {
                let _ = first.send(stream);
            }
        } else if waiting >= self.state.streams.load(Ordering::Relaxed)
            || self.arrivals.try_send(stream).is_err()
        {
            // It is dropped, which resets it.
            tracing::debug!("refused a stream: too many open streams");
        }
    }
}

fn describe(error: &yamux::ConnectionError) -> String {
    match error {
        yamux::ConnectionError::Closed => PEER_CLOSED.to_owned(),
        yamux::ConnectionError::Io(error) => error.to_string(),
        other => other.to_string(),
    }
}

/// Runs the control stream: keep-alives, and the reason at the end.
async fn run_control_stream(
    mut control: oneshot::Receiver<yamux::Stream>,
    settings: Settings,
    state: Arc<State>,
) {
    let stream = tokio::select! {
        stream = timeout(settings.idle_timeout, &mut control) => Some(stream),
        _ = state.ended() => None,
    };
    // Where the connection ends at once, the reason still needs the control stream.
    let stream = match stream {
        Some(stream) => stream,
        None => timeout(CLOSE_TIMEOUT, control).await,
    };
    let Ok(Ok(stream)) = stream else {
        state.end(NO_ANSWER);
        state.done.cancel();
        return;
    };
    let (read, mut write) = tokio::io::split(stream.compat());
    let why = tokio::select! {
        why = read_control(read) => Some(why),
        why = send_keep_alives(&mut write, &settings, &state) => Some(why),
        _ = state.ended() => None,
    };
    match why {
        Some(why) => state.end(&why),
        None => {
            let reason = state.unsent_reason.lock().take().unwrap_or_default();
            let said =
                timeout(CLOSE_TIMEOUT, frame::write(&mut write, &ControlMessage::Close(reason), LIMIT)).await;
            state.linger.store(matches!(said, Ok(Ok(()))), Ordering::Relaxed);
        }
    }
    state.done.cancel();
}

/// Reads until the other side closes; returns its reason.
async fn read_control(read: tokio::io::ReadHalf<Raw>) -> String {
    let mut reader = frame::Reader::new(read, LIMIT);
    loop {
        match reader.read::<ControlMessage>().await {
            Ok(Some(ControlMessage::KeepAlive)) => {}
            Ok(Some(ControlMessage::Close(reason))) if !reason.is_empty() => return reason,
            Ok(_) => return PEER_CLOSED.to_owned(),
            Err(error) => return error.to_string(),
        }
    }
}

/// Sends keep-alives until the other side has been silent for too long.
async fn send_keep_alives(
    write: &mut tokio::io::WriteHalf<Raw>,
    settings: &Settings,
    state: &State,
) -> String {
    let mut tick = interval(settings.keep_alive);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        if state.silence() >= settings.idle_timeout {
            return NO_ANSWER.to_owned();
        }
        match timeout(settings.idle_timeout, frame::write(write, &ControlMessage::KeepAlive, LIMIT)).await {
            // The first message opens the stream.
            Ok(Ok(())) if settings.beneath.is_some() => return std::future::pending().await,
            Ok(Ok(())) => {}
            Ok(Err(error)) => return error.to_string(),
            Err(_) => return NO_ANSWER.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests;
