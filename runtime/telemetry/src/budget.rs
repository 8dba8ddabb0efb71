//! The daily limit of bytes, and its division among the classes of data. No I/O, no clock.
//!
//! The day is a sliding window of running time. The wall clock has no part in it, so that neither a clock that jumps nor
//! a restart renews the allowance.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::config::Signal;

const HOUR: Duration = Duration::from_secs(3600);
/// The current hour and the 24 before it.
const HOURS: usize = 25;

/// A class of data, with a queue, a spool and a part of the budget of its own. In the order of their priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Class {
    Events,
    Metrics,
    OwnLog,
    PodLogs,
    Traces,
}

impl Class {
    pub(crate) const ALL: [Self; 5] =
        [Self::Events, Self::Metrics, Self::OwnLog, Self::PodLogs, Self::Traces];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Events => "events",
            Self::Metrics => "metrics",
            Self::OwnLog => "own-log",
            Self::PodLogs => "pod-logs",
            Self::Traces => "traces",
        }
    }

    pub(crate) fn signal(self) -> Signal {
        match self {
            Self::Events | Self::OwnLog | Self::PodLogs => Signal::Logs,
            Self::Metrics => Signal::Metrics,
            Self::Traces => Signal::Traces,
        }
    }

    /// Whether it waits on disk. Spans do not, because a busy server would wear out the flash during an outage.
    pub(crate) fn is_spooled(self) -> bool {
        self != Self::Traces
    }

    /// The part of the daily limit that no other class can use.
    fn reserve(self, limit: u64) -> u64 {
        match self {
            Self::Events | Self::OwnLog => limit / 10,
            Self::Metrics | Self::PodLogs => limit / 5,
            Self::Traces => 0,
        }
    }

    /// Its part of the spool.
    pub(crate) fn spool_share(self, size: u64) -> u64 {
        match self {
            Self::Events | Self::OwnLog => size / 8,
            Self::Metrics => size / 4,
            Self::PodLogs => size / 2,
            Self::Traces => 0,
        }
    }
}

/// The bytes that were sent in the last day.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Usage {
    /// The current hour first.
    hours: VecDeque<BTreeMap<Class, u64>>,
    /// How much of the current hour has passed.
    elapsed: Duration,
}

impl Usage {
    pub(crate) fn advance(&mut self, by: Duration) {
        self.elapsed = self.elapsed.min(HOUR).saturating_add(by);
        while self.elapsed >= HOUR {
            self.elapsed -= HOUR;
            self.hours.push_front(BTreeMap::new());
            self.hours.truncate(HOURS);
        }
    }

    pub(crate) fn charge(&mut self, class: Class, bytes: u64) {
        let mut hour = self.hours.pop_front().unwrap_or_default();
        *hour.entry(class).or_default() += bytes;
        self.hours.push_front(hour);
    }

    fn of(&self, class: Class) -> u64 {
        self.hours.iter().filter_map(|hour| hour.get(&class)).sum()
    }

    /// How many bytes `class` may still send. `active` are the classes that are exported.
    pub(crate) fn available(&self, class: Class, limit: u64, active: &[Class]) -> u64 {
        let taken = Class::ALL.into_iter().map(|other| {
            let reserve = if other != class && active.contains(&other) { other.reserve(limit) } else { 0 };
            self.of(other).max(reserve)
        });
        let left = limit.saturating_sub(taken.sum());
        // Each request makes spans, which would otherwise take the room of log lines.
        if class == Class::Traces && active != [Class::Traces] {
            return left.min((limit / 10).saturating_sub(self.of(class)));
        }
        left
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_logs_leave_the_reserves_of_the_others() {
        let mut usage = Usage::default();
        assert_eq!(usage.available(Class::PodLogs, 1000, &Class::ALL), 600);
        assert_eq!(usage.available(Class::Metrics, 1000, &[Class::Metrics]), 1000);
        usage.charge(Class::PodLogs, 600);
        assert_eq!(Class::ALL.map(|class| usage.available(class, 1000, &Class::ALL)), [100, 200, 100, 0, 0]);
    }

    #[test]
    fn spans_take_at_most_a_tenth_beside_other_data() {
        let mut usage = Usage::default();
        assert_eq!(usage.available(Class::Traces, 1000, &Class::ALL), 100);
        usage.charge(Class::Traces, 100);
        assert_eq!(usage.available(Class::Traces, 1000, &Class::ALL), 0);
        assert_eq!(usage.available(Class::PodLogs, 1000, &Class::ALL), 500);
        assert_eq!(usage.available(Class::Traces, 1000, &[Class::Traces]), 900);
    }

    #[test]
    fn bytes_count_for_a_whole_day_of_running_time() {
        let mut usage = Usage::default();
        usage.advance(HOUR - Duration::from_secs(1));
        usage.charge(Class::Metrics, 1000);
        let mut usage: Usage = serde_json::from_str(&serde_json::to_string(&usage).unwrap()).unwrap();
        usage.advance(HOUR * 24);
        assert_eq!(usage.available(Class::Metrics, 1000, &[]), 0);
        usage.advance(Duration::from_secs(1));
        assert_eq!(usage.available(Class::Metrics, 1000, &[]), 1000);
    }
}
