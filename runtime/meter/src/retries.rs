//! Back-offs by key that outlast a restart of the process, so that an init system which restarts it every two seconds
//! does not restart them.
//!
//! While the process runs, a pause is measured by the monotonic clock. The file has wall-clock timestamps, and a pause
//! ends early rather than late if they cannot be trusted. The file is not synced: a power cut may cost an attempt.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use sampan_util::backoff::equal_jitter;
use sampan_util::file::Durability;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::stored;

/// A failure begins a new streak if the last pause ended so long ago.
const FORGET_AFTER: Duration = Duration::from_secs(6 * 3600);
const MAX_ENTRIES: usize = 256;
/// No pause is longer, whatever the file says.
const LONGEST: Duration = Duration::from_secs(31 * 86_400);

/// How the pauses after consecutive failures grow. Each is shortened by up to a half at random.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The first pause.
    pub initial: Duration,
    /// Each further pause, in percent of the one before.
    pub growth: u32,
    /// The longest pause.
    pub max: Duration,
    /// Whether the pause is written to the file.
    pub outlasts_restarts: bool,
}

impl Policy {
    /// Pauses that double, and outlast restarts.
    #[must_use]
    pub const fn doubling(initial: Duration, max: Duration) -> Self {
        Self { initial, growth: 200, max, outlasts_restarts: true }
    }

    /// The same pauses for this process alone.
    #[must_use]
    pub const fn in_memory(self) -> Self {
        Self { outlasts_restarts: false, ..self }
    }

    /// The pause with which attempts that each waste `bytes` take about 14 MB a month, given the jitter.
    #[must_use]
    pub fn pause_for(bytes: u64) -> Duration {
        Duration::from_secs(bytes / 4)
    }

    fn next(self, previous: Option<Duration>) -> Duration {
        let grown = previous.map_or(self.initial, |previous| previous.saturating_mul(self.growth) / 100);
        grown.max(self.initial).min(self.max).min(LONGEST)
    }
}

/// The back-offs of a process. Clones share them. The default has no file.
#[derive(Clone, Debug, Default)]
pub struct Retries(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    path: Option<PathBuf>,
    entries: BTreeMap<String, Entry>,
}

#[derive(Debug)]
struct Entry {
    /// The last pause before its jitter.
    pause: Duration,
    due: Instant,
    outlasts_restarts: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct File {
    written: Timestamp,
    boot: String,
    /// The last pause of each key, and how much of it was left when the file was written.
    pauses: BTreeMap<String, (Duration, Duration)>,
}

impl File {
    /// The time since the file was written; `None` if no clock tells.
    fn age(&self, now: Timestamp, boot: &str) -> Option<Duration> {
        // A clock that is not set shows the same times in each boot.
        let is_comparable = sampan_clock::is_set(now) == sampan_clock::is_set(self.written)
            && (sampan_clock::is_set(now) || boot == self.boot);
        Duration::try_from(now.duration_since(self.written)).ok().filter(|_| is_comparable)
    }
}

/// It is empty on a system that has none.
fn boot_id() -> String {
    if sampan_util::system::is_portable() {
        return String::new();
    }
    sampan_util::bounded::read_small_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}

impl Retries {
    /// Reads the back-offs of earlier runs, and writes to this file from now on.
    pub(crate) fn open(&self, path: PathBuf) {
        let (file, now) = (stored::read::<File>(&path), Instant::now());
        let age = file.age(Timestamp::now(), &boot_id());
        let mut table = self.0.lock();
        for (key, (pause, left)) in file.pauses {
            let left = left.min(LONGEST);
            let age = age.unwrap_or(left);
            if age < left + FORGET_AFTER {
                let due = now + left.saturating_sub(age);
                table.entries.insert(key, Entry { pause, due, outlasts_restarts: true });
            }
        }
        table.path = Some(path);
    }

    /// The file, for messages.
    #[must_use]
    pub fn path(&self) -> Option<PathBuf> {
        self.0.lock().path.clone()
    }

    /// The time until the next attempt is due.
    #[must_use]
    pub fn remaining(&self, key: &str) -> Duration {
        let due = self.0.lock().entries.get(key).map(|entry| entry.due);
        due.map_or(Duration::ZERO, |due| due.saturating_duration_since(Instant::now()))
    }

