//! One message of an inbox.

use std::sync::Arc;
use std::time::Instant;

use sampan_mqtt_wire::{Message, Qos};

/// The most characters of a topic that stay in memory for reports.
const LABEL_CHARS: usize = 80;
/// About what a message in memory takes beside its content.
const OVERHEAD_BYTES: usize = 384;

/// Identifies a message in its inbox. Keys grow in the order of arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key(pub(super) u64);

/// The shell's number for a place on the disk. A place holds one message, or several of one topic in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileId(pub u64);

/// Where a message is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// In memory.
    Memory(Arc<Message>),
    /// On the disk, as the first message of this place.
    Stored(FileId),
}

/// What stays in memory of a stored message.
#[derive(Clone, Debug)]
pub struct Summary {
    /// A hash of its topic, and that topic's beginning.
    pub(super) topic: u64,
    pub(super) label: Box<str>,
    /// What it takes while it is in memory, which is more than on the disk.
    pub bytes: usize,
    /// Whether its quality of service is above 0.
    pub(super) is_durable: bool,
    pub(super) is_request: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// It is started at this time.
    Due(Instant),
    /// The same after a failure; a crowded inbox may start it sooner.
    Paused(Instant),
    /// Its call has begun at this time.
    Calling(Instant),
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
    /// How many messages that need an acknowledgement had arrived until then.
    pub position: u64,
    pub state: State,
    pub failures: u32,
    pub pauses: u32,
    /// Whether publishing it as a dead letter has failed.
    pub has_failed_move: bool,
}

impl Summary {
    /// For a stored message that was not read. It was acknowledged, so it must not be dropped like one of QoS 0.
    pub fn unread() -> Self {
        Self { topic: 0, label: Box::default(), bytes: 0, is_durable: true, is_request: false }
    }

    /// For a message that was read.
    pub fn of(message: &Message) -> Self {
        let properties = &message.properties;
        let texts =
            [&properties.content_type, &properties.response_topic].into_iter().flatten().map(String::len);
        let user = properties.user.iter().map(|pair| pair.0.len() + pair.1.len() + size_of_val(pair));
        let correlation = properties.correlation_data.as_ref().map_or(0, Vec::len);
        let content =
            message.topic.len() + message.payload.len() + correlation + texts.chain(user).sum::<usize>();
        Self {
            topic: crate::hash(&message.topic),
            label: message.topic.chars().take(LABEL_CHARS).collect(),
            bytes: OVERHEAD_BYTES + content,
            is_durable: message.qos != Qos::AtMostOnce,
            is_request: properties.response_topic.is_some(),
        }
    }
}

impl Entry {
    /// A message that is due for its first attempt.
    pub(super) fn new(summary: Summary, body: Option<Body>, now: Instant) -> Self {
        Self {
            summary,
            body,
            arrived: now,
            position: 0,
            state: State::Due(now),
            failures: 0,
            pauses: 0,
            has_failed_move: false,
        }
    }

    pub(super) fn is_stored(&self) -> bool {
        matches!(self.body, Some(Body::Stored(_)))
    }

    pub(super) fn is_running(&self) -> bool {
        matches!(self.state, State::Calling(_) | State::Moving)
    }

    /// When it is started, if it waits for that.
    pub(super) fn due(&self) -> Option<Instant> {
        match self.state {
            State::Due(time) | State::Paused(time) => Some(time),
            State::Calling(_) | State::Moving | State::Held => None,
        }
    }

    /// Its message, if that is only in memory and must not be lost.
    pub(super) fn storable(&self) -> Option<&Arc<Message>> {
        match &self.body {
            Some(Body::Memory(message)) if self.summary.is_durable => Some(message),
            _ => None,
        }
    }
}
