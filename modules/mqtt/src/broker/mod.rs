//! The broker without sockets or clocks: bytes and the time come in, and bytes go out.
//!
//! The shell works in rounds. It sets the time, passes on what the sockets have received, calls [`Broker::step`], and only
//! then writes the connections' output. So all that a round has received shares one commit of the log.
//!
//! There is one thread. A message is acknowledged only once the log has it or, with a write delay, all its persistent
//! subscribers. All sessions and bridges read that one log.

mod bridge;
mod client_id;
mod connect;
mod connection;
mod deliver;
mod forward;
mod link;
mod metrics;
mod problems;
mod publish;
mod queue;
mod resume;
mod retained;
mod routes;
mod start;
mod state;
mod storage;
mod subscribe;
mod system;
#[cfg(test)]
mod tests;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use sampan_mqtt_wire::server::{self, Frame, Request, Violation, code};
use sampan_mqtt_wire::{Packet, kind};

pub use self::connection::ConnectionId;
use self::connection::{Connection, Phase, Role};
pub use self::link::Dial;
use self::metrics::Counters;
pub use self::problems::Losses;
use self::problems::{Incident, Incidents};
pub use self::routes::is_shared;
pub use self::start::Resources;
use self::state::State;
use crate::access::Access;
use crate::config::{Config, Protocol};
use crate::memory::{CONNECTION_BYTES, TLS_BYTES, WEBSOCKET_BYTES};
use crate::message::QueueId;
use crate::store::Log;

/// The time for a TLS handshake and CONNECT.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// The largest packet before a client has logged in.
const CONNECT_BYTES: usize = 32 << 10;

pub struct Broker {
    config: Config,
    /// For each listener.
    access: Vec<Access>,
    state: State,
    log: Log,
    storage: storage::Schedule,
    connections: BTreeMap<ConnectionId, Connection>,
    last_connection: u64,
    bridges: Vec<link::Link>,
    /// Queues that may have something to send, and those that wait for a window, a socket or their time.
    ready: BTreeSet<QueueId>,
    blocked: BTreeSet<QueueId>,
    /// Whether something has happened that may unblock a queue.
    has_progress: bool,
    /// The bytes in the connections' outputs.
    output_bytes: usize,
    max_packet_bytes: usize,
    /// The earliest time at which a timer can be due, and at which a blocked queue is tried again.
    timer: Option<Duration>,
    retry: Option<Duration>,
    system_topics_at: Option<Duration>,
    unix_time: u64,
    /// The time of arrival of the next message, in nanoseconds since 1970.
    arrival_time: u64,
    random: u64,
    counters: Counters,
    traffic: system::Traffic,
    incidents: Incidents,
}

/// Why a connection ends: the reason code for the client, and the explanation for the log.
struct Ending(u8, String);

impl Ending {
    fn new(code: u8, why: &str) -> Self {
        Self(code, why.to_owned())
    }
}

impl From<Violation> for Ending {
    fn from(Violation(code): Violation) -> Self {
        match code {
            code::PACKET_TOO_LARGE => Self::new(code, "a packet is too large"),
            _ => Self(code, format!("a packet breaks the protocol (reason code {code:#04x})")),
        }
    }
}

fn earliest(deadline: &mut Option<Duration>, time: Duration) {
    *deadline = Some(deadline.map_or(time, |other| other.min(time)));
}

impl Broker {
    /// Sets the time since the broker's start, and the seconds since 1970.
    pub fn set_time(&mut self, now: Duration, since_1970: Duration) {
        (self.state.now, self.unix_time) = (now, since_1970.as_secs());
        self.arrival_time = u64::try_from(since_1970.as_nanos()).unwrap_or_default();
    }

    /// Admits a new connection of a listener, unless there are too many.
    pub fn accept(&mut self, listener: usize, address: SocketAddr) -> Option<ConnectionId> {
        let (settings, peer) = (self.config.listeners.get(listener)?, address.to_string());
        self.traffic.sockets += 1;
        let port = settings.port;
        let mut bytes = CONNECTION_BYTES;
        if settings.tls.certificate.is_some() {
            bytes += TLS_BYTES;
        }
        if settings.protocol == Protocol::WebSocket {
            bytes += WEBSOCKET_BYTES;
        }
        let own = self
            .connections
            .values()
            .filter(|other| other.role == Role::Client(listener) && other.phase != Phase::Closed);
        let is_at_limit = settings.max_connections.is_some_and(|limit| own.count() >= limit);
        if is_at_limit || !self.state.memory.connections.has(bytes) {
            // Connections that never log in must not keep clients out.
            let is_idle = |other: &Connection| {
                let competes = if is_at_limit {
                    other.role == Role::Client(listener)
                } else {
                    matches!(other.role, Role::Client(_))
                };
                competes
                    && other.phase == Phase::Opening
                    && other.heard_at + Duration::from_secs(1) <= self.state.now
            };
            let Some((&idle, _)) = self.connections.iter().find(|(_, other)| is_idle(other)) else {
                let limit = if is_at_limit { "max_connections" } else { "the container's memory limit" };
                self.counters.refuse(self.state.now, &peer, &format!("{limit} allows no more connections"));
                if is_at_limit {
                    let message =
                        || format!("listener {port} refuses clients at its limit; raise max_connections");
                    self.incidents.record(Incident::LimitReached, self.state.now, message);
                } else {
                    self.record_memory_limit("connections");
                }
                return None;
            };
            self.close(
                idle,
                Ending::new(code::QUOTA_EXCEEDED, "it has not logged in, and another client needs its place"),
            );
        }
        Some(self.add_connection(Role::Client(listener), peer, CONNECT_TIMEOUT, bytes))
    }

