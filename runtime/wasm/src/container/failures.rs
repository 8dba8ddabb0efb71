//! Notices that a container's calls keep failing, and reports that as its problem. Handlers and triggers record how each
//! call ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use sampan_api::problems::FAILING_CALLS_REASON;
use sampan_cri::ProblemCause;
use tokio::time::Instant;

use super::Container;

/// A call that fails so soon after a peer was missed has failed for that peer.
const PEER_WINDOW: Duration = Duration::from_secs(5);
/// If a handler has served requests before, a series of failed ones is forgotten after this time without another. They may
/// all have been one client's mistake.
const LAPSE: Duration = Duration::from_secs(120);

/// What a guest is called for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallKind {
    /// An HTTP request other than a probe.
    Request,
    /// A message. One bad message counts once, unless [it hides others](Container::record_failed_retry).
    Message,
    /// A time of its schedule.
    Schedule,
}

/// See the module's description.
#[derive(Default)]
pub(crate) struct Failures {
    /// Whether the last call of each kind has succeeded. Further successes then take no lock.
    is_working: [AtomicBool; 3],
    /// How many messages have arrived.
    messages: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    streaks: [Streak; 3],
    /// When a server or a broker was last found to be away.
    peer_missed: Option<Instant>,
    has_timer: bool,
}

/// The calls of one kind that have failed in a row.
#[derive(Default)]
struct Streak {
    length: u32,
    last_failure: Option<Instant>,
    /// Whether the last one has failed for a peer.
    is_of_peer: bool,
    has_ever_succeeded: bool,
}

impl CallKind {
    const ALL: [Self; 3] = [Self::Request, Self::Message, Self::Schedule];

    /// How many failures in a row are a problem, and how its message names these calls.
    fn limit(self) -> (u32, &'static str) {
        match self {
            Self::Request => (10, "requests"),
            Self::Message => (5, "messages"),
            Self::Schedule => (3, "scheduled calls"),
        }
    }

    fn select<T>(self, [requests, messages, schedules]: [T; 3]) -> T {
        match self {
            Self::Request => requests,
            Self::Message => messages,
            Self::Schedule => schedules,
        }
    }
}

impl State {
    fn succeed(&mut self, kind: CallKind) {
        *kind.select(self.streaks.each_mut()) = Streak { has_ever_succeeded: true, ..Streak::default() };
    }

    fn fail(&mut self, kind: CallKind, now: Instant) {
        self.forget_lapsed(now);
        let streak = kind.select(self.streaks.each_mut());
        streak.length = streak.length.saturating_add(1);
        streak.last_failure = Some(now);
        streak.is_of_peer = self.peer_missed.is_some_and(|missed| now - missed < PEER_WINDOW);
    }

    /// When the failed requests are forgotten, if they will be.
    fn lapse(&self) -> Option<Instant> {
        let requests = CallKind::Request.select(self.streaks.each_ref());
        if !requests.has_ever_succeeded {
            return None;
        }
        requests.last_failure.map(|last| last + LAPSE)
    }

    fn forget_lapsed(&mut self, now: Instant) {
        if self.lapse().is_some_and(|lapse| lapse <= now) {
            self.succeed(CallKind::Request);
        }
    }

    /// The cause and the message of the problem, if there is one.
    fn problem(&self) -> Option<(ProblemCause, String)> {
        let mut failing = Vec::new();
        let mut cause = ProblemCause::Peer;
        for (kind, streak) in CallKind::ALL.into_iter().zip(&self.streaks) {
            let (limit, calls) = kind.limit();
            if streak.length < limit {
                continue;
            }
            failing.push(format!("the last {limit} {calls}"));
            if !streak.is_of_peer {
                cause = ProblemCause::Other;
            }
        }
        if failing.is_empty() {
            return None;
        }
        let hint = match cause {
            ProblemCause::Peer => "a server that they need is away",
            _ => "the container's log has the errors",
        };
        Some((cause, format!("{} have all failed; {hint}", failing.join(" and "))))
    }
}

impl Container {
    /// Records that a server or a broker which a guest has called is away.
    pub(crate) fn record_absent_peer(&self) {
        self.failures.state.lock().peer_missed = Some(Instant::now());
    }

