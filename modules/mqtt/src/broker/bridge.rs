//! Connects bridges, paces them, and recovers from what remote brokers do.
//!
//! A bridge is a persistent session whose connection the broker opens itself. A message leaves its queue only when the
//! remote broker has acknowledged it, or has said that its payload is invalid.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::time::Duration;

use sampan_mqtt_wire::server::{Options, Publish, RetainHandling, code};
use sampan_mqtt_wire::{self as wire, Connect, Packet, Qos, Version, kind};

use super::connect::MAX_WINDOW;
use super::connection::{Phase, Role};
use super::metrics::Loss;
use super::publish::RECEIVE_MAXIMUM;
use super::state::{FOR_EVER, bridge_session_name};
use super::{Broker, ConnectionId, Ending, earliest};
use crate::config::{Bridge, Notifications, Rule};
use crate::memory::{CONNECTION_BYTES, TLS_BYTES};
use crate::message::{Message, QueueId, Sequence};
use crate::store::{Record, Stage};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// A connection that lasts so long, or gets an acknowledgement, resets the pause between attempts.
const STABLE: Duration = Duration::from_secs(60);
/// How long a refused message waits for its next attempt.
const REFUSAL_PAUSE: Duration = Duration::from_secs(30);
/// The rates for a remote broker that drops messages silently; the first is below the 100 a second of AWS IoT.
const THROTTLES: (u32, u32) = (80, 5);
const THROTTLE_TIME: Duration = Duration::from_hours(1);
/// A rate is kept although timers are late by this much.
const PACE_SLACK: Duration = Duration::from_millis(20);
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

#[derive(Default)]
pub struct Link {
    pub session: QueueId,
    pub connection: Option<ConnectionId>,
    pub connections: u64,
    dial_at: Duration,
    /// Whether the shell has yet to be told of the connection.
    dial: Option<Dial>,
    /// The attempts since the last good connection, and how many of them were accepted but acknowledged nothing.
    failures: u32,
    fruitless: u32,
    timeouts: u32,
    address: usize,
    /// Whether CONNECT has Mosquitto's mark of a bridge, and whether the remote broker has ever accepted that.
    is_private: bool,
    knows_private: bool,
    avoids_qos_2: bool,
    is_subscribed: bool,
    is_retain_available: bool,
    pub(super) opened_at: Duration,
    keep_alive: Duration,
    pinged_at: Duration,
    /// The last acknowledgement, or the first message since none was awaited.
    progress_at: Duration,
    has_acknowledged: bool,
    /// A message whose acknowledgement has overtaken an older one's.
    overtaker: Option<Sequence>,
    next_send: Duration,
    throttle: Option<(u32, Duration)>,
    /// The hashes of sent messages that the remote broker will send back, with their times.
    echoes: VecDeque<(u64, Duration)>,
    /// It is set if a subscription has asked for retained messages.
    pub replays: Option<super::replay::Replays>,
    last_error: String,
}

impl Link {
    pub fn new(bridge: &Bridge) -> Self {
        let is_private = bridge.try_private && bridge.version == Version::V311;
        Self { session: QueueId::of(&bridge_session_name(&bridge.name)), is_private, ..Self::default() }
    }

    /// The most messages a second.
    pub fn rate(&self, bridge: &Bridge, now: Duration) -> Option<u32> {
        let throttle = self.throttle.filter(|(_, until)| now < *until).map(|(rate, _)| rate);
        [bridge.rate, throttle].into_iter().flatten().min()
    }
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
    fn link(&mut self, index: usize) -> Option<(&mut Link, &Bridge)> {
        self.bridges.get_mut(index).zip(self.config.bridges.get(index))
    }

    /// The next connection to open.
    pub fn next_dial(&mut self) -> Option<Dial> {
        self.bridges.iter_mut().find_map(|link| link.dial.take())
    }

