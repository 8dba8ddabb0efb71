//! Sends the outbox as the [`Sender`] decides: it reads the records, gives them packet identifiers, and removes them or sets
//! them aside. It has no socket and no clock.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::time::Duration;

use sampan_mqtt_delivery::sender::{
    Admission, Cause, Ending, Outline, Overdue, Policy, Rejection, Response, Sender, Trial,
};

use super::store::Store;
use super::wire::{self, Limits, Packet, kind};
use super::{Event, Message, Options, Qos, Version};

/// The most messages without an acknowledgement. Many brokers of MQTT 3.1.1 allow no more, and cannot say so.
const WINDOW_V311: usize = 10;
/// The same with MQTT 5, where a broker announces a lower limit. At a round trip of 100 ms, it carries 2,560 messages a second.
const WINDOW_V5: usize = 256;
/// No further message is read from the outbox while so many bytes wait to be sent.
const BATCH_BYTES: usize = 64 << 10;
/// The identifier of every exactly-once message, so that it is the same after a restart.
const EXACTLY_ONCE_ID: u16 = 1;
/// Where the identifiers of other messages begin.
const MESSAGE_IDS: u16 = 0x8000;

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
    Sent,
    Done,
}

/// A record of the outbox that is being sent. It outlasts a connection, and its position is its key for the sender.
struct Flight {
    start: u64,
    end: u64,
    id: u16,
    stage: Stage,
    was_sent: bool,
    /// An exactly-once message that is given up. Its identifier must still be released, because the broker may have it,
    /// and would take the next message for its duplicate.
    is_abandoned: bool,
}

pub(super) struct Dispatch {
    pub store: Store,
    pub sender: Sender,
    /// Of the connection.
    pub version: Version,
    flights: VecDeque<Flight>,
    last_id: u16,
    has_warned_of_retain: bool,
}

/// What became of a message that was offered.
enum Offer {
    /// It was sent, or needs no sending.
    Taken,
    Blocked,
    /// It was given up, with this report.
    GivenUp(String),
}

impl Dispatch {
    pub(super) fn open(options: &Options) -> io::Result<Self> {
        let store = Store::open(options)?;
        let mut sender = Sender::new(Policy::OUTBOX);
        if !store.outbox.note().is_empty() {
            sender.resume_trial(store.outbox.head(), Trial::decode(store.outbox.note()));
        }
        Ok(Self {
            store,
            sender,
            version: options.version,
            flights: VecDeque::new(),
            last_id: u16::MAX,
            has_warned_of_retain: false,
        })
    }

    /// What is known against the first message.
    pub(super) fn trial(&self) -> Option<Trial> {
        self.sender.trial(self.store.outbox.head())
    }

    fn next_id(&mut self) -> u16 {
        self.last_id = MESSAGE_IDS | self.last_id.wrapping_add(1);
        self.last_id
    }

    /// Whether the output has a message that needs no acknowledgement.
    pub(super) fn has_written(&self) -> bool {
        self.flights.iter().any(|flight| flight.stage == Stage::Written)
    }

    /// The socket has taken the output.
    pub(super) fn flushed(&mut self) {
        for flight in self.flights.iter_mut().filter(|flight| flight.stage == Stage::Written) {
            flight.stage = Stage::Done;
            self.sender.withdraw(flight.start);
        }
    }

    /// Removes the messages that are done from the outbox, and stores the trial of the first one.
    pub(super) fn settle(&mut self) {
        let mut position = None;
        while let Some(flight) = self.flights.pop_front_if(|flight| flight.stage == Stage::Done) {
            position = position.max(Some(flight.end));
        }
        if let Some(position) = position {
            self.store.outbox.remove_before(position);
        }
        if let Some(trial) = self.trial() {
            self.store.outbox.set_note(trial.encode());
        }
    }

    /// The connection has ended.
    pub(super) fn disconnected(&mut self, ending: Ending, now: Now) {
        let blamed = self.sender.disconnected(ending, now.running);
        // A broker that fails at the release too has no exactly-once messages.
        if let Some(flight) =
            self.flights.iter_mut().find(|flight| flight.is_abandoned && Some(flight.start) == blamed)
        {
            flight.stage = Stage::Done;
        }
        self.rewind();
    }

