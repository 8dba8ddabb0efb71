//! Tells when the forwarder works off old readings for minutes. Pure.
//!
//! Neither sign is enough alone: a device's clock may be wrong, and a busy forwarder may keep up.

use std::time::Duration;

use sampan_guest::problems::{Cause, Problem};
use sampan_telegraf::Now;

const MAX_AGE: Duration = Duration::from_mins(2);
/// A backlog that is worked off sooner is no problem.
const PATIENCE: Duration = Duration::from_secs(30);
/// A broker that has not had to wait for so long has nothing more.
const CAUGHT_UP: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Lag {
    since: Option<Duration>,
}

/// Whether the broker has nothing more, given since when it could have sent all that it has.
pub fn is_caught_up(free_since: Option<Duration>, now: Duration) -> bool {
    free_since.is_some_and(|since| now >= since + CAUGHT_UP)
}

impl Lag {
    /// Takes the time of the last reading, and since when the broker could have sent all that it has.
    pub fn observe(&mut self, last_time: Option<Duration>, free_since: Option<Duration>, now: Now) {
        let is_old = last_time.is_some_and(|time| time + MAX_AGE < now.unix);
        if is_old && !is_caught_up(free_since, now.running) {
            self.since.get_or_insert(now.running);
        } else {
            self.since = None;
        }
    }

    pub fn problem(&self, now: Duration) -> Option<Problem> {
        self.since.filter(|since| now >= *since + PATIENCE)?;
        let message = "the readings that arrive are more than two minutes old, and the broker has more; unless that follows \
                       an outage, raise the pod's CPU limit, or max_undelivered_messages and the broker's max_inflight_messages";
        Some(Problem::new("FallingBehind", Cause::Peer, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_readings_from_a_waiting_broker_are_a_problem() {
        for (age, is_waiting, is_behind) in [(200, true, true), (100, true, false), (200, false, false)] {
            let mut lag = Lag::default();
            for seconds in 10..50 {
                let now =
                    Now { running: Duration::from_secs(seconds), unix: Duration::from_secs(1000 + seconds) };
                lag.observe(
                    Some(now.unix - Duration::from_secs(age)),
                    (!is_waiting).then_some(Duration::ZERO),
                    now,
                );
                assert_eq!(lag.problem(now.running).is_some(), is_behind && seconds >= 40);
            }
        }
    }
}