    /// Records a call that has succeeded.
    pub(crate) fn record_success(&self, kind: CallKind) {
        let is_working = kind.select(self.failures.is_working.each_ref());
        if is_working.load(Relaxed) {
            return;
        }
        let mut state = self.failures.state.lock();
        is_working.store(true, Relaxed);
        state.succeed(kind);
        self.report_failures(&state);
    }

    /// Records a call that has failed.
    pub(crate) fn record_failure(self: &Arc<Self>, kind: CallKind) {
        let mut state = self.failures.state.lock();
        kind.select(self.failures.is_working.each_ref()).store(false, Relaxed);
        state.fail(kind, Instant::now());
        self.report_failures(&state);
        if state.has_timer || state.lapse().is_none() || state.problem().is_none() {
            return;
        }
        state.has_timer = true;
        let container = self.clone();
        let timer = async move {
            while let Some(lapse) = container.follow_lapse() {
                tokio::time::sleep_until(lapse).await;
            }
        };
        sampan_util::spawn(self.ended.clone().run_until_cancelled_owned(timer));
    }

    /// Records that a message has arrived.
    pub(crate) fn record_message(&self) {
        self.failures.messages.fetch_add(1, Relaxed);
    }

    /// Records that a message which holds up its topic has failed again, now so many times. That counts only for a container
    /// that has handled no message, and has others waiting: it would never get to fail those.
    pub(crate) fn record_failed_retry(&self, failures: u32) {
        let (limit, _) = CallKind::Message.limit();
        let mut state = self.failures.state.lock();
        let streak = CallKind::Message.select(state.streaks.each_mut());
        if streak.has_ever_succeeded || self.failures.messages.load(Relaxed) < limit.into() {
            return;
        }
        streak.length = streak.length.max(failures.saturating_sub(1));
        state.fail(CallKind::Message, Instant::now());
        self.report_failures(&state);
    }

    /// Forgets the failed requests if that is due. Returns when to look again.
    fn follow_lapse(&self) -> Option<Instant> {
        let mut state = self.failures.state.lock();
        state.forget_lapsed(Instant::now());
        self.report_failures(&state);
        state.has_timer = state.lapse().is_some();
        state.lapse()
    }

    fn report_failures(&self, state: &State) {
        match state.problem() {
            Some((cause, message)) => self.report_problem(FAILING_CALLS_REASON, cause, &message),
            None => self.clear_problem(FAILING_CALLS_REASON),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cause(state: &State) -> Option<ProblemCause> {
        state.problem().map(|(cause, _)| cause)
    }

    #[test]
    fn only_a_series_of_failures_is_a_problem_and_a_success_of_its_kind_ends_it() {
        let now = Instant::now();
        for (kind, limit) in [(CallKind::Request, 10), (CallKind::Message, 5), (CallKind::Schedule, 3)] {
            let mut state = State::default();
            for _ in 0..2 {
                (1..limit).for_each(|_| state.fail(kind, now));
                assert_eq!(cause(&state), None);
                state.fail(kind, now);
                CallKind::ALL
                    .into_iter()
                    .filter(|other| *other != kind)
                    .for_each(|other| state.succeed(other));
                assert_eq!(cause(&state), Some(ProblemCause::Other));
                state.succeed(kind);
            }
        }
    }

    #[test]
    fn calls_that_miss_a_peer_are_its_problem() {
        let now = Instant::now();
        let mut state = State { peer_missed: Some(now), ..State::default() };
        (0..5).for_each(|_| state.fail(CallKind::Message, now));
        assert_eq!(cause(&state), Some(ProblemCause::Peer));
        state.fail(CallKind::Message, now + PEER_WINDOW);
        assert_eq!(cause(&state), Some(ProblemCause::Other));
    }

    #[test]
    fn failed_requests_are_forgotten_only_if_the_handler_has_worked() {
        let now = Instant::now();
        for (has_worked, expected) in [(false, Some(ProblemCause::Other)), (true, None)] {
            let mut state = State::default();
            if has_worked {
                state.succeed(CallKind::Request);
            }
            (0..10).for_each(|_| state.fail(CallKind::Request, now));
            state.forget_lapsed(now + LAPSE);
            assert_eq!(cause(&state), expected);
        }
    }
}
