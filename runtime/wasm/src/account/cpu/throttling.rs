//! The effect of a container's CPU limit, counted in periods as the kernel counts that of a control group. Pure: times
//! are arguments, in nanoseconds since some start.

use std::time::Duration;

use sampan_cri::CpuThrottling;

/// The kernel's default period, 100 ms.
const PERIOD: u64 = 100_000_000;

/// The counters of one container. Its instances may be throttled at the same time, which counts once.
#[derive(Debug, Default)]
pub(crate) struct Throttling {
    /// The counts so far.
    pub counters: CpuThrottling,
    /// The first period that is not counted yet, and the first that is not counted as throttled.
    next_period: u64,
    next_throttled: u64,
    /// The end of the throttled time that is counted.
    throttled_until: u64,
}

impl Throttling {
    /// Records that the container runs at `now`, and for how long its limit stops it from then on.
    pub(crate) fn record(&mut self, now: u64, debt: Option<Duration>) {
        let nanos = debt.map_or(0, |debt| u64::try_from(debt.as_nanos()).unwrap_or(u64::MAX));
        let until = now.saturating_add(nanos);
        let count = |next: &mut u64| {
            let first = (now / PERIOD).max(*next);
            let end = until / PERIOD + 1;
            *next = end.max(*next);
            end.saturating_sub(first)
        };
        self.counters.periods += count(&mut self.next_period);
        if debt.is_some() {
            self.counters.throttled_periods += count(&mut self.next_throttled);
            self.counters.throttled_nanos += until.saturating_sub(now.max(self.throttled_until));
            self.throttled_until = self.throttled_until.max(until);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_periods_do_not_count_and_overlapping_waits_count_once() {
        let mut throttling = Throttling::default();
        for (now, debt) in [(10, None), (20, None), (1050, Some(200)), (1100, Some(160)), (1270, None)] {
            throttling.record(now * 1_000_000, debt.map(Duration::from_millis));
        }
        let expected = CpuThrottling { periods: 4, throttled_periods: 3, throttled_nanos: 210_000_000 };
        assert_eq!(throttling.counters, expected);
    }
}
