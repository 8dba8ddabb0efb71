//! Limits how often a file is written: each write to flash costs a commit of the file system's journal.

use std::time::{Duration, Instant};

/// A token bucket for writes. No I/O, no clock.
#[derive(Debug)]
pub struct Pace {
    interval: Duration,
    burst: u32,
    /// When the bucket is full again.
    full_at: Option<Instant>,
}

impl Pace {
    /// Allows `burst` writes at once, and one more for each `interval`.
    #[must_use]
    pub const fn new(interval: Duration, burst: u32) -> Self {
        Self { interval, burst, full_at: None }
    }

    /// Takes a token if there is one.
    pub fn allows(&mut self, now: Instant) -> bool {
        let full_at = self.full_at.map_or(now, |full_at| full_at.max(now)) + self.interval;
        let allowed = full_at.duration_since(now) <= self.interval * self.burst;
        if allowed {
            self.full_at = Some(full_at);
        }
        allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_followed_by_one_write_for_each_interval() {
        let (mut pace, start) = (Pace::new(Duration::from_secs(60), 2), Instant::now());
        let allowed = [0, 0, 0, 59, 60, 61].map(|at| pace.allows(start + Duration::from_secs(at)));
        assert_eq!(allowed, [true, true, false, false, true, false]);
    }
}