    /// Connects, pings, or gives up waiting for an acknowledgement, when it is time.
    pub(super) fn check_bridge(&mut self, index: usize) {
        let (now, Some((link, bridge))) =
            (self.state.now, self.bridges.get_mut(index).zip(self.config.bridges.get(index)))
        else {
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
        let timeout = bridge.ack_timeout * (1 << link.timeouts.min(4));
        let (is_waiting, halfway) = (!connection.in_flight.is_empty(), link.progress_at + timeout / 2);
        // The response to a ping shows whether the link or the remote broker is at fault.
        if link.pinged_at + link.keep_alive <= now
            || (is_waiting && halfway <= now && link.pinged_at < halfway)
        {
            connection.output.extend(Packet::new(kind::PINGREQ, &[]).encode());
            link.pinged_at = now;
        }
        earliest(&mut self.timer, link.pinged_at + link.keep_alive);
        if is_waiting && now < link.progress_at + timeout {
            earliest(&mut self.timer, if now < halfway { halfway } else { link.progress_at + timeout });
        } else if is_waiting {
            let mut why = format!("a message was not acknowledged within {} s", timeout.as_secs());
            if link.overtaker.is_some() || connection.heard_at >= halfway {
                let rate = link
                    .rate(bridge, now)
                    .map_or(THROTTLES.0, |rate| (rate / 2).clamp(THROTTLES.1, THROTTLES.0));
                link.throttle = Some((rate, now + THROTTLE_TIME));
                why += &format!(
                    "; the remote broker may limit the rate, so it gets {rate} messages a second for an hour"
                );
            } else {
                link.timeouts += 1;
            }
            self.close(id, Ending(code::UNSPECIFIED_ERROR, why));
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
        let (version, session, is_first) =
            (bridge.version, link.session, link.connections == 0 && link.failures == 0);
        let bytes = CONNECTION_BYTES + if bridge.tls.is_on() { TLS_BYTES } else { 0 };
        let id = self.add_connection(Role::Bridge(index), format!("{host}:{port}"), CONNECT_TIMEOUT, bytes);
        if let Some((link, _)) = self.link(index) {
            (link.connection, link.dial) = (Some(id), Some(Dial { id, bridge: index, host, port }));
        }
        if is_first {
            self.notify(index, "0");
        }
        match (packet, self.connections.get_mut(&id)) {
            (Ok(packet), Some(connection)) => {
                (connection.output, connection.version, connection.session) =
                    (packet.encode(), version, session)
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
        let (now, connection) = (self.state.now, self.connections.get_mut(&id).ok_or_else(Ending::gone)?);
        let (link, bridge) =
            self.bridges.get_mut(index).zip(self.config.bridges.get(index)).ok_or_else(Ending::gone)?;
        if packet.kind != kind::CONNACK {
            return Err(wire::malformed().into());
        }
        let refused_mark =
            link.is_private && matches!(packet.connection_code(), Some(1 | code::UNSUPPORTED_VERSION));
        // Any other response shows that the mark is understood.
        (link.is_private, link.knows_private) = (link.is_private && !refused_mark, true);
        let (is_present, limits) = packet.acceptance(bridge.version)?;
        let seconds = limits.keep_alive.filter(|seconds| *seconds > 0).unwrap_or(bridge.keep_alive);
        link.keep_alive = Duration::from_secs(seconds.into());
        (link.opened_at, link.pinged_at, link.progress_at, link.is_retain_available) =
            (now, now, now, limits.retain);
        (link.has_acknowledged, link.overtaker, link.connections) = (false, None, link.connections + 1);
        link.avoids_qos_2 |= link.fruitless >= QOS_2_ATTEMPTS;
        (connection.phase, connection.heard_at, connection.patience) =
            (Phase::Open, now, Some(2 * link.keep_alive));
        connection.window = usize::from(limits.in_flight.min(self.config.max_in_flight)).min(MAX_WINDOW);
        connection.max_packet_bytes =
            limits.packet_bytes.min(bridge.max_packet_bytes.unwrap_or(u32::MAX)) as usize;
        connection.max_qos = if link.avoids_qos_2 { limits.qos.min(Qos::AtLeastOnce) } else { limits.qos };
        if !(is_present && link.is_subscribed) {
            link.is_subscribed = bridge.incoming.is_empty();
            link.replays = (!is_present || bridge.version == Version::V311).then(Default::default);
            for (rule, packet_id) in bridge.incoming.iter().zip(1..) {
                let (qos, no_local) = (rule.qos.min(connection.max_qos), !super::is_shared(&rule.filter));
                let options = Options {
                    qos,
                    no_local,
                    retain_as_published: true,
                    retain_handling: RetainHandling::IfNew,
                };
                let packet = Packet::subscription(bridge.version, &rule.filter, Some(qos), packet_id)?;
                connection.output.extend(
                    if bridge.version == Version::V5 { packet.with_options(options) } else { packet }
                        .encode(),
                );
            }
        }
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
        // The identifiers of the bridge's own SUBSCRIBE packets are low.
        session.last_id =
            session.last_id.clamp(bridge.incoming.len() as u16, u16::MAX - 2 * MAX_WINDOW as u16);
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
        let (link, bridge) = self.link(index).ok_or_else(Ending::gone)?;
        match (packet.kind, packet.acknowledgement(version)) {
            (kind::PINGRESP, _) => {}
            (kind::SUBACK, Some((id, reason))) => {
                let rule = usize::from(id).checked_sub(1).and_then(|index| bridge.incoming.get(index));
                link.is_subscribed = reason < code::UNSPECIFIED_ERROR && (id == 1 || link.is_subscribed);
                if let Some(rule) = rule.filter(|_| reason >= code::UNSPECIFIED_ERROR) {
                    log::error!(
                        "bridge {}: the subscription {:?} was refused: {}",
                        bridge.name,
                        rule.filter,
                        wire::reason(reason)
                    );
                }
            }
            (kind::DISCONNECT, _) => return Err(packet.disconnection().1.into()),
            _ => return Err(wire::malformed().into()),
        }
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
        let (now, random) = (self.state.now, self.next_random());
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let (peer, had_messages) = (connection.peer.clone(), !connection.in_flight.is_empty());
        let was_sent = std::mem::take(&mut connection.output).is_empty();
        let Some((link, bridge)) = self.bridges.get_mut(index).zip(self.config.bridges.get(index)) else {
            return;
        };
        let was_open = phase == Phase::Open;
        if was_open && (link.has_acknowledged || (!had_messages && now >= link.opened_at + STABLE)) {
            (link.failures, link.fruitless, link.address) = (0, 0, 0);
            link.last_error.clear();
        } else {
            (link.fruitless, link.address) =
                (link.fruitless + u32::from(was_open && had_messages), link.address + 1);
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
        let pause = (pause - pause / 1024 * (random % 256) as u32).max(first);
        (link.connection, link.dial, link.dial_at, link.failures) =
            (None, None, now + pause, link.failures + 1);
        earliest(&mut self.timer, link.dial_at);
        if link.last_error != why {
            let waiting = self.log.backlog(link.session).messages;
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
        let Some((link, bridge)) =
            self.link(index).filter(|(_, bridge)| bridge.notifications != Notifications::Off)
        else {
            return;
        };
        let (message, session) =
            (Message::status(bridge.state_topic(), state.to_owned(), Qos::AtLeastOnce), link.session);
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
        let (topic, session) = (Rule::map(&bridge.incoming, packet.topic), link.session);
        if topic.is_none() {
            self.count_loss(Loss::NoRule, session, 1);
        }
        topic
    }

    /// The remote topic of a message, whose flag RETAIN is cleared if the remote broker must not get it.
    pub(super) fn outgoing_topic(&mut self, index: usize, packet: &mut Publish<'_>) -> Option<String> {
        let (link, bridge) = self.link(index)?;
        packet.retain &= bridge.outgoing_retain && link.is_retain_available;
        Rule::map(&bridge.outgoing, packet.topic)
    }

    /// Whether a message without a remote topic stays in the queue, which is then reported.
    pub(super) fn keeps_unselected(&mut self, index: usize, topic: &str) -> bool {
        let Some(bridge) = self.config.bridges.get(index) else { return false };
        let is_kept = !bridge.drop_unselected
            && !bridge.outgoing.iter().any(|rule| wire::topic::matches(&rule.filter, topic));
        if is_kept {
            self.counters.keep_unselected(self.state.now, &bridge.name, topic);
        }
        is_kept
    }

    /// A bridge keeps its rate, and sends nothing new after a message that the remote broker seems to have dropped.
    pub(super) fn bridge_may_send(&mut self, index: usize, qos: Qos) -> bool {
        let Some(link) = self.bridges.get(index) else { return false };
        if link.next_send > self.state.now {
            earliest(&mut self.retry, link.next_send);
            return false;
        }
        // The overtaken message may have left a full log, and its acknowledgement then clears nothing.
        let is_waiting =
            |id| self.connections.get(&id).is_some_and(|connection| !connection.in_flight.is_empty());
        qos == Qos::AtMostOnce || link.overtaker.is_none() || !link.connection.is_some_and(is_waiting)
    }

    pub(super) fn bridge_sends(&mut self, index: usize, packet: &Publish<'_>) {
        let (now, Some((link, bridge))) =
            (self.state.now, self.bridges.get_mut(index).zip(self.config.bridges.get(index)))
        else {
            return;
        };
        if let Some(rate) = link.rate(bridge, now) {
            link.next_send =
                link.next_send.max(now.saturating_sub(PACE_SLACK)) + Duration::from_secs(1) / rate;
        }
        if link
            .connection
            .and_then(|id| self.connections.get(&id))
            .is_some_and(|connection| connection.in_flight.is_empty())
        {
            link.progress_at = now;
            earliest(&mut self.timer, now + bridge.ack_timeout / 2);
        }
        let comes_back = !link.is_private && bridge.version == Version::V311;
        if comes_back && bridge.incoming.iter().any(|rule| wire::topic::matches(&rule.filter, packet.topic)) {
            link.echoes.drain(..usize::from(link.echoes.len() >= MAX_WINDOW));
            link.echoes.push_back((fingerprint(packet), now));
        }
    }

    /// Notes the acknowledgement of the taken message at `position`, and returns whether the bridge is done with it.
    pub(super) fn bridge_acknowledged(&mut self, index: usize, position: usize, reason: u8) -> bool {
        let (now, Some((link, bridge))) =
            (self.state.now, self.bridges.get_mut(index).zip(self.config.bridges.get(index)))
        else {
            return true;
        };
        let Some(queue) = self.state.queues.get_mut(&link.session) else { return true };
        let Some(sequence) = queue.taken.get(position).map(|taken| taken.flight.sequence) else {
            return true;
        };
        (link.progress_at, link.has_acknowledged, link.timeouts) = (now, true, 0);
        let newest = link.overtaker.map_or(sequence, |other| other.max(sequence));
        let mut others =
            queue.taken.iter().zip(0..).filter(|(_, other)| *other != position).map(|(taken, _)| taken);
        let is_overtaken = others.any(|taken| {
            taken.holder.is_some() && taken.flight.stage == Stage::Published && taken.flight.sequence < newest
        });
        link.overtaker = is_overtaken.then_some(newest);
        let session = link.session;
        match (reason, queue.taken.get_mut(position)) {
            (..code::UNSPECIFIED_ERROR, _) | (_, None) => true,
            (code::PAYLOAD_FORMAT_INVALID, _) => {
                self.count_loss(Loss::Invalid, session, 1);
                true
            }
            (_, Some(taken)) => {
                (taken.holder, taken.not_before) = (None, now + REFUSAL_PAUSE);
                // These concern one topic, and a wrong prefix may be the cause. After anything else, all messages wait.
                if !matches!(reason, code::NOT_AUTHORIZED | code::TOPIC_NAME_INVALID) {
                    link.next_send = taken.not_before;
                }
                self.counters.refused_remotely(now, &bridge.name, reason);
                self.ready.insert(session);
                false
            }
        }
    }
}
