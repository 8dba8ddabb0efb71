//! The endpoint: one UDP socket, everything that is dialled and accepted.

use std::collections::HashMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quinn::{TokioRuntime, TransportConfig};
use rustls::pki_types::CertificateDer;
use sampan_http::buffers::Sizes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::certificate::Checked;
use crate::clock::{Clock, PeerTime};
use crate::connection::{Connection, EndpointHooks, Link};
use crate::dial::{self, ProxyRoute, Target};
use crate::error::TransportError;
use crate::hello::{HelloParams, Negotiated, ProtocolRange};
use crate::identity::{Identity, Role};
use crate::incoming;
use crate::keep_alive::{self, KeepAlive, LinkKind};
use crate::mux::{self, Side};
use crate::nat::{Intervals, Transport};
use crate::purpose::Purpose;
use crate::quic;
use crate::traffic::{Accounts, Traffic};

/// Connections that wait to be accepted.
const ARRIVALS: usize = 64;
/// How long closing connections may take when this side stops.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// What an endpoint needs to know. [`EndpointConfig::new`] gives the usual settings.
#[derive(Clone)]
pub struct EndpointConfig {
    /// The UDP address. `[::]` takes IPv4, too.
    pub listen: SocketAddr,
    /// This machine's identity.
    pub identity: Identity,
    /// The HTTP proxy through which servers are reached if direct connections fail.
    pub proxy: Option<Arc<ProxyRoute>>,
    /// Kept by the machine: with it, a restarted process informs old peers at once that it does not know
    /// their connections.
    pub reset_key: [u8; 64],
    /// Decides whether certificates are expired.
    pub clock: Arc<dyn Clock>,
    /// The version of this build, by which the peer knows what it can do.
    pub build: String,
    /// The interval of keep-alive messages on an idle connection.
    pub keep_alive: Duration,
    /// After how long a silent connection is dead.
    pub idle_timeout: Duration,
    /// How long a connection may take to be established.
    pub handshake_timeout: Duration,
    /// The time to a peer and back, before it has been measured.
    pub initial_rtt: Duration,
    /// Streams that a peer may have open at once (between servers: 1,024; over TCP: 64 at most; for pods: 4,096).
    pub max_streams: u32,
    /// The protocols to offer: all that this build speaks, or what an older build spoke.
    pub protocols: ProtocolRange,
    /// The kind of link that this machine announces to servers.
    pub(crate) link: LinkKind,
    /// The interval of keep-alives on a metered link, if it does not adapt.
    metered_keep_alive: Option<Duration>,
}

impl EndpointConfig {
    /// The usual settings.
    pub fn new(listen: SocketAddr, identity: Identity, reset_key: [u8; 64], clock: Arc<dyn Clock>) -> Self {
        // Keep-alives are most of an idle node's traffic.
        let keep_alive = Duration::from_secs(if identity.own().role == Role::Server { 2 } else { 3 });
        Self {
            listen,
            identity,
            reset_key,
            clock,
            proxy: None,
            build: env!("CARGO_PKG_VERSION").to_owned(),
            keep_alive,
            idle_timeout: Duration::from_secs(6),
            handshake_timeout: Duration::from_secs(5),
            initial_rtt: Duration::from_millis(50),
            max_streams: 128,
            protocols: ProtocolRange::default(),
            link: LinkKind::Unmetered,
            metered_keep_alive: None,
        }
    }

    /// Configures a node whose traffic to the servers costs money. Without `keep_alive`, which is at most
    /// [`crate::LONGEST_KEEP_ALIVE`], the interval of keep-alives adapts to the NAT.
    pub fn set_metered(&mut self, keep_alive: Option<Duration>) {
        self.link = LinkKind::Metered;
        self.metered_keep_alive = keep_alive.map(|interval| interval.min(keep_alive::LONGEST_KEEP_ALIVE));
        // Each repetition of a handshake's first packet takes 1,200 bytes.
        self.initial_rtt = Duration::from_millis(500);
        self.handshake_timeout = Duration::from_secs(10);
    }
}

/// What tasks of an endpoint share.
pub(crate) struct Core {
    pub(crate) config: EndpointConfig,
    pub(crate) transport: Arc<TransportConfig>,
    pub(crate) arrivals: mpsc::Sender<Connection>,
    pub(crate) handshakes: Arc<Semaphore>,
    /// With fewer free handshakes than this, clients must validate their addresses first.
    pub(crate) many_handshakes: usize,
    pub(crate) cancel: CancellationToken,
    pub(crate) tasks: TaskTracker,
    /// TCP connections, to be closed with the endpoint.
    tcp: Mutex<Vec<Weak<mux::Shared>>>,
    intervals: Arc<Intervals>,
    accounts: Arc<Accounts>,
}

