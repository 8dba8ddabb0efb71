//! Sends the queues' messages as far as windows and sockets allow, and handles their acknowledgements.
//!
//! The ACL is asked here again, with the identity of the connection that gets the message. A group's message belongs to
//! no member until it is sent, and returns to the group if that connection ends.

use std::ops::Bound;
use std::rc::Rc;
use std::time::Duration;

use sampan_mqtt_wire::server::{self, Publish, code};
use sampan_mqtt_wire::{Qos, kind, topic};

use super::connect::MAX_WINDOW;
use super::connection::{Connection, OUTPUT_BYTES, Phase, Role};
use super::forward::Candidate;
use super::link::last_subscription_id;
use super::metrics::Loss;
use super::queue::{Entry, Source, Taken};
use super::{Broker, ConnectionId, Ending, earliest};
use crate::access::Action;
use crate::message::{Message, QueueId, Sequence, Target};
use crate::store::{InFlight, Stage, Stored};

/// While the outputs are at their limit, a connection with an empty one still gets a message of this size.
const SMALL_BYTES: usize = 1 << 10;
/// A connection may have more messages in flight only while the memory for messages is less than half full.
const SURE_WINDOW: usize = 20;
const MAX_ALIAS_BYTES: usize = 128;
const READ_RETRY: Duration = Duration::from_secs(1);

/// What became of a message that was offered to the receivers of its queue.
pub(super) enum Offer {
    Blocked,
    /// It was sent with QoS 0, or dropped.
    Done,
    Sent(ConnectionId, u16),
    /// A bridge cannot send it now. It waits with this identifier until this time, and later messages pass it.
    Kept(u16, Duration),
    /// The same for one that is done with this commit, which has its copy in another queue.
    Copied(u16, u64),
}

/// The queue cannot go on now.
struct Blocked;

impl Broker {
    pub(super) fn deliver(&mut self) {
        if std::mem::take(&mut self.has_progress) {
            self.ready.append(&mut self.blocked);
        }
        for id in std::mem::take(&mut self.ready) {
            self.pump(id);
        }
    }

    /// Sends what a queue can send now.
    pub(super) fn pump(&mut self, id: QueueId) {
        // The messages that a bridge has set aside are older than those in its own queue.
        if let Some(link) = self.bridges.iter().find(|link| link.session == id) {
            self.pump(link.rejected);
        }
        if self.receivers(id).next().is_some() && self.resend(id).and_then(|()| self.send_new(id)).is_err() {
            self.blocked.insert(id);
        }
        self.state.queues.get_mut(&id).into_iter().for_each(|queue| queue.shrink());
    }

    /// The open connections that can get a queue's messages, in the order of their turns.
    fn receivers(&self, id: QueueId) -> impl Iterator<Item = (ConnectionId, &Connection)> {
        let members = self.state.queues.get(&id).into_iter().flat_map(|queue| queue.members.iter().copied());
        [id].into_iter().chain(members).filter_map(|session| {
            let id = self.state.sessions.get(&session)?.connection?;
            Some((id, self.connections.get(&id).filter(|connection| connection.phase == Phase::Open)?))
        })
    }

    fn has_window(&self, connection: &Connection) -> bool {
        let count = connection.in_flight.len();
        let budget = &self.state.memory.messages;
        count < connection.window && (count < SURE_WINDOW || budget.has(budget.limit() / 2))
    }

    fn has_output_room(&self, connection: &Connection, bytes: usize) -> bool {
        let own = connection.output.len();
        let all = self.output_bytes;
        let limit = self.state.memory.buffer_bytes;
        // Slow clients can use up the common part, but not the others' shares, or the room for their first message.
        let is_within_share = own + bytes <= limit / 6 / self.connections.len().max(1);
        let is_first = own == 0 && (bytes <= SMALL_BYTES || all < limit / 4);
        own < OUTPUT_BYTES && (all < limit / 8 || is_within_share || is_first)
    }

