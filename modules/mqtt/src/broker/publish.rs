//! Accepts messages, and puts them into the log and into the queues in memory.

use std::rc::Rc;

use sampan_mqtt_wire::server::{self, Publish, Violation, code};
use sampan_mqtt_wire::{Qos, Version, kind};

use super::connection::Role;
use super::metrics::Loss;
use super::problems::Incident;
use super::queue::{ENTRY_BYTES, Entry};
use super::retained::Arrival;
use super::{Broker, ConnectionId, Ending};
use crate::access::Action;
use crate::message::{Message, QueueId, Target};
use crate::store::Record;

/// The most unacknowledged messages of a client of MQTT 5.
pub const RECEIVE_MAXIMUM: u16 = 256;
/// The most messages of QoS 2 without PUBREL of a client of MQTT 3.1.1, which cannot be told a limit.
const MAX_RECEIPTS: usize = 1024;
/// The most bytes of a connection's messages that wait for room in the log, beyond the first message.
const PARKED_BYTES: usize = 48 << 10;

/// Where a message goes.
#[derive(Default)]
struct Plan {
    /// The session that has published it.
    origin: Option<QueueId>,
    has_subscribers: bool,
    to_log: Vec<Target>,
    to_memory: Vec<Target>,
    /// The queues that are at a configured limit.
    overflowing: Vec<QueueId>,
    /// Whether it changes the retained messages, and whether the log must record that.
    retains: bool,
    stores_retained: bool,
}

/// What became of a client's message.
enum Verdict {
    /// It is acknowledged with this reason code.
    Done(u8),
    /// The same after the next commit, or when the deferred messages are delivered.
    Written(u8),
    NoRoom(Message),
}

impl Broker {
    /// Handles a PUBLISH.
    pub(super) fn publish(&mut self, id: ConnectionId, publish: Publish<'_>) -> Result<(), Ending> {
        self.counters.received += 1;
        self.traffic.received.payload_bytes += publish.payload.len() as u64;
        let packet = publish.id;
        let (topic, arrival) = match self.connection(id)?.role {
            role @ Role::Client(listener) => {
                let topic = self.client_topic(id, listener, &publish)?;
                (self.mounted(role, &topic)?, Arrival::Publish)
            }
            Role::Bridge(index) => match self.incoming_topic(index, &publish) {
                Some(topic) => {
                    let arrival = self.judge_arrival(index, &topic, &publish);
                    (topic, arrival)
                }
                None => (String::new(), Arrival::Drop),
            },
        };
        if arrival == Arrival::Drop {
            // An empty topic keeps the place of its acknowledgement among the others.
            return self.take_in(id, Message::status(String::new(), String::new(), publish.qos), packet);
        }
        let mut message = Message::received(topic, publish, self.unix_time);
        // A database keeps only one of two readings with the same time, and the clock is read once for many messages.
        self.arrival_time += 1;
        message.arrival_time = std::num::NonZeroU64::new(self.arrival_time);
        message.retain &= self.config.retain_available && arrival == Arrival::Publish;
        self.take_in(id, message, packet)
    }

    /// Checks a PUBLISH against the limits, and returns its topic.
    fn client_topic(
        &mut self,
        id: ConnectionId,
        listener: usize,
        publish: &Publish<'_>,
    ) -> Result<String, Ending> {
        let connection = self.connections.get_mut(&id).ok_or_else(Ending::gone)?;
        let listener = self.config.listeners.get(listener).ok_or_else(Ending::gone)?;
        if !publish.subscription_ids.is_empty() {
            return Err(Violation(code::PROTOCOL_ERROR).into());
        }
        if publish.qos > listener.max_qos {
            return Err(Ending::new(code::QOS_NOT_SUPPORTED, "a message exceeds max_qos"));
        }
        if publish.retain && !self.config.retain_available {
            return Err(Ending::new(
                code::RETAIN_NOT_SUPPORTED,
                "a message is retained, and retain_available is false",
            ));
        }
        let Some(alias) = publish.alias else { return Ok(publish.topic.to_owned()) };
        if alias > listener.max_topic_alias {
            return Err(Ending::new(code::TOPIC_ALIAS_INVALID, "a topic alias exceeds max_topic_alias"));
        }
        if !publish.topic.is_empty() {
            connection.aliases_in.insert(alias, publish.topic.to_owned());
        }
        let unknown = || Ending::new(code::PROTOCOL_ERROR, "a topic alias is unknown");
        connection.aliases_in.get(&alias).cloned().ok_or_else(unknown)
    }

