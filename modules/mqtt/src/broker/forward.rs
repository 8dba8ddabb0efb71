//! Sends a bridge's messages as its `Sender` decides.
//!
//! A message leaves the bridge's queue when the remote broker has acknowledged it. One that it rejects moves to a second
//! queue in the log, so that any number of them holds up no other. That queue is sent first when its time has come, which
//! keeps the order of a topic that is permitted again.

use std::time::Duration;

use sampan_mqtt_delivery::sender::{Admission, Cause, Outline, Response};
use sampan_mqtt_wire::server::Publish;
use sampan_mqtt_wire::{Qos, topic};

use super::connection::Connection;
use super::deliver::Offer;
use super::metrics::Loss;
use super::problems::{Incident, quoted};
use super::state::{FOR_EVER, rejected_session_name};
use super::{Broker, ConnectionId, earliest};
use crate::config::{Bridge, Rule};
use crate::message::{Message, QueueId, Sequence, Target};
use crate::store::{Owner as _, Position, Record, SessionRecord};

/// How long all messages wait after a refusal that may apply to all, and a rejected one that the log has no room to move.
const REFUSAL_PAUSE: Duration = Duration::from_secs(30);
/// How often a message is looked at, and so reported, again that no line `topic` selects or that is too large.
const KEPT_RETRY: Duration = Duration::from_hours(1);

/// A message of one of a bridge's queues that is offered to its connection.
pub(super) struct Candidate<'a> {
    pub bridge: usize,
    pub holder: ConnectionId,
    pub queue: QueueId,
    pub message: &'a Message,
    pub target: &'a Target,
    /// Its packet identifier, if it was sent or kept before.
    pub former: Option<u16>,
}

/// What a probe is judged by; `Outline::unsendable` if the bridge would not send the message.
fn probe_outline(
    bridge: &Bridge,
    connection: &Connection,
    message: &Message,
    target: &Target,
    unix_time: u64,
) -> Outline {
    let limit = connection.max_packet_bytes.min(bridge.max_packet_bytes.unwrap_or(u32::MAX) as usize);
    let is_selected = Rule::map(&bridge.outgoing, &message.topic).is_some();
    if !is_selected || message.size() > limit || message.has_expired(unix_time) {
        return Outline::unsendable(message.sequence);
    }
    Outline::new(message.sequence, &message.topic, &message.payload, target.qos.min(connection.max_qos))
}

impl Broker {
    /// Sends a message on a bridge's connection, or keeps it.
    pub(super) fn forward(&mut self, candidate: &Candidate<'_>, mut packet: Publish<'_>) -> Offer {
        let Candidate { bridge, queue, message, .. } = *candidate;
        let is_state = packet.retain && !self.is_outdated(bridge, queue, message);
        packet.retain = is_state;
        let offer = self.send_or_keep(candidate, packet);
        if is_state && !matches!(offer, Offer::Blocked) {
            self.note_forwarded(bridge, queue, message);
        }
        offer
    }