    /// Sends again what was in flight on a connection that has ended.
    fn resend(&mut self, id: QueueId) -> Result<(), Blocked> {
        let now = self.state.now;
        let mut index = 0;
        while let Some(queue) = self.state.queues.get(&id)
            && let Some(taken) = queue.taken.get(index)
        {
            index += 1;
            if taken.holder.is_some() {
                continue;
            }
            if let Some(commit) = taken.copied_in {
                if self.log.commits() >= commit {
                    index -= 1;
                    self.finish(id, index);
                }
                continue;
            }
            if taken.not_before > now {
                earliest(&mut self.retry, taken.not_before);
                self.blocked.insert(id);
                continue;
            }
            let flight = taken.flight;
            // Only a session knows the former identifier.
            let former = queue.filter.is_none().then_some(flight.id);
            let offer = match &taken.source {
                Source::Delivered => self.resend_release(id, flight),
                Source::Memory(entry) => {
                    self.offer(id, &entry.message.clone(), &entry.target.clone(), former)
                }
                Source::Log(_) if !self.receivers(id).any(|(_, connection)| self.has_window(connection)) => {
                    Offer::Blocked
                }
                &Source::Log(location) => match self.log.find(id, flight.sequence, location) {
                    Ok(Some(Stored { message, target, .. })) => self.offer(id, &message, &target, former),
                    Ok(None) => Offer::Done,
                    Err(error) => return Err(self.read_failed(&error)),
                },
            };
            match (offer, self.state.queues.get_mut(&id).and_then(|queue| queue.taken.get_mut(index - 1))) {
                (Offer::Sent(holder, packet), Some(taken)) => {
                    taken.holder = Some(holder);
                    taken.flight.id = packet;
                }
                (Offer::Kept(_, until), Some(taken)) => taken.not_before = until,
                (Offer::Copied(_, commit), Some(taken)) => taken.copied_in = Some(commit),
                (Offer::Done, _) => {
                    index -= 1;
                    self.finish(id, index);
                }
                _ => return Err(Blocked),
            }
        }
        Ok(())
    }

    fn resend_release(&mut self, id: QueueId, flight: InFlight) -> Offer {
        let packet = flight.id;
        let Some(holder) = self.receivers(id).next().map(|(holder, _)| holder) else { return Offer::Blocked };
        let Some(connection) = self.connections.get_mut(&holder) else { return Offer::Blocked };
        server::acknowledgement(
            &mut connection.output,
            connection.version,
            kind::PUBREL,
            packet,
            code::SUCCESS,
        );
        connection.in_flight.insert(packet, id);
        if let Role::Bridge(index) = connection.role
            && let Some(link) = self.bridges.get_mut(index)
        {
            link.sender.sent_release(flight.sequence, packet, self.state.now);
            self.watch_bridge(index);
        }
        Offer::Sent(holder, packet)
    }

    fn read_failed(&mut self, error: &std::io::Error) -> Blocked {
        self.counters.report_disk(self.state.now, &format!("failed to read the log: {error}"));
        earliest(&mut self.retry, self.state.now + READ_RETRY);
        Blocked
    }

    /// Sends from the log, and before each of its messages the older ones from memory.
    fn send_new(&mut self, id: QueueId) -> Result<(), Blocked> {
        let from_log = loop {
            let Some(queue) = self.state.queues.get(&id) else { return Ok(()) };
            let can_take =
                |(_, connection)| self.has_window(connection) && self.has_output_room(connection, 0);
            if queue.taken.len() >= 2 * MAX_WINDOW || !self.receivers(id).any(can_take) {
                break Err(Blocked);
            }
            let Stored { message, target, location } = match self.log.peek(id, queue.cursor) {
                Ok(Some(stored)) => stored,
                Ok(None) => break Ok(()),
                Err(error) => break Err(self.read_failed(&error)),
            };
            self.send_from_memory(id, message.sequence, message.sequence)?;
            let offer = self.offer(id, &message, &target, None);
            let (Offer::Sent(..) | Offer::Kept(..) | Offer::Copied(..) | Offer::Done, Some(queue)) =
                (&offer, self.state.queues.get_mut(&id))
            else {
                break Err(Blocked);
            };
            queue.cursor = message.sequence;
            self.log.advance(id, message.sequence, location);
            if matches!(offer, Offer::Done) {
                self.log.release(id, message.sequence, location);
            }
            self.note_sent(id, &offer, message.sequence, Source::Log(location));
            self.note_delivery(id, message.sequence, target.qos);
        };
        // Messages of QoS 0 may pass a backlog that waits for acknowledgements. Retained ones would then come too early.
        let has_backlog = from_log.is_err() && self.log.backlog(id).messages > 0;
        let before = match self.state.queues.get(&id).and_then(|queue| queue.replays.front()) {
            Some(replay) if has_backlog => replay.sequence,
            _ => Sequence::MAX,
        };
        // A bridge's backlog may take hours, and its repetition leaves out what has passed it.
        let is_bridge = self.bridges.iter().any(|link| link.session == id);
        self.send_from_memory(id, if is_bridge { Sequence::MAX } else { before }, before).and(from_log)
    }