    /// Accepts a message, or parks it behind earlier ones that have found no room.
    pub(super) fn take_in(&mut self, id: ConnectionId, message: Message, packet: u16) -> Result<(), Ending> {
        let connection = self.connection(id)?;
        let must_queue =
            message.qos != Qos::AtMostOnce && (!connection.parked.is_empty() || connection.has_overflowed);
        let Some(message) = (if must_queue { Some(message) } else { self.try_accept(id, message, packet)? })
        else {
            return Ok(());
        };
        let connection = self.connection(id)?;
        connection.has_overflowed |=
            !connection.parked.is_empty() && connection.parked_bytes + message.size() > PARKED_BYTES;
        if !connection.has_overflowed {
            connection.parked_bytes += message.size();
            connection.parked.push_back((message, packet));
        }
        self.counters.held_back += 1;
        Ok(())
    }

    /// Accepts the parked messages for which there is room now.
    pub(super) fn admit_parked(&mut self) {
        if !std::mem::take(&mut self.storage.wants_room) {
            return;
        }
        let waiting = self.connections.iter().filter(|(_, connection)| !connection.parked.is_empty());
        for id in waiting.map(|(id, _)| *id).collect::<Vec<_>>() {
            if let Err(ending) = self.admit_parked_of(id) {
                // The acknowledgements of the admitted messages leave first.
                self.commit();
                self.close(id, ending);
            }
        }
    }

    fn admit_parked_of(&mut self, id: ConnectionId) -> Result<(), Ending> {
        while let Some((message, packet)) = self.connection(id)?.parked.pop_front() {
            let size = message.size();
            if let Some(message) = self.try_accept(id, message, packet)? {
                self.connection(id)?.parked.push_front((message, packet));
                return Ok(());
            }
            let connection = self.connection(id)?;
            connection.parked_bytes = connection.parked_bytes.saturating_sub(size);
        }
        let connection = self.connection(id)?;
        connection.parked.shrink_to_fit();
        if connection.has_overflowed {
            return Err(Ending::new(
                code::QUOTA_EXCEEDED,
                "it must send again what came while the log was full",
            ));
        }
        Ok(())
    }

    /// Accepts and acknowledges a message, or returns it if the log has no room.
    fn try_accept(
        &mut self,
        id: ConnectionId,
        message: Message,
        packet: u16,
    ) -> Result<Option<Message>, Ending> {
        let qos = message.qos;
        let verdict = match self.judge(id, message, packet)? {
            Verdict::NoRoom(message) => return Ok(Some(message)),
            verdict => verdict,
        };
        if qos != Qos::AtMostOnce {
            self.acknowledge(
                id,
                if qos == Qos::AtLeastOnce { kind::PUBACK } else { kind::PUBREC },
                packet,
                &verdict,
            )?;
        }
        Ok(None)
    }

    fn acknowledge(
        &mut self,
        id: ConnectionId,
        kind: u8,
        packet: u16,
        verdict: &Verdict,
    ) -> Result<(), Ending> {
        let (Verdict::Done(reason) | Verdict::Written(reason)) = *verdict else { return Ok(()) };
        let must_wait = matches!(verdict, Verdict::Written(_)) && self.log.has_pending();
        let session = self.connection(id)?.session;
        if must_wait && (self.log.needs_commit() || self.owes_deferred(session)) {
            self.commit_soon();
        }
        let connection = self.connection(id)?;
        let version = connection.version;
        let buffer = if must_wait { &mut connection.held } else { connection.responses() };
        server::acknowledgement(buffer, version, kind, packet, reason);
        Ok(())
    }

