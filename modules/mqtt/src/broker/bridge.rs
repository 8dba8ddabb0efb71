//! Connects bridges, and takes what remote brokers send. [`super::forward`] sends their messages.
//!
//! A bridge is a persistent session whose connection the broker opens itself.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::num::NonZeroU32;
use std::time::Duration;

use sampan_mqtt_delivery::sender::{self, Overdue, Policy, Rejected, Sender};
use sampan_mqtt_delivery::subscriptions::{Response, Resubscribe, Step, Subscriptions, Wish};
use sampan_mqtt_wire::server::{Options, Publish, RetainHandling, code};
use sampan_mqtt_wire::{self as wire, Capabilities, Connect, Packet, Qos, Version, kind};

use super::connect::MAX_WINDOW;
use super::connection::{Connection, Phase, Role};
use super::metrics::Loss;
use super::publish::RECEIVE_MAXIMUM;
use super::state::{FOR_EVER, bridge_session_name, rejected_session_name};
use super::{Broker, ConnectionId, Ending, earliest};
use crate::config::{Bridge, Notifications, Rule};
use crate::memory::{CONNECTION_BYTES, TLS_BYTES};
use crate::message::{Message, QueueId};
use crate::store::Record;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// A connection that lasts so long, or gets an acknowledgement, resets the pause between attempts.
const STABLE: Duration = Duration::from_secs(60);
const ECHO_TIME: Duration = Duration::from_secs(30);
/// After so many connections without an acknowledgement, QoS 2 is taken to be the cause.
const QOS_2_ATTEMPTS: u32 = 3;

/// A connection that the shell must open.
pub struct Dial {
    pub id: ConnectionId,
    pub bridge: usize,
    pub host: String,
    pub port: u16,
}

pub struct Link {
    pub session: QueueId,
    /// The queue of the messages that the remote broker has rejected. It exists from the first one on.
    pub rejected: QueueId,
    pub sender: Sender,
    subscriptions: Subscriptions,
    /// What the remote broker has announced last.
    capabilities: Capabilities,
    /// How the connection ends, if the remote broker ends it.
    pub ending: sender::Ending,
    pub connection: Option<ConnectionId>,
    pub connections: u64,
    dial_at: Duration,
    /// Whether the shell has yet to be told of the connection.
    dial: Option<Dial>,
    /// The attempts since the last good connection, and how many of them were accepted but acknowledged nothing.
    failures: u32,
    fruitless: u32,
    address: usize,
    /// Whether CONNECT has Mosquitto's mark of a bridge, and whether the remote broker has ever accepted that.
    is_private: bool,
    knows_private: bool,
    avoids_qos_2: bool,
    pub is_retain_available: bool,
    pub(super) opened_at: Duration,
    keep_alive: Duration,
    pinged_at: Duration,
    /// How many messages the remote broker had acknowledged before this connection.
    acknowledged: u64,
    /// The hashes of sent messages that the remote broker will send back, with their times.
    echoes: VecDeque<(u64, Duration)>,
    /// It is set if a subscription has asked for retained messages.
    pub replays: Option<super::replay::Replays>,
    last_error: String,
}

impl Link {
    pub fn new(bridge: &Bridge) -> Self {
        let rate = bridge.rate.and_then(NonZeroU32::new);
        // Where rejected messages are dropped, each is sent as long as a refusal costs no connection.
        let rejected = if bridge.drop_rejected { Rejected::SetAside } else { Policy::BRIDGE.rejected };
        let mut subscriptions = Subscriptions::new(Resubscribe::Shared, 1..=last_subscription_id(bridge));
        for rule in &bridge.incoming {
            subscriptions.set(&rule.filter, Wish::Subscribe(rule.qos));
        }
        Self {
            session: QueueId::of(&bridge_session_name(&bridge.name)),
            rejected: QueueId::of(&rejected_session_name(&bridge.name)),
            sender: Sender::new(Policy { ack_timeout: bridge.ack_timeout, rate, rejected, ..Policy::BRIDGE }),
            subscriptions,
            capabilities: Capabilities::default(),
            ending: sender::Ending::Other,
            connection: None,
            connections: 0,
            dial_at: Duration::ZERO,
            dial: None,
            failures: 0,
            fruitless: 0,
            address: 0,
            is_private: bridge.try_private && bridge.version == Version::V311,
            knows_private: false,
            avoids_qos_2: false,
            is_retain_available: false,
            opened_at: Duration::ZERO,
            keep_alive: Duration::ZERO,
            pinged_at: Duration::ZERO,
            acknowledged: 0,
            echoes: VecDeque::new(),
            replays: None,
            last_error: String::new(),
        }
    }

