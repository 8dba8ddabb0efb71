//! Decides which message is sent now, which is sent again, and which is set aside.
//!
//! The shell keeps the messages and their packet identifiers. It offers its messages to [`Sender::admit`], the oldest
//! first, and offers again those that a connection has not delivered. A message is done when the broker has acknowledged it,
//! or rejects this one in particular; a broker that takes nothing costs no message, however long that lasts.
//!
//! Times are durations since the client's start.

mod pace;
mod policy;
mod response;
#[cfg(test)]
mod tests;
mod timer;
mod topics;
mod trial;

use std::collections::VecDeque;
use std::time::Duration;

use sampan_mqtt_wire::Qos;

use self::pace::Pace;
pub use self::policy::{Policy, Rejected, Silence, Throttle};
pub use self::response::{Ending, Response};
pub use self::timer::Overdue;
use self::timer::Timer;
use self::topics::{Cost, Topics};
pub use self::trial::Trial;
use self::trial::{Search, Step};

/// What a sender needs to know of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outline {
    /// Identifies the message. Later messages of a queue have higher keys.
    pub key: u64,
    /// The quality of service with which it is sent.
    pub qos: Qos,
    /// Whether it is offered again after a rejection, as [`Rejected::Retried`] does.
    pub was_rejected: bool,
    topic: u64,
    bytes: usize,
}

/// What to do with a message that is offered.
#[derive(Debug, PartialEq, Eq)]
pub enum Admission {
    /// Send it, and call [`Sender::sent`].
    Send,
    /// Send nothing now.
    Wait,
    /// Offer the messages that were rejected before now, and then this one again. Only [`Rejected::Retried`] gets it.
    RetryFirst,
    /// Pass the later messages from this key on to [`Sender::choose_probe`].
    NeedsProbe(u64),
    /// Send a copy of the later message with this key in its place, and call [`Sender::sent_probe`].
    Probe(u64),
    /// It is done: the broker has taken it as a probe, and no older message since.
    Delivered,
    /// Move it out of the way, and call [`Sender::withdraw`]. If it can be kept nowhere else, it may still be sent.
    Rejected(Rejection),
}

/// Why a message gives way to the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// The kind of evidence.
    pub cause: Cause,
    /// The explanation for the user.
    pub why: String,
    /// When it is worth another attempt.
    pub retry_at: Duration,
}

/// The evidence against a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The broker has responded with this reason code, which only the message can cause.
    Invalid(u8),
    /// The broker has responded with this reason code. Its rules may be corrected.
    Refused(u8),
    /// The broker has failed at it, and not at other messages.
    Failures,
    /// It was not sent, because of what the broker has done with other messages of its topic.
    Barred,
    /// The broker has failed at it for long, and no other message could be compared with it.
    Unproven,
}

/// The messages in flight on a client's connections, and what the broker has done with earlier ones.
pub struct Sender {
    /// The shell may change it at any time.
    pub policy: Policy,
    /// How many messages the broker has acknowledged.
    pub acknowledged: u64,
    pace: Pace,
    paced_until: Option<Duration>,
    timer: Timer,
    /// In the order of sending.
    flights: VecDeque<Flight>,
    /// The messages that may have caused a failure. They are sent one at a time, to find the cause.
    doubtful: Vec<u64>,
    /// The messages that were in flight when a connection was closed. They are repeated together, but only once.
    interrupted: Vec<u64>,
    suspect: Option<Suspect>,
    /// The probes that the broker has taken, while no older message has followed them.
    ahead: Vec<u64>,
    /// The rejections that the shell gets when it offers these messages again.
    verdicts: Vec<(u64, Rejection)>,
    topics: Topics,
    /// When a caller last got an error without proof, and how many messages the broker had acknowledged until then.
    last_report: Option<(Duration, u64)>,
}

struct Flight {
    message: Outline,
    id: u16,
    stage: Stage,
    /// Whether no other message may be in flight with it.
    is_alone: bool,
    /// Whether the broker has acknowledged a later message.
    is_overtaken: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Published,
    /// It is a copy that is sent ahead of the suspect.
    Probe,
    /// The broker has it, and only the PUBCOMP is missing.
    Released,
}