    fn judge(&mut self, id: ConnectionId, mut message: Message, packet: u16) -> Result<Verdict, Ending> {
        let connection = self.connection(id)?;
        let (key, version, role) = (connection.session, connection.version, connection.role);
        let session = self.state.sessions.get(&key).ok_or_else(Ending::gone)?;
        let (is_exactly_once, is_durable) = (message.qos == Qos::ExactlyOnce, session.is_durable());
        if is_exactly_once && session.receipts.contains(&packet) {
            return Ok(Verdict::Written(code::SUCCESS));
        }
        if is_exactly_once
            && session.receipts.len()
                >= if version == Version::V5 { RECEIVE_MAXIMUM.into() } else { MAX_RECEIPTS }
        {
            return Err(Ending::new(
                code::RECEIVE_MAXIMUM_EXCEEDED,
                "too many messages of QoS 2 await their PUBREL",
            ));
        }
        if message.topic.is_empty() {
            return Ok(Verdict::Done(code::SUCCESS));
        }
        if self.config.max_payload_bytes.is_some_and(|limit| message.payload.len() > limit) {
            self.count_loss(Loss::TooLarge, key, 1);
            let subject = self.subject(key);
            let text = || format!("a message of {subject} is dropped for its size; raise message_size_limit");
            self.incidents.record(Incident::TooLarge, self.state.now, text);
            // As in Mosquitto, the connection goes on.
            return Ok(Verdict::Done(code::PACKET_TOO_LARGE));
        }
        if !self.allows(key, Action::Write, &message.topic) {
            self.count_loss(Loss::Denied, key, 1);
            return Ok(Verdict::Done(code::NOT_AUTHORIZED));
        }
        let mut plan = self.plan(&message, Some(key));
        if plan.retains && !self.has_retained_room(&message) {
            self.count_loss(Loss::RetainedFull, key, 1);
            match (role, message.qos, version) {
                (Role::Bridge(_), ..) | (_, Qos::AtMostOnce, _) => {
                    (plan.retains, plan.stores_retained) = (false, false)
                }
                (_, _, Version::V5) => return Ok(Verdict::Done(code::QUOTA_EXCEEDED)),
                _ => {
                    return Err(Ending::new(
                        code::QUOTA_EXCEEDED,
                        "the memory for retained messages is full",
                    ));
                }
            }
        }
        let receipt = (is_exactly_once && is_durable && self.log.keeps_state()).then_some((key, packet));
        let writes = !plan.to_log.is_empty() || plan.stores_retained || receipt.is_some();
        if writes && !self.make_room(&message, &plan.to_log) {
            if message.qos != Qos::AtMostOnce {
                self.storage.wants_room = true;
                return Ok(Verdict::NoRoom(message));
            }
            self.leave_out_log(&mut plan);
        }
        if let Some(session) = self.state.sessions.get_mut(&key).filter(|_| is_exactly_once) {
            session.receipts.push(packet);
        }
        self.state.sequence += 1;
        message.sequence = self.state.sequence;
        // Mosquitto tells only a message of QoS 1 that nobody has subscribed.
        let reason = if plan.has_subscribers || is_exactly_once {
            code::SUCCESS
        } else {
            code::NO_MATCHING_SUBSCRIBERS
        };
        self.carry_out(message, plan, receipt);
        Ok(if writes { Verdict::Written(reason) } else { Verdict::Done(reason) })
    }

    /// Publishes a message whose sender cannot wait: a will, or one of the broker's own.
    pub(super) fn route_regardless(&mut self, mut message: Message, origin: Option<QueueId>) {
        let mut plan = self.plan(&message, origin);
        if plan.retains && !self.has_retained_room(&message) {
            self.count_loss(Loss::RetainedFull, origin.unwrap_or_default(), 1);
            (plan.retains, plan.stores_retained) = (false, false);
        }
        let uses_reserve =
            self.log.is_writable() && self.log.used_bytes() + message.size() as u64 <= self.log.max_bytes();
        if !uses_reserve {
            self.leave_out_log(&mut plan);
        }
        self.state.sequence += 1;
        message.sequence = self.state.sequence;
        self.carry_out(message, plan, None);
    }

    fn leave_out_log(&mut self, plan: &mut Plan) {
        std::mem::take(&mut plan.to_log)
            .iter()
            .for_each(|target| self.count_loss(Loss::LogFull, target.queue, 1));
        if std::mem::take(&mut plan.stores_retained) {
            self.log.mark_stale();
        }
    }

    fn has_retained_room(&self, message: &Message) -> bool {
        let former =
            self.state.retained.get(&message.topic).map_or(0, |former| former.size() + former.topic.len());
        let growth = (message.size() + message.topic.len()).saturating_sub(former);
        message.payload.is_empty() || growth == 0 || self.state.memory.retained.has(growth)
    }

    /// One target for each queue, with the highest QoS and all identifiers of its subscriptions.
    fn targets(&self, message: &Message, plan: &mut Plan) -> Vec<Target> {
        let mut targets = Vec::new();
        self.state.routes.visit(&message.topic, |route| {
            plan.has_subscribers = true;
            if !(route.options.no_local && plan.origin == Some(route.queue)) {
                let qos = if self.config.upgrade_qos {
                    route.options.qos
                } else {
                    route.options.qos.min(message.qos)
                };
                let retain = message.retain && route.options.retain_as_published;
                targets.push(Target {
                    queue: route.queue,
                    qos,
                    retain,
                    subscription_ids: route.id.into_iter().collect(),
                });
            }
        });
        targets.sort_unstable_by_key(|target| target.queue);
        targets.dedup_by(|other, kept| {
            let is_same = other.queue == kept.queue;
            if is_same {
                (kept.qos, kept.retain) = (kept.qos.max(other.qos), kept.retain || other.retain);
                kept.subscription_ids.append(&mut other.subscription_ids);
            }
            is_same
        });
        targets
    }