    /// Sends the messages in memory that are older than `before`, and the replays that are older than `replays_before`.
    fn send_from_memory(
        &mut self,
        id: QueueId,
        before: Sequence,
        replays_before: Sequence,
    ) -> Result<(), Blocked> {
        while let Some(queue) = self.state.queues.get(&id) {
            let replay = queue
                .replays
                .front()
                .map(|replay| replay.sequence)
                .filter(|sequence| *sequence < replays_before);
            let entry =
                queue.front().filter(|entry| entry.message.sequence < replay.map_or(before, |last| last + 1));
            let Some((message, target)) = entry.map(|entry| (entry.message.clone(), entry.target.clone()))
            else {
                if replay.is_none() {
                    break;
                }
                self.send_retained(id)?;
                continue;
            };
            let offer = self.offer(id, &message, &target, None);
            if matches!(offer, Offer::Blocked) {
                return Err(Blocked);
            }
            let entry = self.state.queues.get_mut(&id).and_then(|queue| queue.pop());
            if let Some(entry) = entry {
                self.note_sent(id, &offer, message.sequence, Source::Memory(Box::new(entry)));
            }
        }
        Ok(())
    }

    /// Sends the next retained message of the queue's first replay, or ends that replay.
    fn send_retained(&mut self, id: QueueId) -> Result<(), Blocked> {
        let next = self.next_retained(id);
        if let Some((message, target)) = &next {
            let offer = self.offer(id, message, target, None);
            if matches!(offer, Offer::Blocked) {
                return Err(Blocked);
            }
            let entry = Entry::new(message.clone(), target.clone(), &self.state.memory.messages);
            self.note_sent(id, &offer, message.sequence, Source::Memory(Box::new(entry)));
            self.mark_repetition(id, message);
        }
        let Some(replays) = self.state.queues.get_mut(&id).map(|queue| &mut queue.replays) else {
            return Ok(());
        };
        match (next, replays.front_mut()) {
            (Some((message, _)), Some(replay)) => replay.after = Some(message.topic.clone()),
            _ => _ = replays.pop_front(),
        }
        Ok(())
    }

    fn next_retained(&self, id: QueueId) -> Option<(Rc<Message>, Target)> {
        let replay = self.state.queues.get(&id)?.replays.front()?;
        let subscription = self.state.sessions.get(&id)?.subscriptions.get(&replay.filter)?;
        let prefix = replay.filter.split(['+', '#']).next()?.trim_end_matches('/');
        let start = replay.after.as_deref().map_or(Bound::Included(prefix), Bound::Excluded);
        let later =
            self.state.retained.range::<str, _>((start, Bound::Unbounded)).map(|(_, message)| message);
        let link = self.bridges.iter().find(|link| link.session == id);
        let message = later.take_while(|message| message.topic.starts_with(prefix)).find(|message| {
            let is_current = message.sequence <= replay.sequence && !message.has_expired(self.unix_time);
            is_current
                && topic::matches(&replay.filter, &message.topic)
                && self.allows(id, Action::Read, &message.topic)
                && link.is_none_or(|link| !link.retained.has_carried(&message.topic, message.sequence))
        })?;
        let qos = if self.config.upgrade_qos {
            subscription.options.qos
        } else {
            subscription.options.qos.min(message.qos)
        };
        Some((
            message.clone(),
            Target { queue: id, qos, retain: true, subscription_ids: subscription.id.into_iter().collect() },
        ))
    }