/// The message that was the oldest in flight at the last failure.
struct Suspect {
    key: u64,
    trial: Trial,
    /// How the broker has last failed at it.
    symptom: String,
    /// The last probe that the broker has taken.
    proof: Option<Outline>,
}

impl Outline {
    /// A message that the broker has not rejected before.
    pub fn new(key: u64, topic: &str, payload: &[u8], qos: Qos) -> Self {
        Self { key, qos, was_rejected: false, topic: crate::hash(topic), bytes: payload.len() }
    }

    /// A message that [`Sender::choose_probe`] must pass over.
    pub fn unsendable(key: u64) -> Self {
        Self::new(key, "", &[], Qos::AtMostOnce)
    }
}

impl Sender {
    /// A sender that knows nothing of its broker.
    pub fn new(policy: Policy) -> Self {
        Self {
            policy,
            acknowledged: 0,
            pace: Pace::default(),
            paced_until: None,
            timer: Timer::default(),
            flights: VecDeque::new(),
            doubtful: Vec::new(),
            interrupted: Vec::new(),
            suspect: None,
            ahead: Vec::new(),
            verdicts: Vec::new(),
            topics: Topics::new(policy.rejected),
            last_report: None,
        }
    }

    /// The trial of a message, if it has one.
    pub fn trial(&self, key: u64) -> Option<Trial> {
        self.suspect.as_ref().filter(|suspect| suspect.key == key).map(|suspect| suspect.trial)
    }

    /// Goes on with a trial from before a restart.
    pub fn resume_trial(&mut self, key: u64, trial: Trial) {
        self.ahead = trial.taken.into_iter().filter(|key| *key != 0).collect();
        self.suspect = Some(Suspect { key, trial, symptom: response::CLOSES.to_owned(), proof: None });
    }

    /// Forgets which topics the broker has rejected, for when the cause is mended.
    pub fn lift_bars(&mut self) {
        self.topics = Topics::new(self.policy.rejected);
    }

    /// The most messages a second.
    pub fn rate(&self, now: Duration) -> Option<u32> {
        self.pace.rate(&self.policy, now)
    }

    /// The time for which the last message that was offered waits, if only the rate holds it back.
    pub fn paced_until(&self) -> Option<Duration> {
        self.paced_until
    }

    /// Sends nothing before this time.
    pub fn pause_until(&mut self, time: Duration) {
        self.pace.next = time;
    }

    /// How many messages await an acknowledgement.
    pub fn in_flight(&self) -> usize {
        self.flights.len()
    }

    /// Whether the broker seems to have dropped a message. All that is sent now would arrive before its repetition.
    pub fn has_gap(&self) -> bool {
        self.flights.iter().any(|flight| flight.is_overtaken && flight.stage == Stage::Published)
    }

    /// Whether it is worth reading a message to offer it.
    pub fn is_ready(&mut self, now: Duration) -> bool {
        !self.verdicts.is_empty() || self.may_send(now)
    }

    fn may_send(&mut self, now: Duration) -> bool {
        self.paced_until = (now < self.pace.next).then_some(self.pace.next);
        self.paced_until.is_none() && !self.flights.iter().any(|flight| flight.is_alone)
    }

    /// Whether a failure must be attributable to this message.
    fn goes_alone(&self, message: &Outline) -> bool {
        self.trial(message.key).is_some()
            || self.doubtful.contains(&message.key)
            || self.topics.is_failing(message)
    }

    /// Whether the message would be lost if a repeated one made the broker close the connection again.
    fn is_at_risk(&self, message: &Outline) -> bool {
        message.qos == Qos::AtMostOnce
            && self.flights.front().is_some_and(|oldest| self.interrupted.contains(&oldest.message.key))
    }

