//! One message of an inbox.

use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use sampan_mqtt_wire::{Message, Qos};
use sampan_util::backoff::{equal_jitter, exponential};

use crate::messages::files::FileId;

/// The shortest and the longest pause before another attempt.
const PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// The most characters of a topic that stay in memory for events.
const LABEL_CHARS: usize = 80;
/// About what a message in memory takes beside its content.
const OVERHEAD_BYTES: usize = 384;

/// Where a message is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::messages) enum Body {
    Memory(Arc<Message>),
    Stored(FileId),
}

/// What stays in memory of a stored message.
#[derive(Clone, Debug)]
pub(in crate::messages) struct Summary {
    /// A hash of its topic, and that topic's beginning.
    pub(super) topic: u64,
    pub(super) label: Box<str>,
    /// What it takes while it is in memory.
    pub(super) bytes: usize,
    /// Whether its quality of service is above 0.
    pub(super) is_durable: bool,
    is_request: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Due(Instant),
    Calling,
    /// It is being published as a dead letter.
    Moving,
    /// It waits for a later container.
    Held,
}

pub(super) struct Entry {
    pub summary: Summary,
    /// `None` if it is too large for the memory and not on the disk.
    pub body: Option<Body>,
    pub arrived: Instant,
    pub state: State,
    pub failures: u32,
    pub pauses: u32,
    /// Whether publishing it as a dead letter has failed.
    pub has_failed_move: bool,
}

/// A hash with a key of this process, so that no sender can make two collide.
pub(super) fn hash(value: impl Hash) -> u64 {
    static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    KEY.hash_one(value)
}

impl Summary {
    /// For a stored message that was not read. It was acknowledged, so it must not be dropped like one of QoS 0.
    pub(in crate::messages) fn unread() -> Self {
        Self { topic: 0, label: Box::default(), bytes: 0, is_durable: true, is_request: false }
    }

    pub(in crate::messages) fn of(message: &Message) -> Self {
        let properties = &message.properties;
        let texts =
            [&properties.content_type, &properties.response_topic].into_iter().flatten().map(String::len);
        let correlation = properties.correlation_data.as_ref().map_or(0, Vec::len);
        Self {
            topic: hash(&message.topic),
            label: message.topic.chars().take(LABEL_CHARS).collect(),
            bytes: OVERHEAD_BYTES
                + message.topic.len()
                + message.payload.len()
                + texts.sum::<usize>()
                + correlation,
            is_durable: message.qos != Qos::AtMostOnce,
            is_request: properties.response_topic.is_some(),
        }
    }
}

impl Entry {
    pub(super) fn new(summary: Summary, body: Body, now: Instant) -> Self {
        Self { state: State::Due(now), failures: 0, ..Self::held(summary, Some(body), now) }
    }

    pub(super) fn held(summary: Summary, body: Option<Body>, now: Instant) -> Self {
        Self {
            summary,
            body,
            arrived: now,
            state: State::Held,
            failures: 1,
            pauses: 0,
            has_failed_move: false,
        }
    }

    pub(super) fn is_stored(&self) -> bool {
        matches!(self.body, Some(Body::Stored(_)))
    }

    /// Its message, if that is only in memory and must not be lost.
    pub(super) fn storable(&self) -> Option<&Arc<Message>> {
        match &self.body {
            Some(Body::Memory(message)) if self.summary.is_durable => Some(message),
            _ => None,
        }
    }

    /// Whether later messages of its topic wait for it.
    pub(super) fn is_ordered(&self) -> bool {
        self.failures == 0 && !self.summary.is_request
    }

    /// Whether it is on the disk, and later messages of its topic wait for it.
    pub(super) fn is_backlog(&self) -> bool {
        self.is_stored() && self.is_ordered()
    }

    /// Makes it due after a pause that is longer than the previous one.
    pub(super) fn pause(&mut self, now: Instant) {
        self.state = State::Due(now + equal_jitter(exponential(PAUSES.0, PAUSES.1, self.pauses)));
        self.pauses = self.pauses.saturating_add(1);
    }
}
