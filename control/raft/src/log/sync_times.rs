//! How long the log's recent syncs have taken. Pure.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// How many syncs are remembered, and for how long.
const KEPT: usize = 9;
const KEPT_FOR: Duration = Duration::from_mins(10);
/// Fewer syncs say nothing: every disk stalls now and then.
const LEAST: usize = 3;

/// See the module's description.
#[derive(Debug, Default)]
pub(super) struct SyncTimes(VecDeque<(Instant, Duration)>);

impl SyncTimes {
    pub(super) fn record(&mut self, now: Instant, duration: Duration) {
        self.0.truncate(KEPT - 1);
        self.0.push_front((now, duration));
    }

    pub(super) fn median(&self, now: Instant) -> Option<Duration> {
        let recent = self.0.iter().filter(|(at, _)| now.saturating_duration_since(*at) < KEPT_FOR);
        let mut durations: Vec<Duration> = recent.map(|(_, duration)| *duration).collect();
        if durations.len() < LEAST {
            return None;
        }
        durations.sort_unstable();
        durations.get(durations.len() / 2).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_follows_the_disk_and_ignores_a_single_stall() {
        let now = Instant::now();
        let mut times = SyncTimes::default();
        let mut after = |millis: &[u64]| {
            millis.iter().for_each(|millis| times.record(now, Duration::from_millis(*millis)));
            times.median(now).map(|median| median.as_millis())
        };
        assert_eq!(after(&[9_000]), None);
        assert_eq!(after(&[2; 20]), Some(2));
        assert_eq!(after(&[700; 4]), Some(2));
        assert_eq!(after(&[700]), Some(700));
        assert_eq!(times.median(now + KEPT_FOR), None);
    }
}
