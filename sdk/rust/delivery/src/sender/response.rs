//! What the broker does with messages in flight: it acknowledges them, refuses them, ignores them, or hangs up.

use std::time::Duration;

use sampan_mqtt_wire::server::code;
use sampan_mqtt_wire::{kind, reason};

use super::topics::{Cost, LONGEST_PAUSE};
use super::{Cause, Flight, Outline, Overdue, Rejected, Rejection, Sender, Stage, Trial};

pub(super) const CLOSES: &str = "the broker closes the connection whenever it is sent";
const IGNORES: &str = "the broker never acknowledges it";
/// The reason codes that say that the broker is unavailable, busy or over a quota.
const OVERLOADED: [u8; 4] = [0x88, 0x89, 0x96, 0x97];
/// The reason codes that only the message can cause: its size, payload format, retain flag or quality of service.
const INVALID: [u8; 4] = [0x95, 0x99, 0x9a, 0x9b];
/// Not authorized, and an invalid topic.
const FORBIDDEN: [u8; 2] = [0x87, 0x90];
/// The further reason codes of a DISCONNECT that a message can cause: unspecified, malformed packet, protocol error,
/// and implementation specific.
const AMBIGUOUS: [u8; 4] = [0x80, 0x81, 0x82, 0x83];

/// Failures that are further apart say nothing about each other. An inbox repeats a failed call within half of it.
const SAME_TROUBLE: Duration = Duration::from_mins(2);

/// What a PUBACK, PUBREC or PUBCOMP means.
#[derive(Debug, PartialEq, Eq)]
pub enum Response {
    /// No message in flight has its identifier.
    Unknown,
    /// The message is done.
    Taken,
    /// The same, and it ends a trouble for which messages were set aside without proof: they are worth sending now.
    Recovered,
    /// The broker has the message of QoS 2: send a PUBREL.
    Received,
    /// The broker has taken the probe, whose original stays in its place.
    ProbeTaken,
    /// The broker rejects this message. Offer it again, to get the verdict.
    Rejected,
    /// The broker refuses for this reason, which may apply to all messages. Pause, and then offer it again.
    Refused(String),
}

/// How a connection has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The broker has closed or reset it.
    Closed,
    /// The broker has sent a DISCONNECT with this reason code.
    Dismissed(u8),
    /// The client has ended it, or it has timed out: a broker that refuses a message is not silent.
    Other,
}

impl Sender {
    /// Takes a PUBACK, PUBREC or PUBCOMP, with the broker's own explanation if it has one.
    pub fn respond(
        &mut self,
        packet_kind: u8,
        (id, reason_code): (u16, u8),
        explanation: Option<String>,
        now: Duration,
    ) -> Response {
        self.heard(now);
        let Some(index) = self.flights.iter().position(|flight| flight.id == id) else {
            return Response::Unknown;
        };
        if index == 0 {
            self.timer.acknowledged(&self.policy, now);
        }
        for older in self.flights.iter_mut().take(index) {
            older.is_overtaken = true;
        }
        // A failure in a PUBCOMP only says that the message was released before.
        let is_refusal = reason_code >= code::UNSPECIFIED_ERROR && packet_kind != kind::PUBCOMP;
        if !is_refusal && packet_kind == kind::PUBREC {
            if let Some(flight) = self.flights.get_mut(index) {
                flight.stage = Stage::Released;
            }
            return Response::Received;
        }
        let Some(flight) = self.flights.remove(index) else { return Response::Unknown };
        if !is_refusal {
            return self.taken(&flight, now);
        }
        let why = match explanation {
            Some(text) => format!("{} ({text:?})", reason(reason_code)),
            None => reason(reason_code),
        };
        self.refused(&flight, reason_code, why, now)
    }

