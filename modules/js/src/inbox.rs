//! Decides which received message is handled next, and when a failed one is tried again or given up. Each topic has a
//! queue, of which only the first message is ever in a call. It does no I/O and has no clock.
//!
//! Acknowledgements leave in the order of arrival, so an unfinished message keeps all later ones in the broker's window.
//! So the messages of a topic that is *stuck* are set aside on the volume, and one entry stands for them all. Where that
//! is not possible, the window or the inbox's memory gets *crowded*; messages with limited attempts are then hurried.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use sampan_guest::mqtt::{Message, Qos};

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// A topic whose call takes longer is stuck.
const SLOW: Duration = Duration::from_secs(1);
/// A stuck topic's messages are set aside when so many have arrived after its oldest: a broker's window may be far
/// smaller than the one that was asked for.
const MAX_HELD: u64 = 8;
/// They are also set aside when the oldest has waited for this time.
const PATIENCE: Duration = Duration::from_secs(5);
/// What a message costs in memory beside its content.
const OVERHEAD: usize = 256;

#[derive(Clone, Copy, Debug)]
pub struct Policy {
    pub max_attempts: Option<u32>,
    pub concurrency: usize,
    pub max_bytes: usize,
}

/// `T` identifies a message for its acknowledgement.
pub struct Inbox<T> {
    policy: Policy,
    /// The most unacknowledged messages that the broker sends.
    pub window: u64,
    topics: BTreeMap<String, VecDeque<Entry<T>>>,
    /// How many messages have arrived that need an acknowledgement.
    arrived: u64,
    bytes: usize,
}

pub struct Entry<T> {
    pub message: Message,
    /// `None` if the entry stands for the messages that are set aside; `message` then has only their topic.
    token: Option<T>,
    pub failures: u32,
    position: u64,
    since: Instant,
    state: State,
}

#[derive(Clone, Copy)]
enum State {
    Due(Instant),
    Running(Instant),
    /// From the first time to the second, unless the inbox is crowded.
    Paused(Instant, Instant),
}

impl<T> Entry<T> {
    pub fn is_set_aside(&self) -> bool {
        self.token.is_none()
    }

    /// Whether the broker waits for its acknowledgement.
    pub fn is_held(&self) -> bool {
        self.token.is_some() && self.message.qos != Qos::AtMostOnce
    }

    fn is_stuck(&self, now: Instant) -> bool {
        let is_slow = matches!(self.state, State::Running(since) if now - since > SLOW);
        self.failures > 0 || self.is_set_aside() || is_slow
    }
}

impl<T> Inbox<T> {
    pub fn new(policy: Policy, window: u64) -> Self {
        Self { policy, window, topics: BTreeMap::new(), arrived: 0, bytes: 0 }
    }

    /// Adds a message. Returns false for one of QoS 0 that is discarded, because it would add to a long backlog.
    pub fn push(&mut self, message: Message, token: T, now: Instant) -> bool {
        let is_behind = !self.has_room() && self.topics.contains_key(&message.topic);
        if message.qos == Qos::AtMostOnce && is_behind {
            return false;
        }
        self.arrived += u64::from(message.qos != Qos::AtMostOnce);
        self.add(message, Some(token), now);
        true
    }

    /// Adds the entry for a topic's messages that an earlier container has set aside.
    pub fn restore(&mut self, topic: &str, now: Instant) {
        if !self.topics.contains_key(topic) {
            self.add(Message::new(topic, []), None, now);
        }
    }

    fn add(&mut self, message: Message, token: Option<T>, now: Instant) {
        self.bytes += size(&message);
        let queue = self.topics.entry(message.topic.clone()).or_insert_with(|| VecDeque::with_capacity(1));
        queue.push_back(Entry {
            message,
            token,
            failures: 0,
            position: self.arrived,
            since: now,
            state: State::Due(now),
        });
    }

