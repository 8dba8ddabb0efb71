//! Sends the outbox: which messages are in flight, which are sent again, and which are given up. It has no socket and
//! no clock.
//!
//! A message leaves the outbox when the broker has acknowledged it, when it has expired, or when the broker rejects this
//! message in particular. An acknowledgement that is late is missing only once the broker has answered a later ping,
//! which shows that the message is no longer on its way over a slow link.

mod probe;
mod response;

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

pub(super) use self::response::Read;
use super::pace::Pace;
use super::store::Store;
use super::trial::{Step, Trial};
use super::wire::{self, Limits, Packet, kind};
use super::{Event, Message, Options, Qos, Version};

/// The most messages without an acknowledgement; many brokers of MQTT 3.1.1 allow no more.
const WINDOW: usize = 10;
/// No further message is read from the outbox while so many bytes wait to be sent.
const BATCH_BYTES: usize = 64 << 10;
/// The identifier of every exactly-once message, so that it is the same after a restart.
const EXACTLY_ONCE_ID: u16 = 1;
/// Where the identifiers of other messages begin.
const MESSAGE_IDS: u16 = 0x8000;
const ACK_TIMEOUT: Duration = Duration::from_secs(5);

/// The present time.
#[derive(Clone, Copy, Default)]
pub(super) struct Now {
    /// Unix seconds, for the expiry of messages.
    pub unix: u64,
    /// The time since the client's start, for everything else.
    pub running: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Queued,
    /// It is in the output, and needs no acknowledgement.
    Written,
    /// It awaits an acknowledgement until `due`; `is_read` once the broker has answered a later ping.
    Sent {
        at: Duration,
        due: Duration,
        is_read: bool,
    },
    Done,
}

/// A record of the outbox that is being sent. It outlasts a connection.
struct Flight {
    start: u64,
    end: u64,
    topic: String,
    id: u16,
    stage: Stage,
    was_sent: bool,
    /// An exactly-once message that is given up. Its identifier must still be released, because the broker may have it,
    /// and would take the next message for its duplicate.
    is_abandoned: bool,
}

pub(super) struct Sender {
    pub store: Store,
    pub pace: Pace,
    pub ack_timeout: Duration,
    /// How many messages the broker has acknowledged.
    pub acknowledged: u64,
    /// Of the connection.
    pub version: Version,
    flights: VecDeque<Flight>,
    /// A later message that is sent ahead of the first; see [`Trial`].
    probe: Option<Flight>,
    last_id: u16,
    /// How often the time limit has doubled, because acknowledgements did not come within it.
    doublings: u32,
    /// The position up to which messages are sent one at a time, because the broker may refuse one of them.
    in_doubt: u64,
    /// How the broker has last failed at the first message.
    symptom: String,
    /// Whether only the rate holds back the next message.
    is_paced: bool,
    has_warned_of_retain: bool,
}

impl Flight {
    fn new(start: u64, end: u64, id: u16) -> Self {
        Self {
            start,
            end,
            topic: String::new(),
            id,
            stage: Stage::Queued,
            was_sent: false,
            is_abandoned: false,
        }
    }

    fn is_open(&self) -> bool {
        matches!(self.stage, Stage::Written | Stage::Sent { .. })
    }
}

impl Sender {
    pub(super) fn open(options: &Options) -> io::Result<Self> {
        Ok(Self {
            store: Store::open(options)?,
            pace: Pace::default(),
            ack_timeout: ACK_TIMEOUT,
            acknowledged: 0,
            version: options.version,
            flights: VecDeque::new(),
            probe: None,
            last_id: u16::MAX,
            doublings: 0,
            in_doubt: 0,
            symptom: response::CLOSES.to_owned(),
            is_paced: false,
            has_warned_of_retain: false,
        })
    }

    pub(super) fn trial(&self) -> Trial {
        Trial::decode(self.store.outbox.note())
    }

    fn next_id(&mut self) -> u16 {
        self.last_id = MESSAGE_IDS | self.last_id.wrapping_add(1);
        self.last_id
    }

    /// The stage of a packet that is sent now.
    fn sent(&self, now: Now) -> Stage {
        let due = now.running.saturating_add(self.ack_timeout.saturating_mul(1 << self.doublings));
        Stage::Sent { at: now.running, due, is_read: false }
    }

    /// Whether the output has a message that needs no acknowledgement.
    pub(super) fn has_written(&self) -> bool {
        self.flights.iter().any(|flight| flight.stage == Stage::Written)
    }

    /// The socket has taken the output.
    pub(super) fn flushed(&mut self) {
        for flight in self.flights.iter_mut().filter(|flight| flight.stage == Stage::Written) {
            flight.stage = Stage::Done;
        }
    }

    /// Removes the messages that are done from the outbox.
    pub(super) fn settle(&mut self) {
        let mut position = None;
        while let Some(flight) = self.flights.pop_front_if(|flight| flight.stage == Stage::Done) {
            position = position.max(Some(flight.end));
        }
        if let Some(position) = position {
            self.store.outbox.remove_before(position);
        }
    }

    /// All that is not acknowledged is sent again.
    pub(super) fn rewind(&mut self) {
        self.flights
            .iter_mut()
            .filter(|flight| flight.is_open())
            .for_each(|flight| flight.stage = Stage::Queued);
        (self.probe, self.is_paced) = (None, false);
    }

    /// When the rate allows the next message, if one waits for that.
    pub(super) fn paced_until(&self) -> Option<Duration> {
        self.is_paced.then(|| self.pace.next())
    }

