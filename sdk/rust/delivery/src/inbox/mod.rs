//! The messages that a subscriber has received and not handled: which is called next, and which is tried again, stored,
//! given up or acknowledged.
//!
//! MQTT wants acknowledgements in the order of arrival, and a broker sends only a few messages ahead of them. So a message
//! that fails or takes long would hold up all others. It is stored on the disk instead, and then acknowledged: no message
//! is acknowledged before it is handled, stored, or given up as the policy allows.
//!
//! After each event the shell takes all of [`Inbox::next_action`], and then all of [`Inbox::next_call`].

mod attempts;
mod entry;
mod lanes;
mod receipts;
mod settings;
mod storing;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use sampan_mqtt_wire::{Message, Qos};

pub use self::attempts::{Call, Outcome};
pub use self::entry::{Body, FileId, Key, Summary};
use self::entry::{Entry, State};
use self::lanes::Lanes;
use self::receipts::{Receipt, Receipts};
pub use self::settings::{Discard, InvalidVariable, Order, Policy, Settings, Storing, parse_qos};

/// A message of QoS 0 that has waited so long in a full inbox makes room.
const STALE_AFTER: Duration = Duration::from_secs(30);
/// How long skipped messages wait for the inbox to handle those that it has.
const MAX_CATCH_UP: Duration = Duration::from_secs(30);
/// The same for a pod that stops, which waits only a few seconds for its broker.
const MAX_FINAL_CATCH_UP: Duration = Duration::from_secs(2);
/// A broker of MQTT 3.1.1 does not tell its window. This is Mosquitto's.
pub const ASSUMED_WINDOW: u16 = 20;

/// The session through which a message has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The subscriber's own.
    Own,
    /// One that a pod has left behind.
    Adopted,
}

/// A message as the broker sent it.
pub struct Delivery<T> {
    /// Its session.
    pub origin: Origin,
    /// The message; without its payload if that is too large.
    pub message: Message,
    /// Its packet identifier.
    pub id: u16,
    /// Whether the broker may have sent it before.
    pub is_duplicate: bool,
    /// What becomes of it.
    pub disposition: Disposition,
    /// What the shell needs to acknowledge it.
    pub token: T,
}

/// What becomes of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disposition {
    /// It goes to the handler.
    Handle,
    /// It is not for the handler. The broker's is only acknowledged; a stored one is kept, or becomes a dead letter.
    Ignore,
    /// It is too large for this container, and kept for a later one.
    Hold,
}

/// What the shell must do, other than a call.
#[derive(Debug, PartialEq, Eq)]
pub enum Action<T> {
    /// Acknowledge a message.
    Acknowledge(Origin, T),
    /// Write these to the disk, or the first ones of each topic, and then call [`Inbox::stored`].
    Store(Vec<(Key, Arc<Message>)>),
    /// Remove the first message of a place. If it has more, [`Inbox::refill`] takes the next one under this key.
    Remove(Key, FileId),
    /// Report that a message of this topic is given up.
    Discarded(String),
    /// Report that a message of QoS 0 and this topic has made room for others.
    Dropped(String),
}

/// Which messages are started and stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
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

/// The messages of one subscriber. `T` is what its shell needs to acknowledge one.
pub struct Inbox<T> {
    policy: Policy,
    /// The shell changes it when its container stops.
    pub mode: Mode,
    /// Whether a call waits for a packet that is behind further messages.
    pub must_read: bool,
    /// The most unacknowledged messages that the broker sends.
    pub window: u16,
    lanes: Lanes,
    last_key: u64,
    /// How many messages have arrived that need an acknowledgement.
    arrived: u64,
    own: Receipts<T>,
    adopted: Receipts<T>,
    withheld: BTreeSet<Key>,
    /// The actions that follow from earlier events.
    queued: VecDeque<Action<T>>,
    store: storing::Store,
    /// No repeated attempt begins before this time.
    retry_at: Option<Instant>,
}

impl<T> Inbox<T> {
    /// An empty inbox.
    pub fn new(policy: Policy) -> Self {
        Self {
            policy,
            mode: Mode::Running,
            must_read: false,
            window: ASSUMED_WINDOW,
            lanes: Lanes::new(policy.order),
            last_key: 0,
            arrived: 0,
            own: Receipts::new(),
            adopted: Receipts::new(),
            withheld: BTreeSet::new(),
            queued: VecDeque::new(),
            store: storing::Store::default(),
            retry_at: None,
        }
    }

    /// Lets requests, which have a response topic, run beside the other messages of their topic in strict order too. Then a handler
    /// may serve several at once, and send one to the topic that it is handling. Call it before the first message.
    pub fn leave_requests_unordered(&mut self) {
        self.lanes.orders_requests = false;
    }

    /// Whether it takes another message.
    pub fn has_room(&self) -> bool {
        self.holds_less_than(self.policy.max_messages, self.policy.max_bytes)
    }

