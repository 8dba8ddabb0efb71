//! The node's connection to a server: opened, kept, moved to the leader, and reopened after a failure.
//!
//! The servers are tried in turn, the leader first, each over QUIC and then TCP. Over an open
//! connection the server sends the list of servers and the leader. If another server leads, the node first
//! connects to that one and then closes the old connection after a time in which open requests
//! can end. In the same way a connection over TCP is replaced by one over QUIC once that
//! works. This is all that a node behind an address translator needs: the servers'
//! requests to its kubelet use the same connection.
//!
//! A server without a quorum counts as unreachable. If a server loses its quorum
//! later, the node disconnects from it when a request has failed for that reason, or when the server reports that there
//! is no leader.
//!
//! On a metered link the node stays with its server when another one leads, and dials less often.

mod reconnect;
mod timing;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use jiff::Timestamp;
use sampan_meter::Retries;
use sampan_transport::{Connection, Endpoint, KeyId, Purpose, Target, TransportError};
use sampan_tunnel::ServersView;
use sampan_tunnel::control::Listener;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::error::AgentError;
use crate::pods::connections::PodConnections;
use crate::pods::deliver;
use crate::quorum_check::{self, UnusableServer};
use crate::router::NodeRouter;
use crate::servers::{BetterConnection, KnownServers};
use sampan_util::backoff::{Backoff, equal_jitter, jitter};
pub use timing::Timing;

/// How long to wait for one server before the next one is dialled too.
const HEAD_START: Duration = Duration::from_secs(1);
/// The same on a metered link, where each handshake counts and the round trip may be long.
const METERED_HEAD_START: Duration = Duration::from_secs(4);
/// The age of a metered connection at which its keep-alives are first adapted to the NAT, at the earliest.
const CALIBRATE_AFTER: Duration = Duration::from_secs(1800);
/// The time until that is repeated.
const CALIBRATE_AGAIN: Duration = Duration::from_secs(86_400);
/// How long there must be no connection to any server before a message tells the user what may help.
const WARN_AFTER: Duration = Duration::from_secs(20);
/// The time until that message is repeated.
const WARN_INTERVAL: Duration = Duration::from_secs(3600);

/// The configuration of a link.
pub struct LinkConfig {
    /// The endpoint for connections, with this node's identity.
    pub endpoint: Endpoint,
    /// The first servers to try, `host:port`.
    pub seeds: Vec<String>,
    /// The directory for the list of servers.
    pub directory: PathBuf,
    /// Answers the servers' requests to this node.
    pub router: NodeRouter,
    /// Its times.
    pub timing: Timing,
}

/// The current connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connected {
    /// The server's name.
    pub server: String,
    /// The server's key.
    pub key: KeyId,
    /// The server's address.
    pub remote: SocketAddr,
    /// Whether it uses QUIC; otherwise it is TLS over TCP.
    pub quic: bool,
    /// When it was opened.
    pub since: Timestamp,
}

/// The state of a link.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkState {
    /// The connection, if there is one.
    pub connected: Option<Connected>,
    /// How often a connection was opened when there was none. A move from one server to another
    /// does not count.
    pub generation: u64,
    /// The list of servers that was received last.
    pub servers: ServersView,
    /// The reason that servers give for refusing this node; `None` unless they refuse it now.
    pub turned_away: Option<String>,
}

/// The node's connection to the servers. Cheap to clone; all clones share it.
#[derive(Clone, Debug)]
pub struct Link {
    current: watch::Sender<Option<Connection>>,
    state: watch::Sender<LinkState>,
    /// Notified when a request's result suggests that the server has no quorum.
    doubt: Arc<Notify>,
    /// The additional connections for pods.
    lines: PodConnections,
}

impl Link {
    /// Starts connecting, and continues until `shutdown`; the task ends when the connection is closed.
    ///
    /// # Errors
    /// When no server is known.
    pub fn start(
        config: LinkConfig,
        shutdown: CancellationToken,
    ) -> Result<(Self, JoinHandle<()>), AgentError> {
        Self::resume(config, Retries::default(), Duration::ZERO, shutdown)
    }