    fn add_connection(&mut self, role: Role, peer: String, timeout: Duration, bytes: usize) -> ConnectionId {
        self.last_connection += 1;
        let (id, lease) = (ConnectionId(self.last_connection), self.state.memory.connections.lease(bytes));
        self.connections.insert(id, Connection::new(role, peer, self.state.now, timeout, lease));
        earliest(&mut self.timer, self.state.now + timeout);
        id
    }

    /// Notes the name in a client's verified certificate.
    pub fn identify(&mut self, id: ConnectionId, name: Option<String>) {
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.certificate = name;
        }
    }

    /// Handles bytes from a connection.
    pub fn receive(&mut self, id: ConnectionId, received: &[u8]) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if connection.phase != Phase::Opening {
            connection.heard_at = self.state.now;
        }
        self.traffic.received.bytes += received.len() as u64;
        let mut input = std::mem::take(&mut connection.input);
        let mut bytes = received;
        if !input.is_empty() {
            input.extend_from_slice(received);
            bytes = &input;
        }
        let length = bytes.len();
        if let Err(ending) = self.handle_packets(id, &mut bytes) {
            return self.close(id, ending);
        }
        let rest = if bytes.len() == length && !input.is_empty() { input } else { bytes.to_vec() };
        if let Some(connection) =
            self.connections.get_mut(&id).filter(|connection| connection.phase != Phase::Closed)
        {
            connection.input = rest;
        }
        self.limit_buffers_after(id);
    }

    fn handle_packets(&mut self, id: ConnectionId, bytes: &mut &[u8]) -> Result<(), Ending> {
        while let Some(connection) =
            self.connections.get_mut(&id).filter(|connection| connection.phase != Phase::Closed)
        {
            let skipped = connection.skip.min(bytes.len());
            connection.skip -= skipped;
            _ = bytes.split_off(..skipped);
            let (role, phase, version) = (connection.role, connection.phase, connection.version);
            let limit = if phase == Phase::Opening { CONNECT_BYTES } else { self.max_packet_bytes };
            let frame = match (Frame::split(bytes, limit), role) {
                (Ok(Some(frame)), _) => frame,
                (Ok(None), _) => break,
                (Err(Violation(code::PACKET_TOO_LARGE)), Role::Bridge(_)) if phase == Phase::Open => {
                    let Some((beginning, size)) = Packet::beginning(bytes) else { break };
                    self.skip_oversized(id, &beginning, size)?;
                    continue;
                }
                (Err(violation @ Violation(code::PACKET_TOO_LARGE)), _) if phase != Phase::Opening => {
                    let session = connection.session;
                    self.record_large_packet(session);
                    return Err(violation.into());
                }
                (Err(violation), _) => return Err(violation.into()),
            };
            _ = bytes.split_off(..frame.size);
            self.traffic.received.packets += 1;
            match (role, phase, frame.kind) {
                (Role::Client(listener), Phase::Opening, _) => self.connect(id, listener, frame)?,
                (Role::Bridge(index), Phase::Opening, _) => {
                    self.bridge_accepted(id, index, &frame.to_packet())?
                }
                (Role::Client(_), ..) | (_, _, kind::PUBLISH..=kind::PUBCOMP) => {
                    self.handle(id, frame.request(version)?)?
                }
                (Role::Bridge(index), ..) => self.bridge_response(index, version, &frame.to_packet())?,
            }
        }
        Ok(())
    }

    fn handle(&mut self, id: ConnectionId, request: Request<'_>) -> Result<(), Ending> {
        match request {
            Request::Publish(publish) => self.publish(id, publish),
            Request::Acknowledgement { kind: kind::PUBREL, id: packet, .. } => self.release(id, packet),
            Request::Acknowledgement { kind, id: packet, code } => self.acknowledged(id, kind, packet, code),
            Request::Subscribe { id: packet, subscriptions } => self.subscribe(id, packet, &subscriptions),
            Request::Unsubscribe { id: packet, filters } => self.unsubscribe(id, packet, &filters),
            Request::Ping => {
                self.connection(id)?.direct().extend(Packet::new(kind::PINGRESP, &[]).encode());
                Ok(())
            }
            Request::Disconnect { code, session_expiry } => self.disconnect(id, code, session_expiry),
        }
    }

    /// The prefix of the topics of a connection, which its client does not see.
    fn mount_point(&self, role: Role) -> &str {
        match role {
            Role::Client(listener) => self.config.listeners.get(listener).map_or("", |own| &own.mount_point),
            Role::Bridge(_) => "",
        }
    }

    /// A client's topic or filter with its listener's mount point.
    fn mounted(&self, role: Role, name: &str) -> Result<String, Ending> {
        let mount_point = self.mount_point(role);
        if mount_point.len() + name.len() > u16::MAX.into() {
            return Err(Ending::new(code::TOPIC_NAME_INVALID, "a topic is too long for mount_point"));
        }
        Ok([mount_point, name].concat())
    }

    fn connection(&mut self, id: ConnectionId) -> Result<&mut Connection, Ending> {
        self.connections.get_mut(&id).ok_or_else(Ending::gone)
    }

    /// Ends a connection. A client learns the reason if its version of the protocol can tell it.
    fn close(&mut self, id: ConnectionId, Ending(reason, why): Ending) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let phase = std::mem::replace(&mut connection.phase, Phase::Closed);
        if phase == Phase::Open && reason != code::SUCCESS && matches!(connection.role, Role::Client(_)) {
            server::disconnect(&mut connection.output, connection.version, reason);
        }
        (connection.input, connection.held, connection.parked, connection.parked_bytes) = Default::default();
        self.has_progress = true;
        match (connection.role, phase) {
            (_, Phase::Closed) => {}
            (Role::Client(_), Phase::Opening) if reason == code::SUCCESS => {
                log::debug!("{}: {why}", connection.peer)
            }
            (Role::Client(_), Phase::Opening) => self.counters.refuse(self.state.now, &connection.peer, &why),
            (Role::Client(_), _) => self.client_left(id, reason, &why),
            (Role::Bridge(index), _) => self.bridge_lost(id, index, phase, &why),
        }
    }

    /// Notes that a connection's socket is gone. `failure` is `None` if the peer or the broker has closed it.
    pub fn remove(&mut self, id: ConnectionId, failure: Option<String>) {
        if let Some(link) = self.bridges.iter_mut().find(|link| link.connection == Some(id)) {
            link.ending = sampan_mqtt_delivery::sender::Ending::Closed;
        }
        let closed = || Ending::new(code::SUCCESS, "the other side closed the connection");
        self.close(id, failure.map_or_else(closed, |why| Ending(code::UNSPECIFIED_ERROR, why)));
        self.connections.remove(&id);
    }

    /// Does all that is due. Returns the time at which it must be called again if nothing happens before.
    pub fn step(&mut self) -> Option<Duration> {
        let now = self.state.now;
        if self.timer.take_if(|time| *time <= now).is_some() {
            self.run_timers();
        }
        self.has_progress |= self.retry.take_if(|time| *time <= now).is_some();
        self.commit_if_due();
        self.tidy_log();
        self.admit_parked();
        self.commit_if_due();
        self.limit_buffers();
        self.deliver();
        self.commit_if_due();
        self.deadline()
    }

    /// As the result of [`Broker::step`], but after later events.
    pub fn deadline(&self) -> Option<Duration> {
        let is_busy = !self.ready.is_empty() || (self.has_progress && !self.blocked.is_empty());
        [is_busy.then_some(self.state.now), self.timer, self.retry, self.storage_deadline()]
            .into_iter()
            .flatten()
            .min()
    }

    /// The bytes to send on a connection, and whether it ends after them.
    pub fn output(&self, id: ConnectionId) -> (&[u8], bool) {
        self.connections
            .get(&id)
            .map_or((&[], true), |connection| (&connection.output, connection.phase == Phase::Closed))
    }

    /// Notes that the socket has taken the first bytes of the output.
    pub fn sent(&mut self, id: ConnectionId, count: usize) {
        let Some(connection) = self.connections.get_mut(&id).filter(|_| count > 0) else { return };
        self.traffic.sent.bytes += count as u64;
        self.traffic.sent.packets += connection.take_output(count);
        connection.output.shrink_to(2 * connection.output.len());
        (connection.wrote_at, self.has_progress) = (self.state.now, true);
    }

    /// Whether another broker has opened the log, so that this one must stop.
    pub fn is_displaced(&self) -> bool {
        self.log.is_displaced()
    }
}

impl Ending {
    /// A lookup of the connection or its session has failed.
    fn gone() -> Self {
        Self::new(code::UNSPECIFIED_ERROR, "its session has ended")
    }
}