    /// The oldest unacknowledged messages of a stuck topic, if they are to be set aside now; about `max_bytes` of them.
    pub fn blocking(&self, max_bytes: usize, now: Instant) -> Option<Vec<&Message>> {
        let stuck =
            self.topics.values().filter(|queue| queue.front().is_some_and(|first| first.is_stuck(now)));
        let held = stuck.filter_map(|queue| Some((queue.iter().find(|entry| entry.is_held())?, queue)));
        let (oldest, queue) = held.min_by_key(|(oldest, _)| oldest.position)?;
        let is_due =
            self.arrived - oldest.position >= MAX_HELD || now - oldest.since >= PATIENCE || !self.has_room();
        let mut bytes = 0;
        let fits = |message: &&Message| {
            let before = bytes;
            bytes += size(message);
            before < max_bytes
        };
        is_due.then(|| {
            queue
                .iter()
                .filter(|entry| entry.is_held())
                .map(|entry| &entry.message)
                .take_while(fits)
                .collect()
        })
    }

    /// Notes that so many of a topic's unacknowledged messages are on the volume, and returns their tokens. A call that
    /// is in progress for the first of them goes on.
    pub fn set_aside(&mut self, topic: &str, count: usize) -> Vec<T> {
        let mut tokens = Vec::new();
        let Some(queue) = self.topics.get_mut(topic) else { return tokens };
        let mut has_entry = queue.iter().any(Entry::is_set_aside);
        queue.retain_mut(|entry| {
            if !entry.is_held() || tokens.len() == count {
                return true;
            }
            tokens.extend(entry.token.take());
            self.bytes -= size(&entry.message);
            if std::mem::replace(&mut has_entry, true) {
                return false;
            }
            entry.message = Message::new(topic, []);
            self.bytes += size(&entry.message);
            true
        });
        queue.shrink_to_fit();
        tokens
    }

    /// Goes on to the next of a topic's messages that are set aside.
    pub fn renew(&mut self, topic: &str, now: Instant) {
        if let Some(entry) = self.topics.get_mut(topic).and_then(VecDeque::front_mut) {
            (entry.failures, entry.state) = (0, State::Due(now));
        }
    }

    /// Whether at least half of the memory is free.
    pub fn has_room(&self) -> bool {
        self.bytes <= self.policy.max_bytes / 2
    }

    /// Whether no further message should be read.
    pub fn is_full(&self) -> bool {
        self.bytes >= self.policy.max_bytes
    }

    pub fn max_attempts(&self) -> Option<u32> {
        self.policy.max_attempts
    }

    /// The message of a topic whose turn it is.
    pub fn first(&self, topic: &str) -> Option<&Entry<T>> {
        self.topics.get(topic)?.front()
    }

    /// When [`Inbox::start`] has a message, unless a call ends before.
    pub fn next_start(&self) -> Option<Instant> {
        self.next().map(|(at, _)| at)
    }

    /// Begins an attempt for the message that has been due for longest.
    pub fn start(&mut self, now: Instant) -> Option<&Message> {
        let topic = self.next().filter(|(at, _)| *at <= now)?.1.to_owned();
        let entry = self.topics.get_mut(&topic)?.front_mut()?;
        entry.state = State::Running(now);
        Some(&entry.message)
    }

    /// Counts a failed attempt, and pauses the topic. Returns whether the message is to be given up instead.
    pub fn fail(&mut self, topic: &str, now: Instant) -> bool {
        let Some(entry) = self.topics.get_mut(topic).and_then(VecDeque::front_mut) else { return false };
        entry.state = State::Paused(now, now + LONGEST_PAUSE.min(FIRST_PAUSE * (1 << entry.failures.min(8))));
        entry.failures = entry.failures.saturating_add(1);
        entry.message.qos == Qos::AtMostOnce
            || self.policy.max_attempts.is_some_and(|most| entry.failures >= most)
    }

    /// Ends an attempt without counting it: the trouble is not the message's.
    pub fn postpone(&mut self, topic: &str, until: Instant) {
        if let Some(entry) = self.topics.get_mut(topic).and_then(VecDeque::front_mut) {
            entry.state = State::Due(until);
        }
    }