    fn note_sent(&mut self, id: QueueId, offer: &Offer, sequence: Sequence, source: Source) {
        let (Offer::Sent(_, packet) | Offer::Kept(packet, _) | Offer::Copied(packet, _)) = *offer else {
            return;
        };
        let mut taken = Taken::new(InFlight { sequence, id: packet, stage: Stage::Published }, source);
        match *offer {
            Offer::Sent(holder, _) => taken.holder = Some(holder),
            Offer::Kept(_, until) => taken.not_before = until,
            Offer::Copied(_, commit) => taken.copied_in = Some(commit),
            Offer::Blocked | Offer::Done => {}
        }
        if let Some(queue) = self.state.queues.get_mut(&id) {
            queue.taken.push_back(taken);
        }
    }

    /// Sends a message to the first receiver that can take it. `former` is its identifier if it was sent before.
    fn offer(&mut self, id: QueueId, message: &Message, target: &Target, former: Option<u16>) -> Offer {
        if former.is_none() && message.has_expired(self.unix_time) {
            self.count_loss(Loss::Expired, id, 1);
            return Offer::Done;
        }
        if !self.allows(id, Action::Read, &message.topic) {
            self.count_loss(Loss::Denied, id, 1);
            return Offer::Done;
        }
        let Some((holder, mut packet)) = self.choose_receiver(id, message, target) else {
            return Offer::Blocked;
        };
        let Some(&Connection { role, session, version, max_packet_bytes, .. }) =
            self.connections.get(&holder)
        else {
            return Offer::Blocked;
        };
        if let Role::Bridge(bridge) = role {
            return self.forward(&Candidate { bridge, holder, queue: id, message, target, former }, packet);
        }
        if packet.size(version) > max_packet_bytes {
            self.count_loss(Loss::TooLarge, id, 1);
            return Offer::Done;
        }
        if packet.qos != Qos::AtMostOnce {
            packet.id = former.unwrap_or_else(|| self.next_packet_id(holder));
            packet.duplicate = former.is_some();
        }
        // The member of a group that gets a message has its next turn after all others.
        if id != session
            && let Some(queue) = self.state.queues.get_mut(&id)
        {
            queue.members.retain(|member| *member != session);
            queue.members.push_back(session);
        }
        self.write(holder, id, packet)
    }