    /// Remembers a message that is sent, if the remote broker will send it back.
    pub(super) fn expect_echo(&mut self, bridge: &Bridge, packet: &Publish<'_>, now: Duration) {
        // With the mark of a bridge, or the option No Local of MQTT 5, it knows better.
        let comes_back = !self.is_private && bridge.version == Version::V311;
        if comes_back && bridge.incoming.iter().any(|rule| wire::topic::matches(&rule.filter, packet.topic)) {
            if self.echoes.len() >= MAX_WINDOW {
                self.echoes.pop_front();
            }
            self.echoes.push_back((fingerprint(packet), now));
        }
    }

    /// Adds the requests for subscriptions that are due to a connection's output.
    fn subscribe(&mut self, bridge: &Bridge, connection: &mut Connection, now: Duration) -> io::Result<()> {
        while let Some(step) = self.subscriptions.next_step(&self.capabilities, now) {
            match step {
                Step::Send(id, filter, qos) => {
                    let qos = qos.unwrap_or(Qos::AtMostOnce).min(connection.max_qos);
                    let mut packet = Packet::subscription(bridge.version, &filter, Some(qos), id)?;
                    if bridge.version == Version::V5 {
                        // MQTT forbids No Local for a shared subscription.
                        let no_local = !super::is_shared(&filter);
                        let retain_handling = RetainHandling::IfNew;
                        packet = packet.with_options(Options {
                            qos,
                            no_local,
                            retain_as_published: true,
                            retain_handling,
                        });
                    }
                    connection.output.extend(packet.encode());
                }
                Step::Unsupported(filter, feature) => {
                    log::error!(
                        "bridge {}: the remote broker has no {feature}, which {filter:?} needs",
                        bridge.name
                    );
                }
            }
        }
        Ok(())
    }
}

/// The packet identifiers up to this one are those of a bridge's subscriptions.
pub(super) fn last_subscription_id(bridge: &Bridge) -> u16 {
    bridge.incoming.len().clamp(1, usize::from(u16::MAX / 2)) as u16
}

fn fingerprint(packet: &Publish<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    (packet.topic, packet.payload).hash(&mut hasher);
    hasher.finish()
}

fn connect_packet(bridge: &Bridge, max_packet_bytes: usize) -> io::Result<Packet> {
    let login = bridge.user.clone().map(|user| (user, bridge.password.clone().unwrap_or_default()));
    let will =
        wire::Message { retain: bridge.outgoing_retain, ..wire::Message::new(bridge.state_topic(), "0") };
    let packet = Packet::connect(&Connect {
        version: bridge.version,
        client_id: bridge.remote_id(),
        login: login.as_ref(),
        will: bridge.notifies_remotely().then_some(&will),
        keep_alive: bridge.keep_alive,
        session_expiry: (!bridge.clean_session).then_some(FOR_EVER),
        max_packet_bytes: Some(max_packet_bytes as u32),
        max_in_flight: Some(RECEIVE_MAXIMUM),
    });
    Ok(packet?.without_empty_password())
}

impl From<io::Error> for Ending {
    fn from(error: io::Error) -> Self {
        Self(code::UNSPECIFIED_ERROR, error.to_string())
    }
}

