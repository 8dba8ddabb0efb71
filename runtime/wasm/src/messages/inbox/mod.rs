//! The messages that a subscriber has received and not handled, and what to do with them next. Pure.
//!
//! MQTT wants acknowledgements in the order of arrival, and a broker sends only a few messages ahead of them. So a message
//! that fails or takes long would hold up all others. It is stored on the node instead, and then acknowledged: no message
//! is acknowledged before it is handled, stored, or given up as the settings allow.

mod entry;
mod receipts;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use sampan_mqtt_wire::{Message, Qos};

pub(super) use self::entry::{Body, Summary};
use self::entry::{Entry, State, hash};
use self::receipts::{Receipt, Receipts};
use super::files::FileId;
use crate::trigger::Outcome;

/// The most unacknowledged messages that a broker of MQTT 5 is asked to send.
pub(super) const WINDOW: u16 = 16;
/// The most messages in memory; those of QoS 0 and brokers of MQTT 3.1.1 do not keep to the window.
const CAPACITY: usize = 1024;
/// While so many failed messages wait, those without attempts left are discarded.
const CONGESTION_THRESHOLD: usize = 8;
/// How long a message stays unacknowledged before it is stored.
const STORE_AFTER: Duration = Duration::from_secs(2);
/// After so long without room in the store or an acknowledgement, the inbox is blocked.
const BLOCKED_AFTER: Duration = Duration::from_secs(10);
/// A message of QoS 0 that has waited so long in a full inbox makes room.
const STALE_AFTER: Duration = Duration::from_secs(30);
/// How long skipped messages wait for the inbox to handle those that it has.
const MAX_CATCH_UP: Duration = Duration::from_secs(30);
/// The same for a pod that stops, which waits only a few seconds for its broker.
const MAX_FINAL_CATCH_UP: Duration = Duration::from_secs(2);
/// The pause of all repeated attempts after one of them has failed, so that many bad messages take little CPU time.
const RETRY_SPACING: Duration = Duration::from_millis(100);

/// The rules of an inbox.
#[derive(Clone, Copy)]
pub(super) struct Policy {
    /// The most calls at the same time.
    pub concurrency: usize,
    /// After how many failures a message may be given up.
    pub max_attempts: u32,
    /// From this size in memory on, the inbox takes no more.
    pub max_bytes: usize,
    /// Whether a message that is given up is published to another topic.
    pub has_dead_letters: bool,
}

/// The session through which a message has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// The subscriber's own.
    Own,
    /// One that a pod has left behind.
    Adopted,
}

/// A message as the broker sent it.
pub(super) struct Delivery {
    pub origin: Origin,
    /// The message; without its payload if that is too large.
    pub message: Message,
    /// Its identifier, unless it needs no acknowledgement.
    pub id: u16,
    /// Whether the broker may have sent it before.
    pub is_duplicate: bool,
    /// What becomes of it.
    pub disposition: Disposition,
}

/// What becomes of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disposition {
    /// It goes to the handler.
    Handle,
    /// It is not for the handler. The broker's is only acknowledged; a stored one is kept, or becomes a dead letter.
    Ignore,
    /// It is too large for this container, and kept for a later one.
    Hold,
}

/// Identifies a message in its inbox. Keys grow in the order of arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key(u64);

/// What the subscriber must do. Each call and each dead letter ends with [`Inbox::finish`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Call the handler.
    Call(Key, Body),
    /// Publish it as a dead letter.
    DeadLetter(Key, Body),
    /// Acknowledge the message with this quality of service and identifier.
    Acknowledge(Origin, Qos, u16),
    /// Write these to the disk, and then call [`Inbox::stored`].
    Store(Vec<(Key, Arc<Message>)>),
    /// Remove a stored message.
    Remove(FileId),
    /// Report that a message of this topic is given up.
    Discarded(String),
    /// Report that a message of QoS 0 and this topic has made room for others.
    Dropped(String),
}

/// Which messages are started and stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// All, as needed.
    Running,
    /// None is started. Those that hold back the acknowledgement of handled ones are stored.
    Pausing,
    /// Stored ones get a first attempt or become dead letters. The others are left to the broker.
    Moving,
    /// All get a first attempt; the failed ones are stored for another pod of this node.
    Leaving,
    /// The same without such a pod: the failed ones become dead letters if they can.
    Evacuating,
}