impl Core {
    pub(crate) fn hello_params(&self) -> HelloParams<'_> {
        let EndpointConfig { protocols, build, clock, link, identity, .. } = &self.config;
        HelloParams {
            protocols: *protocols,
            build,
            clock: clock.as_ref(),
            role: identity.own().role,
            link: *link,
        }
    }

    /// Whether this machine saves traffic.
    pub(crate) fn is_metered(&self) -> bool {
        self.config.link != LinkKind::Unmetered
    }

    /// The keep-alives of a new connection, unless QUIC or the multiplexer sends them.
    fn keep_alive(&self, agreed: &Negotiated, transport: Transport) -> Option<Arc<KeepAlive>> {
        let (side, link) = agreed.link?;
        if (link, transport) == (LinkKind::Unmetered, Transport::Quic) {
            return None;
        }
        self.intervals.reconnected(transport);
        let EndpointConfig { keep_alive: interval, idle_timeout, .. } = self.config;
        let settings = keep_alive::Settings { interval, idle_timeout, metered: Arc::clone(&self.intervals) };
        Some(Arc::new(KeepAlive::new(link, side, transport, settings)))
    }

    pub(crate) fn mux_settings(&self, agreed: &Negotiated) -> mux::Settings {
        let EndpointConfig { keep_alive, idle_timeout, max_streams, .. } = self.config;
        let mut settings = mux::Settings::new(keep_alive, idle_timeout, max_streams);
        settings.beneath = self.keep_alive(agreed, Transport::Tcp);
        settings
    }

    pub(crate) fn remember(&self, handle: &mux::Handle) {
        let mut tcp = self.tcp.lock();
        tcp.retain(|connection| connection.strong_count() > 0);
        tcp.push(handle.downgrade());
    }

    /// An established connection; the clock takes in the peer's time.
    pub(crate) fn connected(&self, link: Link, checked: Checked, agreed: Negotiated) -> Connection {
        let Checked { identity: peer, .. } = checked;
        let peer_time = PeerTime { key: peer.key, role: peer.role, time: agreed.time };
        let clock = Arc::clone(&self.config.clock);
        self.tasks.spawn_blocking(move || clock.observe(&peer_time));
        let keep_alive = match &link {
            Link::Quic(_) => self.keep_alive(&agreed, Transport::Quic),
            Link::Tcp(handle) => handle.keep_alive(),
        };
        let upkeep = EndpointHooks { keep_alive, account: self.accounts.of(&peer) };
        Connection::new(link, self.config.identity.own().role, peer, agreed.protocol, agreed.build, upkeep)
    }
}

/// An endpoint; clones are the same one. It closes with the last clone.
#[derive(Clone)]
pub struct Endpoint(Arc<Inner>);

struct Inner {
    core: Arc<Core>,
    quic: quinn::Endpoint,
    arrived: tokio::sync::Mutex<mpsc::Receiver<Connection>>,
    _guard: DropGuard,
}

impl Endpoint {
    /// Opens the socket and begins to accept. To be called on a tokio runtime.
    ///
    /// # Errors
    /// When the socket cannot be opened, or a setting is invalid.
    pub fn bind(config: EndpointConfig) -> Result<Self, TransportError> {
        Self::bind_with(config, Arc::default())
    }

    fn bind_with(config: EndpointConfig, accounts: Arc<Accounts>) -> Result<Self, TransportError> {
        let transport = quic::transport_config(&config, Side::Dialler)?;
        let server = quic::server_config(&config, &quic::transport_config(&config, Side::Acceptor)?)?;
        let settings = quic::endpoint_config(&config)?;
        let intervals = Arc::new(Intervals::new(config.metered_keep_alive));
        let bad = |source| TransportError::Bind { address: config.listen, source };
        let socket = UdpSocket::bind(config.listen).map_err(bad)?;
        quic::widen_socket(&socket);
        let quic =
            quinn::Endpoint::new(settings, Some(server), socket, Arc::new(TokioRuntime)).map_err(bad)?;
        let (arrivals, arrived) = mpsc::channel(ARRIVALS);
        let cancel = CancellationToken::new();
        let handshakes = crate::windows::handshakes(Sizes::of_this_machine());
        let core = Arc::new(Core {
            config,
            transport,
            arrivals,
            handshakes: Arc::new(Semaphore::new(handshakes)),
            many_handshakes: handshakes / 2,
            cancel: cancel.clone(),
            tasks: TaskTracker::new(),
            tcp: Mutex::default(),
            intervals,
            accounts,
        });
        core.tasks.spawn(incoming::listen(Arc::clone(&core), quic.clone()));
        let arrived = tokio::sync::Mutex::new(arrived);
        Ok(Self(Arc::new(Inner { core, quic, arrived, _guard: cancel.drop_guard() })))
    }