    /// All that is not acknowledged is sent again.
    fn rewind(&mut self) {
        for flight in self.flights.iter_mut().filter(|flight| flight.stage != Stage::Done) {
            flight.stage = Stage::Queued;
        }
        self.settle();
    }

    /// Looks for missing acknowledgements, and returns whether a ping is due. An error ends the connection.
    pub(super) fn check(&mut self, now: Now) -> io::Result<bool> {
        let Some(overdue) = self.sender.check(now.running) else { return Ok(false) };
        if overdue == Overdue::Ping {
            return Ok(true);
        }
        // A broker that ignores the release too has no exactly-once messages.
        for flight in self.flights.iter_mut().filter(|flight| flight.is_abandoned) {
            flight.stage = Stage::Done;
        }
        self.rewind();
        if self.version == Version::V5 {
            return Err(io::Error::new(ErrorKind::TimedOut, "the broker has not acknowledged a message"));
        }
        log::warn!("the broker has not acknowledged a message, so it is sent again");
        Ok(false)
    }

    /// Handles a PUBACK, PUBREC or PUBCOMP; an error ends the connection.
    pub(super) fn receive(&mut self, packet: &Packet, now: Now, output: &mut Vec<u8>) -> io::Result<()> {
        let (id, code) = packet.acknowledgement(self.version).ok_or_else(wire::malformed)?;
        let response = self.sender.respond(packet.kind, (id, code), packet.reason_string(), now.running);
        if let Response::Refused(why) = response {
            return Err(io::Error::other(format!("the broker refuses a message: {why}")));
        }
        let Some(flight) =
            self.flights.iter_mut().find(|flight| flight.id == id && flight.stage != Stage::Done)
        else {
            return Ok(());
        };
        match response {
            Response::Taken => flight.stage = Stage::Done,
            Response::Recovered => {
                flight.stage = Stage::Done;
                self.store.retry_unproven(flight.start);
            }
            Response::Received => {
                self.store.outbox.set_received(flight.start);
                output.extend(release());
            }
            Response::Rejected => flight.stage = Stage::Queued,
            // A late acknowledgement also counts for a message that waits to be sent again.
            Response::Unknown if flight.was_sent && packet.kind == kind::PUBACK && code < 0x80 => {
                flight.stage = Stage::Done;
                self.sender.withdraw(flight.start);
            }
            Response::Unknown | Response::ProbeTaken | Response::Refused(_) => {}
        }
        Ok(())
    }

    /// Moves messages from the outbox to the output, as far as the window and the sender allow.
    pub(super) fn fill(
        &mut self,
        limits: Limits,
        now: Now,
        output: &mut Vec<u8>,
    ) -> io::Result<Option<Event>> {
        loop {
            self.settle();
            let Some(index) = self.next_flight(limits) else { return Ok(None) };
            if output.len() >= BATCH_BYTES || !self.sender.is_ready(now.running) {
                return Ok(None);
            }
            match self.offer(index, limits, now, output)? {
                Offer::Taken => {}
                Offer::Blocked => return Ok(None),
                Offer::GivenUp(what) => {
                    self.abandon(index, now, output);
                    self.settle();
                    return Ok(Some(Event::Discarded(what)));
                }
            }
        }
    }

    /// The position of the first record that has no flight.
    fn unread(&self) -> u64 {
        self.flights.back().map_or(0, |last| last.end).max(self.store.outbox.head())
    }

    /// The index of the flight that may be sent now; one beyond the last for a new one.
    fn next_flight(&self, limits: Limits) -> Option<usize> {
        let is_exactly_once = |flight: &Flight| flight.id == EXACTLY_ONCE_ID && flight.stage == Stage::Sent;
        if self.sender.in_flight() >= limits.in_flight.into() || self.flights.iter().any(is_exactly_once) {
            return None;
        }
        let queued = self.flights.iter().position(|flight| flight.stage == Stage::Queued);
        let may_read = self.unread() < self.store.outbox.end();
        let window = if self.version == Version::V5 { WINDOW_V5 } else { WINDOW_V311 };
        queued.or(may_read.then_some(self.flights.len())).filter(|index| *index < window)
    }