impl Broker {
    pub(super) fn link(&mut self, index: usize) -> Option<(&mut Link, &Bridge)> {
        self.bridges.get_mut(index).zip(self.config.bridges.get(index))
    }

    /// The next connection to open.
    pub fn next_dial(&mut self) -> Option<Dial> {
        self.bridges.iter_mut().find_map(|link| link.dial.take())
    }

    /// Connects, subscribes, pings, or gives up waiting for an acknowledgement, when it is time.
    pub(super) fn check_bridge(&mut self, index: usize) {
        let now = self.state.now;
        let Some((link, bridge)) = self.bridges.get_mut(index).zip(self.config.bridges.get(index)) else {
            return;
        };
        let Some((id, connection)) =
            link.connection.and_then(|id| Some((id, self.connections.get_mut(&id)?)))
        else {
            return if link.dial_at <= now {
                self.dial(index)
            } else {
                earliest(&mut self.timer, link.dial_at)
            };
        };
        if connection.phase != Phase::Open {
            return;
        }
        if let Err(error) = link.subscribe(bridge, connection, now) {
            return self.close(id, error.into());
        }
        link.sender.heard(connection.heard_at);
        let overdue = link.sender.check(now);
        if let Some(Overdue::Dropped | Overdue::Silent) = overdue {
            let mut why = "a message was not acknowledged in time".to_owned();
            if let (Some(Overdue::Dropped), Some(rate)) = (overdue, link.sender.rate(now)) {
                why += &format!(
                    "; the remote broker may limit the rate, so it gets {rate} messages a second for an hour"
                );
            }
            return self.close(id, Ending(code::UNSPECIFIED_ERROR, why));
        }
        if overdue == Some(Overdue::Ping) || link.pinged_at + link.keep_alive <= now {
            connection.output.extend(Packet::new(kind::PINGREQ, &[]).encode());
            link.pinged_at = now;
            link.sender.pinged(now);
        }
        earliest(&mut self.timer, link.pinged_at + link.keep_alive);
        self.watch_bridge(index);
    }

    /// Sets the timer for [`Self::check_bridge`], after a change of what the bridge waits for.
    pub(super) fn watch_bridge(&mut self, index: usize) {
        let Some(link) = self.bridges.get(index) else { return };
        for time in [link.sender.next_time(), link.subscriptions.next_time()].into_iter().flatten() {
            earliest(&mut self.timer, time);
        }
    }

    fn dial(&mut self, index: usize) {
        let max_packet_bytes = self.max_packet_bytes;
        let Some((link, bridge)) = self.link(index) else { return };
        let Some((host, port)) = bridge.addresses.get(link.address % bridge.addresses.len().max(1)).cloned()
        else {
            return;
        };
        let packet = connect_packet(bridge, max_packet_bytes);
        let packet = packet.map(|packet| if link.is_private { packet.with_bridge_flag() } else { packet });
        let version = bridge.version;
        let session = link.session;
        let is_first = link.connections == 0 && link.failures == 0;
        let bytes = CONNECTION_BYTES + if bridge.tls.is_on() { TLS_BYTES } else { 0 };
        let id = self.add_connection(Role::Bridge(index), format!("{host}:{port}"), CONNECT_TIMEOUT, bytes);
        if let Some((link, _)) = self.link(index) {
            link.connection = Some(id);
            link.dial = Some(Dial { id, bridge: index, host, port });
        }
        if is_first {
            self.notify(index, "0");
        }
        match (packet, self.connections.get_mut(&id)) {
            (Ok(packet), Some(connection)) => {
                connection.output = packet.encode();
                connection.version = version;
                connection.session = session;
            }
            (Err(error), _) => self.close(id, error.into()),
            _ => {}
        }
    }

