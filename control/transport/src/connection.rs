//! A connection to another machine, over either kind of transport.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::black_hole;
use crate::error::TransportError;
use crate::identity::{PeerIdentity, Role};
use crate::keep_alive::{KeepAlive, LinkKind};
use crate::mux;
use crate::purpose::Purpose;
use crate::quic;
use crate::stream::{RawRead, RawWrite, Stream};
use crate::traffic::{Account, Payload, Traffic};

/// How long the side that opens a stream may take to send its purpose.
const PURPOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The most streams whose purpose has not arrived yet.
const UNNAMED: usize = 64;

/// A connection; clones are the same one. It closes when the last clone and the last stream are dropped.
#[derive(Clone)]
pub struct Connection(Arc<Shared>);

pub(crate) struct Shared {
    peer: PeerIdentity,
    own: Role,
    protocol: u32,
    build: String,
    link: Link,
    unnamed: Mutex<FuturesUnordered<PendingStream>>,
    keep_alive: Option<Arc<KeepAlive>>,
    account: Arc<Account>,
    usage: Usage,
    /// The traffic that is in the account already.
    recorded: parking_lot::Mutex<Traffic>,
    /// Ends the tasks that watch a QUIC connection, which would keep it open.
    _keeping: DropGuard,
}

/// Held by a connection and by each half of its streams. It is set when a stream begins.
pub(crate) type Usage = Arc<AtomicBool>;

impl Shared {
    fn traffic(&self) -> Traffic {
        match &self.link {
            Link::Quic(connection) => quic::traffic(connection),
            Link::Tcp(handle) => handle.traffic(),
        }
    }

    pub(crate) fn record_traffic(&self) {
        let mut recorded = self.recorded.lock();
        let now = self.traffic();
        self.account.record(std::mem::replace(&mut *recorded, now), now);
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.record_traffic();
    }
}

/// What an endpoint adds to a connection.
#[derive(Default)]
pub(crate) struct EndpointHooks {
    /// Its keep-alives, unless QUIC or the multiplexer sends them.
    pub(crate) keep_alive: Option<Arc<KeepAlive>>,
    pub(crate) account: Arc<Account>,
}

/// A stream whose purpose has not arrived yet.
type PendingStream = BoxFuture<'static, io::Result<(Purpose, Stream)>>;

/// What carries the streams.
pub(crate) enum Link {
    Quic(quinn::Connection),
    Tcp(mux::Handle),
}

impl Link {
    async fn open(&self) -> Result<(RawRead, RawWrite), TransportError> {
        match self {
            Self::Quic(connection) => match connection.open_bi().await {
                Ok((write, read)) => Ok((RawRead::Quic(read), RawWrite::quic(write))),
                Err(error) => Err(TransportError::Closed(quic::ending(&error))),
            },
            Self::Tcp(handle) => {
                let (read, write) = handle.open().await?;
                Ok((RawRead::Tcp(read), RawWrite::Tcp(write)))
            }
        }
    }

    /// Cancellation-safe.
    async fn accept(&self) -> Result<(RawRead, RawWrite), TransportError> {
        match self {
            Self::Quic(connection) => match connection.accept_bi().await {
                Ok((write, read)) => Ok((RawRead::Quic(read), RawWrite::quic(write))),
                Err(error) => Err(TransportError::Closed(quic::ending(&error))),
            },
            Self::Tcp(handle) => {
                let (read, write) = handle.accept().await?;
                Ok((RawRead::Tcp(read), RawWrite::Tcp(write)))
            }
        }
    }
}

impl Connection {
    pub(crate) fn new(
        link: Link,
        own: Role,
        peer: PeerIdentity,
        protocol: u32,
        build: String,
        upkeep: EndpointHooks,
    ) -> Self {
        if let Link::Quic(connection) = &link
            && own == Role::Server
            && peer.role == Role::Server
        {
            quic::widen_between_servers(connection);
        }
        let EndpointHooks { keep_alive, account } = upkeep;
        let dropped = CancellationToken::new();
        if let (Link::Quic(connection), Some(keep_alive)) = (&link, &keep_alive) {
            let run = quic::run_keep_alive(connection.clone(), keep_alive.clone());
            sampan_util::spawn(dropped.clone().run_until_cancelled_owned(run));
        }
        if let Link::Quic(connection) = &link
            && own != peer.role
        {
            sampan_util::spawn(
                dropped.clone().run_until_cancelled_owned(black_hole::watch(connection.clone())),
            );
        }
        let (unnamed, recorded) = (Mutex::default(), parking_lot::Mutex::default());
        let shared = Arc::new(Shared {
            peer,
            own,
            protocol,
            build,
            link,
            unnamed,
            keep_alive,
            account,
            usage: Usage::default(),
            recorded,
            _keeping: dropped.drop_guard(),
        });
        shared.account.register(Arc::downgrade(&shared));
        Self(shared)
    }