/// See the module's description.
pub(super) struct Inbox {
    policy: Policy,
    pub mode: Mode,
    /// Whether a call waits for a packet that is behind further messages.
    pub must_read: bool,
    entries: BTreeMap<Key, Entry>,
    /// The stored messages that wait behind a stored one of their topic in `entries`, by topic. No decision looks at
    /// them, so a long backlog does not make each step slower. For acknowledgements they count as handled.
    parked: BTreeMap<(u64, Key), Entry>,
    last_key: u64,
    own: Receipts,
    adopted: Receipts,
    /// The actions that follow from earlier events.
    queued: VecDeque<Action>,
    is_storing: bool,
    /// After a failure to store: when to try again, and when the inbox counts as blocked.
    store_at: Option<Instant>,
    blocked_at: Option<Instant>,
    retry_at: Option<Instant>,
}

impl Inbox {
    pub(super) fn new(policy: Policy) -> Self {
        Self {
            policy,
            mode: Mode::Running,
            must_read: false,
            entries: BTreeMap::new(),
            parked: BTreeMap::new(),
            last_key: 0,
            own: Receipts::default(),
            adopted: Receipts::default(),
            queued: VecDeque::new(),
            is_storing: false,
            store_at: None,
            blocked_at: None,
            retry_at: None,
        }
    }

    /// Whether it takes another message.
    pub(super) fn has_room(&self) -> bool {
        self.holds_less_than(CAPACITY, self.policy.max_bytes)
    }

    fn holds_less_than(&self, max_count: usize, max_bytes: usize) -> bool {
        let in_memory = self.entries.values().filter(|entry| matches!(entry.body, Some(Body::Memory(_))));
        let (count, bytes) =
            in_memory.fold((0, 0), |(count, bytes), entry| (count + 1, bytes + entry.summary.bytes));
        count.max(self.own.len() + self.adopted.len()) < max_count && bytes < max_bytes
    }

    /// Whether the broker should now send the messages again that were skipped, and are `due` for that. It sends all of
    /// them each time, so room for one more is not enough.
    pub(super) fn wants_redelivery(&self, due: Instant, now: Instant) -> bool {
        let is_untried =
            |entry: &Entry| entry.summary.is_durable && entry.failures == 0 && entry.state != State::Held;
        if self.catch_up_deadline(due) <= now {
            return self.has_room();
        }
        due <= now
            && !self.entries.values().any(is_untried)
            && self.holds_less_than(CAPACITY / 2, self.policy.max_bytes / 2)
    }

    /// From when on any room is enough for that.
    pub(super) fn catch_up_deadline(&self, due: Instant) -> Instant {
        due + if self.mode == Mode::Running { MAX_CATCH_UP } else { MAX_FINAL_CATCH_UP }
    }

    /// Whether messages are being written, which will make room.
    pub(super) fn is_storing(&self) -> bool {
        self.is_storing
    }

    /// Whether a message that cannot be stored has held up the others for a while.
    pub(super) fn is_blocked(&self, now: Instant) -> bool {
        self.blocked_at.is_some_and(|at| at <= now)
    }

    /// Whether a session awaits an acknowledgement.
    pub(super) fn owes(&self, origin: Origin) -> bool {
        (if origin == Origin::Own { &self.own } else { &self.adopted }).len() > 0
    }

    /// How many messages are on the disk.
    pub(super) fn stored_count(&self) -> usize {
        self.entries.values().filter(|entry| entry.is_stored()).count() + self.parked.len()
    }

    fn receipts(&mut self, origin: Origin) -> &mut Receipts {
        if origin == Origin::Own { &mut self.own } else { &mut self.adopted }
    }

    fn next_key(&mut self) -> Key {
        self.last_key += 1;
        Key(self.last_key)
    }

