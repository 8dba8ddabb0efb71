//! The period after a successful update in which a release that breaks is still rolled back. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use sampan_api::phases::ReleaseReason;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{PeerWait, PendingEvent, Revision, Stage, Status, Tolerance, Update, elapsed};
use crate::model::health::{Exit, GRACE, Sample};

/// So many crashes of one pod break a release.
const MAX_CRASHES: i64 = 3;
/// So many resets of a pod's node do. Fewer may be power cuts.
const MAX_RESETS: i64 = 4;
/// Maximum number of pods whose restarts are counted.
const MAX_PODS: usize = 100;
/// How often the time is recorded while the workloads are ready, and while they are not.
const READY_STEP: Duration = Duration::from_secs(60);
const UNREADY_STEP: Duration = Duration::from_secs(5);

/// The probation of the running release. Only time during which a leader watches counts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Probation {
    /// The release to go back to.
    pub(crate) fallback: Revision,
    /// As in the update that began it.
    pub(crate) snapshot: String,
    /// The objects that this update has not touched.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) exempt: BTreeSet<String>,
    #[serde(flatten)]
    pub(crate) tolerance: Tolerance,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) copy: Option<String>,
    since: Timestamp,
    /// The probation of the same bundle that a change of the variables has interrupted. It goes on if they are rolled back.
    #[serde(default)]
    interrupted: Option<Box<Self>>,
    /// Whether the plain names of images stay the fallback's until it ends, so that nodes can go back without a server.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) keeps_tags: bool,
    #[serde(flatten)]
    pub(super) tally: ProbationTally,
}

/// What has been observed during a probation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ProbationTally {
    #[serde(default)]
    seconds: u64,
    /// By how much the time without readiness exceeds the time with it that has followed.
    #[serde(default)]
    unready_seconds: u64,
    /// Whether the database was restored, and the workloads have not been ready since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_suspended: bool,
    /// The pods that have restarted; `None` before the first sample.
    #[serde(default)]
    pub(super) pods: Option<BTreeMap<String, RestartCounts>>,
}

/// The restarts of one pod.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct RestartCounts {
    /// Its count in the last sample.
    seen: i64,
    crashes: i64,
    resets: i64,
}

/// The fields of the spec that limit a probation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProbationLimits {
    pub(crate) period: Duration,
    pub(crate) ready_timeout: Duration,
}

/// Time that has passed with workloads that were ready, or not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProbationInterval {
    seconds: u64,
    was_faulty: bool,
}

/// Hands out the passing time in steps, so that the status is seldom written.
#[derive(Clone)]
pub(crate) struct Stopwatch {
    started: Instant,
    since: Instant,
    is_faulty: bool,
}

impl Stopwatch {
    pub(crate) fn new(now: Instant) -> Self {
        Self { started: now, since: now, is_faulty: false }
    }

    /// The time to record with this sample.
    pub(crate) fn lap(&mut self, sample: &Sample, terms: ProbationLimits, now: Instant) -> ProbationInterval {
        let is_starting = now - self.started < GRACE.min(terms.ready_timeout);
        let was_faulty = std::mem::replace(&mut self.is_faulty, sample.fault.is_some() && !is_starting);
        let step = if was_faulty { UNREADY_STEP } else { READY_STEP.min(terms.period / 10) };
        let passed = now - self.since;
        let seconds = if passed >= step || was_faulty != self.is_faulty { passed.as_secs() } else { 0 };
        self.since += Duration::from_secs(seconds);
        ProbationInterval { seconds, was_faulty }
    }
}

impl Probation {
    /// The probation that follows an update. `open` is that of the release which it has replaced.
    pub(super) fn new(fallback: Revision, update: &Update, open: Option<Self>, since: Timestamp) -> Self {
        let (snapshot, exempt) = (update.snapshot.clone(), update.untouched());
        let digest = &update.revision.bundle.digest;
        let interrupted = open.filter(|_| fallback.bundle.digest == *digest).and_then(|open| {
            if open.fallback.bundle.digest == *digest { open.interrupted } else { Some(Box::new(open)) }
        });
        Self {
            fallback,
            snapshot,
            exempt,
            tolerance: update.tolerance.clone(),
            copy: update.copy.clone(),
            since,
            interrupted,
            keeps_tags: false,
            tally: ProbationTally::default(),
        }
    }

    /// This probation, and the one that it has interrupted.
    pub(crate) fn chain(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(self.interrupted.as_deref())
    }
}

impl ProbationTally {
    /// Whether the probation goes on after a sample. A fault that has begun in time gets its verdict.
    pub(crate) fn is_open(&self, sample: &Sample, terms: ProbationLimits) -> bool {
        self.seconds < terms.period.as_secs() || sample.fault.is_some()
    }

    /// Takes in a sample; returns why the release is broken, if it is.
    pub(crate) fn observe(
        &mut self,
        sample: &Sample,
        lap: ProbationInterval,
        terms: ProbationLimits,
    ) -> Option<String> {
        self.seconds += lap.seconds;
        if self.is_suspended {
            self.is_suspended = sample.unready.is_some();
            return None;
        }
        self.unready_seconds = if lap.was_faulty {
            self.unready_seconds + lap.seconds
        } else {
            self.unready_seconds.saturating_sub(lap.seconds)
        };
        let restless = if sample.is_partial { None } else { self.count_restarts(sample) };
        let late = sample.fault.as_ref().filter(|_| self.unready_seconds >= terms.ready_timeout.as_secs());
        restless.or_else(|| late.map(|fault| format!("not ready for {}s: {fault}", self.unready_seconds)))
    }

