//! The rate at which messages are sent: the policy's, until the broker drops or refuses messages.

use std::num::NonZeroU32;
use std::time::Duration;

use super::{Policy, Throttle};

const SECOND: Duration = Duration::from_secs(1);
/// How far sending may catch up after a late call.
const BURST: Duration = Duration::from_millis(50);
/// A loss at a lower rate than this says nothing about the broker's limit.
const SLOWEST_GUESS: u32 = 15;
/// An adaptive rate rises by a tenth after so many seconds' worth of acknowledged messages.
const SECONDS_PER_RISE: u32 = 30;
/// The first stepped rate is below the 100 a second of AWS IoT.
const FIRST_STEP: u32 = 80;
const LAST_STEP: u32 = 5;
const STEP_TIME: Duration = Duration::from_hours(1);

#[derive(Default)]
pub(super) struct Pace {
    /// The rate after a loss, and the time at which it ends.
    reduced: Option<(u32, Duration)>,
    /// When the next message may be sent.
    pub next: Duration,
    /// When the second began whose acknowledgements are counted, and their number.
    second: Duration,
    count: u32,
    /// The most acknowledgements in a second since the rate last fell.
    peak: u32,
    /// The acknowledgements since the rate last changed.
    streak: u32,
}

impl Pace {
    /// Messages a second.
    pub(super) fn rate(&self, policy: &Policy, now: Duration) -> Option<u32> {
        let reduced = self.reduced.filter(|(_, until)| now < *until).map(|(rate, _)| rate);
        [policy.rate.map(NonZeroU32::get), reduced].into_iter().flatten().min()
    }

    pub(super) fn sent(&mut self, policy: &Policy, now: Duration) {
        if let Some(rate) = self.rate(policy, now) {
            self.next = self.next.max(now.saturating_sub(BURST)) + SECOND / rate;
        }
    }

    pub(super) fn acknowledged(&mut self, policy: &Policy, now: Duration) {
        if now >= self.second + SECOND {
            self.second = now;
            self.count = 0;
        }
        self.count += 1;
        self.peak = self.peak.max(self.count);
        self.streak = self.streak.saturating_add(1);
        if policy.throttle == Throttle::Adaptive
            && let Some((rate, _)) = &mut self.reduced
            && self.streak / SECONDS_PER_RISE >= *rate
        {
            *rate = rate.saturating_add(rate.div_ceil(10));
            self.streak = 0;
        }
    }

    /// The broker has dropped or refused a message.
    pub(super) fn slow_down(&mut self, policy: &Policy, now: Duration) {
        // If it takes none at all, the rate is not the cause.
        if self.peak == 0 {
            return;
        }
        let rate = self.rate(policy, now).unwrap_or(u32::MAX);
        self.reduced = Some(match policy.throttle {
            Throttle::None => return,
            Throttle::Adaptive => {
                let taken = self.peak.max(SLOWEST_GUESS).min(rate);
                ((taken - taken.div_ceil(4)).max(1), Duration::MAX)
            }
            Throttle::Stepped => ((rate / 2).clamp(LAST_STEP, FIRST_STEP), now + STEP_TIME),
        });
        self.peak = 0;
        self.streak = 0;
        self.count = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_adaptive_rate_falls_below_what_the_broker_took_and_rises_up_to_the_limit() {
        let policy = &Policy { rate: NonZeroU32::new(200), ..Policy::OUTBOX };
        let mut pace = Pace::default();
        (0..100).for_each(|_| pace.acknowledged(policy, SECOND));
        (0..5).for_each(|_| pace.slow_down(policy, SECOND));
        assert_eq!(pace.rate(policy, SECOND), Some(75));
        (0..75 * 30).for_each(|_| pace.acknowledged(policy, SECOND));
        assert_eq!(pace.rate(policy, SECOND), Some(83));
        (0..100_000).for_each(|_| pace.acknowledged(policy, SECOND));
        assert_eq!(pace.rate(policy, SECOND), Some(200));
    }

    #[test]
    fn a_stepped_rate_halves_at_each_loss_and_ends_after_an_hour() {
        let policy = &Policy::BRIDGE;
        let mut pace = Pace::default();
        for expected in [80, 40, 20, 10, 5, 5] {
            pace.acknowledged(policy, SECOND);
            pace.slow_down(policy, SECOND);
            assert_eq!(pace.rate(policy, STEP_TIME), Some(expected));
        }
        assert_eq!(pace.rate(policy, SECOND + STEP_TIME), None);
    }

    #[test]
    fn a_pause_saves_up_no_burst() {
        let policy = &Policy { rate: NonZeroU32::new(90), ..Policy::OUTBOX };
        let mut pace = Pace::default();
        let mut count = 0;
        for now in (60_000..61_000).map(Duration::from_millis) {
            while pace.next <= now {
                pace.sent(policy, now);
                count += 1;
            }
        }
        assert!((90..=95).contains(&count), "{count}");
    }
}