    /// Removes the first message of a topic.
    pub fn finish(&mut self, topic: &str) -> Option<T> {
        let queue = self.topics.get_mut(topic)?;
        let entry = queue.pop_front()?;
        if queue.is_empty() {
            self.topics.remove(topic);
        } else if queue.len() * 4 < queue.capacity() {
            queue.shrink_to_fit();
        }
        self.bytes -= size(&entry.message);
        entry.token
    }

    /// Gives failed messages all their attempts again, at once: the script has changed.
    pub fn forgive(&mut self, now: Instant) {
        for entry in self.topics.values_mut().filter_map(VecDeque::front_mut) {
            entry.failures = 0;
            if !matches!(entry.state, State::Running(_)) {
                entry.state = State::Due(now);
            }
        }
    }

    /// Removes the waiting messages that the broker sends again on a new connection.
    pub fn forget_repeated(&mut self) {
        let stays = |entry: &Entry<T>| !entry.is_held() || matches!(entry.state, State::Running(_));
        self.topics.retain(|_, queue| {
            queue.retain(stays);
            !queue.is_empty()
        });
        self.bytes = self.topics.values().flatten().map(|entry| size(&entry.message)).sum();
    }

    fn firsts(&self) -> impl Iterator<Item = &Entry<T>> {
        self.topics.values().filter_map(VecDeque::front)
    }

    fn is_hurried(&self) -> bool {
        let unacknowledged = self
            .firsts()
            .filter(|entry| entry.is_held())
            .map(|entry| self.arrived + 1 - entry.position)
            .max()
            .unwrap_or(0);
        let is_crowded = unacknowledged * 4 >= self.window * 3 || self.bytes >= self.policy.max_bytes / 4 * 3;
        is_crowded && self.policy.max_attempts.is_some()
    }

    fn next(&self) -> Option<(Instant, &str)> {
        let running = self.firsts().filter(|entry| matches!(entry.state, State::Running(_))).count();
        let is_hurried = self.is_hurried();
        let due = |entry: &Entry<T>| match entry.state {
            State::Running(_) => None,
            State::Due(at) => Some(at),
            State::Paused(since, until) => Some(if is_hurried && entry.is_held() { since } else { until }),
        };
        let waiting = self.firsts().filter_map(|entry| Some((due(entry)?, entry.message.topic.as_str())));
        waiting.min().filter(|_| running < self.policy.concurrency)
    }
}

