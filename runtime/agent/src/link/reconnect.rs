//! The pause after a connection has ended. Connections that keep ending early cost a handshake and the node's lists each
//! time, so their pauses grow, also across restarts.

use std::time::Duration;

use sampan_meter::{Policy, Retries};

const KEY: &str = "link";
/// A metered connection that ends sooner has failed.
const STABLE_AFTER: Duration = Duration::from_secs(300);
/// With these words, servers of all versions close a connection when another with the same key has come.
const REPLACED: &str = "replaced by a newer connection";

/// A connection that was in use until it ended.
pub(super) struct Ended {
    pub(super) why: String,
    pub(super) age: Duration,
    pub(super) is_metered: bool,
}

impl Ended {
    /// The back-off; `None` if the next attempt may follow at once. Only a clone replaces a connection that is in use, and
    /// how long that lasted depends on the clone's pause.
    fn policy(&self) -> Option<Policy> {
        let seconds = Duration::from_secs;
        match (self.why.contains(REPLACED), self.is_metered) {
            (true, true) => Some(Policy::doubling(seconds(3), seconds(1800))),
            (true, false) => Some(Policy::doubling(seconds(1), seconds(60)).in_memory()),
            (false, true) if self.age < STABLE_AFTER => Some(Policy::doubling(seconds(3), seconds(1800))),
            (false, _) => None,
        }
    }

    /// Records the end, and returns the least pause.
    pub(super) fn record(&self, retries: &Retries) -> Duration {
        let Some(policy) = self.policy() else {
            retries.succeeded(KEY);
            return Duration::ZERO;
        };
        let pause = retries.failed(KEY, policy);
        if pause > Duration::from_secs(20) {
            tracing::warn!(
                seconds = pause.as_secs(),
                "connections keep ending early; pausing before the next"
            );
        }
        pause
    }
}

/// What is left of the pause of an earlier run.
pub(super) fn remaining(retries: &Retries) -> Duration {
    retries.remaining(KEY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clone_and_a_flapping_metered_link_back_off_until_a_connection_lasts() {
        let replaced = "the connection is closed: replaced by a newer connection of the same node";
        for (why, age, is_metered, longest) in [
            (replaced, 2000, true, 1800),
            (replaced, 40, false, 60),
            ("the peer restarted", 20, true, 1800),
            ("the peer restarted", 20, false, 0),
            ("the peer restarted", 400, true, 0),
        ] {
            let retries = Retries::default();
            let ended = Ended { why: why.to_owned(), age: Duration::from_secs(age), is_metered };
            let pauses: Vec<u64> = (0..12).map(|_| ended.record(&retries).as_secs()).collect();
            assert!(pauses[0] <= 3 && (longest / 2..=longest).contains(&pauses[11]), "{why}: {pauses:?}");
            Ended { why: String::new(), age: STABLE_AFTER, is_metered }.record(&retries);
            assert!(remaining(&retries).is_zero());
        }
    }
}
