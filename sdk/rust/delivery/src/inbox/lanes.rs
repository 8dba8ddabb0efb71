//! The entries of an inbox, in *lanes*: those of a lane are started one after another. Decisions look only at the first
//! entry of each lane, so a long backlog does not make each step slower.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::entry::{Entry, State};
use super::{Body, FileId, Key, Order};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    Topic(u64),
    /// Of an entry for which no other waits.
    Alone(Key),
}

pub(super) struct Lanes {
    order: Order,
    /// Whether requests wait for the earlier messages of their topic.
    pub orders_requests: bool,
    firsts: BTreeMap<Key, Entry>,
    waiting: BTreeMap<Key, Entry>,
    all: BTreeSet<(Lane, Key)>,
    /// The entries that are only in memory and must not be lost.
    storable: BTreeSet<(Lane, Key)>,
    /// The places on the disk, each of which has one entry.
    pub files: BTreeSet<FileId>,
    /// The number and the size of the messages in memory.
    pub memory_count: usize,
    pub memory_bytes: usize,
}

fn keys_in(index: &BTreeSet<(Lane, Key)>, lane: Lane) -> impl Iterator<Item = Key> {
    index.range((lane, Key(0))..=(lane, Key(u64::MAX))).map(|(_, key)| *key)
}

impl Lanes {
    pub(super) fn new(order: Order) -> Self {
        Self {
            order,
            orders_requests: order == Order::Strict,
            firsts: BTreeMap::new(),
            waiting: BTreeMap::new(),
            all: BTreeSet::new(),
            storable: BTreeSet::new(),
            files: BTreeSet::new(),
            memory_count: 0,
            memory_bytes: 0,
        }
    }

    pub(super) fn lane_of(&self, key: Key, entry: &Entry) -> Lane {
        let is_ordered = match self.order {
            _ if entry.state == State::Held => false,
            _ if entry.summary.is_request && !self.orders_requests => false,
            Order::Strict => true,
            Order::Relaxed => entry.failures == 0,
        };
        if is_ordered { Lane::Topic(entry.summary.topic) } else { Lane::Alone(key) }
    }

    pub(super) fn get(&self, key: Key) -> Option<&Entry> {
        self.firsts.get(&key).or_else(|| self.waiting.get(&key))
    }

    pub(super) fn first_in(&self, lane: Lane) -> Option<Key> {
        keys_in(&self.all, lane).next()
    }

    /// The keys in the lane of an entry.
    pub(super) fn in_lane_of(&self, key: Key, entry: &Entry) -> impl Iterator<Item = Key> {
        keys_in(&self.all, self.lane_of(key, entry))
    }

    /// The first entry of each lane, the oldest first.
    pub(super) fn firsts(&self) -> impl Iterator<Item = (Key, &Entry)> {
        self.firsts.iter().map(|(key, entry)| (*key, entry))
    }

    /// The oldest entry that has a property.
    pub(super) fn oldest(&self, has_property: impl Fn(&Entry) -> bool) -> Option<(Key, &Entry)> {
        let found = [&self.firsts, &self.waiting]
            .map(|entries| entries.iter().find(|(_, entry)| has_property(entry)));
        found.into_iter().flatten().map(|(key, entry)| (*key, entry)).min_by_key(|(key, _)| *key)
    }

    /// Each lane that has storable entries, with the oldest of them.
    pub(super) fn storable_lanes(&self) -> impl Iterator<Item = (Lane, Key)> {
        let next_lane = |(lane, _): &(Lane, Key)| {
            self.storable.range((Bound::Excluded((*lane, Key(u64::MAX))), Bound::Unbounded)).next().copied()
        };
        std::iter::successors(self.storable.first().copied(), next_lane)
    }

    pub(super) fn storable_in(&self, lane: Lane) -> impl Iterator<Item = Key> {
        keys_in(&self.storable, lane)
    }

    pub(super) fn insert(&mut self, key: Key, entry: Entry) {
        let lane = self.lane_of(key, &entry);
        match &entry.body {
            Some(Body::Stored(file)) => _ = self.files.insert(*file),
            Some(Body::Memory(_)) => {
                self.memory_count += 1;
                self.memory_bytes += entry.summary.bytes;
            }
            None => {}
        }
        if entry.storable().is_some() {
            self.storable.insert((lane, key));
        }
        let first = self.first_in(lane);
        self.all.insert((lane, key));
        if first.is_some_and(|first| first < key) {
            self.waiting.insert(key, entry);
        } else {
            self.waiting.extend(first.and_then(|first| self.firsts.remove_entry(&first)));
            self.firsts.insert(key, entry);
        }
    }

    pub(super) fn remove(&mut self, key: Key) -> Option<Entry> {
        let entry = self.firsts.remove(&key).or_else(|| self.waiting.remove(&key))?;
        let lane = self.lane_of(key, &entry);
        match &entry.body {
            Some(Body::Stored(file)) => _ = self.files.remove(file),
            Some(Body::Memory(_)) => {
                self.memory_count -= 1;
                self.memory_bytes -= entry.summary.bytes;
            }
            None => {}
        }
        self.storable.remove(&(lane, key));
        self.all.remove(&(lane, key));
        let first = self.first_in(lane);
        self.firsts.extend(first.and_then(|first| self.waiting.remove_entry(&first)));
        Some(entry)
    }

    /// Changes an entry, which may move it to another lane.
    pub(super) fn update(&mut self, key: Key, change: impl FnOnce(&mut Entry)) {
        if let Some(mut entry) = self.remove(key) {
            change(&mut entry);
            self.insert(key, entry);
        }
    }
}
