//! What the broker does with messages in flight: it acknowledges them, refuses them, ignores them, or hangs up.

use std::io::{self, ErrorKind};
use std::time::Duration;

use super::{Event, Now, Packet, Sender, Stage, Version, kind, release, wire};

pub(super) const CLOSES: &str = "the broker closes the connection whenever it is sent";
const IGNORES: &str = "the broker never acknowledges it";
/// Reason codes from here on are failures.
const FAILED: u8 = 0x80;
/// The reason codes that say that the broker is unavailable, busy or over a quota.
const OVERLOADED: [u8; 4] = [0x88, 0x89, 0x96, 0x97];
/// The reason codes that only the message can cause: its size, payload format, retain flag or quality of service.
const INVALID: [u8; 4] = [0x95, 0x99, 0x9a, 0x9b];
/// Not authorized, and an invalid topic. The broker's policy may be mended, so such a message gives way only if it can be kept.
const FORBIDDEN: [u8; 2] = [0x87, 0x90];
/// The further reason codes of a DISCONNECT that a message can cause: unspecified, malformed packet, protocol error,
/// and implementation specific.
const AMBIGUOUS: [u8; 4] = [0x80, 0x81, 0x82, 0x83];
/// How long an acknowledgement may take after the response to a later ping.
const GRACE: Duration = Duration::from_secs(1);
const MAX_DOUBLINGS: u32 = 4;

impl Sender {
    /// Handles a PUBACK, PUBREC or PUBCOMP; an error ends the connection.
    pub(in crate::mqtt) fn receive(
        &mut self,
        packet: &Packet,
        now: Now,
        output: &mut Vec<u8>,
    ) -> io::Result<Option<Event>> {
        let (id, code) = packet.acknowledgement(self.version).ok_or_else(wire::malformed)?;
        // A failure in a PUBCOMP only says that the message was released before.
        if code >= FAILED && packet.kind != kind::PUBCOMP {
            return self.refused(id, code, &explain(code, packet));
        }
        if let Some(probe) = self.probe.take_if(|probe| probe.id == id) {
            (self.acknowledged, self.doublings) = (self.acknowledged + 1, 0);
            self.probe_taken(&probe);
            return Ok(None);
        }
        let (sent, trial) = (self.sent(now), self.trial());
        // A late acknowledgement also counts for a message that waits to be sent again.
        let awaits = |flight: &&mut super::Flight| {
            flight.id == id && flight.stage != Stage::Done && (flight.was_sent || flight.is_open())
        };
        let Some(flight) = self.flights.iter_mut().find(awaits) else { return Ok(None) };
        // The broker takes what it has failed at, so the trouble was its own.
        if trial.has_failed_often() && flight.start == self.store.outbox.head() && !flight.is_abandoned {
            self.store.retry_unproven();
        }
        if packet.kind == kind::PUBREC {
            flight.stage = sent;
            self.store.outbox.set_received(flight.start);
            output.extend(release());
            return Ok(None);
        }
        if matches!(flight.stage, Stage::Sent { at, .. } if now.running.saturating_sub(at) < self.ack_timeout)
        {
            self.doublings = 0;
        }
        flight.stage = Stage::Done;
        self.acknowledged += 1;
        self.pace.acknowledged(now.running);
        Ok(None)
    }

    fn refused(&mut self, id: u16, code: u8, why: &str) -> io::Result<Option<Event>> {
        let index = self.flights.iter().position(|flight| flight.id == id && flight.is_open());
        let flight = index
            .and_then(|index| self.flights.get(index))
            .map(|flight| (flight.start, flight.topic.clone()));
        let report = match flight {
            None if self.probe.as_ref().is_none_or(|probe| probe.id != id) => return Ok(None),
            Some((start, topic)) if INVALID.contains(&code) => Some(self.reject(start, &topic, why)),
            Some((start, topic)) if FORBIDDEN.contains(&code) && self.store.set_aside(start).is_ok() => {
                Some(format!("a message to {topic}: {why}"))
            }
            _ => None,
        };
        if let (Some(report), Some(flight)) = (report, index.and_then(|index| self.flights.get_mut(index))) {
            flight.stage = Stage::Done;
            return Ok(Some(Event::Discarded(report)));
        }
        if OVERLOADED.contains(&code) {
            self.pace.slow_down();
        } else {
            self.failed(why);
        }
        Err(io::Error::other(format!("the broker refuses a message: {why}")))
    }

