//! Limits how long requests that need a leader with a quorum wait while there is none: they soon fail, with an error
//! that names the servers that must run.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::config::Timing;
use crate::forward;
use crate::membership;
use crate::store::Core;

/// How long a request waits for a leader, as a multiple of the longest election timeout: twice as long as an election
/// takes.
const WAIT_FACTOR: u64 = 4;
/// How long a request waits if another one has recently waited in vain,
const SHORT_WAIT: Duration = Duration::from_millis(200);
/// and how long "recently" is.
const RECENT_FAILURE: Duration = Duration::from_secs(2);
/// How often a waiting request checks again whether there is a leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// No server leads, or the leader has no quorum.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "no leader: of {servers} servers with a vote {needed} must run and reach each other ({names}); {cause}"
)]
pub(crate) struct NoQuorum {
    servers: usize,
    needed: usize,
    names: String,
    cause: Cause,
}

/// What this member knows of the reason, with the names of the servers concerned.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Cause {
    #[error(
        "this server cannot reach the leader {0}, which others follow: check the network between the two"
    )]
    LeaderUnreachable(String),
    #[error("enough of them respond, and they are electing a leader, which takes longer on slow disks")]
    Electing,
    #[error("these do not respond at the moment: {0}")]
    Silent(String),
    #[error(
        "these do not respond: {0}; if they are permanently lost, and not only cut off from this server, recover \
         from this one with 'sampan server --force-new-cluster'"
    )]
    MajorityGone(String),
}

impl NoQuorum {
    /// The error for a group whose voters have these names.
    pub(crate) fn of(names: &[String], cause: Cause) -> Self {
        Self { servers: names.len(), needed: names.len() / 2 + 1, names: names.join(", "), cause }
    }
}

/// When a request last waited for a leader in vain.
#[derive(Default)]
pub(crate) struct LeaderAbsence(Mutex<Option<Instant>>);

impl LeaderAbsence {
    /// How long a request that starts now waits.
    fn wait_limit(&self, timing: Timing) -> Duration {
        let known = self.0.lock().is_some_and(|since| since.elapsed() < RECENT_FAILURE);
        if known { SHORT_WAIT } else { Duration::from_millis(WAIT_FACTOR * timing.election_max) }
    }

    /// Records that a request waited in vain for `wait_limit`. Short waits do not count: they do not show that there is
    /// no leader.
    fn record_timeout(&self, wait_limit: Duration) {
        if wait_limit > SHORT_WAIT {
            *self.0.lock() = Some(Instant::now());
        }
    }
}

/// Runs `work`, which needs a leader, and stops it with an error if there has been no leader for as long as a request
/// waits.
pub(crate) async fn needed<T>(core: &Core, work: impl Future<Output = T>) -> Result<T, NoQuorum> {
    tokio::select! {
        biased;
        done = work => Ok(done),
        lost = lost(core) => Err(lost),
    }
}

/// Returns the error once a request has waited long enough and there is no leader.
async fn lost(core: &Core) -> NoQuorum {
    let wait_limit = core.absence.wait_limit(core.timing);
    let mut look = Instant::now() + wait_limit;
    loop {
        sleep_until(look).await;
        if !is_led(core) {
            core.absence.record_timeout(wait_limit);
            return membership::without_quorum(core);
        }
        look = Instant::now() + CHECK_INTERVAL;
    }
}

/// Whether there is a leader with a quorum: this member leads and a quorum has answered it recently, or it has heard
/// from the leader recently.
pub(crate) fn is_led(core: &Core) -> bool {
    match forward::leader(core) {
        Some(leader) if leader == core.id => membership::has_quorum(core),
        Some(leader) => !is_lost(core.timing, core.forward.heard.silence(leader)),
        None => false,
    }
}

/// Whether a leader that has been silent for this long is down: by now, another one should have been elected.
fn is_lost(timing: Timing, silence: Option<Duration>) -> bool {
    silence.is_none_or(|silence| silence >= Duration::from_millis(2 * timing.election_max))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn who_comes_after_one_that_waited_in_vain_waits_less() {
        let (absence, timing) = (LeaderAbsence::default(), Timing::default());
        let long = absence.wait_limit(timing);
        assert!(long > SHORT_WAIT && long < Duration::from_millis(1_500));
        absence.record_timeout(long);
        assert_eq!(absence.wait_limit(timing), SHORT_WAIT);
        tokio::time::advance(RECENT_FAILURE / 2).await;
        // If short waits counted, all later requests would wait only briefly, too.
        absence.record_timeout(SHORT_WAIT);
        tokio::time::advance(RECENT_FAILURE / 2).await;
        assert_eq!(absence.wait_limit(timing), long);
    }

    #[test]
    fn a_leader_is_lost_once_another_should_lead() {
        let timing = Timing { heartbeat: 100, election_min: 150, election_max: 300 };
        let lost = |millis| is_lost(timing, Some(Duration::from_millis(millis)));
        assert!(!lost(599) && lost(600) && is_lost(timing, None));
    }

    #[test]
    fn it_is_said_who_must_run() {
        let names = ["a", "b", "c"].map(str::to_owned);
        let text = NoQuorum::of(&names, Cause::Electing).to_string();
        assert!(
            text.starts_with("no leader: of 3 servers with a vote 2 must run and reach each other (a, b, c)")
        );
    }
}