    fn send_or_keep(&mut self, candidate: &Candidate<'_>, packet: Publish<'_>) -> Offer {
        let Candidate { bridge: index, holder, queue, message, .. } = *candidate;
        let now = self.state.now;
        let (Some(link), Some(bridge), Some(connection)) =
            (self.bridges.get_mut(index), self.config.bridges.get(index), self.connections.get(&holder))
        else {
            return Offer::Blocked;
        };
        let was_rejected = queue == link.rejected;
        // The copies of rejected messages wait in memory for their commit, which then makes the queue go on.
        if self.log.has_full_batch()
            && !self.log.is_failing()
            && self.storage.awaiting.contains(&link.rejected)
        {
            self.storage.awaiting.insert(queue);
            return Offer::Blocked;
        }
        let remote_topic = Rule::map(&bridge.outgoing, &message.topic);
        if (was_rejected || remote_topic.is_none()) && message.has_expired(self.unix_time) {
            return self.lose(candidate, Loss::Expired);
        }
        let Some(remote_topic) = remote_topic else {
            // A line that selects it without giving a topic is no mistake that could be corrected.
            if bridge.drop_unselected
                || bridge.outgoing.iter().any(|rule| topic::matches(&rule.filter, &message.topic))
            {
                return self.lose(candidate, Loss::NoRule);
            }
            link.first_unselected.get_or_insert_with(|| quoted(&message.topic));
            self.counters.keep_unselected(now, &bridge.name, &message.topic);
            return self.keep(candidate, now + KEPT_RETRY);
        };
        let retain = packet.retain && bridge.outgoing_retain && link.is_retain_available;
        let packet = Publish { topic: &remote_topic, retain, ..packet };
        let size = packet.size(bridge.version);
        if bridge.max_packet_bytes.is_some_and(|limit| size > limit as usize) {
            return self.lose(candidate, Loss::TooLarge);
        }
        if size > connection.max_packet_bytes {
            return self.reject(
                candidate,
                "it is larger than the remote broker allows",
                now + KEPT_RETRY,
                Loss::TooLarge,
            );
        }
        let mut outline = Outline::new(message.sequence, &message.topic, &message.payload, packet.qos);
        outline.was_rejected = was_rejected;
        let mut admission = link.sender.admit(&outline, now);
        if admission == Admission::Send && packet.qos != Qos::AtMostOnce && link.sender.has_gap() {
            admission = Admission::Wait;
        }
        if let Admission::NeedsProbe(cursor) = admission {
            admission = self.choose_probe(candidate, &outline, cursor);
        }
        let offer = match admission {
            Admission::Send | Admission::NeedsProbe(_) => self.send(candidate, outline, packet),
            Admission::Probe(sequence) => self.send_probe(candidate, sequence),
            Admission::Delivered => Offer::Done,
            Admission::Rejected(rejection) => {
                // The remote broker may have a message of QoS 2 to which it has not responded, and then keeps its identifier.
                let has_responded = matches!(rejection.cause, Cause::Invalid(_) | Cause::Refused(_));
                if packet.qos == Qos::ExactlyOnce && candidate.former.is_some() && !has_responded {
                    self.keep(candidate, rejection.retry_at)
                } else if rejection.cause == Cause::Unproven {
                    self.set_aside(candidate, &rejection.why, rejection.retry_at)
                } else {
                    self.reject(candidate, &rejection.why, rejection.retry_at, Loss::Invalid)
                }
            }
            Admission::RetryFirst => {
                self.wake_rejected(index);
                Offer::Blocked
            }
            Admission::Wait => Offer::Blocked,
        };
        if let Some(time) = self.bridges.get(index).and_then(|link| link.sender.paced_until()) {
            earliest(&mut self.retry, time);
        }
        self.watch_bridge(index);
        offer
    }

    fn send(&mut self, candidate: &Candidate<'_>, outline: Outline, mut packet: Publish<'_>) -> Offer {
        let now = self.state.now;
        if packet.qos != Qos::AtMostOnce {
            packet.id = self.packet_id(candidate);
            packet.duplicate = candidate.former.is_some();
        }
        let Some((link, bridge)) = self.link(candidate.bridge) else { return Offer::Blocked };
        link.expect_echo(bridge, &packet, now);
        link.sender.sent(outline, packet.id, now);
        if packet.qos == Qos::AtMostOnce {
            link.sender.withdraw(outline.key);
        }
        self.write(candidate.holder, candidate.queue, packet)
    }

    fn packet_id(&mut self, candidate: &Candidate<'_>) -> u16 {
        candidate.former.unwrap_or_else(|| self.next_packet_id(candidate.holder))
    }