    /// Returns which pod has restarted too often, if one has.
    fn count_restarts(&mut self, sample: &Sample) -> Option<String> {
        let before = self.pods.take();
        let known = |pod: &String| before.as_ref().and_then(|before| before.get(pod)).copied();
        let mut restarted: Vec<_> =
            sample.restarts.iter().filter(|(_, restarts)| restarts.count > 0).collect();
        restarted.sort_by_key(|(pod, _)| known(pod).is_none());
        // In a full table, a pod that is missing may have restarted before the probation.
        let is_complete = before.as_ref().is_some_and(|before| before.len() < MAX_PODS);
        let tallies = restarted.into_iter().take(MAX_PODS).map(|(pod, restarts)| {
            let unseen = RestartCounts {
                seen: if is_complete { 0 } else { restarts.count },
                ..RestartCounts::default()
            };
            let mut tally = known(pod).unwrap_or(unseen);
            // Only the cause of the last restart is known, and a reset restarts all containers of a pod at once.
            let new = i64::from(restarts.count > std::mem::replace(&mut tally.seen, restarts.count));
            match restarts.last {
                Exit::Crash => tally.crashes += new,
                Exit::Reset => tally.resets += new,
                Exit::Clean => {}
            }
            (pod.clone(), tally)
        });
        self.pods.insert(tallies.collect()).iter().find_map(|(pod, tally)| match *tally {
            RestartCounts { crashes: count @ MAX_CRASHES.., .. } => {
                Some(format!("pod {pod} has crashed {count} times"))
            }
            RestartCounts { resets: count @ MAX_RESETS.., .. } => {
                Some(format!("the node of pod {pod} was reset {count} times"))
            }
            _ => None,
        })
    }
}

impl Status {
    /// Records whether the running release's workloads are ready.
    pub(crate) fn follow_readiness(&mut self, unready: Option<String>) -> Vec<PendingEvent> {
        let was_ready = std::mem::replace(&mut self.unready, unready).is_none();
        let version = self.current.as_ref().map_or("", |current| &current.bundle.version);
        match &self.unready {
            Some(why) if was_ready => PendingEvent::warning(
                ReleaseReason::NotReady,
                format!("version {version} is not ready: {why}"),
            ),
            None if !was_ready => {
                PendingEvent::normal(ReleaseReason::Ready, format!("version {version} is ready again"))
            }
            _ => Vec::new(),
        }
    }

    /// Records that an object which was exempt until it is ready has been so.
    pub(crate) fn end_exemption(&mut self, name: &str) {
        let (exempt, tolerance) = match (&mut self.next, &mut self.probation) {
            (Some(next), _) if next.has_switched() => (&mut next.exempt, &mut next.tolerance),
            (_, Some(probation)) => (&mut probation.exempt, &mut probation.tolerance),
            _ => return,
        };
        if tolerance.until_ready.remove(name) {
            exempt.remove(name);
        }
    }

    /// Keeps what a restore has caused from counting against the running release: its pods may have to be compiled again, or
    /// wait for their data. Without the copies of its claims, which no backup has, a rollback would lead to a version
    /// that may not run on the data; so such a probation ends.
    pub(crate) fn suspend_probation(&mut self, has_copies: bool) {
        if !has_copies && self.probations().any(|probation| probation.copy.is_some()) {
            self.probation = None;
        }
        if let Some(probation) = &mut self.probation {
            probation.tally = ProbationTally {
                seconds: probation.tally.seconds,
                is_suspended: true,
                ..ProbationTally::default()
            };
        }
    }

    /// Goes on with the probation of the running release, and begins a rollback if it has broken.
    pub(crate) fn supervise(
        &mut self,
        sample: &Sample,
        lap: ProbationInterval,
        terms: ProbationLimits,
        now: Timestamp,
    ) -> Vec<PendingEvent> {
        // A restored database may have a probation that ended long ago, and the data has moved on since.
        let is_recent = |probation: &Probation| {
            !terms.period.is_zero() && elapsed(probation.since, now) <= terms.period * 2 + terms.ready_timeout
        };
        let Some(mut probation) = self.probation.take().filter(is_recent) else {
            return Vec::new();
        };
        let why = probation.tally.observe(sample, lap, terms);
        if why.is_some() || probation.tally.is_open(sample, terms) {
            self.probation = Some(probation);
        }
        why.map(|why| self.break_probation(&format!("it broke during its probation: {why}"), now))
            .unwrap_or_default()
    }

    /// Begins the rollback of the running release, which is in its probation.
    pub(crate) fn break_probation(&mut self, why: &str, now: Timestamp) -> Vec<PendingEvent> {
        self.reopen_probation(now).map(|update| self.fail(&update, why, now)).unwrap_or_default()
    }

    /// Makes the release on probation an update on trial again, and returns that.
    pub(super) fn reopen_probation(&mut self, now: Timestamp) -> Option<Update> {
        let broken = self.current.clone()?;
        let probation = self.probation.take()?;
        let Probation { mut fallback, snapshot, exempt, tolerance, copy, interrupted, keeps_tags, .. } =
            probation;
        self.probation = interrupted.map(|earlier| *earlier);
        if !keeps_tags {
            // The plain names of these images have the broken release's content by now.
            fallback.pinned.extend(broken.pinned.iter().cloned());
        }
        self.previous.take_if(|previous| previous.digest == fallback.bundle.digest);
        let update = Update {
            snapshot,
            exempt,
            tolerance,
            copy,
            ..Update::new(broken, Stage::Trial(PeerWait::None), now)
        };
        (self.current, self.next, self.source_change) = (Some(fallback), Some(update.clone()), None);
        Some(update)
    }
}
