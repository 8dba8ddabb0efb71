//! Which message is started next, and when a failed one is tried again or given up.

use std::time::{Duration, Instant};

use super::entry::{Entry, State};
use super::{Action, Body, Discard, Inbox, Key, Mode, Order};
use crate::doubled;

/// The shortest and the longest pause before another attempt.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// In relaxed order, the pause of all repeated attempts after one has failed, so that many bad messages take little CPU time.
pub(super) const RETRY_SPACING: Duration = Duration::from_millis(100);
/// With so many failed messages, an inbox is crowded.
const CROWD: usize = 8;

/// An attempt that the shell must make, and end with [`Inbox::finish`] or [`Inbox::postpone`].
#[derive(Debug, PartialEq, Eq)]
pub struct Call {
    /// The message.
    pub key: Key,
    /// Where it is.
    pub body: Body,
    /// How often it has failed before.
    pub failures: u32,
    /// Whether it is published as a dead letter, in place of a call of the handler.
    pub is_dead_letter: bool,
}

/// How an attempt has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The handler returned success.
    Handled,
    /// It returned an error, trapped, or took too much time or memory.
    Failed,
    /// It says that another call would not help.
    Rejected,
    /// The container had no room for the call, which says nothing about the message.
    NoRoom,
}

impl<T> Inbox<T> {
    /// Begins the attempt that has been due for longest.
    pub fn next_call(&mut self, now: Instant) -> Option<Call> {
        let (_, key) = self.next_start().filter(|(due, _)| *due <= now)?;
        let entry = self.lanes.get(key)?;
        let is_dead_letter = self.is_dead_letter(entry);
        let call = Call { key, body: entry.body.clone()?, failures: entry.failures, is_dead_letter };
        let state = if is_dead_letter { State::Moving } else { State::Calling(now) };
        self.lanes.update(key, |entry| entry.state = state);
        Some(call)
    }

    /// When [`Self::next_call`] has an attempt, unless one ends before.
    pub fn next_call_time(&self) -> Option<Instant> {
        self.next_start().map(|(due, _)| due)
    }

    fn next_start(&self) -> Option<(Instant, Key)> {
        let running = || self.lanes.firsts().filter(|(_, entry)| entry.is_running());
        if self.mode == Mode::Pausing || running().count() >= self.policy.concurrency {
            return None;
        }
        // In relaxed order any number of messages may be failing. They leave half of the places to first attempts.
        let retries = running().filter(|(_, entry)| entry.failures > 0).count();
        let may_retry = self.policy.order == Order::Strict || retries < self.policy.concurrency.div_ceil(2);
        let is_hurried = self.is_hurried();
        let start_time = |entry: &Entry| {
            let due = entry.due()?;
            match self.mode {
                Mode::Moving if !entry.is_stored() => None,
                _ if entry.failures == 0 => Some(due),
                Mode::Running if !may_retry => None,
                Mode::Running
                    if is_hurried && entry.state == State::Paused(due) && entry.storable().is_some() =>
                {
                    Some(entry.arrived)
                }
                Mode::Running => Some(self.retry_at.map_or(due, |time| time.max(due))),
                // A pod that stops has time only to move a failed message, once.
                _ if self.is_dead_letter(entry) && !entry.has_failed_move => Some(entry.arrived),
                _ => None,
            }
        };
        self.lanes.firsts().filter_map(|(key, entry)| Some((start_time(entry)?, key))).min()
    }

    /// Whether limited attempts follow each other without pauses: messages pile up behind a failing one and cannot be
    /// stored, so that the broker's window or the memory is nearly full.
    fn is_hurried(&self) -> bool {
        let is_window_full = self.own.owed.len() * 4 >= usize::from(self.window) * 3;
        let is_memory_full = self.lanes.memory_bytes >= self.policy.max_bytes / 4 * 3;
        self.policy.order == Order::Strict
            && self.policy.max_attempts.is_some()
            && self.store.is_failing
            && (is_window_full || is_memory_full)
    }

    /// A message that is rejected counts as having failed `u32::MAX` times.
    fn is_exhausted(&self, failures: u32) -> bool {
        failures >= self.policy.max_attempts.unwrap_or(u32::MAX)
    }

    pub(super) fn is_dead_letter(&self, entry: &Entry) -> bool {
        let is_last_chance = matches!(self.mode, Mode::Moving | Mode::Evacuating) && entry.failures > 0;
        self.policy.has_dead_letters && (is_last_chance || self.is_exhausted(entry.failures))
    }