    /// Moves messages from the outbox to the output, as far as the window and the rate allow.
    pub(super) fn fill(
        &mut self,
        limits: Limits,
        now: Now,
        output: &mut Vec<u8>,
    ) -> io::Result<Option<Event>> {
        self.is_paced = false;
        loop {
            self.settle();
            let Some(index) = self.next_flight(limits).filter(|_| output.len() < BATCH_BYTES) else {
                return Ok(None);
            };
            self.is_paced = now.running < self.pace.next();
            if self.is_paced {
                return Ok(None);
            }
            let head = self.store.outbox.head();
            let start = match self.flights.get(index) {
                Some(flight) => flight.start,
                None => self.flights.back().map_or(0, |last| last.end).max(head),
            };
            // A full outbox has dropped it.
            if start < head {
                self.abandon(index, now, output);
                continue;
            }
            let (message, end) = self.store.read(start, now.unix)?;
            let is_exactly_once =
                message.as_ref().is_some_and(|message| message.qos.min(limits.qos) == Qos::ExactlyOnce)
                    || self.store.outbox.is_received(start);
            if is_exactly_once && index > 0 {
                return Ok(None);
            }
            let id = match self.flights.get(index).map(|flight| flight.id) {
                _ if is_exactly_once => EXACTLY_ONCE_ID,
                Some(id) if id != EXACTLY_ONCE_ID => id,
                _ => self.next_id(),
            };
            match self.flights.get_mut(index) {
                Some(flight) => flight.id = id,
                None => self.flights.push_back(Flight::new(start, end, id)),
            }
            let given_up = match message {
                Some(message) => self.send(index, message, limits, now, output)?,
                None => {
                    self.abandon(index, now, output);
                    self.store.damaged += 1;
                    Some(self.store.outbox.describe_damage(start, end))
                }
            };
            if let Some(what) = given_up {
                self.settle();
                return Ok(Some(Event::Discarded(what)));
            }
        }
    }

    /// The index of the flight that may be sent now; one beyond the last for a new one.
    fn next_flight(&self, limits: Limits) -> Option<usize> {
        let (head, is_on_trial) = (self.store.outbox.head(), self.trial().has_begun());
        let is_alone = |flight: &Flight| {
            flight.id == EXACTLY_ONCE_ID
                || flight.start < self.in_doubt
                || (flight.start == head && is_on_trial)
        };
        let mut open = self.flights.iter().filter(|flight| flight.is_open());
        if self.probe.is_some() || open.clone().count() >= limits.in_flight.into() || open.any(is_alone) {
            return None;
        }
        let has_more = self.flights.back().map_or(0, |last| last.end).max(head) < self.store.outbox.end();
        let queued = self.flights.iter().position(|flight| flight.stage == Stage::Queued);
        queued.or((has_more && self.flights.len() < WINDOW).then_some(self.flights.len()))
    }

    /// Adds a flight's message to the output, or says why it is given up.
    fn send(
        &mut self,
        index: usize,
        message: Message,
        limits: Limits,
        now: Now,
        output: &mut Vec<u8>,
    ) -> io::Result<Option<String>> {
        let (message, sent) = (self.fit(message, limits), self.sent(now));
        let Some(flight) = self.flights.get_mut(index) else { return Ok(None) };
        flight.topic.clone_from(&message.topic);
        if flight.is_abandoned || self.store.outbox.is_received(flight.start) {
            flight.stage = sent;
            output.extend(release());
            return Ok(None);
        }
        let (start, mut packet) = (flight.start, Packet::publish(self.version, &message, flight.id)?);
        if flight.was_sent && message.qos != Qos::AtMostOnce {
            packet.flags |= wire::DUPLICATE;
        }
        let given_up = if message.properties.expiry == Some(0) {
            Some(format!("a message to {}: it has expired", message.topic))
        } else if packet.size() > limits.packet_bytes as usize {
            Some(self.reject(start, &message.topic, "it is larger than the broker allows"))
        } else if start == self.store.outbox.head() && self.trial().step() != Step::Send {
            self.judge(&message, limits, now, output)?
        } else {
            None
        };
        if given_up.is_some() {
            self.abandon(index, now, output);
        } else if let (None, Some(flight)) = (&self.probe, self.flights.get_mut(index)) {
            flight.stage = if message.qos == Qos::AtMostOnce { Stage::Written } else { sent };
            flight.was_sent = true;
            self.pace.sent(now.running);
            output.extend(packet.encode());
        }
        Ok(given_up)
    }

    /// A message without what the broker lacks.
    fn fit(&mut self, message: Message, limits: Limits) -> Message {
        if message.retain && !limits.retain && !std::mem::replace(&mut self.has_warned_of_retain, true) {
            log::warn!("the broker does not retain messages, so they are sent without the retain flag");
        }
        Message { qos: message.qos.min(limits.qos), retain: message.retain && limits.retain, ..message }
    }

    /// Sets aside a message that the broker surely rejects, and returns the report.
    fn reject(&mut self, start: u64, topic: &str, why: &str) -> String {
        match self.store.set_aside(start) {
            Ok(()) => format!("a message to {topic}: {why}"),
            Err(error) => {
                format!("a message to {topic}: {why}; it is lost, since it could not be set aside: {error}")
            }
        }
    }

    fn abandon(&mut self, index: usize, now: Now, output: &mut Vec<u8>) {
        let sent = self.sent(now);
        let Some(flight) = self.flights.get_mut(index) else { return };
        flight.is_abandoned = flight.id == EXACTLY_ONCE_ID;
        flight.stage = if flight.is_abandoned { sent } else { Stage::Done };
        if flight.is_abandoned {
            output.extend(release());
        }
    }
}

fn release() -> Vec<u8> {
    Packet::new(kind::PUBREL, &EXACTLY_ONCE_ID.to_be_bytes()).encode()
}