    /// Reads the record of a flight, and does with it what the sender decides.
    fn offer(&mut self, index: usize, limits: Limits, now: Now, output: &mut Vec<u8>) -> io::Result<Offer> {
        let start = self.flights.get(index).map_or(self.unread(), |flight| flight.start);
        // A full outbox has dropped it.
        if start < self.store.outbox.head() {
            self.abandon(index, now, output);
            return Ok(Offer::Taken);
        }
        let (message, end) = self.store.read(start, now.unix)?;
        let message = message.map(|message| self.fit(message, limits));
        let is_received = self.store.outbox.is_received(start);
        let is_exactly_once =
            is_received || message.as_ref().is_some_and(|message| message.qos == Qos::ExactlyOnce);
        // The outbox keeps the state of an exactly-once delivery only for its first record.
        if is_exactly_once && index > 0 {
            return Ok(Offer::Blocked);
        }
        let id = match self.flights.get(index).map(|flight| flight.id) {
            _ if is_exactly_once => EXACTLY_ONCE_ID,
            Some(id) if id != EXACTLY_ONCE_ID => id,
            _ => self.next_id(),
        };
        if index == self.flights.len() {
            self.flights.push_back(Flight {
                start,
                end,
                id,
                stage: Stage::Queued,
                was_sent: false,
                is_abandoned: false,
            });
        }
        let Some(flight) = self.flights.get_mut(index) else { return Ok(Offer::Blocked) };
        flight.id = id;
        let Some(message) = message else {
            self.store.damaged += 1;
            return Ok(Offer::GivenUp(self.store.outbox.describe_damage(start, end)));
        };
        if flight.is_abandoned || is_received {
            flight.stage = Stage::Sent;
            self.sender.sent_release(start, EXACTLY_ONCE_ID, now.running);
            output.extend(release());
            return Ok(Offer::Taken);
        }
        if message.properties.expiry == Some(0) {
            return Ok(Offer::GivenUp(format!("a message to {}: it has expired", message.topic)));
        }
        let mut packet = Packet::publish(self.version, &message, id)?;
        if flight.was_sent && message.qos != Qos::AtMostOnce {
            packet.flags |= wire::DUPLICATE;
        }
        if packet.size() > limits.packet_bytes as usize {
            let report = format!("a message to {}: it is larger than the broker allows", message.topic);
            return Ok(Offer::GivenUp(self.set_aside_or_lose(start, report)));
        }
        let outline = Outline::new(start, &message.topic, &message.payload, message.qos);
        match self.admit(&outline, end, limits, now) {
            Admission::Wait => return Ok(Offer::Blocked),
            Admission::Probe(position) => return self.send_probe(position, limits, now, output),
            Admission::Delivered => {
                self.abandon(index, now, output);
                return Ok(Offer::Taken);
            }
            Admission::Rejected(rejection) => {
                if let Some(report) = self.reject(&outline, &message.topic, &rejection, now)? {
                    return Ok(Offer::GivenUp(report));
                }
                // It can be kept nowhere else, so it is sent again, as the only one.
                if self.sender.in_flight() > 0 {
                    return Ok(Offer::Blocked);
                }
            }
            Admission::Send | Admission::NeedsProbe(_) | Admission::RetryFirst => {}
        }
        if let Some(flight) = self.flights.get_mut(index) {
            flight.stage = if message.qos == Qos::AtMostOnce { Stage::Written } else { Stage::Sent };
            flight.was_sent = true;
        }
        self.sender.sent(outline, id, now.running);
        output.extend(packet.encode());
        Ok(Offer::Taken)
    }

