//! The messages that wait for a session or a group, and those that are sent but not acknowledged.
//!
//! A queue has two parts, which are merged by sequence: its messages in the log after the cursor, and those in memory.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use super::ConnectionId;
use crate::memory::{Budget, Lease};
use crate::message::{Message, QueueId, Sequence, Target};
use crate::store::{InFlight, Location};

/// The memory of a place in a queue, with the room that a growing queue keeps free.
pub const ENTRY_BYTES: usize = 2 * size_of::<Entry>();

pub struct Queue {
    /// The last message that was taken from the log.
    pub cursor: Sequence,
    /// Whether its messages of QoS 1 and 2 go to the log.
    pub is_durable: bool,
    waiting: VecDeque<Entry>,
    /// Retained messages that new subscriptions have yet to get.
    pub replays: VecDeque<Replay>,
    /// In the order of sending.
    pub taken: VecDeque<Taken>,
    /// The size of the messages in `waiting`.
    waiting_bytes: usize,
    /// Of a group: its whole filter, and its members in the order of their turns.
    pub filter: Option<String>,
    pub members: VecDeque<QueueId>,
}

/// A message in memory.
pub struct Entry {
    pub message: Rc<Message>,
    pub target: Target,
    _lease: Lease,
}

/// Walks through the retained messages, so that a large set is sent without being queued.
pub struct Replay {
    pub filter: String,
    /// Newer retained messages reach the subscription as they are published.
    pub sequence: Sequence,
    /// The last topic that was sent.
    pub after: Option<String>,
}

pub struct Taken {
    pub flight: InFlight,
    pub source: Source,
    /// The connection on which it is in flight; `None` if it must be sent again.
    pub holder: Option<ConnectionId>,
    /// A message that a bridge keeps waits until then.
    pub not_before: Duration,
    /// The commit that has its copy in the queue of rejected messages. Until then a crash must find it here.
    pub copied_in: Option<u64>,
}

pub enum Source {
    Log(Location),
    Memory(Box<Entry>),
    /// Only PUBCOMP is missing.
    Delivered,
}

impl Entry {
    pub fn new(message: Rc<Message>, target: Target, budget: &Budget) -> Self {
        message.charge(budget);
        let _lease = budget.lease(ENTRY_BYTES + 4 * target.subscription_ids.len());
        Self { message, target, _lease }
    }

    fn size(&self) -> usize {
        ENTRY_BYTES + self.message.size()
    }
}

impl Taken {
    pub fn new(flight: InFlight, source: Source) -> Self {
        Self { flight, source, holder: None, not_before: Duration::ZERO, copied_in: None }
    }
}

impl Queue {
    pub fn new(cursor: Sequence) -> Self {
        let (waiting, replays, taken, members) = Default::default();
        Self { cursor, is_durable: false, waiting, replays, taken, waiting_bytes: 0, filter: None, members }
    }

    pub fn push(&mut self, entry: Entry) {
        self.waiting_bytes += entry.size();
        self.waiting.push_back(entry);
    }

    pub fn front(&self) -> Option<&Entry> {
        self.waiting.front()
    }

    pub fn pop(&mut self) -> Option<Entry> {
        let entry = self.waiting.pop_front()?;
        self.waiting_bytes -= entry.size();
        Some(entry)
    }

    /// Returns the memory that a burst has left behind.
    pub fn shrink(&mut self) {
        if self.waiting.capacity() > 2 * self.waiting.len() + 8 {
            self.waiting.shrink_to(self.waiting.len() + 4);
        }
        if self.taken.capacity() > 2 * self.taken.len() + 8 {
            self.taken.shrink_to(self.taken.len() + 4);
        }
    }

    pub fn waiting_count(&self) -> usize {
        self.waiting.len()
    }

    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    fn taken_in_memory(&self) -> impl Iterator<Item = &Entry> {
        self.taken
            .iter()
            .filter_map(|taken| if let Source::Memory(entry) = &taken.source { Some(&**entry) } else { None })
    }

    /// The number of its messages in memory, sent or not.
    pub fn memory_count(&self) -> usize {
        self.waiting.len() + self.taken_in_memory().count()
    }

    pub fn memory_bytes(&self) -> usize {
        self.waiting_bytes + self.taken_in_memory().map(Entry::size).sum::<usize>()
    }
}