/// What a message costs in memory.
pub fn size(Message { topic, payload, properties, .. }: &Message) -> usize {
    let texts = [&properties.content_type, &properties.response_topic].into_iter().flatten().map(String::len);
    let user = properties.user.iter().map(|pair| pair.0.len() + pair.1.len() + size_of_val(pair));
    let correlation = properties.correlation_data.as_ref().map_or(0, Vec::len);
    OVERHEAD + topic.len() + payload.len() + correlation + texts.chain(user).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: Policy = Policy { max_attempts: Some(3), concurrency: 8, max_bytes: 1 << 20 };

    fn filled(policy: Policy, topics: &str, now: Instant) -> Inbox<usize> {
        let mut inbox = Inbox::new(policy, 20);
        for (number, topic) in topics.split(' ').enumerate() {
            assert!(inbox.push(Message::new(topic, [number as u8]), number, now));
        }
        inbox
    }

    fn started(inbox: &mut Inbox<usize>, now: Instant) -> Vec<u8> {
        std::iter::from_fn(|| inbox.start(now).map(|message| message.payload[0])).collect()
    }

    #[test]
    fn a_topic_is_handled_in_order_and_holds_up_no_other() {
        let now = Instant::now();
        let mut inbox = filled(POLICY, "a a b b", now);
        assert_eq!(started(&mut inbox, now), [0, 2]);
        assert!(!inbox.fail("a", now));
        assert_eq!(inbox.finish("b"), Some(2));
        assert_eq!(started(&mut inbox, now), [3]);
        assert_eq!(started(&mut inbox, now + FIRST_PAUSE), [0]);
        assert!(!inbox.fail("a", now));
        assert_eq!(inbox.next_start(), Some(now + 2 * FIRST_PAUSE));
        assert!(inbox.fail("a", now));
        assert_eq!(inbox.finish("a"), Some(0));
        assert_eq!(started(&mut inbox, now), [1]);
    }

    #[test]
    fn a_failing_message_is_hurried_before_the_window_is_full_unless_attempts_have_no_limit() {
        for (max_attempts, expected) in [(Some(3), &[0][..]), (None, &[])] {
            let now = Instant::now();
            let mut inbox = filled(Policy { max_attempts, ..POLICY }, "bad", now);
            assert!(inbox.start(now).is_some() && !inbox.fail("bad", now));
            for number in 1..15 {
                assert!(started(&mut inbox, now).is_empty());
                inbox.push(Message::new("good", ""), number, now);
                inbox.finish("good");
            }
            assert_eq!(started(&mut inbox, now), expected);
            assert!(!inbox.fail("bad", now + 2 * SLOW));
        }
    }

    #[test]
    fn the_messages_of_a_stuck_topic_are_set_aside_and_keep_their_turn() {
        let now = Instant::now();
        let mut inbox = filled(Policy { max_attempts: None, ..POLICY }, "a a b a", now);
        let blocking = |inbox: &Inbox<usize>, bytes, at| -> Vec<u8> {
            inbox.blocking(bytes, at).into_iter().flatten().map(|message| message.payload[0]).collect()
        };
        assert!(blocking(&inbox, 9999, now + PATIENCE).is_empty());
        assert_eq!(started(&mut inbox, now), [0, 2]);
        assert_eq!(inbox.finish("b"), Some(2));
        assert_eq!(blocking(&inbox, 9999, now + PATIENCE), [0, 1, 3]);
        assert!(!inbox.fail("a", now) && blocking(&inbox, 9999, now).is_empty());
        for number in 4..=MAX_HELD as usize {
            inbox.push(Message::new("b", ""), number, now);
            inbox.finish("b");
        }
        assert_eq!(blocking(&inbox, 2 * OVERHEAD, now), [0, 1]);
        assert_eq!(inbox.set_aside("a", 2), [0, 1]);
        assert_eq!(inbox.next_start(), Some(now + FIRST_PAUSE));
        assert_eq!(blocking(&inbox, 9999, now + PATIENCE), [3]);
        inbox.forget_repeated();
        assert!(inbox.first("a").unwrap().is_set_aside());
        inbox.push(Message::new("a", [3]), 3, now);
        assert_eq!((inbox.finish("a"), started(&mut inbox, now)), (None, vec![3]));
        assert_eq!((inbox.finish("a"), inbox.bytes), (Some(3), 0));
    }

    #[test]
    fn calls_and_bytes_are_bounded() {
        let now = Instant::now();
        let mut inbox = filled(Policy { concurrency: 2, max_bytes: 4 * OVERHEAD, ..POLICY }, "a b c", now);
        assert_eq!((started(&mut inbox, now), inbox.next_start()), (vec![0, 1], None));
        let unreliable = |topic| Message { qos: Qos::AtMostOnce, ..Message::new(topic, [9]) };
        assert!(!inbox.push(unreliable("a"), 9, now) && !inbox.is_full());
        assert!(inbox.push(unreliable("d"), 9, now) && inbox.is_full());
        inbox.forget_repeated();
        inbox.finish("a");
        assert_eq!((inbox.is_full(), started(&mut inbox, now)), (false, vec![9]));
        assert!(inbox.fail("d", now));
    }

    #[test]
    fn a_postponed_attempt_does_not_count() {
        let now = Instant::now();
        let mut inbox = filled(POLICY, "a", now);
        for _ in 0..10 {
            assert_eq!(started(&mut inbox, now), [0]);
            inbox.postpone("a", now);
        }
        assert!(!inbox.fail("a", now));
    }
}