    fn taken(&mut self, flight: &Flight, now: Duration) -> Response {
        let key = flight.message.key;
        self.acknowledged += 1;
        if flight.stage == Stage::Probe {
            if let Some(suspect) = &mut self.suspect {
                suspect.trial.probe_taken(key);
                suspect.proof = Some(flight.message);
            }
            self.ahead.push(key);
            return Response::ProbeTaken;
        }
        self.pace.acknowledged(&self.policy, now);
        // The broker takes what it has failed at, so the trouble was its own.
        let is_acquitted = self.trial(key).is_some_and(Trial::has_failed_often);
        let has_topic_recovered = self.topics.taken(&flight.message);
        if self.trial(key).is_some() {
            // The probes have overtaken it, and must follow it again.
            self.ahead.clear();
        }
        self.withdraw(key);
        if is_acquitted || has_topic_recovered { Response::Recovered } else { Response::Taken }
    }

    fn refused(&mut self, flight: &Flight, reason_code: u8, why: String, now: Duration) -> Response {
        let message = &flight.message;
        let is_overloaded = OVERLOADED.contains(&reason_code);
        if is_overloaded {
            self.pace.slow_down(&self.policy, now);
        }
        let is_invalid = INVALID.contains(&reason_code);
        let is_final =
            is_invalid || FORBIDDEN.contains(&reason_code) || self.policy.rejected == Rejected::Reported;
        if !is_final || flight.stage == Stage::Probe {
            if !is_overloaded {
                self.doubt(flight);
                self.blame(flight, &why, now);
            }
            // If that was enough for a verdict, the others need no pause.
            let has_verdict = self.verdicts.iter().any(|(key, _)| *key == message.key);
            return if has_verdict { Response::Rejected } else { Response::Refused(why) };
        }
        let retry_at = match self.policy.rejected {
            // It says nothing about its topic.
            _ if is_invalid => now + LONGEST_PAUSE,
            // A refusal is cheap, so it bars a topic only where the messages would be tried again and again.
            Rejected::Retried => self.topics.rejected(message, Cost::Packet, now),
            Rejected::Reported | Rejected::SetAside => now,
        };
        let cause = if is_invalid { Cause::Invalid(reason_code) } else { Cause::Refused(reason_code) };
        self.verdicts.push((message.key, Rejection { cause, why, retry_at }));
        Response::Rejected
    }

    /// Takes the end of a connection. The shell offers the messages in flight again. Returns the key of the oldest if that
    /// may be the cause.
    pub fn disconnected(&mut self, ending: Ending, now: Duration) -> Option<u64> {
        let is_about_message =
            |code| [&INVALID[..], &FORBIDDEN, &AMBIGUOUS].iter().any(|codes| codes.contains(&code));
        if matches!(ending, Ending::Dismissed(code) if OVERLOADED.contains(&code)) {
            self.pace.slow_down(&self.policy, now);
        }
        let oldest = match ending {
            Ending::Closed => self.closed(now),
            Ending::Dismissed(code) if is_about_message(code) => self.fail_oldest(CLOSES, now),
            Ending::Dismissed(_) | Ending::Other => None,
        };
        self.flights.clear();
        self.timer.pings = 0;
        self.paced_until = None;
        oldest
    }

    /// Takes a connection that was closed without a reason, and returns the key of the oldest message in flight.
    ///
    /// Mostly the link was cut, so only the oldest is repeated alone. But a broker that closes the connection at a later
    /// message may lose the acknowledgements of those before it. That shows when the repetition fails too.
    fn closed(&mut self, now: Duration) -> Option<u64> {
        let key = self.flights.front()?.message.key;
        if self.interrupted.contains(&key) || self.flights.len() == 1 {
            return self.fail_oldest(CLOSES, now);
        }
        self.interrupted = self.flights.iter().map(|flight| flight.message.key).collect();
        self.doubtful = vec![key];
        let oldest = self.flights.pop_front()?;
        self.blame(&oldest, CLOSES, now);
        Some(key)
    }

    /// Counts a failure against the oldest message in flight, and returns its key.
    fn fail_oldest(&mut self, symptom: &str, now: Duration) -> Option<u64> {
        let oldest = self.flights.pop_front()?;
        self.doubt(&oldest);
        self.blame(&oldest, symptom, now);
        Some(oldest.message.key)
    }