    /// Asks the sender about a record that ends at `end`, and shows it the later ones if it needs a probe.
    fn admit(&mut self, outline: &Outline, end: u64, limits: Limits, now: Now) -> Admission {
        let admission = self.sender.admit(outline, now.running);
        let Admission::NeedsProbe(cursor) = admission else { return admission };
        let mut position = cursor.max(end);
        let later = std::iter::from_fn(|| {
            let start = position;
            if start >= self.store.outbox.end() {
                return None;
            }
            // A read error is reported when it is that record's turn.
            let (message, end) = self.store.read(start, now.unix).ok()?;
            position = end;
            let fits = end - start < limits.packet_bytes.into();
            Some(match message {
                Some(message) if fits && message.properties.expiry != Some(0) => {
                    Outline::new(start, &message.topic, &message.payload, message.qos.min(limits.qos))
                }
                _ => Outline::unsendable(start),
            })
        });
        self.sender.choose_probe(outline, later, now.running)
    }

    fn send_probe(
        &mut self,
        position: u64,
        limits: Limits,
        now: Now,
        output: &mut Vec<u8>,
    ) -> io::Result<Offer> {
        if let (Some(message), _) = self.store.read(position, now.unix)? {
            let message = self.fit(message, limits);
            let id = self.next_id();
            output.extend(Packet::publish(self.version, &message, id)?.encode());
            let outline = Outline::new(position, &message.topic, &message.payload, message.qos);
            self.sender.sent_probe(outline, id, now.running);
        }
        Ok(Offer::Blocked)
    }

    /// A message without what the broker lacks.
    fn fit(&mut self, message: Message, limits: Limits) -> Message {
        if message.retain && !limits.retain && !self.has_warned_of_retain {
            self.has_warned_of_retain = true;
            log::warn!("the broker does not retain messages, so they are sent without the retain flag");
        }
        Message { qos: message.qos.min(limits.qos), retain: message.retain && limits.retain, ..message }
    }

    /// Moves a rejected message out of the way, and returns the report. Unless it is invalid, the cause may be mended later,
    /// so it stays if it cannot be kept elsewhere. An error ends the connection.
    fn reject(
        &mut self,
        message: &Outline,
        topic: &str,
        rejection: &Rejection,
        now: Now,
    ) -> io::Result<Option<String>> {
        let report = format!("a message to {topic}: {}", rejection.why);
        if let Cause::Invalid(_) = rejection.cause {
            return Ok(Some(self.set_aside_or_lose(message.key, report)));
        }
        let Err(error) = self.store.set_aside(message.key) else {
            if matches!(rejection.cause, Cause::Barred | Cause::Unproven) {
                self.store.mark_unproven();
            }
            return Ok(Some(report));
        };
        match rejection.cause {
            // Moving it to the end at each refusal would write without a pause, so it needs a trial first.
            Cause::Refused(_) => {
                self.sender.suspect(message, &rejection.why, now.running);
                Err(io::Error::other(format!("the broker refuses a message: {}", rejection.why)))
            }
            Cause::Failures => match self.store.outbox.repeat(message.key) {
                Ok(()) => Ok(Some(format!(
                    "{report}; it is sent again later, since it could not be set aside: {error}"
                ))),
                Err(error) => {
                    log::warn!("failed to set aside {report}; it holds up the others: {error}");
                    Ok(None)
                }
            },
            Cause::Invalid(_) | Cause::Barred | Cause::Unproven => Ok(None),
        }
    }

    /// Sets aside a message that the broker will never take, and returns the report.
    fn set_aside_or_lose(&mut self, start: u64, report: String) -> String {
        match self.store.set_aside(start) {
            Ok(()) => report,
            Err(error) => format!("{report}; it is lost, since it could not be set aside: {error}"),
        }
    }

    /// Ends a flight without an acknowledgement.
    fn abandon(&mut self, index: usize, now: Now, output: &mut Vec<u8>) {
        let Some(flight) = self.flights.get_mut(index) else { return };
        self.sender.withdraw(flight.start);
        flight.is_abandoned = flight.id == EXACTLY_ONCE_ID;
        if flight.is_abandoned {
            flight.stage = Stage::Sent;
            self.sender.sent_release(flight.start, EXACTLY_ONCE_ID, now.running);
            output.extend(release());
        } else {
            flight.stage = Stage::Done;
        }
    }
}

fn release() -> Vec<u8> {
    Packet::new(kind::PUBREL, &EXACTLY_ONCE_ID.to_be_bytes()).encode()
}