    /// Records the end of an attempt.
    pub fn finish(&mut self, key: Key, outcome: Outcome, now: Instant) {
        let Some(entry) = self.lanes.get(key) else { return };
        let lane = self.lanes.lane_of(key, entry);
        let was_stored = entry.is_stored();
        if outcome != Outcome::Handled && entry.failures > 0 && self.policy.order == Order::Relaxed {
            self.retry_at = Some(now + RETRY_SPACING);
        }
        let is_move = entry.state == State::Moving;
        let is_final = outcome == Outcome::Rejected || !entry.summary.is_durable;
        let failures = if is_final { u32::MAX } else { entry.failures.saturating_add(1) };
        let is_exhausted = self.is_exhausted(failures);
        let after_pause = now + self.pause(key, entry.pauses);
        match outcome {
            Outcome::Handled => _ = self.remove(key),
            // The trouble is not the message's, so the attempt does not count.
            _ if is_move || outcome == Outcome::NoRoom => self.lanes.update(key, |entry| {
                entry.has_failed_move |= is_move;
                entry.pauses = entry.pauses.saturating_add(1);
                entry.state = State::Due(after_pause);
            }),
            _ if is_exhausted
                && !self.policy.has_dead_letters
                && (is_final || self.policy.discard == Discard::Always) =>
            {
                let topic = self.remove(key);
                self.queued.push_back(Action::Discarded(topic));
            }
            _ => {
                let is_given_up = is_exhausted && self.policy.has_dead_letters;
                self.lanes.update(key, |entry| {
                    entry.failures = failures;
                    entry.pauses = entry.pauses.saturating_add(1);
                    entry.state = if is_given_up { State::Due(now) } else { State::Paused(after_pause) };
                });
            }
        }
        // A topic with a backlog takes turns with the others.
        if was_stored && let Some(next) = self.lanes.first_in(lane) {
            self.lanes.update(next, |entry| {
                if let State::Due(due) = &mut entry.state {
                    *due = now.max(*due);
                }
            });
        }
    }

    /// The pause after so many earlier ones.
    fn pause(&self, key: Key, earlier: u32) -> Duration {
        let pause = doubled(FIRST_PAUSE, earlier, LONGEST_PAUSE);
        if self.policy.order == Order::Strict {
            return pause;
        }
        // Many messages of a topic fail together, and should not all return at once.
        let percent = 50 + crate::hash((key.0, earlier)) as u32 % 51;
        pause * percent / 100
    }

    /// Ends an attempt without counting it, and repeats it at a given time.
    pub fn postpone(&mut self, key: Key, until: Instant) {
        self.lanes.update(key, |entry| entry.state = State::Due(until));
    }

    /// The messages that have failed and hold up their lanes, the oldest first: the beginning of each one's topic, and when
    /// it came into the inbox.
    pub fn failing(&self) -> impl Iterator<Item = (&str, Instant)> {
        let failed = self.lanes.firsts().filter(|(_, entry)| entry.failures > 0);
        failed.map(|(_, entry)| (&*entry.summary.label, entry.arrived))
    }

    /// Gives failed messages all their attempts again, at once: the handler has changed.
    pub fn forgive(&mut self, now: Instant) {
        let keys: Vec<_> = self.lanes.firsts().map(|(key, _)| key).collect();
        for key in keys {
            self.lanes.update(key, |entry| {
                entry.failures = 0;
                entry.pauses = 0;
                if entry.due().is_some() {
                    entry.state = State::Due(now);
                }
            });
        }
    }

    /// Gives up a message without attempts left, if it holds up another one or the inbox is crowded.
    pub(super) fn next_discard(&mut self, now: Instant) -> Option<Action<T>> {
        self.policy.max_attempts?;
        let failed = || self.lanes.firsts().filter(|(_, entry)| entry.failures > 0);
        let is_crowded = self.store.blocked_at.is_some() || failed().count() >= CROWD;
        let is_in_the_way =
            |(key, entry): &(Key, &Entry)| is_crowded || self.lanes.in_lane_of(*key, entry).nth(1).is_some();
        let has_dead_letters = self.policy.has_dead_letters;
        let (key, _) = failed().filter(is_in_the_way).find(|(_, entry)| match entry.state {
            // With dead letters the user wants to keep what can be kept.
            State::Held => !has_dead_letters || self.is_blocked(now),
            State::Due(_) | State::Paused(_) => !has_dead_letters && self.is_exhausted(entry.failures),
            State::Calling(_) | State::Moving => false,
        })?;
        Some(Action::Discarded(self.remove(key)))
    }
}