    /// Any of the messages that were in flight with this one may be the cause of its failure.
    fn doubt(&mut self, failed: &Flight) {
        if !self.flights.is_empty() {
            self.doubtful = self.flights.iter().chain([failed]).map(|flight| flight.message.key).collect();
        }
    }

    /// Counts a failure against a message that is no longer in flight.
    fn blame(&mut self, flight: &Flight, symptom: &str, now: Duration) {
        let message = &flight.message;
        let is_known = message.was_rejected || self.topics.is_failing(message);
        match flight.stage {
            Stage::Released => {}
            Stage::Probe => self.suspect.iter_mut().for_each(|suspect| suspect.trial.probe_failed()),
            // It is sent alone next time, and then needs no trial.
            Stage::Published if is_known && !self.flights.is_empty() => {}
            Stage::Published if is_known => {
                let retry_at = self.topics.rejected(message, Cost::Connection, now);
                let rejection = Rejection { cause: Cause::Failures, why: symptom.to_owned(), retry_at };
                self.verdicts.push((message.key, rejection));
            }
            Stage::Published => self.suspect(message, symptom, now),
        }
    }

    /// Begins or continues the trial of a message. A shell calls it for a refused message that it cannot set aside.
    pub fn suspect(&mut self, message: &Outline, symptom: &str, now: Duration) {
        if self.trial(message.key).is_none() {
            self.resume_trial(message.key, Trial::default());
        }
        let Some(suspect) = &mut self.suspect else { return };
        suspect.trial.failed();
        symptom.clone_into(&mut suspect.symptom);
        if self.policy.rejected == Rejected::Reported && suspect.trial.has_failed_often() {
            // There are no probes, but other callers' messages that were taken since the last such failure show as much.
            if self
                .last_report
                .is_some_and(|(time, count)| now < time + SAME_TROUBLE && count < self.acknowledged)
            {
                self.topics.rejected(message, Cost::Connection, now);
            }
            self.last_report = Some((now, self.acknowledged));
            let rejection = Rejection { cause: Cause::Unproven, why: symptom.to_owned(), retry_at: now };
            self.verdicts.push((message.key, rejection));
        }
    }

    /// Records that the broker has sent something.
    pub fn heard(&mut self, now: Duration) {
        self.timer.heard_at = self.timer.heard_at.max(now);
    }

    /// Records a PINGREQ.
    pub fn pinged(&mut self, now: Duration) {
        self.timer.pings = self.timer.pings.saturating_add(1);
        self.timer.last_ping = now;
    }

    /// Takes a PINGRESP.
    pub fn ponged(&mut self, now: Duration) {
        self.timer.ponged(now);
    }

    /// When [`Self::check`] or [`Self::admit`] has something new without a packet of the broker.
    pub fn next_time(&self) -> Option<Duration> {
        [self.next_overdue().map(|(time, _)| time), self.paced_until].into_iter().flatten().min()
    }

    fn next_overdue(&self) -> Option<(Duration, Overdue)> {
        self.flights.front()?;
        self.timer.next(&self.policy, self.flights.iter().map(|flight| flight.message.bytes).sum())
    }

    /// Looks for a missing acknowledgement. The shell calls it at [`Self::next_time`], and offers its messages after it.
    pub fn check(&mut self, now: Duration) -> Option<Overdue> {
        self.paced_until.take_if(|time| *time <= now);
        let (_, overdue) = self.next_overdue().filter(|(time, _)| *time <= now)?;
        if overdue == Overdue::Ping {
            return Some(overdue);
        }
        let is_known = self
            .flights
            .front()
            .is_some_and(|oldest| oldest.message.was_rejected || self.topics.is_failing(&oldest.message));
        // A message that the broker has ignored before says nothing about its rate or its speed.
        if !is_known || overdue == Overdue::Silent {
            self.timer.expired(&self.policy);
        }
        if overdue == Overdue::Dropped {
            if !is_known {
                self.pace.slow_down(&self.policy, now);
            }
            self.fail_oldest(IGNORES, now);
        }
        self.flights.clear();
        Some(overdue)
    }
}
