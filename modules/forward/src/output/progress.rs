//! Decides from an output's past requests when it sends the next, and with how many readings. Pure.

use std::time::Duration;

const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// The longest pause is the output's interval, within these bounds.
const LONGEST_PAUSE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(30));
const LONGEST_RETRY_AFTER: Duration = Duration::from_mins(10);

pub struct Progress {
    batch_size: usize,
    longest_pause: Duration,
    /// The most readings of the next request. Halving it finds the reading that a server refuses.
    pub limit: usize,
    /// The last pause, unless the server has responded since.
    pause: Option<Duration>,
    pub resumes_at: Duration,
}

impl Progress {
    pub fn new(batch_size: usize, interval: Duration) -> Self {
        let longest_pause = interval.clamp(LONGEST_PAUSE.0, LONGEST_PAUSE.1);
        Self { batch_size, longest_pause, limit: batch_size, pause: None, resumes_at: Duration::ZERO }
    }

    pub fn is_failing(&self) -> bool {
        self.pause.is_some()
    }

    pub fn stored(&mut self) {
        self.pause = None;
        self.limit = self.limit.saturating_mul(2).min(self.batch_size);
    }

    /// The server has refused a request with this many readings.
    pub fn refused(&mut self, count: usize) {
        self.pause = None;
        self.halve(count);
    }

    pub fn halve(&mut self, count: usize) {
        self.limit = count.div_ceil(2).max(1);
    }

    pub fn failed(&mut self, now: Duration, retry_after: Option<Duration>) {
        let pause = self.pause.map_or(FIRST_PAUSE, |last| self.longest_pause.min(last * 2));
        self.pause = Some(pause);
        self.resumes_at = now + pause.max(retry_after.unwrap_or_default().min(LONGEST_RETRY_AFTER));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends 1,000 readings, and returns those that were found to be bad and the number of requests.
    fn search(is_bad: fn(usize) -> bool) -> (Vec<usize>, usize) {
        let mut progress = Progress::new(1000, Duration::ZERO);
        let mut found = Vec::new();
        let mut requests = 0;
        let mut next = 0;
        while next < 1000 {
            let count = progress.limit.min(1000 - next);
            requests += 1;
            if !(next..next + count).any(is_bad) {
                progress.stored();
                next += count;
                continue;
            }
            progress.refused(count);
            if count == 1 {
                found.push(next);
                next += 1;
            }
        }
        (found, requests)
    }

    #[test]
    fn refused_readings_are_found_with_few_requests() {
        let (found, requests) = search(|index| index == 333 || index == 999);
        assert_eq!(found, [333, 999]);
        assert!(requests < 70, "{requests}");
        let (found, requests) = search(|_| true);
        assert_eq!(found.len(), 1000);
        assert!(requests < 1020, "{requests}");
    }

    #[test]
    fn pauses_grow_to_the_interval_unless_the_server_names_one() {
        let mut progress = Progress::new(1, Duration::from_secs(3));
        let mut pause = |retry_after: Option<u64>| {
            progress.failed(Duration::ZERO, retry_after.map(Duration::from_secs));
            progress.resumes_at.as_millis()
        };
        let pauses = [None, None, None, None, Some(20), Some(u64::MAX)].map(&mut pause);
        assert_eq!(pauses, [500, 1000, 2000, 3000, 20_000, 600_000]);
    }
}
