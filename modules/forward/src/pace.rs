//! Tells when the broker waits for acknowledgements. Pure: the time comes in as data.
//!
//! A broker sends only so many unacknowledged messages, often 20, and does not say how many. Waiting for the flush
//! interval would then let 20 through in each. So the broker is taken to wait if it falls silent at the highest count
//! that it has ever reached. What it does after the acknowledgements shows whether that was so: a broker with a backlog
//! sends as many again at once. Right guesses shorten the next wait, and wrong ones lengthen it.

use std::time::Duration;

/// The silence after which the broker is taken to wait, while nothing speaks for or against that.
const PATIENCE: Duration = Duration::from_secs(1);
/// The same after a right guess.
const SHORT_PATIENCE: Duration = Duration::from_millis(20);
/// After this many right guesses in a row, there is no waiting.
const CERTAIN: u32 = 3;
/// Few brokers have a lower limit, so a silence at a lower count says little.
const USUAL_LIMIT: usize = 10;
/// The time in which a backlog must arrive, for each message and at least.
const REFILL: (Duration, Duration) = (Duration::from_millis(25), Duration::from_millis(100));

pub struct Pace {
    /// The limit that the client has asked for.
    maximum: usize,
    longest_patience: Duration,
    patience: Duration,
    /// The highest count of unacknowledged messages on this connection.
    peak: usize,
    /// The lowest count at which it has waited. Mosquitto 2.0.11 exceeds its limit while it sends a backlog, so that this
    /// may be far below the peak.
    limit: Option<usize>,
    right_guesses: u32,
    arrived_at: Duration,
    /// The longest time between two of the unacknowledged messages.
    longest_gap: Duration,
    probe: Option<Probe>,
    /// When messages were last acknowledged that may have held others back.
    pub released_at: Duration,
}

/// Acknowledgements whose effect is being watched.
struct Probe {
    /// The count of unacknowledged messages before them.
    count: usize,
    deadline: Duration,
    was_guessed: bool,
    has_arrival: bool,
}

impl Pace {
    /// The pace of a connection that begins now. No silence needs to last longer than `longest_patience`.
    pub fn new(maximum: usize, longest_patience: Duration, now: Duration) -> Self {
        Self {
            maximum,
            longest_patience,
            patience: PATIENCE,
            peak: 0,
            limit: None,
            right_guesses: 0,
            arrived_at: now,
            longest_gap: Duration::ZERO,
            probe: None,
            released_at: now,
        }
    }

    /// A message has arrived, and with it `count` are unacknowledged.
    pub fn arrived(&mut self, count: usize, now: Duration) {
        if count > 1 {
            self.longest_gap = self.longest_gap.max(now.saturating_sub(self.arrived_at));
        }
        self.arrived_at = now;
        if count > self.peak {
            self.peak = count;
            self.right_guesses = 0;
        }
        let Some(probe) = &mut self.probe else { return };
        if now > probe.deadline {
            if probe.was_guessed && !probe.has_arrival {
                self.patience = self.longest_patience.min(self.patience * 2);
                self.limit = None;
            }
            self.right_guesses = 0;
            self.probe = None;
            return;
        }
        self.patience = PATIENCE;
        probe.has_arrival = true;
        if count >= probe.count {
            // The limit may be lower than the peak, as after the messages that a broker repeats on a new connection.
            self.peak = count;
            self.limit = Some(self.limit.map_or(probe.count, |limit| limit.min(probe.count)));
            self.right_guesses = self.right_guesses.saturating_add(1);
            self.probe = None;
        }
    }

    /// Some or all of `count` messages are being acknowledged.
    pub fn acknowledged(&mut self, count: usize, now: Duration) {
        if count >= self.peak
            || self.limit == Some(count)
            || (count >= USUAL_LIMIT && now >= self.arrived_at + PATIENCE)
        {
            let time = REFILL.1.max(REFILL.0 * count.min(100) as u32);
            let was_guessed = self.waits_from(count).is_some_and(|time| now >= time);
            self.probe = Some(Probe { count, deadline: now + time, was_guessed, has_arrival: false });
        }
        if self.may_hold_back(count) {
            self.released_at = now;
        }
        self.longest_gap = Duration::ZERO;
    }

