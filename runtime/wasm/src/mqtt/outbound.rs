//! The messages and requests that a connection has yet to deliver, across reconnections. Its owner does the I/O.
//!
//! Some brokers drop a message above their rate limit without a word, and MQTT allows a retransmission only on a new
//! connection. So a missing acknowledgement ends the connection, and the next one sends the message again.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use sampan_mqtt_wire::{DUPLICATE, Message, Packet, Qos, Version, kind, malformed};
use sha2::{Digest as _, Sha256};
use tokio::sync::{mpsc, oneshot};

use super::error::{ConnectionError, Refusal, Unsupported};
use super::{Error, FAILED, Link};

/// The packet identifiers below this one are left to the connection's owner.
pub(crate) const FIRST_PUBLISH_ID: u16 = 0x4000;
/// The most messages without an acknowledgement; many brokers of MQTT 3.1.1 allow no more.
const WINDOW: u16 = 10;
/// How long the broker may take to acknowledge a message, beside the time that a slow link needs for the bytes.
const ACK_TIMEOUT: Duration = Duration::from_secs(10);
const SLOW_LINK_BYTES_PER_SECOND: usize = 2 << 10;
/// On how many connections a message is sent.
const MAX_SENDS: u8 = 3;

/// Receives the reply to a request.
pub(super) type ReplySender = mpsc::Sender<Result<Message, Error>>;
/// Receives the result of a command. If it is dropped, the caller may try another connection.
type ResultSender = oneshot::Sender<Result<(), Error>>;

/// What a caller wants from a connection.
pub(crate) struct Command {
    /// `None` if the caller only waits for the connection.
    pub(super) message: Option<Message>,
    /// Receives the reply, if the message is a request.
    pub(super) reply: Option<ReplySender>,
    pub(super) done: ResultSender,
}

/// A message whose acknowledgement is missing.
struct Flight {
    id: u16,
    message: Message,
    /// Whether the broker has sent PUBREC.
    is_received: bool,
    sends: u8,
    deadline: Instant,
    done: Option<ResultSender>,
}

/// See the module's description.
pub(crate) struct Outbound {
    /// The command that waits for the connection or for a place in the window.
    next: Option<Command>,
    last_id: u16,
    /// In the order in which they were sent.
    in_flight: VecDeque<Flight>,
    /// The messages that need no acknowledgement and have not left yet.
    unsent: Vec<ResultSender>,
    /// The prefix of the topics for replies. It follows from the client ID, so that a session gets only one such filter.
    inbox: String,
    has_subscribed: bool,
    last_request: u64,
    /// Those who wait for replies, by topic.
    waiting: BTreeMap<String, ReplySender>,
}

impl Flight {
    fn is_wanted(&self) -> bool {
        self.done.as_ref().is_some_and(|done| !done.is_closed())
    }

    fn finish(&mut self, result: Result<(), Error>) {
        // This fails if the caller has gone.
        drop(self.done.take().map(|done| done.send(result)));
    }
}

impl Outbound {
    /// The state for the connections of this client.
    pub(crate) fn new(client_id: &str) -> Self {
        // The session may still have identifiers and replies of an earlier container.
        let random = getrandom::u32().unwrap_or_default();
        let name = sampan_util::hex::encode(Sha256::digest(client_id).get(..8).unwrap_or_default());
        Self {
            next: None,
            last_id: FIRST_PUBLISH_ID + u16::try_from(random % 0x8000).unwrap_or_default(),
            in_flight: VecDeque::new(),
            unsent: Vec::new(),
            inbox: format!("_INBOX/{name}/"),
            has_subscribed: false,
            last_request: u64::from(random) << 16,
            waiting: BTreeMap::new(),
        }
    }

    /// Whether it takes a command.
    pub(crate) fn has_room(&self) -> bool {
        self.next.is_none()
    }

    /// Takes a command, for [`Self::advance`].
    pub(crate) fn push(&mut self, command: Command) {
        self.next = Some(command);
    }

    /// Whether a caller waits for the broker.
    pub(crate) fn is_waiting(&self) -> bool {
        self.next.as_ref().is_some_and(|command| !command.done.is_closed())
            || self.in_flight.iter().any(Flight::is_wanted)
            || !self.unsent.is_empty()
            || self.waiting.values().any(|reply| !reply.is_closed())
    }

