//! Connects bridges, and takes what remote brokers send. [`super::forward`] sends their messages.
//!
//! A bridge is a persistent session whose connection the broker opens itself.

use std::io;
use std::time::Duration;

use sampan_guest::problems::Cause;
use sampan_mqtt_delivery::sender::{self, Overdue};
use sampan_mqtt_delivery::subscriptions::Response;
use sampan_mqtt_wire::server::{Publish, code};
use sampan_mqtt_wire::{self as wire, Packet, Qos, Version, kind};

use super::connect::MAX_WINDOW;
use super::connection::{Phase, Role};
use super::link::{Dial, FIRST_PROBE_PAUSE, Link, connect_packet, fingerprint};
use super::metrics::Loss;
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
const LONGEST_PROBE_PAUSE: Duration = Duration::from_hours(1);
/// The codes of a CONNACK that blame the client ID or the login, in MQTT 3.1.1 and 5.
const LOGIN_REFUSALS: [u8; 7] = [2, 4, 5, 0x85, 0x86, 0x87, 0x8c];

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

    /// The next bridge whose first address the shell must try, with that host and port.
    pub fn next_probe(&mut self) -> Option<(usize, String, u16)> {
        let index = self.bridges.iter_mut().position(|link| std::mem::take(&mut link.wants_probe))?;
        let (host, port) = self.config.bridges.get(index)?.addresses.first()?.clone();
        Some((index, host, port))
    }

    /// Notes that a bridge's first address accepts connections.
    pub fn return_to_first_address(&mut self, index: usize) {
        let Some(link) = self.bridges.get_mut(index).filter(|link| link.probe_at.is_some()) else { return };
        // If it accepts connections and refuses the bridge, the other address must not be given up all the time.
        link.probe_pause = (2 * link.probe_pause).min(LONGEST_PROBE_PAUSE);
        self.reconnect_bridge(index, "its first address is back");
    }

    /// Ends a bridge's connection, and begins again with the first address.
    pub fn reconnect_bridge(&mut self, index: usize, why: &str) {
        if let Some(id) = self.bridges.get(index).and_then(|link| link.connection) {
            self.close(id, Ending::new(code::SUCCESS, why));
        }
        if let Some(link) = self.bridges.get_mut(index) {
            link.address = 0;
            link.dial_at = self.state.now;
            earliest(&mut self.timer, link.dial_at);
        }
    }

    /// Whether a bridge has sent all that its queue has.
    fn has_sent_all(&self, id: QueueId) -> bool {
        let is_sent = self.state.queues.get(&id).is_some_and(|queue| {
            queue.waiting_count() == 0
                && queue.replays.is_empty()
                && queue.taken.iter().all(|taken| taken.holder.is_some())
        });
        is_sent && !self.log.has_unread(id)
    }

    /// Connects, subscribes, pings, or gives up waiting for an acknowledgement, when it is time.
    pub(super) fn check_bridge(&mut self, index: usize) {
        let now = self.state.now;
        self.repeat_retained(index);
        let has_sent_all = self.bridges.get(index).is_some_and(|link| self.has_sent_all(link.session));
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
        if link.retained.take_subscription(now) {
            link.subscriptions.connected(true);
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
        if overdue == Some(Overdue::Ping)
            || link.pinged_at + link.keep_alive <= now
            || link.retained.wants_ping(now)
        {
            connection.output.extend(Packet::new(kind::PINGREQ, &[]).encode());
            link.pinged_at = now;
            link.sender.pinged(now);
            link.retained.pinged(has_sent_all.then_some(self.state.sequence));
        }
        if link.probe_at.is_some_and(|time| time <= now) {
            link.probe_at = Some(now + link.probe_pause);
            link.wants_probe = true;
        }
        earliest(&mut self.timer, link.pinged_at + link.keep_alive);
        self.watch_bridge(index);
    }

    /// Follows a message of a queue's first replay with a ping, if the queue is a bridge's that wants it confirmed.
    pub(super) fn mark_repetition(&mut self, id: QueueId, message: &Message) {
        if let Some(link) = self.bridges.iter_mut().find(|link| link.session == id)
            && let Some(connection) = link.connection.and_then(|id| self.connections.get_mut(&id))
            && let Some(replay) = self.state.queues.get(&id).and_then(|queue| queue.replays.front())
            && link.retained.repeated(&replay.filter, message)
        {
            connection.output.extend(Packet::new(kind::PINGREQ, &[]).encode());
            link.sender.pinged(self.state.now);
        }
    }

    /// Sets the timer for [`Self::check_bridge`], after a change of what the bridge waits for.
    pub(super) fn watch_bridge(&mut self, index: usize) {
        let Some(link) = self.bridges.get(index) else { return };
        let times = [
            link.sender.next_time(),
            link.subscriptions.next_time(),
            link.retained.next_time(),
            link.probe_at,
        ];
        for time in times.into_iter().flatten() {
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
        let packet = connect_packet(bridge, &link.client_id, max_packet_bytes);
        let packet = packet.map(|packet| if link.is_private { packet.with_bridge_flag() } else { packet });
        let packet = packet.map(|packet| if bridge.is_mqtt_31 { packet.with_version_3_1() } else { packet });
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
            self.bridges.get_mut(index).zip(self.config.bridges.get_mut(index)).ok_or_else(Ending::gone)?;
        if packet.kind != kind::CONNACK {
            return Err(wire::malformed().into());
        }
        if bridge.version == Version::V5 && packet.connection_code() == Some(1) {
            // That is how a broker of MQTT 3.1.1 refuses a version. As in Mosquitto, this holds until the next start.
            bridge.version = Version::V311;
            link.is_private = bridge.try_private;
            return Err(Ending::new(
                code::SUCCESS,
                "the remote broker has no MQTT 5, so the bridge uses 3.1.1",
            ));
        }
        link.is_refused = packet.connection_code().is_some_and(|reason| LOGIN_REFUSALS.contains(&reason));
        let refused_mark =
            link.is_private && matches!(packet.connection_code(), Some(1 | code::UNSUPPORTED_VERSION));
        // Any other response shows that the mark is understood.
        link.is_private &= !refused_mark;
        link.knows_private = true;
        if link.is_refused
            && let Some(reason) = packet.connection_code()
        {
            return Err(Ending(code::UNSPECIFIED_ERROR, wire::reason(reason)));
        }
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
        link.watch.connected(now);
        link.retained.connected(bridge, is_present, now);
        let is_on_first = link.address % bridge.addresses.len().max(1) == 0;
        link.probe_at = (!is_on_first && !bridge.round_robin).then_some(now + link.probe_pause);
        // Mosquitto keeps no shared subscriptions in a session.
        let is_kept = |rule: &Rule| !super::is_shared(&rule.filter);
        if is_present && link.subscriptions.is_settled() && bridge.incoming.iter().all(is_kept) {
            link.retained.await_queue(now);
        } else {
            link.subscriptions.connected(is_present);
        }
        link.subscribe(bridge, connection, now)?;
        log::info!("bridge {} is connected to {} as {:?}", bridge.name, connection.peer, link.client_id);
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
        self.notify_remotely(id, index)?;
        self.repeat_retained(index);
        Ok(())
    }

    /// Publishes at the remote broker that the bridge is connected. The will says the opposite.
    fn notify_remotely(&mut self, id: ConnectionId, index: usize) -> Result<(), Ending> {
        if !self.config.bridges.get(index).is_some_and(Bridge::notifies_remotely) {
            return Ok(());
        }
        let packet_id = self.next_packet_id(id);
        let connection = self.connections.get_mut(&id).ok_or_else(Ending::gone)?;
        let (link, bridge) =
            self.bridges.get(index).zip(self.config.bridges.get(index)).ok_or_else(Ending::gone)?;
        // A remote broker that ignores this topic must not block the only place in the window.
        let qos =
            if connection.window > 1 { connection.max_qos.min(Qos::AtLeastOnce) } else { Qos::AtMostOnce };
        let retain = link.is_retain_available && bridge.outgoing_retain;
        let state =
            wire::Message { qos, retain, ..wire::Message::new(bridge.state_topic(&link.client_id), "1") };
        connection.output.extend(Packet::publish(bridge.version, &state, packet_id)?.encode());
        if qos != Qos::AtMostOnce {
            connection.in_flight.insert(packet_id, link.session);
        }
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
            (kind::PINGRESP, _) => {
                link.sender.ponged(now);
                link.retained.ponged();
            }
            (kind::SUBACK, Some((id, reason))) => {
                link.retained.subscribed(now);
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
        self.record_large_packet(session);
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
        if std::mem::take(&mut link.is_refused) {
            link.watch.refused(now, Cause::Settings, why);
        } else if !was_open && why.starts_with("TLS: ") {
            // The SDK marks the failures of TLS in this way. Invalid files of the bridge are reported when they are loaded.
            link.watch.refused(now, Cause::Peer, why);
        } else {
            link.watch.failed(now, why);
        }
        if was_open {
            link.log_if_unstable(now);
            link.retained.disconnected(now);
            if link.probe_at.take().is_none() {
                link.probe_pause = FIRST_PROBE_PAUSE;
            }
            if let Some(queue) = self.state.queues.get_mut(&link.session) {
                queue.replays.clear();
            }
        }
        let has_acknowledged = link.sender.acknowledged > link.acknowledged;
        if was_open && (has_acknowledged || (!had_messages && now >= link.opened_at + STABLE)) {
            link.failures = 0;
            link.fruitless = 0;
            link.address = if bridge.round_robin { link.address + 1 } else { 0 };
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
        let message = Message::status(bridge.local_state_topic(), state.to_owned(), Qos::AtLeastOnce);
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