    /// Shows the sender the messages that wait behind one that is on trial.
    fn choose_probe(&mut self, candidate: &Candidate<'_>, outline: &Outline, cursor: Sequence) -> Admission {
        let (Some(link), Some(bridge), Some(connection)) = (
            self.bridges.get_mut(candidate.bridge),
            self.config.bridges.get(candidate.bridge),
            self.connections.get(&candidate.holder),
        ) else {
            return Admission::Wait;
        };
        let mut position = Position::default();
        let stored = std::iter::from_fn(|| self.log.read_ahead(candidate.queue, cursor, &mut position));
        let later = stored
            .filter(|(message, _)| self.state.need(candidate.queue, message.sequence).is_some())
            .map(|(message, target)| probe_outline(bridge, connection, &message, &target, self.unix_time));
        link.sender.choose_probe(outline, later, self.state.now)
    }

    /// Sends a copy of a later message, for which no place in its queue stands. The message on trial waits.
    fn send_probe(&mut self, candidate: &Candidate<'_>, sequence: Sequence) -> Offer {
        let now = self.state.now;
        let unix_time = self.unix_time;
        let found = self.log.read_ahead(candidate.queue, sequence, &mut Position::default());
        let id = self.next_packet_id(candidate.holder);
        if let Some((message, target)) = found
            && let Some((link, bridge)) = self.link(candidate.bridge)
            && let Some(remote_topic) = Rule::map(&bridge.outgoing, &message.topic)
        {
            let retain = target.retain && bridge.outgoing_retain && link.is_retain_available;
            let qos = Qos::AtLeastOnce;
            let packet =
                Publish { topic: &remote_topic, retain, qos, id, ..message.packet(&target, unix_time) };
            link.expect_echo(bridge, &packet, now);
            link.sender.sent_probe(
                Outline::new(message.sequence, &message.topic, &message.payload, qos),
                id,
                now,
            );
            self.write(candidate.holder, candidate.queue, packet);
        }
        Offer::Blocked
    }

    /// Drops a message, and counts it.
    fn lose(&mut self, candidate: &Candidate<'_>, loss: Loss) -> Offer {
        if let Some(link) = self.bridges.get_mut(candidate.bridge) {
            link.sender.withdraw(candidate.message.sequence);
        }
        self.count_loss(loss, candidate.queue, 1);
        if loss == Loss::TooLarge {
            let subject = self.subject(candidate.queue);
            self.incidents.record(Incident::Dropped(loss), self.state.now, || {
                format!("messages of {subject} are dropped for their size; raise bridge_max_packet_size or the remote broker's limit")
            });
        }
        Offer::Done
    }

    /// Leaves a message in its queue, where later ones pass it.
    fn keep(&mut self, candidate: &Candidate<'_>, until: Duration) -> Offer {
        if let Some(link) = self.bridges.get_mut(candidate.bridge) {
            link.sender.withdraw(candidate.message.sequence);
        }
        // A time that has passed would make the broker spin.
        let until = if until > self.state.now { until } else { self.state.now + REFUSAL_PAUSE };
        // Nothing else may make the queue look at it again.
        earliest(&mut self.retry, until);
        self.blocked.insert(candidate.queue);
        Offer::Kept(self.packet_id(candidate), until)
    }

    /// Sets aside a message that the remote broker rejects, or drops it for the reason `loss` if it need not arrive.
    fn reject(&mut self, candidate: &Candidate<'_>, why: &str, retry_at: Duration, loss: Loss) -> Offer {
        let may_drop = self.config.bridges.get(candidate.bridge).is_some_and(|bridge| bridge.drop_rejected);
        if may_drop || candidate.target.qos == Qos::AtMostOnce {
            return self.lose(candidate, loss);
        }
        self.set_aside(candidate, why, retry_at)
    }