    pub(crate) fn usage(&self) -> Usage {
        self.0.usage.store(true, Ordering::Relaxed);
        Arc::clone(&self.0.usage)
    }

    pub(crate) fn payload(&self, purpose: Purpose) -> Payload {
        self.0.account.payload(purpose)
    }

    /// Waits until the connection has had no stream for at least `time`. Only one task may wait for this.
    pub async fn unused_for(&self, time: Duration) {
        loop {
            let had_streams = Arc::strong_count(&self.0.usage) > 1;
            self.0.usage.store(had_streams, Ordering::Relaxed);
            tokio::time::sleep(time).await;
            if !self.0.usage.load(Ordering::Relaxed) {
                return;
            }
        }
    }

    pub(crate) fn keep_alive(&self) -> Option<&KeepAlive> {
        self.0.keep_alive.as_deref()
    }

    /// On a server: by how long the node's keep-alive is late. It is zero on connections that end after a few seconds of
    /// silence anyway.
    #[must_use]
    pub fn overdue(&self) -> Duration {
        self.keep_alive().filter(|_| self.is_metered()).map_or(Duration::ZERO, KeepAlive::overdue)
    }

    /// A count that grows only when something arrives. [`Self::traffic`] over TCP also has estimated acknowledgements.
    #[must_use]
    pub fn arrivals(&self) -> u64 {
        match &self.0.link {
            Link::Quic(connection) => connection.stats().udp_rx.datagrams,
            Link::Tcp(handle) => handle.reads(),
        }
    }

    /// The traffic of this connection.
    #[must_use]
    pub fn traffic(&self) -> Traffic {
        self.0.traffic()
    }

    /// The traffic of all connections that the endpoint has had with this peer.
    #[must_use]
    pub fn peer_traffic(&self) -> Traffic {
        self.0.account.total()
    }

    /// The machine at the other end.
    #[must_use]
    pub fn peer(&self) -> &PeerIdentity {
        &self.0.peer
    }

    /// Opens a stream; waits while the peer allows no more of them. Whether the peer serves such
    /// streams shows with the first read.
    ///
    /// # Errors
    /// [`TransportError::Closed`] when the connection has ended.
    pub async fn open(&self, purpose: Purpose) -> Result<Stream, TransportError> {
        let raw = self.0.link.open().await?;
        Stream::open(raw, purpose)
            .await
            .map(|stream| stream.carried_by(self, purpose))
            .map_err(|error| TransportError::Closed(self.close_reason().unwrap_or_else(|| error.to_string())))
    }