    /// Decides about the oldest message that is not in flight.
    pub fn admit(&mut self, message: &Outline, now: Duration) -> Admission {
        if let Some(index) = self.verdicts.iter().position(|(key, _)| *key == message.key) {
            let (_, rejection) = self.verdicts.swap_remove(index);
            if message.was_rejected && rejection.cause == Cause::Failures {
                self.topics.give_way(now);
            }
            return Admission::Rejected(rejection);
        }
        if self.ahead.contains(&message.key) {
            self.withdraw(message.key);
            return Admission::Delivered;
        }
        let retry_at = self.topics.barred_until(message);
        if now < retry_at {
            // Older messages of its topic that are in flight must be set aside first, or they would follow it.
            if self.flights.iter().any(|flight| flight.message.topic == message.topic) {
                return Admission::Wait;
            }
            let why = "the broker has rejected the last messages of its topic".to_owned();
            return Admission::Rejected(Rejection { cause: Cause::Barred, why, retry_at });
        }
        if self.policy.rejected == Rejected::Retried && self.topics.yields_to_rejected(message, now) {
            return Admission::RetryFirst;
        }
        let waits_for_flights = self.goes_alone(message) || self.is_at_risk(message);
        if !self.may_send(now) || (waits_for_flights && !self.flights.is_empty()) {
            return Admission::Wait;
        }
        let Some(suspect) = self.suspect.as_ref().filter(|suspect| suspect.key == message.key) else {
            return Admission::Send;
        };
        match suspect.trial.step() {
            Step::Send => Admission::Send,
            Step::Probe => Admission::NeedsProbe(suspect.trial.cursor.max(message.key + 1)),
            Step::Reject => {
                let retry_at = self.topics.rejected(message, Cost::Connection, now);
                // A probe of the same topic shows that the topic is not the cause.
                if let Some(proof) = &suspect.proof {
                    self.topics.taken(proof);
                }
                Admission::Rejected(Rejection {
                    cause: Cause::Failures,
                    why: suspect.symptom.clone(),
                    retry_at,
                })
            }
        }
    }

    /// Goes on after [`Admission::NeedsProbe`], and never returns that. `later` is read only as far as needed.
    pub fn choose_probe(
        &mut self,
        message: &Outline,
        later: impl Iterator<Item = Outline>,
        now: Duration,
    ) -> Admission {
        let Some(suspect) = &mut self.suspect else { return Admission::Send };
        // A topic that is known to fail proves nothing.
        let later = later
            .map(|other| if self.topics.is_failing(&other) { Outline::unsendable(other.key) } else { other });
        match suspect.trial.search(message, later) {
            Search::Found(probe) => Admission::Probe(probe.key),
            Search::Nothing => Admission::Send,
            Search::Hopeless => Admission::Rejected(Rejection {
                cause: Cause::Unproven,
                why: suspect.symptom.clone(),
                retry_at: now,
            }),
        }
    }

    /// Records a PUBLISH. One of QoS 0 counts as in flight until it is [withdrawn](Self::withdraw).
    pub fn sent(&mut self, message: Outline, id: u16, now: Duration) {
        if self.trial(message.key).is_none() {
            // The probes must follow this older message again, or their topics would end with an old value.
            self.ahead.clear();
        }
        self.pace.sent(&self.policy, now);
        self.add_flight(message, id, Stage::Published, now);
    }

    /// Records the PUBLISH of a probe.
    pub fn sent_probe(&mut self, message: Outline, id: u16, now: Duration) {
        self.pace.sent(&self.policy, now);
        self.add_flight(message, id, Stage::Probe, now);
    }

    /// Records a PUBREL for a message that an earlier connection has brought to the broker. It needs no admission.
    pub fn sent_release(&mut self, key: u64, id: u16, now: Duration) {
        self.add_flight(Outline::new(key, "", &[], Qos::ExactlyOnce), id, Stage::Released, now);
    }

    fn add_flight(&mut self, message: Outline, id: u16, stage: Stage, now: Duration) {
        if self.flights.is_empty() {
            self.timer.restart(now);
        }
        let is_alone = stage == Stage::Probe || self.goes_alone(&message);
        self.flights.push_back(Flight { message, id, stage, is_alone, is_overtaken: false });
    }

    /// Forgets a message that the shell will not offer again.
    pub fn withdraw(&mut self, key: u64) {
        self.flights.retain(|flight| flight.message.key != key);
        self.doubtful.retain(|other| *other != key);
        self.interrupted.retain(|other| *other != key);
        self.ahead.retain(|other| *other != key);
        self.verdicts.retain(|(other, _)| *other != key);
        self.suspect.take_if(|suspect| suspect.key == key);
    }
}