    fn is_half_empty(&self) -> bool {
        self.holds_less_than(self.policy.max_messages / 2, self.policy.max_bytes / 2)
    }

    fn holds_less_than(&self, max_messages: usize, max_bytes: usize) -> bool {
        let owed = self.own.owed.len() + self.adopted.owed.len();
        self.lanes.memory_count.max(owed) < max_messages && self.lanes.memory_bytes < max_bytes
    }

    /// Whether a session awaits an acknowledgement, or has a message that was skipped.
    pub fn owes(&self, origin: Origin) -> bool {
        !self.receipts(origin).owed.is_empty() || self.has_skipped(origin)
    }

    /// Whether a message of the session's present connection was left to the broker.
    pub fn has_skipped(&self, origin: Origin) -> bool {
        self.receipts(origin).redeliver_at.is_some()
    }

    fn receipts(&self, origin: Origin) -> &Receipts<T> {
        if origin == Origin::Own { &self.own } else { &self.adopted }
    }

    fn receipts_mut(&mut self, origin: Origin) -> &mut Receipts<T> {
        if origin == Origin::Own { &mut self.own } else { &mut self.adopted }
    }

    fn next_key(&mut self) -> Key {
        self.last_key += 1;
        Key(self.last_key)
    }

    /// Whether a message that has just arrived must be left to the broker. If not, the shell passes it to [`Self::receive`].
    pub fn skips(&mut self, origin: Origin, qos: Qos, now: Instant) -> bool {
        if qos == Qos::AtMostOnce || (self.has_room() && !self.has_skipped(origin)) {
            return false;
        }
        self.receipts_mut(origin).redeliver_at.get_or_insert(now);
        true
    }

    /// Skips all further messages of a session, to get them again at this time with one that the shell could not keep.
    pub fn skip_until(&mut self, origin: Origin, time: Instant) {
        self.receipts_mut(origin).redeliver_at = Some(time);
    }

    /// Whether the shell should now connect again, so that the broker repeats the messages that were skipped. It repeats all
    /// of them each time, so room for one more is not enough.
    pub fn wants_redelivery(&self, origin: Origin, now: Instant) -> bool {
        let Some(due) = self.receipts(origin).redeliver_at else { return false };
        if now < due || matches!(self.mode, Mode::Pausing | Mode::Moving) {
            return false;
        }
        if due + self.max_catch_up() <= now {
            return self.has_room();
        }
        // In strict order, a message may wait behind a failing one for any time.
        let is_untried =
            |entry: &Entry| entry.summary.is_durable && entry.failures == 0 && entry.state != State::Held;
        self.is_half_empty()
            && (self.policy.order == Order::Strict || self.lanes.oldest(is_untried).is_none())
    }

    fn max_catch_up(&self) -> Duration {
        if self.mode == Mode::Running { MAX_CATCH_UP } else { MAX_FINAL_CATCH_UP }
    }

    /// Takes a message; returns its key, unless it is ignored, dropped, or known from an earlier connection.
    pub fn receive(&mut self, delivery: Delivery<T>, now: Instant) -> Option<Key> {
        let Delivery { origin, message, id, is_duplicate, disposition, token } = delivery;
        let key = self.next_key();
        let summary = Summary::of(&message);
        if summary.is_durable {
            self.arrived += 1;
            let fingerprint = crate::hash((id, message.qos as u8, &message.topic, &message.payload));
            let receipts = self.receipts_mut(origin);
            // A broker repeats what it has sent before it sends anything new.
            if !is_duplicate {
                receipts.forget_former();
            }
            let known = receipts.recognise(fingerprint);
            receipts.owed.push_back(Receipt {
                key: known.unwrap_or(key),
                fingerprint,
                topic: summary.topic,
                token,
            });
            if known.is_some() {
                return None;
            }
            // Its acknowledgement was lost, so it is handled again. The later ones of its topic must follow it again, or the
            // topic would end with an old value; those that still wait give way to their repetitions.
            for former in receipts.forget_topic(summary.topic) {
                if self
                    .lanes
                    .get(former)
                    .is_some_and(|entry| entry.storable().is_some() && !entry.is_running())
                {
                    self.lanes.remove(former);
                }
            }
        }
        let entry = match disposition {
            Disposition::Handle if !summary.is_durable && self.sheds(&summary) => {
                self.queued.push_back(Action::Dropped(summary.label.into()));
                return None;
            }
            Disposition::Handle => Entry::new(summary, Some(Body::Memory(Arc::new(message))), now),
            Disposition::Hold if summary.is_durable => {
                Entry { state: State::Held, failures: 1, ..Entry::new(summary, None, now) }
            }
            Disposition::Hold | Disposition::Ignore => return None,
        };
        self.lanes.insert(key, Entry { position: self.arrived, ..entry });
        Some(key)
    }