    /// The same with the back-offs of earlier runs, and a pause before the first attempt.
    pub(crate) fn resume(
        config: LinkConfig,
        retries: Retries,
        pause: Duration,
        shutdown: CancellationToken,
    ) -> Result<(Self, JoinHandle<()>), AgentError> {
        let known = KnownServers::load(&config.directory, config.seeds.clone());
        if known.order(|| 0).is_empty() {
            return Err(AgentError::NoServers);
        }
        let state = LinkState { servers: known.view().clone(), ..LinkState::default() };
        let (current, state) = (watch::Sender::new(None), watch::Sender::new(state));
        let lines = PodConnections::new(
            config.endpoint.clone(),
            config.router.clone(),
            current.subscribe(),
            state.subscribe(),
        );
        config.router.set_pod_route(lines.route());
        config.router.set_upstream(sampan_tunnel::content::Upstream::Server(current.subscribe()));
        let link = Self { current, state, doubt: Arc::default(), lines };
        let lease = config.router.lease.clone().run(link.current.subscribe(), link.doubt());
        sampan_util::spawn(shutdown.clone().run_until_cancelled_owned(lease));
        let (event_sender, event_receiver) = mpsc::channel(16);
        let keeper = LinkManager {
            config,
            known,
            link: link.clone(),
            event_sender,
            event_receiver,
            next_id: 0,
            quic_failures: 0,
            retries,
        };
        Ok((link, sampan_util::spawn(keeper.run(pause, shutdown))))
    }

    /// The current connection.
    pub fn connection(&self) -> Option<Connection> {
        self.current.borrow().clone()
    }

    /// The state of the connection, and each change of it.
    pub fn state(&self) -> watch::Receiver<LinkState> {
        self.state.subscribe()
    }

    /// Notify this when the server may have lost its quorum: the link then asks it, and
    /// disconnects if that is true.
    pub(crate) fn doubt(&self) -> Arc<Notify> {
        Arc::clone(&self.doubt)
    }
}

/// A message from a connection's task to the [`LinkManager`].
enum LinkEvent {
    /// The list of servers from the connection with this number.
    Servers(u64, ServersView),
    /// The connection with this number has ended.
    Ended(u64, String),
    /// Whether the server of the connection with this number has a quorum.
    QuorumChecked(u64, bool),
}

/// The connection in use.
struct ActiveConnection {
    id: u64,
    connection: Connection,
}

/// The task that manages the connection.
struct LinkManager {
    config: LinkConfig,
    known: KnownServers,
    link: Link,
    event_sender: mpsc::Sender<LinkEvent>,
    event_receiver: mpsc::Receiver<LinkEvent>,
    next_id: u64,
    /// The failed attempts to replace the current connection by one over QUIC.
    quic_failures: u32,
    retries: Retries,
}