    /// The next stream that the peer opened, and its purpose. Streams for purposes that are unknown, or
    /// that the peer's role does not permit, are refused with the reason and not returned here. May be
    /// called by several tasks and cancelled at any time.
    ///
    /// # Errors
    /// [`TransportError::Closed`] when the connection has ended.
    pub async fn accept(&self) -> Result<(Purpose, Stream), TransportError> {
        let Shared { link, own, peer, .. } = &*self.0;
        let (opener, acceptor) = (peer.role, *own);
        let mut unnamed = self.0.unnamed.lock().await;
        loop {
            tokio::select! {
                raw = link.accept(), if unnamed.len() < UNNAMED => {
                    let raw = raw?;
                    unnamed.push(Box::pin(async move {
                        timeout(PURPOSE_TIMEOUT, Stream::accept(raw, opener, acceptor))
                            .await
                            .unwrap_or_else(|late| Err(late.into()))
                    }));
                }
                Some(named) = unnamed.next(), if !unnamed.is_empty() => match named {
                    Ok((purpose, stream)) => return Ok((purpose, stream.carried_by(self, purpose))),
                    Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                        tracing::warn!(peer = %peer, %error, "a stream was refused");
                    }
                    Err(error) => tracing::debug!(peer = %peer, %error, "failed to read the header of a stream"),
                },
            }
        }
    }

    /// Lets the peer open many streams at once, and more be on its way unread: for connections of pods.
    /// Both sides must call it.
    pub fn carry_many(&self) {
        match &self.0.link {
            Link::Quic(connection) => quic::widen_for_pods(connection),
            Link::Tcp(handle) => handle.widen_for_pods(),
        }
    }

    /// The size of the largest datagram that can be sent to the peer at present, in bytes. `None` if there are no
    /// datagrams: over TCP, and with peers of older builds.
    #[must_use]
    pub fn longest_datagram(&self) -> Option<usize> {
        match &self.0.link {
            Link::Quic(connection) => connection.max_datagram_size(),
            Link::Tcp(_) => None,
        }
    }

    /// Sends a datagram, which may be lost: if more are queued than the connection can carry, the oldest are dropped.
    /// Returns whether the datagram was accepted.
    #[must_use]
    pub fn send_datagram(&self, datagram: Bytes) -> bool {
        match &self.0.link {
            Link::Quic(connection) => connection.send_datagram(datagram).is_ok(),
            Link::Tcp(_) => false,
        }
    }

    /// Receives the peer's next datagram. Cancel safe: the future may be dropped at any time.
    ///
    /// # Errors
    /// [`TransportError::Closed`] when the connection has ended.
    pub async fn datagram(&self) -> Result<Bytes, TransportError> {
        match &self.0.link {
            Link::Quic(connection) => {
                connection.read_datagram().await.map_err(|error| TransportError::Closed(quic::ending(&error)))
            }
            Link::Tcp(handle) => Err(TransportError::Closed(handle.closed().await)),
        }
    }

    /// Where the peer is now; a QUIC peer may move.
    #[must_use]
    pub fn remote(&self) -> SocketAddr {
        match &self.0.link {
            Link::Quic(connection) => connection.remote_address(),
            Link::Tcp(handle) => handle.remote(),
        }
    }

    /// Whether this is QUIC (or TLS over TCP).
    #[must_use]
    pub fn is_quic(&self) -> bool {
        matches!(self.0.link, Link::Quic(_))
    }

    /// Whether this is the connection of a node with a metered link to a server, and both speak protocol 4.
    #[must_use]
    pub fn is_metered(&self) -> bool {
        self.0.keep_alive.as_ref().is_some_and(|keep_alive| keep_alive.link == LinkKind::Metered)
    }

    /// The time to the peer and back, as QUIC has measured it.
    #[must_use]
    pub fn rtt(&self) -> Option<Duration> {
        match &self.0.link {
            Link::Quic(connection) => Some(connection.rtt()),
            Link::Tcp(_) => None,
        }
    }

    /// The protocol version that was agreed on.
    #[must_use]
    pub fn protocol(&self) -> u32 {
        self.0.protocol
    }

    /// The version of the peer's build.
    #[must_use]
    pub fn build(&self) -> &str {
        &self.0.build
    }

    /// Ends the connection and all its streams now. The text reaches the other side.
    pub fn close(&self, reason: &str) {
        match &self.0.link {
            Link::Quic(connection) => connection.close(quic::CLOSED, reason.as_bytes()),
            Link::Tcp(handle) => handle.close(reason),
        }
    }

    /// Waits until the connection has ended, and says why.
    pub async fn closed(&self) -> String {
        match &self.0.link {
            Link::Quic(connection) => quic::ending(&connection.closed().await),
            Link::Tcp(handle) => handle.closed().await,
        }
    }

    /// Why the connection has ended, if it has.
    #[must_use]
    pub fn close_reason(&self) -> Option<String> {
        match &self.0.link {
            Link::Quic(connection) => connection.close_reason().as_ref().map(quic::ending),
            Link::Tcp(handle) => handle.close_reason(),
        }
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("peer", &self.0.peer)
            .field("remote", &self.remote())
            .field("quic", &self.is_quic())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio_util::task::TaskTracker;

    use super::*;
    use crate::identity::KeyId;
    use crate::mux::{Settings, Side};

    #[tokio::test(start_paused = true)]
    async fn a_stream_without_a_purpose_does_not_delay_others() {
        let (a, b) = tokio::io::duplex(64 * 1024);
        let timeouts = (Duration::from_secs(2), Duration::from_secs(6));
        let settings = Settings::new(timeouts.0, timeouts.1, 8);
        let begin = |io, side| {
            mux::start(io, side, "127.0.0.1:1".parse().unwrap(), settings.clone(), &TaskTracker::new())
        };
        let (opener, acceptor) = (begin(a, Side::Dialler), begin(b, Side::Acceptor));
        let peer = PeerIdentity { name: "a".to_owned(), role: Role::Node, key: KeyId([1; 32]), unit: None };
        let accepting = Connection::new(
            Link::Tcp(acceptor),
            Role::Server,
            peer,
            1,
            String::new(),
            EndpointHooks::default(),
        );
        let mut mute = opener.open().await.unwrap();
        mute.1.write_all(&[0]).await.unwrap();
        let given_up = timeout(Duration::from_millis(50), accepting.accept()).await;
        assert!(given_up.is_err());
        let (read, write) = opener.open().await.unwrap();
        let raw = (RawRead::Tcp(read), RawWrite::Tcp(write));
        let _named = Stream::open(raw, Purpose::Api).await.unwrap();
        let (purpose, _stream) = timeout(Duration::from_secs(1), accepting.accept()).await.unwrap().unwrap();
        assert_eq!(purpose, Purpose::Api);
        // The purpose may still arrive, though the call that first saw the stream was cancelled.
        mute.1.write_all(&Purpose::Control.number().to_be_bytes()[1..]).await.unwrap();
        let (purpose, _stream) = timeout(Duration::from_secs(1), accepting.accept()).await.unwrap().unwrap();
        assert_eq!(purpose, Purpose::Control);
    }
}
