//! Decides, from the verdicts about applied objects over time, when they have passed, or waiting for them is in vain.
//! `sampan dev`, Releases and sites all ask here, each with a time limit of its own.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value;

use crate::service::has_only_handlers;
use crate::{Readiness, SETTLE, restarts};

/// How long failed objects get to recover after all others have become ready: they may have failed for lack of those.
const RECOVERY: Duration = Duration::from_secs(10);
/// Replaces [`SETTLE`] for pods of HTTP handlers: the node listens for them, and they run no program that could end.
const SETTLE_HANDLERS: Duration = Duration::from_millis(250);

/// How long a pod must stay ready to count as a success.
pub fn settling_period(pod: &Value, has_handler: impl Fn(SocketAddr) -> bool) -> Duration {
    if restarts(pod) == 0 && has_only_handlers(pod, has_handler) { SETTLE_HANDLERS } else { SETTLE }
}

/// One look at an object.
#[derive(Clone, Debug)]
pub struct Observation {
    /// Its readiness.
    pub verdict: Readiness,
    /// The restarts of its pods' containers.
    pub restarts: i64,
    /// How long it must be ready, without a restart, to count as a success.
    pub settle: Duration,
    /// Whether nothing retries it if it has failed.
    pub has_ended: bool,
}

/// The state of a trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// There is no verdict yet.
    Waiting,
    /// All objects that are not ready have failed, and have had their chance to recover.
    Failed,
    /// All objects have stayed ready for long enough.
    Ready,
}

#[derive(Clone, Debug, Default)]
struct History {
    ready_since: Option<Duration>,
    restarts: i64,
    is_settled: bool,
    /// Whether it has failed since it was last settled. A container that crashes passes through all verdicts.
    has_failed: bool,
    /// Its restarts at [`Trial::only_failures_since`].
    earlier_restarts: i64,
}

/// The history of the applied objects, which every look gives in the same order.
#[derive(Clone, Debug, Default)]
pub struct Trial {
    objects: Vec<History>,
    only_failures_since: Option<Duration>,
}

impl Trial {
    /// Takes a look at all objects at the time `now` after they were applied.
    pub fn observe(&mut self, look: &[Observation], now: Duration) -> Outcome {
        self.objects.resize_with(look.len(), History::default);
        for (history, seen) in self.objects.iter_mut().zip(look) {
            history.observe(seen, now);
        }
        if self.objects.iter().all(|history| history.is_settled) {
            self.only_failures_since = None;
            return Outcome::Ready;
        }
        if self.objects.iter().any(|history| !history.is_settled && !history.has_failed) {
            self.only_failures_since = None;
            return Outcome::Waiting;
        }
        let since = *self.only_failures_since.get_or_insert_with(|| {
            self.objects.iter_mut().for_each(|history| history.earlier_restarts = history.restarts);
            now
        });
        let is_lost = |(history, seen): (&History, &Observation)| {
            // A container that crashes gets one more start, however long its back-off is by now.
            let has_retried = seen.restarts == 0 || seen.restarts > history.earlier_restarts;
            matches!(seen.verdict, Readiness::Failed(_))
                && (seen.has_ended || (has_retried && now.saturating_sub(since) >= RECOVERY))
        };
        let mut open = self.objects.iter().zip(look).filter(|(history, _)| !history.is_settled);
        if open.all(is_lost) { Outcome::Failed } else { Outcome::Waiting }
    }

    /// Whether the object at this position counts as a success.
    pub fn is_settled(&self, position: usize) -> bool {
        self.objects.get(position).is_some_and(|history| history.is_settled)
    }
}

impl History {
    fn observe(&mut self, seen: &Observation, now: Duration) {
        if !seen.verdict.is_ready() || seen.restarts > self.restarts {
            (self.ready_since, self.is_settled) = (None, false);
        }
        self.restarts = seen.restarts;
        if seen.verdict.is_ready() {
            self.is_settled |= now.saturating_sub(*self.ready_since.get_or_insert(now)) >= seen.settle;
        }
        self.has_failed =
            !self.is_settled && (self.has_failed || matches!(seen.verdict, Readiness::Failed(_)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays a look a second; returns the first outcome other than waiting, with its second. For each object, `+` is ready,
    /// `.` in progress, `x` failed, `!` failed for good, `R` ready after a restart and `X` failed after one. The last sign stays.
    fn play(courses: &[&str]) -> Option<(u64, Outcome)> {
        let mut trial = Trial::default();
        (0..60_u8).find_map(|second| {
            let observe = |course: &&str| {
                let past: String = course.chars().take(usize::from(second) + 1).collect();
                let sign = past.chars().next_back().unwrap();
                let verdict = match sign {
                    '+' | 'R' => Readiness::Ready,
                    '.' => Readiness::InProgress(String::new()),
                    _ => Readiness::Failed(String::new()),
                };
                let restarts = past.matches(['R', 'X']).count().try_into().unwrap();
                Observation { verdict, restarts, settle: Duration::from_secs(2), has_ended: sign == '!' }
            };
            let look: Vec<_> = courses.iter().map(observe).collect();
            let outcome = trial.observe(&look, Duration::from_secs(second.into()));
            (outcome != Outcome::Waiting).then_some((second.into(), outcome))
        })
    }

    #[test]
    fn a_program_that_opens_its_port_and_then_crashes_is_no_success() {
        let pod = serde_json::json!({
            "spec": {"containers": [{"ports": [{"containerPort": 8080}]}]},
            "status": {"podIP": "10.42.0.2"},
        });
        assert_eq!(settling_period(&pod, |_| true), SETTLE_HANDLERS);
        let settle = settling_period(&pod, |_| false);
        let ready = [Observation { verdict: Readiness::Ready, restarts: 0, settle, has_ended: false }];
        let crashed =
            [Observation { verdict: Readiness::Failed(String::new()), restarts: 0, settle, has_ended: true }];
        let mut trial = Trial::default();
        assert_eq!(trial.observe(&ready, Duration::ZERO), Outcome::Waiting);
        assert_eq!(trial.observe(&ready, Duration::from_millis(1000)), Outcome::Waiting);
        assert_eq!(trial.observe(&crashed, Duration::from_millis(1100)), Outcome::Failed);
    }

    #[test]
    fn objects_must_stay_ready_and_failures_get_a_chance_to_recover() {
        use Outcome::{Failed, Ready};
        for (courses, expected) in [
            (&[][..], Some((0, Ready))),
            (&["+"], Some((2, Ready))),
            (&["+", "...+"], Some((5, Ready))),
            (&["."], None),
            // A restart between two looks starts the period again.
            (&["++R+"], Some((4, Ready))),
            (&["+!"], Some((1, Failed))),
            (&["!", "..+"], Some((4, Failed))),
            (&[".x"], Some((11, Failed))),
            (&["+XxxxxxxxxxRx"], Some((12, Failed))),
            (&["+XxxxxxxxxxR+"], Some((13, Ready))),
            // It crashes for as long as the other one starts.
            (&["Xx", "."], None),
            (&["XxxxxxxxxxxxxxxxxxxxR+", "..+"], Some((22, Ready))),
        ] {
            assert_eq!(play(courses), expected, "{courses:?}");
        }
    }
}