    /// When an acknowledgement is overdue.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.in_flight.iter().map(|flight| flight.deadline).min()
    }

    /// Sends again what the previous connection has not delivered.
    pub(crate) fn connected(&mut self, link: &mut Link, now: Instant) {
        self.has_subscribed = false;
        if !self.waiting.is_empty() {
            self.subscribe(link);
        }
        for mut flight in std::mem::take(&mut self.in_flight) {
            if flight.is_received && !link.is_resumed {
                flight.finish(Ok(()));
            }
            // A session keeps an identifier of QoS 2 until it is released.
            let needs_release = flight.is_received && link.is_resumed && flight.sends < MAX_SENDS;
            if !flight.is_wanted() && !needs_release {
                continue;
            }
            if flight.is_received {
                link.acknowledge(kind::PUBREL, flight.id);
            } else if let Ok(mut packet) = Packet::publish(link.version, &flight.message, flight.id) {
                packet.flags |= if link.is_resumed { DUPLICATE } else { 0 };
                link.send(&packet);
            }
            (flight.sends, flight.deadline) = (flight.sends + 1, self.deadline_for(&flight.message, now));
            self.in_flight.push_back(flight);
        }
    }

    /// The connection has ended; fails what the next one cannot make up for.
    pub(crate) fn lost(&mut self, cause: &io::Error) {
        let error =
            Error::from(ConnectionError::Lost(Arc::new(io::Error::new(cause.kind(), cause.to_string()))));
        self.unsent.drain(..).for_each(|done| drop(done.send(Err(error.clone()))));
        for flight in self.in_flight.iter_mut().filter(|flight| flight.sends >= MAX_SENDS) {
            flight.finish(Err(error.clone()));
        }
        let is_resent = |topic: &String| {
            let mut wanted = self.in_flight.iter().filter(|flight| flight.is_wanted());
            wanted.any(|flight| flight.message.properties.response_topic.as_ref() == Some(topic))
        };
        for (_, reply) in self.waiting.extract_if(.., |topic, _| !is_resent(topic)) {
            drop(reply.try_send(Err(error.clone())));
        }
    }

    /// No connection can be made; fails all callers.
    pub(crate) fn fail(&mut self, error: &Error) {
        drop(self.next.take().map(|command| command.done.send(Err(error.clone()))));
        self.in_flight.iter_mut().for_each(|flight| flight.finish(Err(error.clone())));
        self.fail_requests(error);
    }

    fn fail_requests(&mut self, error: &Error) {
        std::mem::take(&mut self.waiting)
            .into_values()
            .for_each(|reply| drop(reply.try_send(Err(error.clone()))));
    }

    /// Queues the next command if the link has room for it.
    ///
    /// # Errors
    /// When an acknowledgement is overdue: the owner ends the connection.
    pub(crate) fn advance(&mut self, link: &mut Link, now: Instant) -> io::Result<()> {
        if self.deadline().is_some_and(|deadline| deadline <= now) {
            let why = "the broker does not acknowledge a published message, as happens above a rate limit or behind a large backlog";
            return Err(io::Error::new(ErrorKind::TimedOut, why));
        }
        let has_room =
            self.in_flight.len() < usize::from(link.limits.in_flight.min(WINDOW)) && !link.is_congested();
        let next = self.next.take_if(|_| has_room).filter(|command| !command.done.is_closed());
        let Some(Command { message, reply, done }) = next else { return Ok(()) };
        match message.map(|message| self.send(link, message, reply)) {
            None => drop(done.send(Ok(()))),
            Some(Ok((0, _))) => self.unsent.push(done),
            Some(Ok((id, message))) => {
                let (deadline, done) = (self.deadline_for(&message, now), Some(done));
                self.in_flight.push_back(Flight {
                    id,
                    message,
                    is_received: false,
                    sends: 1,
                    deadline,
                    done,
                });
            }
            Some(Err(error)) => drop(done.send(Err(error))),
        }
        Ok(())
    }

    fn deadline_for(&self, message: &Message, now: Instant) -> Instant {
        let all = self.in_flight.iter().map(|flight| &flight.message).chain([message]);
        let bytes: usize = all.map(|message| message.payload.len()).sum();
        now + ACK_TIMEOUT + Duration::from_secs((bytes / SLOW_LINK_BYTES_PER_SECOND) as u64)
    }

    /// Queues a message; returns it with its identifier, which is 0 if it will not be acknowledged.
    fn send(
        &mut self,
        link: &mut Link,
        mut message: Message,
        reply: Option<ReplySender>,
    ) -> Result<(u16, Message), Error> {
        let (version, limits) = (link.version, link.limits);
        if version == Version::V311 && (reply.is_some() || message.properties.response_topic.is_some()) {
            return Err(Unsupported::RequestNeedsV5.into());
        }
        if let Some(reply) = reply {
            self.subscribe(link);
            self.last_request += 1;
            let topic = format!("{}{}", self.inbox, self.last_request);
            message.properties.response_topic = Some(topic.clone());
            self.waiting.retain(|_, reply| !reply.is_closed());
            self.waiting.insert(topic, reply);
        }
        message.qos = message.qos.min(limits.qos);
        let id = if message.qos == Qos::AtMostOnce { 0 } else { self.next_id() };
        let packet =
            Packet::publish(version, &message, id).map_err(|error| Error::InvalidTopic(Arc::new(error)))?;
        if packet.size() > limits.packet_bytes as usize {
            return Err(Error::TooLarge(limits.packet_bytes as usize));
        }
        link.send(&packet);
        Ok((id, message))
    }

    /// Subscribes to the replies, once on each connection.
    fn subscribe(&mut self, link: &mut Link) {
        if std::mem::replace(&mut self.has_subscribed, true) {
            return;
        }
        let filter = format!("{}+", self.inbox);
        // The flights have the higher identifiers.
        if let Ok(packet) =
            Packet::subscription(link.version, &filter, Some(Qos::AtMostOnce), FIRST_PUBLISH_ID)
        {
            link.send(&packet);
        }
    }

    fn next_id(&mut self) -> u16 {
        loop {
            self.last_id = self.last_id.checked_add(1).unwrap_or(FIRST_PUBLISH_ID + 1);
            if self.in_flight.iter().all(|flight| flight.id != self.last_id) {
                return self.last_id;
            }
        }
    }

    /// All packets have been passed to the network.
    pub(crate) fn sent(&mut self) {
        self.unsent.drain(..).for_each(|done| drop(done.send(Ok(()))));
    }

    /// Passes a received message on if it is a reply, and tells whether it is one. `oversize`: its size, if that is too
    /// large.
    pub(crate) fn take_reply(&mut self, message: &Message, oversize: Option<usize>) -> bool {
        if let Some(waiting) = self.waiting.remove(&message.topic) {
            let too_large = |size| Err(Unsupported::ReplyTooLarge(size).into());
            drop(waiting.try_send(oversize.map_or_else(|| Ok(message.clone()), too_large)));
        }
        message.topic.starts_with(&self.inbox)
    }

    /// Takes the broker's response to one of its packets.
    ///
    /// # Errors
    /// When the packet is no such response.
    pub(crate) fn acknowledged(&mut self, link: &mut Link, packet: &Packet) -> io::Result<()> {
        let (id, code) = packet.acknowledgement(link.version).ok_or_else(malformed)?;
        let index = self.in_flight.iter().position(|flight| flight.id == id);
        let result = match (packet.kind, code < FAILED) {
            (kind::SUBACK, true) => return Ok(()),
            (kind::SUBACK, false) => {
                self.has_subscribed = false;
                self.fail_requests(&Refusal::Replies { code }.into());
                return Ok(());
            }
            (kind::PUBREC, true) => {
                if let Some(flight) = index.and_then(|index| self.in_flight.get_mut(index)) {
                    flight.is_received = true;
                }
                link.acknowledge(kind::PUBREL, id);
                return Ok(());
            }
            (kind::PUBACK, true) | (kind::PUBCOMP, _) => Ok(()),
            (kind::PUBACK | kind::PUBREC, false) => Err(Refusal::Message { code }.into()),
            _ => return Err(malformed()),
        };
        if let Some(mut flight) = index.and_then(|index| self.in_flight.remove(index)) {
            flight.finish(result);
        }
        Ok(())
    }
}