    /// Takes a message; returns its key, unless it is ignored or known from an earlier connection.
    pub(super) fn receive(&mut self, delivery: Delivery, now: Instant) -> Option<Key> {
        let Delivery { origin, mut message, id, is_duplicate, disposition } = delivery;
        let (key, is_awaited) = (self.next_key(), message.qos != Qos::AtMostOnce);
        if is_awaited {
            let receipt =
                Receipt { qos: message.qos, id, fingerprint: hash((&message.topic, &message.payload)) };
            let receipts = self.receipts(origin);
            if !is_duplicate {
                receipts.forget_former();
            } else if receipts.push_again(receipt) {
                return None;
            }
            receipts.push(receipt, key);
        }
        // No handler can see these, and they may be large.
        message.properties.user = Vec::new();
        let summary = Summary::of(&message);
        let entry = match disposition {
            Disposition::Handle => Entry::new(summary, Body::Memory(Arc::new(message)), now),
            Disposition::Hold if is_awaited => Entry::held(summary, None, now),
            Disposition::Hold | Disposition::Ignore => return None,
        };
        self.entries.insert(key, entry);
        Some(key)
    }

    /// Takes a message that an earlier container has stored.
    pub(super) fn restore(&mut self, file: FileId, summary: Summary, disposition: Disposition, now: Instant) {
        let (key, body) = (self.next_key(), Body::Stored(file));
        let entry = match disposition {
            Disposition::Handle => Entry::new(summary, body, now),
            Disposition::Ignore if self.policy.has_dead_letters => {
                Entry { failures: self.policy.max_attempts, ..Entry::new(summary, body, now) }
            }
            // It has not failed, so no limit of attempts discards it.
            Disposition::Ignore => Entry { failures: 0, ..Entry::held(summary, Some(body), now) },
            Disposition::Hold => Entry::held(summary, Some(body), now),
        };
        self.insert_stored(key, entry);
    }

    fn insert_stored(&mut self, key: Key, entry: Entry) {
        let topic = entry.summary.topic;
        let is_backlog = |entry: &Entry| entry.summary.topic == topic && entry.is_backlog();
        let is_waiting = is_backlog(&entry) && matches!(entry.state, State::Due(_));
        if is_waiting && self.entries.range(..key).any(|(_, earlier)| is_backlog(earlier)) {
            self.parked.insert((topic, key), entry);
        } else {
            self.entries.insert(key, entry);
        }
    }

    /// Brings back the first parked message of a topic.
    fn unpark(&mut self, topic: u64) {
        let first = self.parked.range((topic, Key(0))..=(topic, Key(u64::MAX))).next().map(|(at, _)| *at);
        if let Some(((_, key), entry)) = first.and_then(|at| self.parked.remove_entry(&at)) {
            self.entries.insert(key, entry);
        }
    }

    /// A connection has ended. Its messages are still handled, because the broker may have lost the session.
    pub(super) fn disconnected(&mut self, origin: Origin) {
        let receipts = if origin == Origin::Own { &mut self.own } else { &mut self.adopted };
        let is_unread = |key: &Key| self.entries.get(key).is_some_and(|entry| entry.body.is_none());
        let unread: Vec<_> = receipts.keys().filter(is_unread).collect();
        receipts.disconnected(|key| !unread.contains(&key));
        self.entries.retain(|key, _| !unread.contains(key));
    }

    /// The next messages of this origin belong to another session.
    pub(super) fn session_ended(&mut self, origin: Origin) {
        self.receipts(origin).forget_former();
    }

    /// Records the end of [`Action::Store`].
    pub(super) fn stored(&mut self, files: impl IntoIterator<Item = (Key, FileId)>) {
        self.is_storing = false;
        files.into_iter().for_each(|(key, file)| self.set_file(key, file));
    }

    /// Records that a message is on the disk.
    pub(super) fn set_file(&mut self, key: Key, file: FileId) {
        match self.entries.remove(&key) {
            Some(entry) => self.insert_stored(key, Entry { body: Some(Body::Stored(file)), ..entry }),
            None => self.queued.push_back(Action::Remove(file)),
        }
    }

    /// Records that a message could not be stored.
    pub(super) fn store_failed(&mut self, now: Instant) {
        self.store_at = Some(now + STORE_AFTER);
        self.blocked_at.get_or_insert(now + BLOCKED_AFTER);
    }