    /// The broker has sent a DISCONNECT.
    pub(in crate::mqtt) fn dismissed(&mut self, code: u8) {
        if OVERLOADED.contains(&code) {
            self.pace.slow_down();
        } else if INVALID.contains(&code) || FORBIDDEN.contains(&code) || AMBIGUOUS.contains(&code) {
            self.closed_by_broker();
        }
    }

    /// The broker has closed the connection, perhaps because of a message in flight.
    pub(in crate::mqtt) fn closed_by_broker(&mut self) {
        self.failed(CLOSES);
    }

    /// Counts a failure against the probe, or against the first message if that is in flight.
    fn failed(&mut self, symptom: &str) {
        self.settle();
        if let Some(probe) = self.probe.take() {
            return self.note(&probe, self.trial().probe_failed(probe.start));
        }
        let (trial, last) = (self.trial(), self.flights.back().map_or(0, |last| last.end));
        let Some(first) = self.flights.front_mut().filter(|first| first.is_open()) else { return };
        self.in_doubt = self.in_doubt.max(last);
        if first.is_abandoned {
            // A broker that fails at the release too has no exactly-once messages.
            first.stage = Stage::Done;
            self.settle();
        } else if first.start == self.store.outbox.head() {
            symptom.clone_into(&mut self.symptom);
            self.store.outbox.set_note(trial.failed().encode());
        }
    }

    /// When the next acknowledgement is due: of the messages that the broker is known to have read, or of the others.
    pub(in crate::mqtt) fn due(&self, known: Read) -> Option<Duration> {
        let stages = self.flights.iter().chain(&self.probe).map(|flight| flight.stage);
        let due = |stage| match stage {
            Stage::Sent { due, is_read, .. } if is_read == (known == Read::Confirmed) => Some(due),
            _ => None,
        };
        stages.filter_map(due).min()
    }

    /// The broker has answered a ping that was sent at this time.
    pub(in crate::mqtt) fn confirm(&mut self, ping: Duration, now: Now) {
        for flight in self.flights.iter_mut().chain(&mut self.probe) {
            if let Stage::Sent { at, due, is_read: is_read @ false } = &mut flight.stage
                && *at <= ping
            {
                (*due, *is_read) = ((*due).max(now.running + GRACE.min(self.ack_timeout)), true);
            }
        }
    }

    /// Sends again, and more slowly, if the broker has dropped a message. MQTT 5 allows that only on a new connection,
    /// so the error then ends this one.
    pub(in crate::mqtt) fn check_acknowledgements(&mut self, now: Now) -> io::Result<()> {
        if self.due(Read::Confirmed).is_none_or(|due| now.running < due) {
            return Ok(());
        }
        self.failed(IGNORES);
        self.pace.slow_down();
        self.doublings = MAX_DOUBLINGS.min(self.doublings + 1);
        self.rewind();
        if self.version == Version::V5 {
            return Err(io::Error::new(ErrorKind::TimedOut, "the broker has not acknowledged a message"));
        }
        log::warn!("the broker has not acknowledged a message, so it is sent again");
        Ok(())
    }
}

/// Whether the broker is known to have read a message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::mqtt) enum Read {
    Confirmed,
    Unconfirmed,
}

fn explain(code: u8, packet: &Packet) -> String {
    match packet.reason_string() {
        Some(text) => format!("{} ({text:?})", wire::reason(code)),
        None => wire::reason(code),
    }
}