    /// Holds back the acknowledgement of a message that is about to be [finished](Self::finish), until [`Self::release`].
    /// Meanwhile a redelivery is not handled again. Returns false if the broker does not wait for its call.
    pub fn withhold(&mut self, key: Key) -> bool {
        self.lanes.get(key).and_then(Entry::storable).is_some() && self.withheld.insert(key)
    }

    /// Lets a withheld acknowledgement go.
    pub fn release(&mut self, key: Key) {
        self.withheld.remove(&key);
    }

    /// Whether a new message of QoS 0 is dropped.
    fn sheds(&self, summary: &Summary) -> bool {
        // Those behind a failing message cannot be stored, and must leave room for other topics.
        let is_behind = self.policy.order == Order::Strict
            && self.lanes.first_in(lanes::Lane::Topic(summary.topic)).is_some();
        !self.has_room() || (is_behind && !self.is_half_empty())
    }

    /// Takes a message that an earlier container has stored.
    pub fn restore(&mut self, file: FileId, summary: Summary, disposition: Disposition, now: Instant) {
        let key = self.next_key();
        let mut entry = Entry::new(summary, Some(Body::Stored(file)), now);
        match disposition {
            Disposition::Handle => {}
            Disposition::Ignore if self.policy.has_dead_letters => entry.failures = u32::MAX,
            // It has not failed, so no limit of attempts discards it.
            Disposition::Ignore => entry.state = State::Held,
            Disposition::Hold => {
                entry.state = State::Held;
                entry.failures = 1;
            }
        }
        self.lanes.insert(key, entry);
    }

    /// Takes the next message of a place after [`Action::Remove`], to be started at `due`. No call may begin in between.
    pub fn refill(&mut self, key: Key, file: FileId, summary: Summary, due: Instant) {
        self.lanes.insert(key, Entry::new(summary, Some(Body::Stored(file)), due));
    }

    /// A connection has ended. Its messages are still handled, because the broker may have lost the session.
    pub fn disconnected(&mut self, origin: Origin) {
        let is_unread = |key: &Key| self.lanes.get(*key).is_some_and(|entry| entry.body.is_none());
        let unread: Vec<_> =
            self.receipts(origin).owed.iter().map(|receipt| receipt.key).filter(is_unread).collect();
        self.receipts_mut(origin).disconnected(&unread);
        for key in unread {
            self.lanes.remove(key);
        }
    }

    /// The next messages of this origin belong to another session.
    pub fn session_ended(&mut self, origin: Origin) {
        self.receipts_mut(origin).forget_former();
    }

    /// The next thing to do now, other than a call.
    pub fn next_action(&mut self, now: Instant) -> Option<Action<T>> {
        self.queued
            .pop_front()
            .or_else(|| self.next_acknowledgement())
            .or_else(|| self.next_drop(now))
            .or_else(|| self.next_discard(now))
            .or_else(|| self.next_store(now))
    }

    /// When there will be an action or a redelivery, if nothing else happens before.
    pub fn next_time(&self, now: Instant) -> Option<Instant> {
        let stale = self.oldest_droppable().map(|(_, entry)| entry.arrived + STALE_AFTER);
        let skipped = [self.own.redeliver_at, self.adopted.redeliver_at].into_iter().flatten();
        let redeliveries = skipped.flat_map(|due| [due, due + self.max_catch_up()]);
        self.store_times().chain(stale).chain(redeliveries).filter(|time| *time > now).min()
    }

    fn next_acknowledgement(&mut self) -> Option<Action<T>> {
        let is_settled = |receipt: &mut Receipt<T>| {
            self.lanes.get(receipt.key).is_none_or(Entry::is_stored) && !self.withheld.contains(&receipt.key)
        };
        let next = match self.own.owed.pop_front_if(is_settled) {
            Some(receipt) => Some((Origin::Own, receipt)),
            None => self.adopted.owed.pop_front_if(is_settled).map(|receipt| (Origin::Adopted, receipt)),
        };
        if next.is_some() || (self.own.owed.is_empty() && self.adopted.owed.is_empty()) {
            self.store.blocked_at = None;
        }
        next.map(|(origin, receipt)| Action::Acknowledge(origin, receipt.token))
    }

    fn oldest_droppable(&self) -> Option<(Key, &Entry)> {
        if self.has_room() {
            return None;
        }
        self.lanes.oldest(|entry| !entry.summary.is_durable && entry.due().is_some())
    }

    fn next_drop(&mut self, now: Instant) -> Option<Action<T>> {
        let (key, entry) = self.oldest_droppable()?;
        if !self.must_read && now < entry.arrived + STALE_AFTER {
            return None;
        }
        Some(Action::Dropped(self.remove(key)))
    }

    /// Forgets a message; returns its topic.
    fn remove(&mut self, key: Key) -> String {
        let Some(entry) = self.lanes.remove(key) else { return String::new() };
        if let Some(Body::Stored(file)) = entry.body {
            self.queued.push_back(Action::Remove(key, file));
        }
        entry.summary.label.into()
    }
}