    /// Records that a stored message was removed, which has made room.
    pub(super) fn removed(&mut self) {
        self.store_at = None;
    }

    /// Records the end of a call or of a dead letter.
    pub(super) fn finish(&mut self, key: Key, outcome: Outcome, now: Instant) {
        let Policy { max_attempts, has_dead_letters, .. } = self.policy;
        let Some(entry) = self.entries.get_mut(&key) else { return };
        let (topic, was_stored, was_backlog) = (entry.summary.topic, entry.is_stored(), entry.is_backlog());
        let is_final = outcome == Outcome::Rejected || !entry.summary.is_durable;
        if outcome != Outcome::Handled && entry.failures > 0 {
            self.retry_at = Some(now + RETRY_SPACING);
        }
        match outcome {
            Outcome::Handled => drop(self.remove(key)),
            _ if entry.state == State::Moving => {
                entry.has_failed_move = true;
                entry.pause(now);
            }
            Outcome::NoRoom => entry.pause(now),
            _ if is_final && !has_dead_letters => {
                let label = self.remove(key);
                self.queued.push_back(Action::Discarded(label));
            }
            _ => {
                entry.failures = if is_final { max_attempts } else { entry.failures.saturating_add(1) };
                entry.pause(now);
                if has_dead_letters && entry.failures >= max_attempts {
                    entry.state = State::Due(now);
                }
            }
        }
        if was_backlog && !self.entries.get(&key).is_some_and(Entry::is_backlog) {
            self.unpark(topic);
        }
        // A topic with a backlog takes turns with the others.
        let is_next = |entry: &&mut Entry| was_stored && entry.summary.topic == topic && entry.is_ordered();
        if let Some(Entry { state: State::Due(due), .. }) = self.entries.values_mut().find(is_next) {
            *due = now.max(*due);
        }
    }

    /// Forgets a message; returns its topic.
    fn remove(&mut self, key: Key) -> String {
        let Some(entry) = self.entries.remove(&key) else { return String::new() };
        if let Some(Body::Stored(file)) = entry.body {
            self.queued.push_back(Action::Remove(file));
        }
        entry.summary.label.into()
    }

    /// The next thing to do now.
    pub(super) fn next_action(&mut self, now: Instant) -> Option<Action> {
        self.queued
            .pop_front()
            .or_else(|| self.next_acknowledgement())
            .or_else(|| self.next_discard(now))
            .or_else(|| self.next_call(now))
            .or_else(|| self.next_store(now))
    }

    /// When there will be something to do, if nothing else happens before.
    pub(super) fn next_time(&self, now: Instant) -> Option<Instant> {
        let storable = self.entries.values().filter(|entry| entry.storable().is_some());
        let store = storable.map(|entry| entry.arrived + STORE_AFTER).min();
        let stale = self.oldest_droppable().map(|(_, entry)| entry.arrived + STALE_AFTER);
        let start = self.next_start().map(|(due, _)| due);
        [start, store, stale, self.store_at, self.blocked_at]
            .into_iter()
            .flatten()
            .filter(|at| *at > now)
            .min()
    }

    fn next_acknowledgement(&mut self) -> Option<Action> {
        let is_settled = |key: Key| self.entries.get(&key).is_none_or(Entry::is_stored);
        let own = self.own.pop(is_settled).map(|receipt| (Origin::Own, receipt));
        let next = own.or_else(|| Some((Origin::Adopted, self.adopted.pop(is_settled)?)));
        if next.is_some() || self.own.len() + self.adopted.len() == 0 {
            self.blocked_at = None;
        }
        next.map(|(origin, receipt)| Action::Acknowledge(origin, receipt.qos, receipt.id))
    }

    fn oldest_droppable(&self) -> Option<(&Key, &Entry)> {
        let is_droppable = |entry: &Entry| !entry.summary.is_durable && matches!(entry.state, State::Due(_));
        self.entries.iter().find(|(_, entry)| is_droppable(entry)).filter(|_| !self.has_room())
    }