    /// Handles the first packet from the remote broker.
    pub(super) fn bridge_accepted(
        &mut self,
        id: ConnectionId,
        index: usize,
        packet: &Packet,
    ) -> Result<(), Ending> {
        let now = self.state.now;
        let connection = self.connections.get_mut(&id).ok_or_else(Ending::gone)?;
        let (link, bridge) =
            self.bridges.get_mut(index).zip(self.config.bridges.get(index)).ok_or_else(Ending::gone)?;
        if packet.kind != kind::CONNACK {
            return Err(wire::malformed().into());
        }
        let refused_mark =
            link.is_private && matches!(packet.connection_code(), Some(1 | code::UNSUPPORTED_VERSION));
        // Any other response shows that the mark is understood.
        link.is_private &= !refused_mark;
        link.knows_private = true;
        let (is_present, limits) = packet.acceptance(bridge.version)?;
        let seconds = limits.keep_alive.filter(|seconds| *seconds > 0).unwrap_or(bridge.keep_alive);
        link.keep_alive = Duration::from_secs(seconds.into());
        link.opened_at = now;
        link.pinged_at = now;
        link.is_retain_available = limits.retain;
        link.capabilities = packet.capabilities(bridge.version).unwrap_or_default();
        link.acknowledged = link.sender.acknowledged;
        link.connections += 1;
        link.avoids_qos_2 |= link.fruitless >= QOS_2_ATTEMPTS;
        connection.phase = Phase::Open;
        connection.heard_at = now;
        connection.patience = Some(2 * link.keep_alive);
        connection.window = usize::from(limits.in_flight.min(self.config.max_in_flight)).min(MAX_WINDOW);
        connection.max_packet_bytes = limits.packet_bytes as usize;
        connection.max_qos = if link.avoids_qos_2 { limits.qos.min(Qos::AtLeastOnce) } else { limits.qos };
        if !(is_present && link.subscriptions.is_settled()) {
            // In a session that it still has, a broker of MQTT 5 repeats no retained messages.
            link.replays = (!is_present || bridge.version == Version::V311).then(Default::default);
        }
        link.subscriptions.connected(is_present);
        link.subscribe(bridge, connection, now)?;
        if bridge.notifies_remotely() {
            let retain = limits.retain && bridge.outgoing_retain;
            let state = wire::Message {
                qos: Qos::AtMostOnce,
                retain,
                ..wire::Message::new(bridge.state_topic(), "1")
            };
            connection.output.extend(Packet::publish(bridge.version, &state, 0)?.encode());
        }
        log::info!("bridge {} is connected to {}", bridge.name, connection.peer);
        let key = link.session;
        let session = self.state.sessions.get_mut(&key).ok_or_else(Ending::gone)?;
        session.connection = Some(id);
        if !is_present {
            // A remote broker that has lost the session uses its identifiers anew.
            std::mem::take(&mut session.receipts)
                .into_iter()
                .for_each(|id| self.log.append(&Record::Release(key, id)));
            self.commit_later();
        }
        earliest(&mut self.timer, now);
        self.ready.insert(key);
        self.notify(index, "1");
        Ok(())
    }

    /// Handles a packet that only a client receives.
    pub(super) fn bridge_response(
        &mut self,
        index: usize,
        version: Version,
        packet: &Packet,
    ) -> Result<(), Ending> {
        let now = self.state.now;
        let (link, bridge) = self.link(index).ok_or_else(Ending::gone)?;
        match (packet.kind, packet.acknowledgement(version)) {
            (kind::PINGRESP, _) => link.sender.ponged(now),
            (kind::SUBACK, Some((id, reason))) => {
                if let Some(Response::Refused { filter, is_repeated: false }) =
                    link.subscriptions.respond(id, reason, now)
                {
                    let why = wire::reason(reason);
                    log::error!("bridge {}: the subscription {filter:?} was refused: {why}", bridge.name);
                }
            }
            (kind::DISCONNECT, _) => {
                let (reason, error) = packet.disconnection();
                link.ending = sender::Ending::Dismissed(reason);
                return Err(error.into());
            }
            _ => return Err(wire::malformed().into()),
        }
        self.watch_bridge(index);
        Ok(())
    }

