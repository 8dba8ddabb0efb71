//! The messages and requests that a connection has yet to deliver, across reconnections. Its owner does the I/O,
//! and a [`Sender`] decides what is sent again or fails.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use sampan_mqtt_delivery::sender::{Admission, Cause, Outline, Overdue, Policy, Rejection, Response, Sender};
use sampan_mqtt_wire::{DUPLICATE, Message, Packet, Qos, Version, kind, malformed};
use sha2::{Digest as _, Sha256};
use tokio::sync::{mpsc, oneshot};

use super::error::{ConnectionError, Refusal, Unsupported};
use super::{Error, FAILED, Link, link};

/// The packet identifiers below this one are left to the connection's owner.
pub(crate) const FIRST_PUBLISH_ID: u16 = 0x4000;
/// The most messages without an acknowledgement; many brokers of MQTT 3.1.1 allow no more.
const WINDOW: u16 = 10;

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

/// A message that the broker does not have for sure.
struct Flight {
    outline: Outline,
    /// 0 if it needs no acknowledgement.
    id: u16,
    message: Message,
    stage: Stage,
    done: Option<ResultSender>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The session has not seen it.
    New,
    Sent,
    /// It must be sent again.
    Lost,
    /// The broker has sent PUBREC.
    Received,
    /// The same, and a later connection has repeated the PUBREL.
    Repeated,
}

/// See the module's description.
pub(crate) struct Outbound {
    /// The command that waits for the connection or for a place in the window.
    next: Option<Command>,
    sender: Sender,
    /// The times of the sender count from here.
    started: Instant,
    /// The PINGREQ for which the sender has asked.
    ping: Option<u64>,
    last_key: u64,
    last_id: u16,
    /// In the order of their calls.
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

    fn packet(&self, link: &Link) -> Result<Packet, Error> {
        let mut packet = Packet::publish(link.version, &self.message, self.id)
            .map_err(|error| Error::InvalidTopic(Arc::new(error)))?;
        if packet.size() > link.limits.packet_bytes as usize {
            return Err(Error::TooLarge(link.limits.packet_bytes as usize));
        }
        if self.stage == Stage::Lost {
            packet.flags |= DUPLICATE;
        }
        Ok(packet)
    }

    fn error_for(&self, rejection: Rejection) -> Error {
        if let Cause::Invalid(code) | Cause::Refused(code) = rejection.cause {
            return Refusal::Message { code }.into();
        }
        let why = format!("a message to {:?}: {}", self.message.topic, rejection.why);
        let cause = Arc::new(io::Error::other(why));
        if rejection.cause == Cause::Barred {
            Refusal::Barred(cause).into()
        } else {
            ConnectionError::Lost(cause).into()
        }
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
            sender: Sender::new(Policy::HANDLER),
            started: Instant::now(),
            ping: None,
            last_key: 0,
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

    /// When [`Self::advance`] has something to do without an event.
    pub(crate) fn next_time(&self) -> Option<Instant> {
        self.sender.next_time().map(|time| self.started + time)
    }

    /// The broker has sent something.
    pub(crate) fn heard(&mut self) {
        self.sender.heard(self.started.elapsed());
    }

    /// Takes a new connection, on which [`Self::advance`] sends again what the previous one has not delivered.
    pub(crate) fn connected(&mut self, link: &mut Link, now: Instant) {
        self.has_subscribed = false;
        if !self.waiting.is_empty() {
            self.subscribe(link);
        }
        for mut flight in std::mem::take(&mut self.in_flight) {
            let is_received = matches!(flight.stage, Stage::Received | Stage::Repeated);
            if is_received && !link.is_resumed {
                flight.finish(Ok(()));
            }
            // A session keeps an identifier of QoS 2 until it is released, so that is tried even if nobody waits.
            let needs_release = flight.stage == Stage::Received && link.is_resumed;
            if !flight.is_wanted() && !needs_release {
                self.sender.withdraw(flight.outline.key);
                continue;
            }
            if is_received {
                link.acknowledge(kind::PUBREL, flight.id);
                self.sender.sent_release(flight.outline.key, flight.id, self.since_start(now));
                flight.stage = Stage::Repeated;
            } else if !link.is_resumed {
                flight.stage = Stage::New;
            } else if flight.stage == Stage::Sent {
                flight.stage = Stage::Lost;
            }
            self.in_flight.push_back(flight);
        }
    }

    fn since_start(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.started)
    }

    /// The topic of the oldest message that the broker has not acknowledged.
    pub(crate) fn unacknowledged_topic(&self) -> Option<&str> {
        let flight = self.in_flight.iter().find(|flight| flight.stage == Stage::Sent)?;
        Some(&flight.message.topic)
    }