    /// Moves a message to the queue of rejected ones, or makes it wait there.
    fn set_aside(&mut self, candidate: &Candidate<'_>, why: &str, retry_at: Duration) -> Offer {
        let Candidate { message, target, .. } = *candidate;
        let now = self.state.now;
        if self.is_repetition(message) {
            // It stays retained, and the next connection repeats it.
            self.record_refusal(
                candidate.bridge,
                &format!("the retained message of {}: {why}", quoted(&message.topic)),
            );
            if let Some(link) = self.bridges.get_mut(candidate.bridge) {
                link.sender.withdraw(message.sequence);
            }
            return Offer::Done;
        }
        let Some((link, bridge)) =
            self.bridges.get_mut(candidate.bridge).zip(self.config.bridges.get(candidate.bridge))
        else {
            return Offer::Blocked;
        };
        self.counters.keep_rejected(now, &bridge.name, message, why);
        let rejected = link.rejected;
        if link.first_rejected.is_none() || self.log.backlog(rejected).messages == 0 {
            link.first_rejected = Some(quoted(&message.topic));
        }
        if candidate.queue == rejected {
            return self.keep(candidate, retry_at);
        }
        let backlog = self.log.backlog(rejected);
        if self.config.max_queued_messages.is_some_and(|limit| backlog.messages >= limit)
            || self.config.max_queued_bytes.is_some_and(|limit| backlog.bytes >= limit)
        {
            return self.lose(candidate, Loss::QueueLimit);
        }
        let targets = [Target { queue: rejected, ..target.clone() }];
        if !self.log.has_room(message.size(), &targets) {
            return self.keep(candidate, now + REFUSAL_PAUSE);
        }
        link.sender.withdraw(message.sequence);
        if !self.state.sessions.contains_key(&rejected) {
            let name = rejected_session_name(&bridge.name);
            let record = SessionRecord { name: &name, user: None, port: 0, expiry: FOR_EVER, away: 0 };
            self.state.put_session(&record, self.state.sequence);
            self.log.append(&Record::Session(record));
            self.attach_rejected(candidate.bridge);
        }
        self.state.sequence += 1;
        let copy = Message { sequence: self.state.sequence, ..message.duplicate() };
        self.log.append(&Record::Message {
            message: &copy,
            targets: &targets,
            is_retained: false,
            receipt: None,
        });
        self.storage.awaiting.extend([rejected, candidate.queue]);
        self.commit_soon();
        Offer::Copied(self.packet_id(candidate), self.log.commits() + 1)
    }

    /// Makes a bridge's connection the receiver of its rejected messages, if it has such a queue.
    pub(super) fn attach_rejected(&mut self, index: usize) {
        if let Some(link) = self.bridges.get(index)
            && let Some(queue) = self.state.queues.get_mut(&link.rejected)
        {
            queue.members = [link.session].into();
        }
    }

    /// Makes the bridge offer its rejected messages again, and then its others.
    fn wake_rejected(&mut self, index: usize) {
        let Some(link) = self.bridges.get(index) else { return };
        self.ready.insert(link.session);
        if let Some(queue) = self.state.queues.get_mut(&link.rejected) {
            for taken in &mut queue.taken {
                taken.not_before = Duration::ZERO;
            }
        }
    }

    /// Tells the sender of a PUBACK, PUBREC or PUBCOMP, and returns whether the message is to be offered again.
    pub(super) fn bridge_acknowledged(&mut self, index: usize, kind: u8, packet: u16, reason: u8) -> bool {
        let now = self.state.now;
        let Some(link) = self.bridges.get_mut(index) else { return false };
        let response = link.sender.respond(kind, (packet, reason), None, now);
        if let Response::Refused(_) = response {
            link.sender.pause_until(now + REFUSAL_PAUSE);
        }
        if response == Response::Recovered {
            self.wake_rejected(index);
        }
        let is_refused = matches!(response, Response::Refused(_) | Response::Rejected);
        if is_refused && let Some(bridge) = self.config.bridges.get(index) {
            self.counters.refused_remotely(now, &bridge.name, reason);
        }
        if let Response::Refused(why) = &response {
            self.record_refusal(index, &format!("messages: {why}"));
        }
        self.watch_bridge(index);
        is_refused
    }

    fn record_refusal(&mut self, index: usize, what: &str) {
        let Some(bridge) = self.config.bridges.get(index) else { return };
        self.incidents.record(Incident::RefusedRemotely(index), self.state.now, || {
            let cure = "check its permissions and quotas, or set sampan_bridge_rate";
            format!("the remote broker of bridge {} refuses {what}; {cure}", bridge.name)
        });
    }
}
