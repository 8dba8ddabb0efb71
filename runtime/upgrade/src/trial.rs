//! Decides whether a new version has passed its trial. Pure.

use std::collections::BTreeSet;
use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::control::{PodState, Status};
use crate::journal::RollbackCause;

/// Why the new version is not healthy.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unhealthy {
    /// The first problem that the service itself reports.
    #[error("{0}")]
    Reported(String),
    #[error("the agent is not connected to a server")]
    NotConnected,
    #[error("pod {0} was ready before, and is not now")]
    PodNotReady(String),
    #[error("process {0} uses the data directory")]
    OtherProcess(u32),
    #[error("it does not respond")]
    NoResponse,
}

/// Why a new version has failed its trial.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TrialError {
    #[error("the new version cannot be started")]
    Spawn(#[source] io::Error),
    #[error("the new version ended with {0}")]
    Exited(ExitStatus),
    #[error("failed to wait for the new version")]
    Wait(#[source] io::Error),
    #[error("the new version was not healthy after {} s", .timeout.as_secs())]
    TimedOut { timeout: Duration, source: Unhealthy },
    #[error("the journal cannot be written")]
    Journal(#[source] io::Error),
}

impl TrialError {
    pub(crate) fn rollback_cause(&self) -> RollbackCause {
        match self {
            Self::TimedOut { source: Unhealthy::NotConnected, .. } => RollbackCause::NotConnected,
            _ => RollbackCause::Other,
        }
    }
}

/// What the new version must achieve.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Criteria {
    /// It must be healthy within this time after its start.
    pub(crate) timeout: Duration,
    /// It must stay healthy for this time.
    pub(crate) settle: Duration,
    /// Whether an agent must connect to a server.
    pub(crate) connected: bool,
    /// The UIDs of the pods that were ready before. Those that are still to run here must be ready again.
    pub(crate) pods: BTreeSet<String>,
}

impl Criteria {
    /// Why this status is not healthy.
    pub(crate) fn problem(&self, status: &Status) -> Option<Unhealthy> {
        if let Some(problem) = status.problems.first() {
            return Some(Unhealthy::Reported(problem.clone()));
        }
        if status.offline && self.connected {
            return Some(Unhealthy::NotConnected);
        }
        let pod =
            status.pods.iter().find(|pod| pod.state != PodState::Ready && self.pods.contains(&pod.uid))?;
        Some(Unhealthy::PodNotReady(pod.name.clone()))
    }
}

/// The course of a trial.
#[derive(Debug, Default)]
pub(crate) struct Trial {
    healthy_since: Option<Duration>,
}

impl Trial {
    /// Takes an observation at the time `elapsed` after the start. Returns the verdict, once there is one.
    pub(crate) fn observe(
        &mut self,
        criteria: &Criteria,
        elapsed: Duration,
        problem: Option<Unhealthy>,
    ) -> Option<Result<(), TrialError>> {
        let Some(problem) = problem else {
            let since = *self.healthy_since.get_or_insert(elapsed);
            return (elapsed.saturating_sub(since) >= criteria.settle).then_some(Ok(()));
        };
        self.healthy_since = None;
        let timeout = criteria.timeout;
        (elapsed >= timeout).then_some(Err(TrialError::TimedOut { timeout, source: problem }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::Pod;

    #[test]
    fn a_version_must_be_healthy_in_time_and_stay_so() {
        let criteria = Criteria {
            timeout: Duration::from_secs(4),
            settle: Duration::from_secs(2),
            ..Criteria::default()
        };
        // One observation a second; the second and the kind of the verdict.
        for (course, expected) in [
            ("+++", (2, true)),
            ("---+++", (5, true)),
            ("++-+++", (5, true)),
            ("-----", (4, false)),
            ("---++-", (5, false)),
            ("+-+-++-", (6, false)),
        ] {
            let mut trial = Trial::default();
            let verdict = (0..).zip(course.chars()).find_map(|(second, health)| {
                let problem = (health == '-').then_some(Unhealthy::NoResponse);
                Some((second, trial.observe(&criteria, Duration::from_secs(second), problem)?.is_ok()))
            });
            assert_eq!(verdict, Some(expected), "{course}");
        }
    }

    #[test]
    fn only_what_worked_before_must_work_again() {
        let criteria = Criteria { pods: BTreeSet::from(["web".to_owned()]), ..Criteria::default() };
        let with = |uid: &str, state| Status {
            pods: vec![Pod { uid: uid.to_owned(), name: uid.to_owned(), state }],
            ..Status::default()
        };
        let offline = Status { offline: true, ..Status::default() };
        for (status, healthy) in [
            (with("web", PodState::Ready), true),
            (with("web", PodState::NotReady), false),
            (with("web", PodState::Failed), false),
            (with("broken", PodState::NotReady), true),
            (offline.clone(), true),
            (Status { problems: vec!["no quorum".to_owned()], ..Status::default() }, false),
        ] {
            assert_eq!(criteria.problem(&status).is_none(), healthy, "{status:?}");
        }
        assert!(Criteria { connected: true, ..criteria }.problem(&offline).is_some());
    }

    #[test]
    fn leaders_recognize_an_agent_that_did_not_connect() {
        use crate::State;

        let timed_out = |source| TrialError::TimedOut { timeout: Duration::from_secs(4), source };
        for (error, expected) in [
            (timed_out(Unhealthy::NotConnected), RollbackCause::NotConnected),
            (timed_out(Unhealthy::NoResponse), RollbackCause::Other),
        ] {
            assert_eq!(error.rollback_cause(), expected);
        }
        for (cause, expected) in
            [("NotConnected", RollbackCause::NotConnected), ("Later", RollbackCause::Other)]
        {
            let state = serde_json::json!({"state": "RolledBack", "reason": "reworded", "cause": cause});
            assert_eq!(serde_json::from_value::<State>(state).unwrap().rollback_cause(), Some(expected));
        }
    }
}
