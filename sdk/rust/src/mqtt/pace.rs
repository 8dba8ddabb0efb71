//! The rate at which messages are sent. It has no clock: times are durations since the client's start.
//!
//! The rate is the one that was set, until the broker drops or refuses messages. It then falls below the rate that the
//! broker has taken, and rises by a tenth after each half minute's worth of acknowledged messages.

use std::num::NonZeroU32;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
/// How far sending may catch up after a late call.
const BURST: Duration = Duration::from_millis(50);
/// A loss at a lower rate than this says nothing about the broker's limit.
const SLOWEST_GUESS: u32 = 15;
const SECONDS_PER_RISE: u32 = 30;

#[derive(Default)]
pub(super) struct Pace {
    /// The limit of the program, or of a known broker.
    pub limit: Option<NonZeroU32>,
    learned: Option<u32>,
    next: Duration,
    /// When the second began whose acknowledgements are counted, and their number.
    second: (Duration, u32),
    /// The most acknowledgements in a second since the rate last fell.
    peak: u32,
    /// The acknowledgements since the rate last changed.
    streak: u32,
}

impl Pace {
    /// Messages a second.
    pub(super) fn rate(&self) -> Option<u32> {
        self.limit.map(NonZeroU32::get).into_iter().chain(self.learned).min()
    }

    /// When the next message may be sent.
    pub(super) fn next(&self) -> Duration {
        self.next
    }

    pub(super) fn sent(&mut self, now: Duration) {
        if let Some(rate) = self.rate() {
            self.next = self.next.max(now.saturating_sub(BURST)) + SECOND / rate;
        }
    }

    pub(super) fn acknowledged(&mut self, now: Duration) {
        let (since, count) = if now < self.second.0 + SECOND { self.second } else { (now, 0) };
        self.second = (since, count + 1);
        self.peak = self.peak.max(count + 1);
        self.streak = self.streak.saturating_add(1);
        if let Some(rate) = self.learned.filter(|rate| self.streak / SECONDS_PER_RISE >= *rate) {
            (self.learned, self.streak) = (Some(rate.saturating_add(rate.div_ceil(10))), 0);
        }
    }

    /// The broker has dropped or refused a message. If it takes none at all, the rate is not the cause.
    pub(super) fn slow_down(&mut self) {
        if self.peak > 0 {
            let taken = self.peak.max(SLOWEST_GUESS).min(self.rate().unwrap_or(u32::MAX));
            self.learned = Some((taken - taken.div_ceil(4)).max(1));
            (self.peak, self.streak, self.second.1) = (0, 0, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_falls_below_what_the_broker_took_and_rises_up_to_the_limit() {
        let mut pace = Pace { limit: NonZeroU32::new(200), ..Pace::default() };
        (0..100).for_each(|_| pace.acknowledged(SECOND));
        (0..5).for_each(|_| pace.slow_down());
        assert_eq!(pace.rate(), Some(75));
        (0..75 * 30).for_each(|_| pace.acknowledged(SECOND));
        assert_eq!(pace.rate(), Some(83));
        (0..100_000).for_each(|_| pace.acknowledged(SECOND));
        assert_eq!(pace.rate(), Some(200));
    }

    #[test]
    fn a_pause_saves_up_no_burst() {
        let (mut pace, mut count) = (Pace { limit: NonZeroU32::new(90), ..Pace::default() }, 0);
        for now in (60_000..61_000).map(Duration::from_millis) {
            while pace.next() <= now {
                pace.sent(now);
                count += 1;
            }
        }
        assert!((90..=95).contains(&count), "{count}");
    }
}
