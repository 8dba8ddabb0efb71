//! Notices that a script's calls keep failing. The node does that for the components that it calls itself, and cannot see
//! these calls; the limits are its own.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use sampan_guest::problems::{Cause, Problem};

/// A call that fails so soon after a request has missed its server has failed for that peer.
const PEER_WINDOW: Duration = Duration::from_secs(5);
/// If the script has served requests before, a series of failed ones is forgotten after this time without another.
const LAPSE: Duration = Duration::from_secs(120);

/// What the script is called for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CallKind {
    Request,
    Message,
    Schedule,
}

/// The failures of one version of the script.
#[derive(Default)]
pub(super) struct Failures {
    streaks: BTreeMap<CallKind, Streak>,
    has_served: bool,
    has_handled: bool,
    /// When a request last missed its server.
    pub(super) peer_missed: Option<Instant>,
}

/// The calls of one kind that have failed in a row.
struct Streak {
    length: u32,
    last: Instant,
    cause: Cause,
}

impl Failures {
    pub(super) fn succeed(&mut self, kind: CallKind) {
        self.streaks.remove(&kind);
        self.has_served |= kind == CallKind::Request;
        self.has_handled |= kind == CallKind::Message;
    }

    pub(super) fn fail(&mut self, kind: CallKind, now: Instant) {
        let before = self.streaks.get(&kind).map_or(0, |streak| streak.length);
        let is_of_peer = self.peer_missed.is_some_and(|missed| now - missed < PEER_WINDOW);
        let cause = if is_of_peer { Cause::Peer } else { Cause::Other };
        self.streaks.insert(kind, Streak { length: before.saturating_add(1), last: now, cause });
    }

    /// Records the failure of a message's retry. One bad message counts once. But a failed message holds up its topic, so a
    /// script that has never handled one would not get to fail any other.
    pub(super) fn fail_again(&mut self, now: Instant) {
        if !self.has_handled {
            self.fail(CallKind::Message, now);
        }
    }

    /// `received` is the number of messages that have arrived for this version.
    pub(super) fn problem(&mut self, received: u64, now: Instant) -> Option<Problem> {
        let requests = self.streaks.get(&CallKind::Request);
        if self.has_served && requests.is_some_and(|streak| now - streak.last >= LAPSE) {
            self.succeed(CallKind::Request);
        }
        self.streaks.iter().find_map(|(kind, streak)| {
            let (limit, calls) = match kind {
                CallKind::Request => (10, "requests"),
                CallKind::Message => (5, "calls for messages"),
                CallKind::Schedule => (3, "scheduled calls"),
            };
            let message =
                format!("the last {limit} {calls} have all failed; the container's log has the errors");
            let are_enough = *kind != CallKind::Message || received >= u64::from(limit);
            (streak.length >= limit && are_enough)
                .then(|| Problem::new("CallsFailing", streak.cause, message))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_count_only_while_no_message_has_succeeded_and_others_wait() {
        let now = Instant::now();
        for (has_handled, received, expected) in [(false, 5, true), (false, 1, false), (true, 5, false)] {
            let mut failures = Failures { has_handled, ..Failures::default() };
            failures.fail(CallKind::Message, now);
            (0..4).for_each(|_| failures.fail_again(now));
            assert_eq!(failures.problem(received, now).is_some(), expected);
        }
    }

    #[test]
    fn a_series_of_failures_is_a_problem_until_a_call_succeeds_or_the_series_lapses() {
        let now = Instant::now();
        let mut failures = Failures::default();
        for later in [Some(Cause::Other), None] {
            (0..9).for_each(|_| failures.fail(CallKind::Request, now));
            assert_eq!(failures.problem(0, now), None);
            failures.fail(CallKind::Request, now);
            assert!(failures.problem(0, now).is_some());
            assert_eq!(failures.problem(0, now + LAPSE).map(|problem| problem.cause), later);
            failures.succeed(CallKind::Request);
        }
    }
}