impl LinkManager {
    async fn run(mut self, pause: Duration, shutdown: CancellationToken) {
        let pause = pause.max(reconnect::remaining(&self.retries));
        if !pause.is_zero() {
            tracing::info!(
                seconds = pause.as_secs(),
                "an earlier run has begun a pause; connecting after it"
            );
            shutdown.run_until_cancelled(tokio::time::sleep(pause)).await;
        }
        let timing = self.config.timing;
        let mut backoff = Backoff::new(timing.retry, timing.retry_max);
        let mut said = Instant::now() + WARN_AFTER;
        let mut offline_since = Instant::now();
        loop {
            let tried = tokio::select! {
                () = shutdown.cancelled() => return,
                tried = self.connect() => tried,
            };
            let pause = match tried {
                Ok(connection) => {
                    backoff.reset();
                    said = Instant::now() + WARN_AFTER;
                    let (opened, is_metered) = (Instant::now(), connection.is_metered());
                    let Some(why) = self.maintain(connection, &shutdown).await else { return };
                    let ended = reconnect::Ended { why, age: opened.elapsed(), is_metered };
                    offline_since = Instant::now();
                    // The next server is tried immediately, but not by all nodes at the same moment.
                    jitter(timing.retry).max(ended.record(&self.retries))
                }
                Err(error) => {
                    tracing::debug!(error = &error as &dyn std::error::Error, "no server can be used");
                    let refusal = error.turned_away().map(str::to_owned);
                    self.link.state.send_if_modified(|state| {
                        std::mem::replace(&mut state.turned_away, refusal.clone()) != refusal
                    });
                    if Instant::now() >= said {
                        said = Instant::now() + WARN_INTERVAL;
                        let why: &dyn std::error::Error = &error;
                        tracing::warn!(error = why, "no server can be used: {}", error.remedy());
                    }
                    let pause = backoff.next_delay();
                    if self.config.endpoint.is_metered() {
                        let longest = timing::metered_pause(offline_since.elapsed());
                        pause.max(equal_jitter(longest))
                    } else if error.is_transient() {
                        pause.min(timing.retry_max / 4)
                    } else {
                        pause
                    }
                }
            };
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Tries all servers, each a little later than the one before; the first that responds is
    /// used.
    async fn connect(&self) -> Result<Connection, UnusableServer> {
        let mut targets = self.known.order(|| getrandom::u32().unwrap_or(0)).into_iter();
        let mut dialling = FuturesUnordered::new();
        let head_start = if self.config.endpoint.is_metered() { METERED_HEAD_START } else { HEAD_START };
        let mut last =
            UnusableServer::from(TransportError::Unreachable("any server: none is known".to_owned()));
        loop {
            let next = targets.next();
            let more = next.is_some();
            if let Some(target) = next {
                dialling.push(dial(&self.config.endpoint, target));
            }
            let answered = if more {
                tokio::time::timeout(head_start, dialling.next()).await
            } else {
                Ok(dialling.next().await)
            };
            match answered {
                Ok(Some(Ok(connection))) => return Ok(connection),
                // An error from a server that responded says more than one from an unreachable server.
                Ok(Some(Err(error))) if !error.is_unreachable() || last.is_unreachable() => last = error,
                Ok(Some(Err(_))) | Err(_) => {}
                Ok(None) if more => {}
                Ok(None) => return Err(last),
            }
        }
    }

    /// Manages a connection and its successors until none is left. Returns why the last one ended; `None` after
    /// `shutdown`.
    async fn maintain(&mut self, connection: Connection, shutdown: &CancellationToken) -> Option<String> {
        let mut active = self.adopt(connection);
        let mut moving = Migration::Settled;
        let doubt = self.link.doubt();
        let mut asking = false;
        loop {
            tokio::select! {
                () = shutdown.cancelled() => {
                    self.lost("the node is stopping");
                    active.connection.close("the node is stopping");
                    return None;
                }
                event = self.event_receiver.recv() => match event {
                    Some(LinkEvent::Ended(id, why)) if id == active.id => {
                        self.lost(&why);
                        return Some(why);
                    }
                    Some(LinkEvent::Servers(id, view)) if id == active.id => {
                        if view.leader.is_none() {
                            doubt.notify_one();
                        }
                        self.update_servers(view, &active);
                        moving = self.plan_migration(&active, moving);
                    }
                    Some(LinkEvent::QuorumChecked(id, good)) => {
                        asking = false;
                        if id == active.id && !good {
                            let why = "the server has no quorum any more";
                            self.lost(why);
                            active.connection.close("this server has no quorum");
                            return Some(why.to_owned());
                        }
                    }
                    // The message is from a connection that was replaced.
                    Some(_) => {}
                    // Impossible: this task holds a sender.
                    None => return Some(String::new()),
                },
                () = doubt.notified(), if !asking => {
                    asking = true;
                    sampan_util::spawn(check_quorum(active.id, active.connection.clone(), self.event_sender.clone()));
                }
                step = moving.step() => (active, moving) = self.advance(active, step),
            }
        }
    }

    /// A better connection than the current one, if there is one.
    fn better(&self, active: &ActiveConnection) -> Option<(BetterConnection, Target)> {
        let (key, quic) = (active.connection.peer().key, active.connection.is_quic());
        // Every server answers every request, and a move costs a handshake and new watches.
        if active.connection.is_metered() {
            self.known.over_quic(key).filter(|_| !quic)
        } else {
            self.known.better_than(key, quic)
        }
    }

    /// Decides whether to move, now that the list of servers is known.
    fn plan_migration(&self, active: &ActiveConnection, moving: Migration) -> Migration {
        match (self.better(active), moving) {
            (None, _) => Migration::Settled,
            (Some((why, _)), moving) if moving.why() == Some(why) => moving,
            (Some((why, _)), _) => self.begin_migration(why),
        }
    }

    fn begin_migration(&self, why: BetterConnection) -> Migration {
        let timing = &self.config.timing;
        let pause = match why {
            BetterConnection::Leader => jitter(timing.move_spread),
            BetterConnection::Quic => {
                let longest = timing.quic_pause(self.quic_failures);
                equal_jitter(longest)
            }
        };
        Migration::Waiting(why, Instant::now() + pause)
    }

    /// The next step of a move: dial, or switch to the new connection.
    fn advance(&mut self, active: ActiveConnection, step: Step) -> (ActiveConnection, Migration) {
        let Some((why, target)) = self.better(&active) else { return (active, Migration::Settled) };
        let connection = match step {
            Step::Due => {
                let endpoint = self.config.endpoint.clone();
                let dialling = async move { connect_with_quorum(&endpoint, &target).await };
                return (active, Migration::Dialling(why, sampan_util::spawn(dialling)));
            }
            Step::Dialled(Ok(connection)) if Some(connection.peer().key) == target.key => connection,
            // The leader has changed meanwhile.
            Step::Dialled(Ok(connection)) => {
                connection.close("another server leads");
                return (active, self.begin_migration(why));
            }
            Step::Dialled(Err(error)) => {
                tracing::debug!(
                    error = &error as &dyn std::error::Error,
                    "failed to open a better connection to a server; keeping the current one"
                );
                let again = match why {
                    BetterConnection::Quic => {
                        self.quic_failures += 1;
                        self.begin_migration(why)
                    }
                    BetterConnection::Leader => {
                        let pause = self.config.timing.retry_max;
                        Migration::Waiting(why, Instant::now() + equal_jitter(pause))
                    }
                };
                return (active, again);
            }
        };
        let new = self.adopt(connection);
        let drain = self.config.timing.drain;
        sampan_util::spawn(async move {
            tokio::time::sleep(drain).await;
            active.connection.close("the node has moved to a better connection");
        });
        // It may use TCP, or the leader may have changed meanwhile.
        let moving = self.plan_migration(&new, Migration::Settled);
        (new, moving)
    }

    /// Makes a connection the current one.
    fn adopt(&mut self, connection: Connection) -> ActiveConnection {
        self.next_id += 1;
        self.quic_failures = 0;
        let id = self.next_id;
        let peer = connection.peer().clone();
        tracing::info!(
            server = %peer, remote = %connection.remote(), quic = connection.is_quic(), "connected"
        );
        if connection.is_metered() {
            // It carries the streams of pods as well.
            connection.carry_many();
            let server = self.known.at(peer.key, connection.remote());
            sampan_util::spawn(calibrate(self.config.endpoint.clone(), connection.clone(), server));
        }
        let connected = Connected {
            server: peer.name,
            key: peer.key,
            remote: connection.remote(),
            quic: connection.is_quic(),
            since: Timestamp::now(),
        };
        let (router, lines, event_sender) =
            (self.config.router.clone(), self.link.lines.clone(), self.event_sender.clone());
        sampan_util::spawn(serve_connection(id, connection.clone(), router, lines, event_sender));
        // The connection is set before the state changes, so that tasks which see the new state find it.
        let before = self.link.current.send_replace(Some(connection.clone()));
        self.link.state.send_modify(|state| {
            state.generation += u64::from(before.is_none());
            state.connected = Some(connected);
            state.turned_away = None;
        });
        ActiveConnection { id, connection }
    }

    fn lost(&self, why: &str) {
        tracing::warn!(why, "the connection to the server has ended");
        self.link.current.send_replace(None);
        self.link.state.send_modify(|state| state.connected = None);
    }

    fn update_servers(&mut self, view: ServersView, active: &ActiveConnection) {
        if let Err(error) = self.known.update(view) {
            tracing::warn!(error = &error as &dyn std::error::Error, "failed to store the list of servers");
        }
        let view = self.known.view().clone();
        let name = self.known.name_of(active.connection.peer().key);
        self.link.state.send_modify(|state| {
            state.servers = view;
            if let Some(connected) = &mut state.connected
                && state.servers.servers.iter().any(|server| server.key == connected.key)
            {
                connected.server = name;
            }
        });
    }
}

/// The state of a move to a better connection.
enum Migration {
    /// No move is necessary.
    Settled,
    /// The move begins at this time.
    Waiting(BetterConnection, Instant),
    /// The server is being dialled.
    Dialling(BetterConnection, JoinHandle<Result<Connection, UnusableServer>>),
}

/// The next step of a move.
enum Step {
    /// It is time to begin.
    Due,
    /// The attempt to connect has ended.
    Dialled(Result<Connection, UnusableServer>),
}

impl Migration {
    /// The reason for the move.
    fn why(&self) -> Option<BetterConnection> {
        match self {
            Self::Settled => None,
            Self::Waiting(why, _) | Self::Dialling(why, _) => Some(*why),
        }
    }

    /// Waits for the next step; for ever if there is none. Cancellation-safe.
    async fn step(&mut self) -> Step {
        match self {
            Self::Settled => std::future::pending().await,
            Self::Waiting(_, at) => {
                tokio::time::sleep_until(*at).await;
                Step::Due
            }
            Self::Dialling(_, dialling) => Step::Dialled(
                dialling
                    .await
                    .unwrap_or_else(|error| Err(TransportError::Unreachable(error.to_string()).into())),
            ),
        }
    }
}

/// Connects to a server and checks that it has a quorum.
async fn connect_with_quorum(endpoint: &Endpoint, target: &Target) -> Result<Connection, UnusableServer> {
    let connection = endpoint.connect(target).await?;
    if quorum_check::has_quorum(&connection).await {
        return Ok(connection);
    }
    let server = connection.peer().name.clone();
    if let Some(why) = connection.close_reason() {
        return Err(UnusableServer::Rejected { server, why });
    }
    connection.close("this server has no quorum");
    Err(UnusableServer::NoQuorum(server))
}

async fn dial(endpoint: &Endpoint, target: Target) -> Result<Connection, UnusableServer> {
    let dialled = connect_with_quorum(endpoint, &target).await;
    // A wrong key is not logged: another machine may have the address now, and next any server of the cluster is
    // accepted there.
    if let Err(error) = &dialled
        && !error.is_unreachable()
        && !matches!(error, UnusableServer::Transport(TransportError::WrongKey { .. }))
    {
        let error: &dyn std::error::Error = error;
        tracing::warn!(server = target.addresses.join(","), error, "a server cannot be used");
    }
    dialled
}

/// Adapts a metered connection's keep-alives to the NAT from time to time, until the connection ends.
async fn calibrate(endpoint: Endpoint, connection: Connection, server: Target) {
    let calibrating = async {
        tokio::time::sleep(CALIBRATE_AFTER + jitter(CALIBRATE_AFTER)).await;
        loop {
            endpoint.calibrate(&connection, &server).await;
            tokio::time::sleep(CALIBRATE_AGAIN).await;
        }
    };
    tokio::select! {
        () = calibrating => {}
        _ = connection.closed() => {}
    }
}

/// Asks whether the server of a connection still has a quorum.
async fn check_quorum(id: u64, connection: Connection, event_sender: mpsc::Sender<LinkEvent>) {
    let good = quorum_check::has_quorum(&connection).await;
    // The link manager may have ended.
    drop(event_sender.send(LinkEvent::QuorumChecked(id, good)).await);
}

/// Serves the streams of a connection and receives its server's messages, until it ends.
async fn serve_connection(
    id: u64,
    connection: Connection,
    router: NodeRouter,
    lines: PodConnections,
    event_sender: mpsc::Sender<LinkEvent>,
) {
    let listening = sampan_util::spawn(listen(id, connection.clone(), event_sender.clone()));
    let why = loop {
        match connection.accept().await {
            Ok((purpose, stream)) => {
                deliver::accept_stream(purpose, stream, &router, Some((&lines, &connection)))
            }
            Err(error) => break error.to_string(),
        }
    };
    listening.abort();
    // The link manager may have ended.
    drop(event_sender.send(LinkEvent::Ended(id, why)).await);
}

/// Receives the server's messages. If only their stream ends, it is opened again.
async fn listen(id: u64, connection: Connection, event_sender: mpsc::Sender<LinkEvent>) {
    const PAUSE: Duration = Duration::from_secs(5);
    loop {
        if let Ok(stream) = connection.open(Purpose::Control).await {
            let mut listener = Listener::new(stream);
            while let Some(view) = listener.next().await {
                if event_sender.send(LinkEvent::Servers(id, view)).await.is_err() {
                    return;
                }
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}
