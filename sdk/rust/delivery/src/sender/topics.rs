//! What is known of the topics whose messages the broker has rejected.
//!
//! A trial takes several connections, and a forbidden topic may bring messages faster than that. So after one proof, a single
//! failure rejects the topic's next message. The topic is then *barred*: its messages are set aside without being sent, and
//! one is tried after each pause.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use sampan_mqtt_wire::Qos;

use super::{Outline, Rejected};
use crate::doubled;

/// The first pause of a topic, and the least time between two attempts that each cost a connection.
const FIRST_PAUSE: Duration = Duration::from_secs(30);
pub(super) const LONGEST_PAUSE: Duration = Duration::from_mins(15);
/// A failure within this time shows that the rejected messages of a topic would still fail.
const RECENT: Duration = Duration::from_secs(2);
const MAX_TOPICS: usize = 256;

/// What a rejection has cost.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cost {
    /// The broker has responded with a reason code.
    Packet,
    /// It has closed the connection, or ignored the message.
    Connection,
}

pub(super) struct Topics {
    longest_pause: Duration,
    known: BTreeMap<u64, Topic>,
    /// No rejected message is tried again before this time, so that many of them leave the connection to the others.
    retry_at: Duration,
}

#[derive(Default)]
struct Topic {
    /// Whether the broker has taken the topic's last new message, or a rejected one since.
    is_working: bool,
    /// How many new messages it has rejected in a row, and the size of the smallest. The cause may be their size.
    streak: u32,
    smallest: usize,
    /// How often a bar has proved needless. Each time doubles the streak that the next one takes, so a few bad messages
    /// that return together do not bar the topic again and again.
    recoveries: u32,
    pauses: u32,
    /// When a new message is tried, and when one that was rejected before.
    test_at: Duration,
    retry_at: Duration,
    /// The oldest message may be bad in itself. So right after its failure, one with a key in this range is tried too.
    second_chance: Option<RangeInclusive<u64>>,
    /// The keys of the last message that has had that attempt, and of the newest that has waited for one.
    last_chance: u64,
    newest_waiting: u64,
    failed_at: Duration,
    /// The last new message that has waited for a rejected one, and whether that attempt is still to come.
    yielded: Option<u64>,
    is_urgent: bool,
}

impl Topic {
    fn is_barred(&self) -> bool {
        self.streak >= 2_u32.saturating_pow(self.recoveries + 1)
    }
}

impl Topics {
    pub(super) fn new(rejected: Rejected) -> Self {
        // The callers of a barred topic get errors, which must end soon after the cause.
        let longest_pause = if rejected == Rejected::Reported { FIRST_PAUSE } else { LONGEST_PAUSE };
        Self { longest_pause, known: BTreeMap::new(), retry_at: Duration::ZERO }
    }

    /// Whether the broker has rejected the last message of this topic, or this one without taking another since.
    pub(super) fn is_failing(&self, message: &Outline) -> bool {
        self.known.get(&message.topic).map_or(message.was_rejected, |topic| !topic.is_working)
    }

    /// The time before which a message is not sent.
    pub(super) fn barred_until(&mut self, message: &Outline) -> Duration {
        let Some(topic) = self.known.get_mut(&message.topic) else {
            return if message.was_rejected { self.retry_at } else { Duration::ZERO };
        };
        if !message.was_rejected {
            let is_barred = topic.is_barred() && message.bytes >= topic.smallest;
            return if is_barred { topic.test_at } else { Duration::ZERO };
        }
        topic.newest_waiting = topic.newest_waiting.max(message.key);
        if topic.is_urgent || topic.second_chance.as_ref().is_some_and(|keys| keys.contains(&message.key)) {
            Duration::ZERO
        } else if !topic.is_working {
            topic.retry_at.max(self.retry_at)
        } else if topic.retry_at.is_zero() {
            // The topic has recovered, and its new messages must not overtake these.
            Duration::ZERO
        } else {
            // Single messages of it are bad. Each has its own pause, so that none keeps the others from their turn.
            self.retry_at
        }
    }

    /// Whether the rejected messages of a topic get an attempt before this new one, whatever their pause. If the broker has
    /// come to permit the topic, they would otherwise follow it, and leave the topic with an old value.
    pub(super) fn yields_to_rejected(&mut self, message: &Outline, now: Duration) -> bool {
        let Some(topic) = self.known.get_mut(&message.topic) else { return false };
        // A message of QoS 0 is no test: nothing shows that it is taken, so each would cost another attempt.
        if message.qos == Qos::AtMostOnce {
            return false;
        }
        let has_yielded = topic.yielded == Some(message.key);
        if message.was_rejected || topic.is_working || has_yielded || now < topic.failed_at + RECENT {
            return false;
        }
        topic.yielded = Some(message.key);
        topic.is_urgent = true;
        true
    }

    fn entry(&mut self, topic: u64) -> &mut Topic {
        if self.known.len() >= MAX_TOPICS && !self.known.contains_key(&topic) {
            // A topic that is forgotten only costs another trial.
            self.known.pop_first();
        }
        self.known.entry(topic).or_default()
    }

    /// Leaves a connection to the other messages for a while, after an attempt has cost the previous one.
    pub(super) fn give_way(&mut self, now: Duration) {
        self.retry_at = now + FIRST_PAUSE;
    }

    /// Records a rejection, and returns when the message may be tried again.
    pub(super) fn rejected(&mut self, message: &Outline, cost: Cost, now: Duration) -> Duration {
        // New rejections must not put off the attempts for ever.
        if !message.was_rejected && self.retry_at <= now {
            self.give_way(now);
        }
        let longest_pause = self.longest_pause;
        let topic = self.entry(message.topic);
        let until = match cost {
            Cost::Packet => now + FIRST_PAUSE,
            Cost::Connection => now + doubled(FIRST_PAUSE, topic.pauses, longest_pause),
        };
        let is_first_of_pause = topic.retry_at <= now || topic.is_urgent;
        // Several messages may be tried after one pause, which doubles only once.
        if is_first_of_pause && (message.was_rejected || topic.streak > 0) {
            topic.pauses = topic.pauses.saturating_add(1);
        }
        topic.retry_at = until;
        topic.failed_at = now;
        topic.is_urgent = false;
        if message.was_rejected {
            if !is_first_of_pause {
                topic.second_chance = None;
                topic.last_chance = message.key;
            } else if !topic.is_working {
                // The others take turns.
                let after = if topic.last_chance < topic.newest_waiting { topic.last_chance } else { 0 };
                topic.second_chance = Some(after.max(message.key) + 1..=topic.newest_waiting);
            }
            return until;
        }
        topic.smallest = if topic.streak == 0 { message.bytes } else { topic.smallest.min(message.bytes) };
        topic.streak = topic.streak.saturating_add(1);
        topic.is_working = false;
        // Both are due together, so the older messages are tried first and keep their order.
        topic.test_at = until;
        until
    }

    /// Records that the broker has taken a message. Returns whether the others of its topic that were set aside are worth
    /// sending now.
    pub(super) fn taken(&mut self, message: &Outline) -> bool {
        if !self.is_failing(message) {
            return false;
        }
        let topic = self.entry(message.topic);
        let was_barred = topic.is_barred();
        let recoveries = topic.recoveries + u32::from(was_barred);
        let has_recovered = was_barred || message.was_rejected;
        let retry_at = if has_recovered { Duration::ZERO } else { topic.retry_at };
        *topic = Topic { is_working: true, recoveries, retry_at, ..Topic::default() };
        has_recovered
    }
}