    /// Acknowledges and discards a message that is too large, which the remote broker would otherwise send for ever.
    pub(super) fn skip_oversized(
        &mut self,
        id: ConnectionId,
        beginning: &Packet,
        size: usize,
    ) -> Result<(), Ending> {
        let message = beginning.message(Version::V311).filter(|_| beginning.kind == kind::PUBLISH);
        let (message, packet) = message.ok_or_else(wire::malformed)?;
        let connection = self.connection(id)?;
        connection.skip = size;
        let session = connection.session;
        self.count_loss(Loss::TooLarge, session, 1);
        self.take_in(id, Message::status(String::new(), String::new(), message.qos), packet)
    }

    pub(super) fn bridge_lost(&mut self, id: ConnectionId, index: usize, phase: Phase, why: &str) {
        let now = self.state.now;
        let random = self.next_random();
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let peer = connection.peer.clone();
        let had_messages = !connection.in_flight.is_empty();
        let was_sent = std::mem::take(&mut connection.output).is_empty();
        let Some((link, bridge)) = self.bridges.get_mut(index).zip(self.config.bridges.get(index)) else {
            return;
        };
        let was_open = phase == Phase::Open;
        link.sender.disconnected(link.ending, now);
        link.ending = sender::Ending::Other;
        let has_acknowledged = link.sender.acknowledged > link.acknowledged;
        if was_open && (has_acknowledged || (!had_messages && now >= link.opened_at + STABLE)) {
            link.failures = 0;
            link.fruitless = 0;
            link.address = 0;
            link.last_error.clear();
        } else {
            link.fruitless += u32::from(was_open && had_messages);
            link.address += 1;
        }
        // Some brokers close the connection without a response when they see the mark.
        if !was_open
            && was_sent
            && !link.knows_private
            && bridge.try_private
            && bridge.version == Version::V311
        {
            link.is_private = link.failures % 3 != 1;
        }
        let (first, longest) = bridge.restart;
        let pause = (first * (1 << link.failures.min(12))).min(longest);
        // Up to a quarter less, so that the sites of a restarted broker do not all return at once.
        let pause = (pause - pause / 1024 * (random % 256) as u32).max(first);
        link.connection = None;
        link.dial = None;
        link.dial_at = now + pause;
        link.failures += 1;
        earliest(&mut self.timer, link.dial_at);
        if link.last_error != why {
            let waiting = self.log.backlog(link.session).messages + self.log.backlog(link.rejected).messages;
            log::warn!(
                "bridge {} has no connection to {peer}, and keeps {waiting} messages: {why}",
                bridge.name
            );
            why.clone_into(&mut link.last_error);
        }
        if was_open {
            self.detach(id);
            self.notify(index, "0");
        }
    }

    fn notify(&mut self, index: usize, state: &str) {
        let Some((link, bridge)) = self.link(index) else { return };
        if bridge.notifications == Notifications::Off {
            return;
        }
        let message = Message::status(bridge.state_topic(), state.to_owned(), Qos::AtLeastOnce);
        let session = link.session;
        self.route_regardless(message, Some(session));
    }

    /// The local topic of a message from the remote broker; `None` if no rule selects it, or if it is an echo.
    pub(super) fn incoming_topic(&mut self, index: usize, packet: &Publish<'_>) -> Option<String> {
        let now = self.state.now;
        let (link, bridge) = self.link(index)?;
        link.echoes.retain(|(_, time)| now < *time + ECHO_TIME);
        let hash = fingerprint(packet);
        if let Some(position) = link.echoes.iter().position(|(other, _)| *other == hash) {
            link.echoes.remove(position);
            return None;
        }
        let topic = Rule::map(&bridge.incoming, packet.topic);
        let session = link.session;
        if topic.is_none() {
            self.count_loss(Loss::NoRule, session, 1);
        }
        topic
    }
}