    /// Whether the broker may have messages that it does not send while `count` are unacknowledged.
    pub fn may_hold_back(&self, count: usize) -> bool {
        let is_plausible = count >= USUAL_LIMIT.min(self.maximum) || self.right_guesses > 0;
        (count >= self.peak && count > 0 && is_plausible) || self.limit == Some(count)
    }

    /// From when on the broker is taken to wait for `count` messages, unless another arrives.
    pub fn waits_from(&self, count: usize) -> Option<Duration> {
        // Messages that come at a steady rate have gaps too.
        let unusual = self.longest_gap * 3;
        let silence = match self.right_guesses {
            _ if count == 0 => return None,
            _ if count >= self.maximum => Duration::ZERO,
            _ if count < self.peak && self.limit == Some(count) => SHORT_PATIENCE.max(unusual),
            _ if count < self.peak => self.longest_patience,
            CERTAIN.. => Duration::ZERO,
            1.. => SHORT_PATIENCE.max(unusual),
            0 if count < USUAL_LIMIT => (self.patience * 10).max(unusual),
            0 => self.patience.max(unusual),
        };
        Some(self.arrived_at + silence.min(self.longest_patience))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a broker with a limit, at which messages are published at these milliseconds, against an output that takes
    /// 5 ms for a request and has a flush interval of a minute. Returns the number of requests and the time of the last.
    fn run(limit: usize, published: impl Iterator<Item = u64>) -> (usize, u64) {
        let mut published = published.peekable();
        let mut pace = Pace::new(1000, Duration::from_mins(1), Duration::ZERO);
        let mut count = 0;
        let mut requests = 0;
        let mut flush_at = None;
        let mut time = 0;
        while published.peek().is_some() || count > 0 {
            time += 1;
            while count < limit && published.next_if(|at| *at <= time).is_some() {
                count += 1;
                pace.arrived(count, Duration::from_millis(time));
                flush_at.get_or_insert(time + 60_000);
            }
            if flush_at == Some(time)
                || pace.waits_from(count).is_some_and(|at| at.as_millis() <= time.into())
            {
                time += 5;
                pace.acknowledged(count, Duration::from_millis(time));
                requests += 1;
                count = 0;
                flush_at = None;
            }
        }
        (requests, time)
    }

    #[test]
    fn a_backlog_does_not_wait_for_the_interval_whatever_the_limit_is() {
        for (limit, most_milliseconds) in [(1, 75_000), (10, 8000), (20, 5000), (100, 2000), (1000, 100)] {
            let (requests, time) = run(limit, std::iter::repeat_n(0, 10_000));
            assert_eq!(requests, 10_000 / limit);
            assert!(time < most_milliseconds, "{limit}: {time}");
        }
    }

    #[test]
    fn a_steady_flow_keeps_up_in_full_batches() {
        for (limit, gap, expected) in [(20, 10, 300), (20, 1000, 300), (1000, 10, 6), (1000, 1000, 99)] {
            let (requests, time) = run(limit, (0..6000).map(|index| index * gap));
            assert_eq!(requests, expected, "{limit} {gap}");
            assert!(time < 6000 * gap + 60_000, "{limit} {gap}: {time}");
        }
    }

    #[test]
    fn a_limit_is_remembered_while_the_broker_exceeds_it() {
        let at = Duration::from_secs;
        let mut pace = Pace::new(1000, at(60), at(0));
        for (count, second) in [(20, 0), (400, 1)] {
            (1..=count).for_each(|count| pace.arrived(count, at(second)));
            pace.acknowledged(count, at(1));
        }
        (1..=20).for_each(|count| pace.arrived(count, at(2)));
        assert_eq!(pace.waits_from(20), Some(at(2) + SHORT_PATIENCE));
        assert_eq!(pace.waits_from(19), Some(at(62)));
    }

    #[test]
    fn bursts_are_soon_not_taken_for_a_limit() {
        // Twelve devices are polled every five seconds for an hour.
        let (requests, _) = run(1000, (0..720 * 12).map(|index| index / 12 * 5000));
        assert!(requests < 65, "{requests}");
    }
}