    /// The UDP address in use.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.0.quic.local_addr().unwrap_or(self.0.core.config.listen)
    }

    /// This machine's identity.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.0.core.config.identity
    }

    /// The clock that judges certificates here.
    #[must_use]
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.0.core.config.clock
    }

    /// Whether this machine's traffic to the servers costs money.
    #[must_use]
    pub fn is_metered(&self) -> bool {
        self.0.core.is_metered()
    }

    /// The traffic with each peer of this role since the endpoint was opened, sorted by name.
    #[must_use]
    pub fn traffic(&self, role: Role) -> Vec<(String, Traffic)> {
        self.0.core.accounts.totals(role)
    }

    /// The bytes in the streams of each purpose with all peers of this role, in both directions. They are a part of
    /// [`Self::traffic`].
    #[must_use]
    pub fn payload(&self, role: Role) -> HashMap<Purpose, u64> {
        self.0.core.accounts.payloads(role)
    }

    /// Adapts the interval of a metered connection's keep-alives to the NAT, with probes to `server`. This takes some
    /// minutes, and a handshake for each probe; the connection itself is not at risk.
    pub async fn calibrate(&self, connection: &Connection, server: &Target) {
        let transport = if connection.is_quic() { Transport::Quic } else { Transport::Tcp };
        let server = Target { allow_tcp: !connection.is_quic(), ..server.clone() };
        let survives = |silence| Box::pin(self.probe(&server, silence));
        self.0.core.intervals.calibrate(transport, survives).await;
    }

    /// Whether the server reaches a new port of this machine after a silence; `None` if that could not be tested.
    async fn probe(&self, server: &Target, silence: Duration) -> Option<bool> {
        let mut config = self.0.core.config.clone();
        config.listen.set_port(0);
        (config.link, config.keep_alive, config.idle_timeout) = (LinkKind::Probe, silence, 2 * silence);
        let endpoint = Self::bind_with(config, Arc::clone(&self.0.core.accounts)).ok()?;
        let connection = endpoint.connect(server).await.ok()?;
        let probe = connection.keep_alive().filter(|_| connection.is_quic() != server.allow_tcp)?;
        connection.closed().await;
        probe.probed()
    }

    /// Connects to the first of the target's addresses at which the right machine answers. May be
    /// cancelled at any time.
    ///
    /// # Errors
    /// See [`TransportError`]: no address answered, another cluster, another role, another key, no common
    /// protocol, expired, refused.
    pub async fn connect(&self, target: &Target) -> Result<Connection, TransportError> {
        let Inner { core, quic, .. } = &*self.0;
        tokio::select! {
            connected = dial::connect(core, quic, target) => connected,
            () = core.cancel.cancelled() => Err(TransportError::Closed("going down".to_owned())),
        }
    }

    /// The next connection that came in, of either kind; `None` once the endpoint is closed.
    pub async fn accept(&self) -> Option<Connection> {
        let cancel = &self.0.core.cancel;
        let next = async { self.0.arrived.lock().await.recv().await };
        tokio::select! {
            connection = next => connection,
            () = cancel.cancelled() => None,
        }
    }

    /// Takes over a TLS connection that a listener accepted with [`crate::server_tls_config`] and whose
    /// ALPN is [`crate::ALPN`]; it then comes out of [`Endpoint::accept`]. `peer_chain` is what the
    /// handshake proved.
    ///
    /// # Errors
    /// When the chain is not that of a machine of this cluster, or there are too many handshakes.
    pub fn adopt<S>(
        &self,
        tls: S,
        peer_chain: Vec<CertificateDer<'static>>,
        remote: SocketAddr,
    ) -> Result<(), TransportError>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        if self.0.core.cancel.is_cancelled() {
            return Err(TransportError::Closed("going down".to_owned()));
        }
        incoming::adopt(&self.0.core, tls, &peer_chain, remote)
    }

    /// Moves to another local address; QUIC connections move along.
    ///
    /// # Errors
    /// When the socket cannot be opened.
    pub fn rebind(&self, listen: SocketAddr) -> Result<(), TransportError> {
        let bad = |source| TransportError::Bind { address: listen, source };
        let socket = UdpSocket::bind(listen).map_err(bad)?;
        self.0.quic.rebind(socket).map_err(bad)
    }

    /// Closes every connection, sends the peers the reason, and waits a moment until they have it.
    pub async fn close(&self, reason: &str) {
        let Inner { core, quic, .. } = &*self.0;
        core.cancel.cancel();
        for connection in core.tcp.lock().drain(..) {
            if let Some(connection) = connection.upgrade() {
                connection.close(reason);
            }
        }
        quic.close(quic::CLOSED, reason.as_bytes());
        core.tasks.close();
        let _ = timeout(CLOSE_TIMEOUT, async {
            quic.wait_idle().await;
            core.tasks.wait().await;
        })
        .await;
    }
}

impl std::fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Endpoint").field("address", &self.local_address()).finish_non_exhaustive()
    }
}