    /// Records a failure, and returns the pause until the next attempt. It may write a small file.
    pub fn failed(&self, key: &str, policy: Policy) -> Duration {
        let (mut table, now) = (self.0.lock(), Instant::now());
        table.entries.retain(|_, entry| now < entry.due + FORGET_AFTER);
        let pause = policy.next(table.entries.remove(key).map(|entry| entry.pause));
        if table.entries.len() >= MAX_ENTRIES {
            let earliest = table.entries.values().map(|entry| entry.due).min();
            table.entries.retain(|_, entry| Some(entry.due) != earliest);
        }
        let (delay, outlasts_restarts) = (equal_jitter(pause), policy.outlasts_restarts);
        table.entries.insert(key.to_owned(), Entry { pause, due: now + delay, outlasts_restarts });
        if outlasts_restarts {
            table.save();
        }
        delay
    }

    /// Makes the pause after a failure last at least `pause` from now, as the other side has requested.
    pub fn postpone(&self, key: &str, pause: Duration) {
        if let Some(entry) = self.0.lock().entries.get_mut(key) {
            entry.due = entry.due.max(Instant::now() + pause.min(LONGEST));
        }
    }

    /// Ends a streak of failures.
    pub fn succeeded(&self, key: &str) {
        let mut table = self.0.lock();
        if table.entries.remove(key).is_some_and(|entry| entry.outlasts_restarts) {
            table.save();
        }
    }
}

impl Table {
    fn save(&self) {
        let (Some(path), now) = (&self.path, Instant::now()) else { return };
        let durable = self.entries.iter().filter(|(_, entry)| entry.outlasts_restarts);
        let pauses = durable
            .map(|(key, entry)| (key.clone(), (entry.pause, entry.due.saturating_duration_since(now))));
        let file = File { written: Timestamp::now(), boot: boot_id(), pauses: pauses.collect() };
        if let Err(error) = stored::write(path, &file, Durability::Unsynced) {
            tracing::debug!(path = %path.display(), %error, "failed to store back-offs; a restart will end them");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);
    const POLICY: Policy = Policy::doubling(Duration::from_secs(600), Duration::from_secs(2400));

    #[test]
    fn a_restart_neither_ends_a_pause_nor_begins_a_new_streak() {
        let directory = tempfile::tempdir().unwrap();
        let restart = || {
            let retries = Retries::default();
            retries.open(directory.path().join("meter/retries.json"));
            retries
        };
        restart().failed("volatile", POLICY.in_memory());
        assert!(!directory.path().join("meter").exists());
        for minutes in [10, 20, 40, 40] {
            let pause = restart().failed("a", POLICY);
            assert!((MINUTE * minutes / 2..=MINUTE * minutes).contains(&pause), "{pause:?}");
            assert!((pause - MINUTE..=pause).contains(&restart().remaining("a")));
        }
        assert!(restart().remaining("b").is_zero());
        restart().succeeded("a");
        assert!(restart().remaining("a").is_zero() && restart().failed("a", POLICY) <= MINUTE * 10);
        std::fs::write(directory.path().join("meter/retries.json"), "{").unwrap();
        assert!(restart().remaining("a").is_zero());
    }

    #[test]
    fn only_a_clock_that_has_run_on_tells_the_age_of_the_file() {
        let (set, unset) = (sampan_clock::BUILT + MINUTE * 60, Timestamp::UNIX_EPOCH + MINUTE * 60);
        for (written, now, boot, age) in [
            (set, set + MINUTE, "other", Some(MINUTE)),
            (unset, unset + MINUTE, "same", Some(MINUTE)),
            (unset, unset + MINUTE, "other", None),
            (set, set - MINUTE, "same", None),
            (set, unset, "other", None),
            (unset, set, "same", None),
        ] {
            let file = File { written, boot: "same".to_owned(), ..File::default() };
            assert_eq!(file.age(now, boot), age, "{written} {now} {boot}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn old_failures_are_forgotten_and_the_table_is_bounded() {
        let retries = Retries::default();
        for _ in 0..5 {
            retries.failed("a", POLICY);
        }
        tokio::time::advance(POLICY.max + FORGET_AFTER).await;
        assert!(retries.failed("a", POLICY) <= POLICY.initial);
        for key in 0..2 * MAX_ENTRIES {
            retries.failed(&key.to_string(), POLICY);
        }
        assert!(retries.0.lock().entries.len() <= MAX_ENTRIES);
    }
}