    fn next_discard(&mut self, now: Instant) -> Option<Action> {
        if let Some((&key, entry)) = self.oldest_droppable()
            && (self.must_read || entry.arrived + STALE_AFTER <= now)
        {
            return Some(Action::Dropped(self.remove(key)));
        }
        let policy = self.policy;
        if policy.max_attempts == u32::MAX {
            return None;
        }
        let failed = self.entries.values().filter(|entry| entry.failures > 0);
        let is_congested = self.blocked_at.is_some() || failed.count() >= CONGESTION_THRESHOLD;
        let must_go = |entry: &Entry| match entry.state {
            // With dead letters the user wants to keep what can be kept.
            State::Held => entry.failures > 0 && (!policy.has_dead_letters || self.is_blocked(now)),
            State::Due(_) => entry.failures >= policy.max_attempts && !policy.has_dead_letters,
            State::Calling | State::Moving => false,
        };
        let (&key, _) = self.entries.iter().find(|(_, entry)| is_congested && must_go(entry))?;
        Some(Action::Discarded(self.remove(key)))
    }

    fn is_dead_letter(&self, entry: &Entry) -> bool {
        let is_last_chance = matches!(self.mode, Mode::Moving | Mode::Evacuating) && entry.failures > 0;
        self.policy.has_dead_letters && (is_last_chance || entry.failures >= self.policy.max_attempts)
    }

    fn next_call(&mut self, now: Instant) -> Option<Action> {
        let (_, key) = self.next_start().filter(|(due, _)| *due <= now)?;
        let is_dead_letter = self.is_dead_letter(self.entries.get(&key)?);
        let entry = self.entries.get_mut(&key)?;
        let body = entry.body.clone()?;
        entry.state = if is_dead_letter { State::Moving } else { State::Calling };
        Some(if is_dead_letter { Action::DeadLetter(key, body) } else { Action::Call(key, body) })
    }

    /// The time and the key of the entry that is started next. The first attempts for a topic follow each other;
    /// requests have no order. Repeated attempts leave half of the places to first ones.
    fn next_start(&self) -> Option<(Instant, Key)> {
        let running =
            || self.entries.values().filter(|entry| matches!(entry.state, State::Calling | State::Moving));
        if self.mode == Mode::Pausing || running().count() >= self.policy.concurrency {
            return None;
        }
        let may_retry =
            running().filter(|entry| entry.failures > 0).count() < self.policy.concurrency.div_ceil(2);
        let mut topics = BTreeSet::new();
        let candidates = self.entries.iter().filter_map(|(key, entry)| {
            let is_first = !entry.is_ordered() || topics.insert(entry.summary.topic);
            let State::Due(due) = entry.state else { return None };
            let due = match self.mode {
                Mode::Moving if !entry.is_stored() => None,
                _ if entry.failures == 0 => is_first.then_some(due),
                Mode::Running => may_retry.then(|| self.retry_at.map_or(due, |at| at.max(due))),
                _ => (self.is_dead_letter(entry) && !entry.has_failed_move).then_some(entry.arrived),
            };
            Some((due?, *key))
        });
        candidates.min()
    }

    fn next_store(&mut self, now: Instant) -> Option<Action> {
        if self.is_storing || self.store_at.is_some_and(|at| at > now) || self.mode == Mode::Moving {
            return None;
        }
        let mut storable =
            self.entries.iter().filter_map(|(key, entry)| Some((*key, entry, entry.storable()?))).peekable();
        storable.peek()?;
        let backlog = self.entries.values().filter(|entry| entry.is_backlog());
        let backlog: BTreeSet<_> = backlog.map(|entry| entry.summary.topic).collect();
        let is_full = !self.has_room();
        let last_settled = self.own.keys().rev().find(|key| !self.entries.contains_key(key));
        let is_due = |key: Key, entry: &Entry| match self.mode {
            Mode::Pausing => last_settled.is_some_and(|last| key < last),
            _ => {
                (entry.failures > 0 && entry.state != State::Moving)
                    || entry.arrived + STORE_AFTER <= now
                    || backlog.contains(&entry.summary.topic)
                    || is_full
            }
        };
        let due = storable.filter(|(key, entry, _)| is_due(*key, entry));
        let batch: Vec<_> = due.map(|(key, _, message)| (key, message.clone())).collect();
        self.is_storing = !batch.is_empty();
        self.is_storing.then_some(Action::Store(batch))
    }
}
