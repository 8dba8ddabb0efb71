//! Tells whether a connected client is minutes behind. Its queue has no timestamps, so the last message of the backlog is
//! followed until it is delivered.
//!
//! Times are durations since the client's start.

use std::time::Duration;

/// How long messages may wait for a broker that is connected.
const MAX_DELAY: Duration = Duration::from_mins(2);

/// The progress of a queue on one connection. An outage is another problem, so the shell begins anew after it.
#[derive(Debug, Default)]
pub struct Lag {
    /// What was the queue's end at a time, and that time.
    mark: Option<(u64, Duration)>,
    /// Whether the messages before the previous mark have waited too long.
    was_slow: bool,
}

impl Lag {
    /// Takes the positions of the queue's first message and of its end, in any unit that only grows.
    pub fn observe(&mut self, head: u64, end: u64, now: Duration) {
        if head >= end {
            *self = Self::default();
        } else if self.mark.is_none_or(|(position, _)| head >= position) {
            self.was_slow = self.is_overdue(now);
            self.mark = Some((end, now));
        }
    }

    /// Whether the followed message, or the one before it, has waited for two minutes.
    pub fn is_behind(&self, now: Duration) -> bool {
        self.was_slow || self.is_overdue(now)
    }

    fn is_overdue(&self, now: Duration) -> bool {
        self.mark.is_some_and(|(_, since)| now >= since + MAX_DELAY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_behind_while_its_messages_wait_for_minutes() {
        let mut lag = Lag::default();
        for (seconds, head, end, is_behind) in [
            (0, 0, 50, false),
            (100, 50, 950, false),
            (200, 100, 2100, false),
            (230, 150, 3150, true),
            (300, 950, 3200, true),
            (310, 3200, 3210, false),
            (900, 3210, 3210, false),
            (2000, 3210, 3220, false),
        ] {
            let now = Duration::from_secs(seconds);
            lag.observe(head, end, now);
            assert_eq!(lag.is_behind(now), is_behind, "{seconds}");
        }
    }
}
