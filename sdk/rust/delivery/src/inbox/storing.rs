//! When messages are written to the disk, so that they can be acknowledged before they are handled.

use std::time::{Duration, Instant};

use super::entry::{Entry, State};
use super::lanes::Lane;
use super::{Action, Body, FileId, Inbox, Key, Mode, Storing};

/// How long a message stays unacknowledged before it is stored early, and the pause after a failure to store.
pub(super) const STORE_AFTER: Duration = Duration::from_secs(2);
/// A topic whose call takes longer is stuck.
const SLOW_CALL: Duration = Duration::from_secs(1);
/// A stuck topic's messages are stored late when so many have arrived after its oldest: a broker's window may be far
/// smaller than the one that was asked for.
pub(super) const MAX_HELD: u64 = 8;
/// They are also stored when the oldest has waited for this time.
pub(super) const PATIENCE: Duration = Duration::from_secs(5);
/// After so long without room in the store or an acknowledgement, the inbox is blocked.
pub(super) const BLOCKED_AFTER: Duration = Duration::from_secs(10);

/// What the inbox knows of the shell's store.
#[derive(Default)]
pub(super) struct Store {
    is_busy: bool,
    /// Whether nothing was stored since the last failure.
    pub is_failing: bool,
    /// After a failure: when to try again, and when the inbox counts as blocked.
    retry_at: Option<Instant>,
    pub blocked_at: Option<Instant>,
}

impl<T> Inbox<T> {
    /// Whether messages are being written, which will make room.
    pub fn is_storing(&self) -> bool {
        self.store.is_busy
    }

    /// Whether a message that cannot be stored has held up the others for a while.
    pub fn is_blocked(&self, now: Instant) -> bool {
        self.store.blocked_at.is_some_and(|time| time <= now)
    }

    /// How many places on the disk have messages.
    pub fn stored_count(&self) -> usize {
        self.lanes.files.len()
    }

    /// Records the end of [`Action::Store`], with the messages that are on the disk now.
    pub fn stored(&mut self, files: impl IntoIterator<Item = (Key, FileId)>) {
        self.store.is_busy = false;
        for (key, file) in files {
            self.set_file(key, file);
        }
    }

    /// Records that a message is on the disk. A call that is in progress for it goes on.
    pub fn set_file(&mut self, key: Key, file: FileId) {
        self.store.is_failing = false;
        match self.lanes.remove(key) {
            // It was handled while it was written.
            None => self.queued.push_back(Action::Remove(key, file)),
            // The entry of the place's first message stands for this one too.
            Some(_) if self.lanes.files.contains(&file) => {}
            Some(entry) => self.lanes.insert(key, Entry { body: Some(Body::Stored(file)), ..entry }),
        }
    }

    /// Records that a message could not be stored.
    pub fn store_failed(&mut self, now: Instant) {
        self.store.is_failing = true;
        self.store.retry_at = Some(now + STORE_AFTER);
        self.store.blocked_at.get_or_insert(now + BLOCKED_AFTER);
    }

    /// Records that a stored message was removed, which has made room.
    pub fn removed(&mut self) {
        self.store.retry_at = None;
    }

    /// The times at which something may have to be stored.
    pub(super) fn store_times(&self) -> impl Iterator<Item = Instant> {
        let lanes = self.lanes.storable_lanes().filter_map(|(lane, oldest)| self.store_time(lane, oldest));
        lanes.chain(self.store.retry_at).chain(self.store.blocked_at)
    }

    /// When the messages of a lane are stored, of which `oldest` is the first in memory.
    fn store_time(&self, lane: Lane, oldest: Key) -> Option<Instant> {
        let first = self.lanes.get(self.lanes.first_in(lane)?)?;
        let oldest = self.lanes.get(oldest)?;
        // A dead letter is about to leave, unless that has failed before.
        let is_leaving = self.is_dead_letter(first) && !first.has_failed_move;
        let is_stuck = first.is_stored() || (first.failures > 0 && !is_leaving);
        if self.policy.storing == Storing::Early {
            let is_urgent = is_stuck || !self.has_room();
            return Some(if is_urgent { oldest.arrived } else { oldest.arrived + STORE_AFTER });
        }
        let stuck_at = match first.state {
            _ if is_stuck => oldest.arrived,
            State::Calling(since) => since + SLOW_CALL,
            _ => return None,
        };
        let is_urgent = self.arrived - oldest.position >= MAX_HELD || !self.is_half_empty();
        Some(if is_urgent { stuck_at } else { stuck_at.max(oldest.arrived + PATIENCE) })
    }

    pub(super) fn next_store(&mut self, now: Instant) -> Option<Action<T>> {
        if self.store.is_busy
            || self.store.retry_at.is_some_and(|time| time > now)
            || self.mode == Mode::Moving
        {
            return None;
        }
        let mut keys = Vec::new();
        if self.mode == Mode::Pausing {
            let mut owed = self.own.owed.iter().map(|receipt| receipt.key);
            let last_handled = owed.rfind(|key| self.lanes.get(*key).is_none())?;
            for (lane, _) in self.lanes.storable_lanes() {
                keys.extend(self.lanes.storable_in(lane).filter(|key| *key < last_handled));
            }
        } else {
            for (lane, oldest) in self.lanes.storable_lanes() {
                if self.store_time(lane, oldest).is_some_and(|time| time <= now) {
                    keys.extend(self.lanes.storable_in(lane));
                }
            }
        }
        // If the store has room only for some, the oldest free the most acknowledgements.
        keys.sort_unstable();
        let message = |key| Some((key, self.lanes.get(key)?.storable()?.clone()));
        let batch: Vec<_> = keys.into_iter().filter_map(message).collect();
        if batch.is_empty() {
            return None;
        }
        self.store.is_busy = true;
        Some(Action::Store(batch))
    }
}