    /// The connection has ended; fails what the next one cannot make up for.
    pub(crate) fn lost(&mut self, cause: &io::Error) {
        let error =
            Error::from(ConnectionError::Lost(Arc::new(io::Error::new(cause.kind(), cause.to_string()))));
        self.unsent.drain(..).for_each(|done| drop(done.send(Err(error.clone()))));
        self.sender.disconnected(link::ending(cause), self.started.elapsed());
        self.ping = None;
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

    /// Queues the messages that the sender admits, as far as the link has room for them.
    ///
    /// # Errors
    /// When an acknowledgement is overdue: the owner ends the connection.
    pub(crate) fn advance(&mut self, link: &mut Link, now: Instant) -> io::Result<()> {
        let now = self.since_start(now);
        if self.ping.take_if(|ping| link.has_answered(*ping)).is_some() {
            self.sender.ponged(now);
        }
        match self.sender.check(now) {
            None => {}
            Some(Overdue::Ping) => {
                self.ping = Some(link.ping());
                self.sender.pinged(now);
            }
            // MQTT 5 allows a retransmission only on a new connection.
            Some(Overdue::Dropped | Overdue::Silent) => {
                let why =
                    "the broker does not acknowledge a published message, as happens above a rate limit";
                return Err(io::Error::new(ErrorKind::TimedOut, why));
            }
        }
        while self.sender.in_flight() < usize::from(link.limits.in_flight.min(WINDOW)) && !link.is_congested()
        {
            let queued =
                self.in_flight.iter().position(|flight| matches!(flight.stage, Stage::New | Stage::Lost));
            match queued {
                Some(index) if self.offer(index, link, now) => {}
                Some(_) => break,
                None => {
                    let Some(command) = self.next.take() else { break };
                    self.take_command(link, command);
                }
            }
        }
        Ok(())
    }

    fn take_command(&mut self, link: &mut Link, Command { message, reply, done }: Command) {
        let Some(message) = message else { return drop(done.send(Ok(()))) };
        match self.prepare(link, message, reply) {
            Ok(message) => {
                self.last_key += 1;
                let outline = Outline::new(self.last_key, &message.topic, &message.payload, message.qos);
                let id = if message.qos == Qos::AtMostOnce { 0 } else { self.next_id() };
                self.in_flight.push_back(Flight {
                    outline,
                    id,
                    message,
                    stage: Stage::New,
                    done: Some(done),
                });
            }
            Err(error) => drop(done.send(Err(error))),
        }
    }

    /// Sends a message or fails its call, as the sender decides. Returns false if it must wait.
    fn offer(&mut self, index: usize, link: &mut Link, now: Duration) -> bool {
        let Some(flight) = self.in_flight.get_mut(index) else { return false };
        let sent = match self.sender.admit(&flight.outline, now) {
            // Its caller has gone, so it is not sent, and nobody sees the error.
            _ if !flight.is_wanted() => Err(Error::NoReply),
            Admission::Wait => return false,
            Admission::Rejected(rejection) => Err(flight.error_for(rejection)),
            // A sender whose rejections are reported uses no probes.
            _ => flight.packet(link).map(|packet| link.send(&packet)),
        };
        match sent {
            Ok(()) if flight.id != 0 => {
                flight.stage = Stage::Sent;
                self.sender.sent(flight.outline, flight.id, now);
                return true;
            }
            Ok(()) => self.unsent.extend(flight.done.take()),
            Err(error) => flight.finish(Err(error)),
        }
        self.sender.withdraw(flight.outline.key);
        self.in_flight.remove(index);
        true
    }

    /// Fits a message to the broker, and gives a request its response topic.
    fn prepare(
        &mut self,
        link: &mut Link,
        mut message: Message,
        reply: Option<ReplySender>,
    ) -> Result<Message, Error> {
        if link.version == Version::V311 && (reply.is_some() || message.properties.response_topic.is_some()) {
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
        message.qos = message.qos.min(link.limits.qos);
        Ok(message)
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
        if packet.kind == kind::SUBACK {
            if code >= FAILED {
                self.has_subscribed = false;
                self.fail_requests(&Refusal::Replies { code }.into());
            }
            return Ok(());
        }
        if !matches!(packet.kind, kind::PUBACK | kind::PUBREC | kind::PUBCOMP) {
            return Err(malformed());
        }
        // Even an identifier that no message has is released, or the session would keep it.
        if packet.kind == kind::PUBREC && code < FAILED {
            link.acknowledge(kind::PUBREL, id);
        }
        let response = self.sender.respond(packet.kind, (id, code), None, self.started.elapsed());
        let Some((index, flight)) = self.in_flight.iter_mut().enumerate().find(|(_, flight)| flight.id == id)
        else {
            return Ok(());
        };
        match response {
            Response::Taken | Response::Recovered => {
                flight.finish(Ok(()));
                self.in_flight.remove(index);
            }
            Response::Received => flight.stage = Stage::Received,
            Response::Rejected | Response::Refused(_) => flight.stage = Stage::Lost,
            Response::Unknown | Response::ProbeTaken => {}
        }
        Ok(())
    }
}
