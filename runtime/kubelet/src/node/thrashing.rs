//! Notices a node whose code does not fit into its memory, so that it is read from the disk again and again.
//!
//! Page faults alone may be few and cheap, and reads alone may be a guest's or a backup's. One bad minute may be the start.

use std::time::{Duration, Instant};

use sampan_util::system;

use super::conditions::Condition;

const WINDOW: Duration = Duration::from_mins(1);
/// What a bad window has at least, for each [`WINDOW`] of its length. A sound node of 40 MiB reads 15 MB.
const MIN_FAULTS: u64 = 100;
const MIN_BYTES: u64 = 100_000_000;
/// With more available bytes, the code has room.
const MAX_AVAILABLE: u64 = 96 << 20;
/// For how long a condition outlasts its cause. The work that causes it comes in bursts.
const SHOWN: Duration = Duration::from_mins(10);

/// The counters of this process, and the state of the machine.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    time: Instant,
    major_faults: u64,
    read_bytes: u64,
    available_bytes: u64,
    is_compiler_paging: bool,
}

impl Sample {
    pub(super) fn take(is_compiler_paging: bool) -> Self {
        Self {
            time: Instant::now(),
            major_faults: system::major_faults(),
            read_bytes: system::bytes_read_from_disks(),
            available_bytes: sampan_resources::memory().available,
            is_compiler_paging,
        }
    }

    /// Whether the time from `first` to this sample went into reading code.
    fn is_bad_since(&self, first: &Self) -> bool {
        let seconds = self.time.duration_since(first.time).as_secs().max(1);
        let for_each_window = |count: u64| count.saturating_mul(WINDOW.as_secs()) / seconds;
        self.available_bytes < MAX_AVAILABLE
            && for_each_window(self.major_faults.saturating_sub(first.major_faults)) >= MIN_FAULTS
            && for_each_window(self.read_bytes.saturating_sub(first.read_bytes)) >= MIN_BYTES
    }
}

#[derive(Debug, Default)]
pub(super) struct Thrashing {
    /// The first sample of the present window.
    first: Option<Sample>,
    was_last_window_bad: bool,
    thrashed_at: Option<Instant>,
    paged_at: Option<Instant>,
}

impl Thrashing {
    /// Takes a sample, and returns the conditions that hold. Pure.
    pub(super) fn observe(&mut self, sample: Sample) -> Vec<Condition> {
        let first = *self.first.get_or_insert(sample);
        if sample.time >= first.time + WINDOW {
            let is_bad = sample.is_bad_since(&first);
            if is_bad && self.was_last_window_bad {
                self.thrashed_at = Some(sample.time);
            }
            self.was_last_window_bad = is_bad;
            self.first = Some(sample);
        }
        if sample.is_compiler_paging {
            self.paged_at = Some(sample.time);
        }

        let is_shown = |time: Option<Instant>| time.is_some_and(|time| sample.time < time + SHOWN);
        let mut conditions = Vec::new();
        if is_shown(self.thrashed_at) {
            conditions.push(Condition {
                type_: "Thrashing",
                is_true: true,
                reason: "CodeIsReadRepeatedly",
                message:
                    "its code does not fit into memory, so it reads more than 100 MB a minute from the disk"
                        .into(),
            });
        }
        if is_shown(self.paged_at) {
            conditions.push(Condition {
                type_: "CompilerPaging",
                is_true: true,
                reason: "CompilerUsesPageFile",
                message:
                    "it compiles images in a page file for lack of memory, which is slow and wears flash"
                        .into(),
            });
        }
        conditions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The minutes with a condition, of twenty that have these faults and megabytes in their first `count`.
    fn shown(
        count: u64,
        faults: u64,
        megabytes: u64,
        available_mib: u64,
        pages: bool,
    ) -> Vec<(u64, &'static str)> {
        let start = Instant::now();
        let mut thrashing = Thrashing::default();
        let mut found = Vec::new();
        for minute in 0..20 {
            let conditions = thrashing.observe(Sample {
                time: start + Duration::from_mins(minute),
                major_faults: minute.min(count) * faults,
                read_bytes: minute.min(count) * megabytes * 1_000_000,
                available_bytes: available_mib << 20,
                is_compiler_paging: pages && minute < count,
            });
            found.extend(conditions.iter().map(|condition| (minute, condition.type_)));
        }
        found
    }

    #[test]
    fn two_bad_minutes_are_shown_for_ten() {
        assert_eq!(
            shown(2, 900, 600, 20, false),
            Vec::from_iter((2..12).map(|minute| (minute, "Thrashing")))
        );
    }

    #[test]
    fn a_start_a_backup_and_a_large_machine_are_no_thrashing() {
        assert_eq!(shown(1, 900, 600, 20, false), []);
        assert_eq!(shown(20, 10, 600, 20, false), []);
        assert_eq!(shown(20, 900, 15, 20, false), []);
        assert_eq!(shown(20, 900, 600, 500, false), []);
    }

    #[test]
    fn a_page_file_is_shown_at_once() {
        assert_eq!(
            shown(1, 0, 0, 20, true),
            Vec::from_iter((0..10).map(|minute| (minute, "CompilerPaging")))
        );
    }
}