    fn choose_receiver<'a>(
        &self,
        id: QueueId,
        message: &'a Message,
        target: &Target,
    ) -> Option<(ConnectionId, Publish<'a>)> {
        if self.waits_for_bridge(id, message.sequence) {
            return None;
        }
        let filter = self.state.queues.get(&id)?.filter.as_ref();
        let mut too_small = None;
        let mut all_too_small = true;
        for (holder, connection) in self.receivers(id) {
            let mut packet = message.packet(target, self.unix_time);
            if connection.wants_arrival_times {
                packet.properties.to_mut().extend(message.arrival_property());
            }
            packet.qos = packet.qos.min(connection.max_qos);
            packet.topic =
                packet.topic.strip_prefix(self.mount_point(connection.role)).unwrap_or(packet.topic);
            if let Some(filter) = filter {
                let subscription = self.state.sessions.get(&connection.session)?.subscriptions.get(filter)?;
                packet.qos = packet.qos.min(subscription.options.qos);
                packet.retain &= subscription.options.retain_as_published;
                packet.subscription_ids.extend(subscription.id);
                if !self.allows(connection.session, Action::Read, &message.topic) {
                    continue;
                }
                if packet.size(connection.version) > connection.max_packet_bytes {
                    too_small = Some((holder, packet));
                    continue;
                }
            }
            all_too_small = false;
            if self.has_output_room(connection, message.size())
                && (packet.qos == Qos::AtMostOnce || self.has_window(connection))
            {
                return Some((holder, packet));
            }
        }
        if all_too_small { too_small } else { None }
    }

    /// An identifier that no message has that is in flight on a connection, or waits to be sent again on it.
    pub(super) fn next_packet_id(&mut self, holder: ConnectionId) -> u16 {
        let Some(connection) = self.connections.get(&holder) else { return 1 };
        let Some(session) = self.state.sessions.get_mut(&connection.session) else { return 1 };
        let mut first_id = 1;
        let mut rejected = None;
        if let Role::Bridge(index) = connection.role {
            first_id += self.config.bridges.get(index).map_or(0, last_subscription_id);
            rejected = self.bridges.get(index).map(|link| link.rejected);
        }
        let queues =
            [connection.session].into_iter().chain(rejected).filter_map(|id| self.state.queues.get(&id));
        let waiting = queues.flat_map(|queue| &queue.taken);
        loop {
            session.last_id = session.last_id.wrapping_add(1).max(first_id);
            let id = session.last_id;
            if !connection.in_flight.contains_key(&id) && !waiting.clone().any(|taken| taken.flight.id == id)
            {
                return id;
            }
        }
    }

    pub(super) fn write(&mut self, holder: ConnectionId, queue: QueueId, mut packet: Publish<'_>) -> Offer {
        let Some(connection) = self.connections.get_mut(&holder) else { return Offer::Blocked };
        let aliases = &mut connection.aliases_out;
        // The property takes three bytes, and may lengthen two lengths.
        if connection.max_aliases > 0 && packet.size(connection.version) + 5 <= connection.max_packet_bytes {
            if let Some(index) = aliases.iter().position(|topic| topic == packet.topic) {
                packet.alias = Some(index as u16 + 1);
                packet.topic = "";
            } else if aliases.len() < connection.max_aliases && packet.topic.len() <= MAX_ALIAS_BYTES {
                aliases.push(packet.topic.to_owned());
                packet.alias = Some(aliases.len() as u16);
            }
        }
        let before = connection.output.len();
        if before == 0 {
            connection.wrote_at = self.state.now;
        }
        packet.encode(connection.version, &mut connection.output);
        self.output_bytes += connection.output.len() - before;
        self.counters.sent += 1;
        self.traffic.sent.payload_bytes += packet.payload.len() as u64;
        if packet.qos == Qos::AtMostOnce {
            return Offer::Done;
        }
        connection.in_flight.insert(packet.id, queue);
        Offer::Sent(holder, packet.id)
    }

    /// Handles a PUBACK, PUBREC or PUBCOMP.
    pub(super) fn acknowledged(
        &mut self,
        holder: ConnectionId,
        kind: u8,
        packet: u16,
        reason: u8,
    ) -> Result<(), Ending> {
        self.has_progress = true;
        let connection = self.connections.get_mut(&holder).ok_or_else(Ending::gone)?;
        let role = connection.role;
        let version = connection.version;
        let goes_on = kind == kind::PUBREC && reason < code::UNSPECIFIED_ERROR;
        let found = connection.in_flight.get(&packet).and_then(|id| {
            let is_it = |taken: &Taken| taken.holder == Some(holder) && taken.flight.id == packet;
            Some((*id, self.state.queues.get(id)?.taken.iter().position(is_it)?))
        });
        if goes_on {
            let reason = if found.is_some() { code::SUCCESS } else { code::PACKET_ID_NOT_FOUND };
            server::acknowledgement(connection.direct(), version, kind::PUBREL, packet, reason);
        }
        if !goes_on || found.is_none() {
            connection.in_flight.remove(&packet);
        }
        let is_refused = match role {
            Role::Bridge(bridge) => self.bridge_acknowledged(bridge, kind, packet, reason),
            Role::Client(_) => false,
        };
        let Some((id, index)) = found else { return Ok(()) };
        if is_refused {
            if let Some(taken) = self.state.queues.get_mut(&id).and_then(|queue| queue.taken.get_mut(index)) {
                taken.holder = None;
            }
            self.ready.insert(id);
            return Ok(());
        }
        if !goes_on {
            self.finish(id, index);
        } else if let Some(taken) =
            self.state.queues.get_mut(&id).and_then(|queue| queue.taken.get_mut(index))
        {
            taken.flight.stage = Stage::Released;
            if let Source::Log(location) = std::mem::replace(&mut taken.source, Source::Delivered) {
                self.log.release(id, taken.flight.sequence, location);
            }
            self.note_progress(id, Qos::ExactlyOnce);
        }
        Ok(())
    }

    /// Removes a taken message from its queue.
    fn finish(&mut self, id: QueueId, index: usize) {
        let Some(taken) = self.state.queues.get_mut(&id).and_then(|queue| queue.taken.remove(index)) else {
            return;
        };
        match taken.source {
            Source::Memory(_) => return,
            Source::Log(location) => self.log.release(id, taken.flight.sequence, location),
            Source::Delivered => {}
        }
        self.note_delivery(id, taken.flight.sequence, Qos::AtLeastOnce);
    }
}
