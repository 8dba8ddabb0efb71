//! A node's verdict on an update, by the leader's own rules for trial and probation. Pure: the time comes in as data.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::model::calls::guard::{INTERRUPTED, Progress, Terms};
use crate::model::health::{Clock, Limits, Sample, TimedTrial, Verdict};
use crate::model::state::{ContainerLog, ProbationLimits, ProbationTally, Stopwatch};

/// What a node stores of an update.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct State {
    pub(crate) terms: Terms,
    pub(crate) stage: Stage,
    /// Whether all of the new version has come to the node. If not, its failure says nothing about it.
    is_complete: bool,
    /// The logs of the pods that the node has removed by going back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) logs: Vec<ContainerLog>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// Nothing of the switch has come.
    Armed,
    Trial(Clock),
    Probation(ProbationTally),
    /// The node no longer goes back by its own verdict.
    Passed,
    /// It has gone back for this reason, which the leader takes over.
    WentBack(String),
    /// It has gone back because the link failed during the switch, and goes on when the link returns.
    Interrupted,
}

/// One look at the release on the node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Look {
    pub(crate) has_switched: bool,
    /// Something of the new version that the node lacks.
    pub(crate) awaited: Option<String>,
    pub(crate) sample: Sample,
}

/// What this run has seen.
#[derive(Default)]
pub(crate) struct Judge {
    trial: Option<TimedTrial>,
    stopwatch: Option<Stopwatch>,
}

impl State {
    pub(crate) fn new(terms: Terms) -> Self {
        Self { terms, stage: Stage::Armed, is_complete: false, logs: Vec::new() }
    }

    /// Takes in what the leader has found.
    pub(crate) fn follow(&mut self, progress: Progress) {
        if matches!(self.stage, Stage::WentBack(_) | Stage::Interrupted) {
            return;
        }
        self.is_complete |= progress != Progress::Switching;
        if progress == Progress::Ready && matches!(self.stage, Stage::Armed | Stage::Trial(_)) {
            self.stage = Stage::Probation(ProbationTally::default());
        }
    }
}

impl Judge {
    /// Advances the state by a look. Returns the stage that follows if the node has no server now.
    pub(crate) fn observe(&mut self, state: &mut State, look: Look, now: Instant) -> Option<Stage> {
        let Terms { ready_timeout, min_ready, probation, .. } = state.terms;
        let [timeout, min_ready, period] = [ready_timeout, min_ready, probation].map(Duration::from_secs);
        if state.stage == Stage::Armed && look.has_switched {
            state.stage = Stage::Trial(Clock::default());
        }
        match &mut state.stage {
            Stage::Trial(clock) => {
                state.is_complete |= look.awaited.is_none();
                let mut sample = look.sample;
                if !state.is_complete {
                    sample.fault = look.awaited;
                }
                let trial = self.trial.get_or_insert_with(|| TimedTrial::new(*clock, now));
                match trial.observe(sample, Limits { timeout, min_ready }, now) {
                    Verdict::Passed => state.stage = Stage::Probation(ProbationTally::default()),
                    // The clock stands from here on, so that a node which waits for its leader's verdict writes nothing.
                    Verdict::Failed(why) if state.is_complete => return Some(Stage::WentBack(why)),
                    // A hook may have migrated the data. Once that has its copy again, the update must begin anew.
                    Verdict::Failed(_) if state.terms.copy.is_some() => {
                        return Some(Stage::WentBack(INTERRUPTED.to_owned()));
                    }
                    Verdict::Failed(_) => return Some(Stage::Interrupted),
                    _ => *clock = trial.clock(now),
                }
            }
            Stage::Probation(_) if period.is_zero() => state.stage = Stage::Passed,
            Stage::Probation(tally) => {
                let limits = ProbationLimits { period, ready_timeout: timeout };
                let lap =
                    self.stopwatch.get_or_insert_with(|| Stopwatch::new(now)).lap(&look.sample, limits, now);
                if let Some(why) = tally.observe(&look.sample, lap, limits) {
                    return Some(Stage::WentBack(format!("it broke during its probation: {why}")));
                }
                if !tally.is_open(&look.sample, limits) {
                    state.stage = Stage::Passed;
                }
            }
            Stage::Armed | Stage::Passed | Stage::WentBack(_) | Stage::Interrupted => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn look(awaited: Option<&str>, fault: Option<&str>) -> Look {
        let sample = Sample { fault: fault.map(str::to_owned), ..Sample::default() };
        Look { has_switched: true, awaited: awaited.map(str::to_owned), sample }
    }

    fn armed() -> State {
        State::new(Terms { ready_timeout: 30, min_ready: 4, probation: 100, ..Terms::default() })
    }

    /// Looks each second in one run of the node. Returns the first verdict with its second.
    fn watch(state: &mut State, seconds: u64, at: impl Fn(u64) -> Look) -> Option<(u64, Stage)> {
        let (mut judge, start) = (Judge::default(), Instant::now());
        (0..seconds).find_map(|second| {
            Some((second, judge.observe(state, at(second), start + Duration::from_secs(second))?))
        })
    }

    #[test]
    fn nothing_is_judged_before_the_switch_has_come() {
        let mut state = armed();
        assert_eq!(
            watch(&mut state, 200, |_| Look { has_switched: false, ..look(None, Some("down")) }),
            None
        );
        assert_eq!(state.stage, Stage::Armed);
    }

    #[test]
    fn a_version_that_is_late_fails_and_one_that_has_not_arrived_does_not() {
        let late = watch(&mut armed(), 60, |_| look(None, Some("down")));
        assert_eq!(late, Some((30, Stage::WentBack("not ready within 30s: down".to_owned()))));
        assert_eq!(
            watch(&mut armed(), 60, |_| look(Some("Service a"), None)),
            Some((30, Stage::Interrupted))
        );
    }

    #[test]
    fn power_cuts_do_not_keep_a_bad_version_for_ever() {
        let mut state = armed();
        let runs = (1..10).find(|_| watch(&mut state, 8, |_| look(None, Some("down"))).is_some());
        assert_eq!(runs, Some(4));
    }

    #[test]
    fn a_version_that_breaks_fails_only_during_its_probation() {
        let breaks_at = |start: u64| move |second: u64| look(None, (second >= start).then_some("down"));
        let (_, verdict) = watch(&mut armed(), 300, breaks_at(50)).unwrap();
        assert!(matches!(&verdict, Stage::WentBack(why) if why.contains("probation")), "{verdict:?}");
        let mut state = armed();
        assert_eq!(watch(&mut state, 300, breaks_at(120)), None);
        assert_eq!(state.stage, Stage::Passed);
    }
}
