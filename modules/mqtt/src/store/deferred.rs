//! Deferred messages: pending records that queues may read before their commit.
//!
//! If all their queues are done with them, and no other record is pending, they are discarded instead of written.
//! Otherwise they are committed like any record.

use super::frame::HEADER_BYTES;
use super::{Location, Log, Record, Stored, record};
use crate::message::{Message, QueueId, Sequence, Target};

/// The most deferred messages. It is below the usual windows of publishers, so that a busy one never waits for the delay.
const MAX_MESSAGES: usize = 8;
/// The most queues of a deferred message, which bounds the memory and the searches.
const MAX_TARGETS: usize = 16;

/// A deferred message for one queue.
pub(super) struct Delivery {
    queue: QueueId,
    sequence: Sequence,
    location: Location,
    is_done: bool,
}

impl Log {
    /// Whether a pending record must be written, whatever the queues do.
    pub fn needs_commit(&self) -> bool {
        let deferred_end = self.deferred.last().map_or(self.active.length, |last| last.location.end());
        self.is_failing || deferred_end < self.active.length + self.pending.len() as u64
    }

    /// Whether a message can be deferred. A queue with a backlog on the disk would not take it in time.
    pub fn can_defer(&self, targets: &[Target]) -> bool {
        let keeps_up = |target: &Target| {
            let deferred = self.open_deliveries().filter(|delivery| delivery.queue == target.queue);
            self.backlog(target.queue).messages == deferred.count() as u64
        };
        self.keeps_state()
            && !self.needs_commit()
            && self.deferred.chunk_by(|one, next| one.sequence == next.sequence).count() < MAX_MESSAGES
            && (1..=MAX_TARGETS).contains(&targets.len())
            && targets.iter().all(keeps_up)
    }

    /// Appends a message that [`Log::can_defer`] has allowed.
    pub fn defer(&mut self, message: &Message, targets: &[Target]) {
        let (start, sequence) = (self.pending.len(), message.sequence);
        self.append(&Record::Message { message, targets, is_retained: false, receipt: None });
        let location = self.pending_from(start);
        let delivery = |target: &Target| Delivery { queue: target.queue, sequence, location, is_done: false };
        self.deferred.extend(targets.iter().map(delivery));
    }

    pub fn is_deferred(&self, sequence: Sequence) -> bool {
        self.deferred.iter().any(|delivery| delivery.sequence == sequence)
    }

    /// The queues of all deferred messages.
    pub fn deferred_queues(&self) -> impl Iterator<Item = QueueId> {
        self.deferred.iter().map(|delivery| delivery.queue)
    }

    /// The queues that still need a message, if it is deferred.
    pub fn queues_awaiting(&self, sequence: Sequence) -> impl Iterator<Item = QueueId> {
        self.open_deliveries()
            .filter(move |delivery| delivery.sequence == sequence)
            .map(|delivery| delivery.queue)
    }

    /// The queues that still need any deferred message.
    pub fn queues_awaiting_any(&self) -> impl Iterator<Item = QueueId> {
        self.open_deliveries().map(|delivery| delivery.queue)
    }

    /// Discards the pending records if they are all delivered messages, and returns whether it has.
    pub fn discard_delivered(&mut self) -> bool {
        let is_done = self.has_pending() && !self.needs_commit() && self.open_deliveries().next().is_none();
        if is_done {
            (self.pending, self.deferred) = Default::default();
            self.pending_messages = 0;
        }
        is_done
    }

    pub(super) fn read_deferred(&self, queue: QueueId, wanted: impl Fn(Sequence) -> bool) -> Option<Stored> {
        let location =
            self.open_deliveries().find(|one| one.queue == queue && wanted(one.sequence))?.location;
        let start = (location.offset - self.active.length) as usize;
        let body = self.pending.get(start + HEADER_BYTES..start + location.size as usize)?;
        record::message_for(body, queue, wanted).map(|(message, target)| Stored { message, target, location })
    }

    pub(super) fn release_deferred(&mut self, queue: QueueId, sequence: Sequence) {
        for delivery in &mut self.deferred {
            delivery.is_done |= (delivery.queue, delivery.sequence) == (queue, sequence);
        }
    }

    fn open_deliveries(&self) -> impl Iterator<Item = &Delivery> {
        self.deferred.iter().filter(|delivery| !delivery.is_done)
    }
}