    fn plan(&self, message: &Message, origin: Option<QueueId>) -> Plan {
        let retains = message.retain
            && (!message.payload.is_empty() || self.state.retained.contains_key(&message.topic));
        let stores_retained = retains && self.log.keeps_state() && !message.topic.starts_with("$SYS/");
        let mut plan = Plan { origin, retains, stores_retained, ..Plan::default() };
        let (max_messages, max_bytes) = (self.config.max_queued_messages, self.config.max_queued_bytes);
        for target in self.targets(message, &mut plan) {
            let Some(queue) = self.state.queues.get(&target.queue) else { continue };
            if !self.allows(target.queue, Action::Read, &message.topic) {
                continue;
            }
            let (is_reliable, is_online) = (target.qos != Qos::AtMostOnce, self.is_online(target.queue));
            let is_kept = is_reliable || self.config.queue_qos0;
            let is_wanted =
                is_kept || is_online || (retains && self.must_queue_change(target.queue, message));
            if !is_wanted {
                continue;
            }
            let backlog = || self.log.backlog(target.queue);
            let is_at_limit = max_messages.is_some_and(|limit| {
                (backlog().messages + queue.memory_count() as u64).saturating_sub(queue.taken.len() as u64)
                    >= limit
            }) || max_bytes
                .is_some_and(|limit| backlog().bytes + queue.waiting_bytes() as u64 >= limit);
            // A queue with messages in the log keeps their order by adding to them.
            let follows_backlog = || {
                // A bridge's older messages would otherwise arrive after the state that has replaced them.
                let is_state = retains && self.bridges.iter().any(|link| link.session == target.queue);
                (is_kept && backlog().messages > 0) || (is_state && self.log.has_unread(target.queue))
            };
            if is_at_limit && (is_reliable || !is_online) {
                plan.overflowing.push(target.queue);
            } else if (queue.is_durable && (is_reliable || !is_online)) || follows_backlog() {
                plan.to_log.push(target);
            } else {
                plan.to_memory.push(target);
            }
        }
        plan
    }

    pub(super) fn is_online(&self, id: QueueId) -> bool {
        let is_connected =
            |id| self.state.sessions.get(id).is_some_and(|session| session.connection.is_some());
        is_connected(&id)
            || self.state.queues.get(&id).is_some_and(|queue| queue.members.iter().any(is_connected))
    }

    /// Whether a message would leave nothing to store once its subscribers have acknowledged it, and they can do so now.
    fn may_defer(&self, message: &Message, plan: &Plan) -> bool {
        !self.config.write_delay.is_zero()
            && message.qos == Qos::AtLeastOnce
            && !plan.retains
            && plan.to_log.iter().all(|target| target.qos == Qos::AtLeastOnce && self.is_online(target.queue))
            && self.log.can_defer(&plan.to_log)
    }

    fn carry_out(&mut self, message: Message, plan: Plan, receipt: Option<(QueueId, u16)>) {
        plan.overflowing.iter().for_each(|queue| self.count_loss(Loss::QueueLimit, *queue, 1));
        if self.may_defer(&message, &plan) {
            self.defer(&message, &plan.to_log);
        } else if !plan.to_log.is_empty() || plan.stores_retained || receipt.is_some() {
            let (targets, is_retained) = (&plan.to_log, plan.stores_retained);
            self.log.append(&Record::Message { message: &message, targets, is_retained, receipt });
            self.storage.awaiting.extend(targets.iter().map(|target| target.queue));
            if targets.is_empty() { self.commit_later() } else { self.commit_soon() }
        }
        if plan.retains {
            self.note_retained(&message, plan.origin, &plan.to_log);
            self.state.retain(message.duplicate());
        }
        let message = Rc::new(message);
        for target in plan.to_memory {
            let id = target.queue;
            if !self.make_memory_room(id, ENTRY_BYTES + message.size()) {
                self.count_loss(Loss::SlowClient, id, 1);
            } else if let Some(queue) = self.state.queues.get_mut(&id) {
                queue.push(Entry::new(message.clone(), target, &self.state.memory.messages));
                self.ready.insert(id);
            }
        }
    }

    /// Handles a PUBREL.
    pub(super) fn release(&mut self, id: ConnectionId, packet: u16) -> Result<(), Ending> {
        let key = self.connection(id)?.session;
        let session = self.state.sessions.get_mut(&key).ok_or_else(Ending::gone)?;
        let (index, is_durable) =
            (session.receipts.iter().position(|other| *other == packet), session.is_durable());
        if let Some(index) = index {
            session.receipts.swap_remove(index);
            if is_durable {
                self.log.append(&Record::Release(key, packet));
            }
        }
        // After PUBCOMP the client may use the identifier again, so a restart must not bring the receipt back.
        let verdict = match index {
            _ if is_durable && self.log.has_pending() => Verdict::Written(code::SUCCESS),
            Some(_) => Verdict::Done(code::SUCCESS),
            None => Verdict::Done(code::PACKET_ID_NOT_FOUND),
        };
        self.acknowledge(id, kind::PUBCOMP, packet, &verdict)
    }
}
