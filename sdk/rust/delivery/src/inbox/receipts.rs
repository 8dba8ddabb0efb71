//! The acknowledgements that one session owes, in the order in which its messages arrived.

use std::collections::VecDeque;
use std::time::Instant;

use super::Key;

/// The most messages of ended connections whose redelivery is recognised.
const MAX_FORMER: usize = 1024;

/// `T` is what the shell needs to acknowledge a message.
pub(super) struct Receipts<T> {
    /// Those that the present connection awaits.
    pub owed: VecDeque<Receipt<T>>,
    /// Those of ended connections, whose messages the broker will send again.
    former: Vec<Receipt<T>>,
    /// Set when a message was neither taken nor acknowledged. Later ones must not overtake its acknowledgement, so they
    /// are skipped too, and a new connection brings them all again, not before this time.
    pub redeliver_at: Option<Instant>,
}

pub(super) struct Receipt<T> {
    pub key: Key,
    /// A hash of the message as the broker knows it.
    pub fingerprint: u64,
    /// A hash of its topic.
    pub topic: u64,
    pub token: T,
}

impl<T> Receipts<T> {
    pub(super) fn new() -> Self {
        Self { owed: VecDeque::new(), former: Vec::new(), redeliver_at: None }
    }

    /// The key that a redelivered message had on an earlier connection.
    pub(super) fn recognise(&mut self, fingerprint: u64) -> Option<Key> {
        let index = self.former.iter().position(|receipt| receipt.fingerprint == fingerprint)?;
        Some(self.former.remove(index).key)
    }

    /// Makes the redeliveries of a topic count as new messages, and returns the keys that these had.
    pub(super) fn forget_topic(&mut self, topic: u64) -> Vec<Key> {
        self.former.extract_if(.., |receipt| receipt.topic == topic).map(|receipt| receipt.key).collect()
    }

    /// No further redelivery will come.
    pub(super) fn forget_former(&mut self) {
        self.former = Vec::new();
    }

    /// The connection has ended. The `unread` messages will count as new ones.
    pub(super) fn disconnected(&mut self, unread: &[Key]) {
        let read = self.owed.drain(..).filter(|receipt| !unread.contains(&receipt.key));
        self.former.extend(read);
        // If the oldest are forgotten, so is the rest of their topics when they come again.
        let excess = self.former.len().saturating_sub(MAX_FORMER);
        self.former.drain(..excess);
        self.redeliver_at = None;
    }
}
