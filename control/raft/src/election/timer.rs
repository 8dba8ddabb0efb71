//! Until when a member has reason to believe that there is a leader, or that one is being elected. Pure.

use std::time::Duration;

use tokio::time::Instant;

/// How this member's votes get to its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum VoteWrites {
    /// It has written none since its start.
    #[default]
    None,
    Writing,
    /// The last one was written at this time, and took so long.
    Written(Instant, Duration),
}

/// See the module's description.
#[derive(Debug)]
pub(super) struct Timer {
    lease: Duration,
    /// When a leader's append last arrived.
    heard_at: Instant,
    /// When this member last left the turn to a candidate.
    gave_way_at: Instant,
    /// Whether it has asked for pre-votes since then.
    is_asking: bool,
}

impl Timer {
    pub(super) fn new(lease: Duration, now: Instant) -> Self {
        Self { lease, heard_at: now, gave_way_at: now, is_asking: false }
    }

    pub(super) fn record_append(&mut self, now: Instant) {
        self.heard_at = now;
        self.is_asking = false;
    }

    pub(super) fn give_way(&mut self, now: Instant) {
        self.gave_way_at = now;
        self.is_asking = false;
    }

    pub(super) fn set_asking(&mut self, is_asking: bool) {
        self.is_asking = is_asking;
    }

    pub(super) fn is_asking(&self) -> bool {
        self.is_asking
    }

    /// Whether a leader may still rely on this member's last acknowledgement.
    pub(super) fn has_leader(&self, now: Instant) -> bool {
        now < self.heard_at + self.lease
    }

    /// Whether this member knows neither of a leader nor of an election in progress.
    pub(super) fn is_idle(&self, now: Instant, votes: VoteWrites) -> bool {
        self.idle_from(now, votes) <= now
    }

    /// From when on this member may ask for pre-votes itself, unless something happens until then.
    pub(super) fn turn_from(&self, now: Instant, votes: VoteWrites) -> Instant {
        self.idle_from(now, votes).max(self.gave_way_at + self.lease)
    }

    fn idle_from(&self, now: Instant, votes: VoteWrites) -> Instant {
        let last_sign = match votes {
            VoteWrites::None => self.heard_at,
            VoteWrites::Writing => now,
            // The election is over once its winner has been heard.
            VoteWrites::Written(at, _) if at <= self.heard_at => self.heard_at,
            // After a candidate's write come those of its voters, and then its own as the leader.
            VoteWrites::Written(at, duration) => at + 2 * duration.min(super::LONG_TIMEOUT),
        };
        last_sign + self.lease
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_millis(300);
    const SYNC: Duration = Duration::from_secs(2);

    #[test]
    fn a_member_is_idle_a_lease_after_its_leader_and_after_the_writes_of_an_election() {
        let start = Instant::now();
        let voted_at = start + Duration::from_secs(10);
        let mut timer = Timer::new(LEASE, start);
        assert!(!timer.is_idle(start + LEASE / 2, VoteWrites::None));
        assert!(timer.is_idle(start + LEASE, VoteWrites::None));
        assert!(!timer.is_idle(voted_at, VoteWrites::Writing));

        let votes = VoteWrites::Written(voted_at, SYNC);
        assert!(!timer.is_idle(voted_at + 2 * SYNC, votes));
        assert!(timer.is_idle(voted_at + 2 * SYNC + LEASE, votes));
        assert!(!timer.has_leader(voted_at), "a real vote is not refused for that");

        timer.record_append(voted_at + LEASE);
        assert!(timer.is_idle(voted_at + 2 * LEASE, votes));
    }

    #[test]
    fn a_member_that_gives_way_waits_but_still_supports_others() {
        let start = Instant::now();
        let now = start + Duration::from_secs(10);
        let mut timer = Timer::new(LEASE, start);
        timer.set_asking(true);
        timer.give_way(now);
        assert!(!timer.is_asking() && timer.is_idle(now, VoteWrites::None));
        assert_eq!(timer.turn_from(now, VoteWrites::None), now + LEASE);
    }
}
