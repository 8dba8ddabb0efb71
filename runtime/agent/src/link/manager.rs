//! The task that keeps the link connected, and publishes its state.

mod migration;

use std::time::Duration;

use jiff::Timestamp;
use sampan_meter::Retries;
use sampan_transport::Connection;
use sampan_tunnel::ServersView;
use sampan_util::backoff::{Backoff, equal_jitter, jitter};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::migration::Migration;
use super::dial::connect_to_any;
use super::tasks::{LinkEvent, calibrate, check_quorum, serve_connection};
use super::{Connected, Link, LinkConfig, reconnect, timing};
use crate::servers::KnownServers;

/// How long there must be no connection to any server before a message tells the user what may help.
const WARN_AFTER: Duration = Duration::from_secs(20);
/// The time until that message is repeated.
const WARN_INTERVAL: Duration = Duration::from_secs(3600);

/// The connection in use.
struct ActiveConnection {
    id: u64,
    connection: Connection,
}

/// The task that manages the connection.
pub(super) struct LinkManager {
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
    pub(super) fn new(config: LinkConfig, known: KnownServers, link: Link, retries: Retries) -> Self {
        let (event_sender, event_receiver) = mpsc::channel(16);
        Self { config, known, link, event_sender, event_receiver, next_id: 0, quic_failures: 0, retries }
    }

    pub(super) async fn run(mut self, pause: Duration, shutdown: CancellationToken) {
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
                tried = connect_to_any(&self.config.endpoint, &self.known, &self.config.directory) => tried,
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
                            let why = "the server does not respond, or has no quorum any more";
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
            version: connection.build().to_owned(),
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
