//! The status of a Release with a selector of sites. Pure.
//!
//! Its update never leaves the first step. It ends when the waves have passed, which makes its revision the current one.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use sampan_api::phases::{ReleasePhase, ReleaseReason};
use sampan_rollout::waves::{Verdict, Waves};
use serde::{Deserialize, Serialize};

use super::{Bundle, PendingEvent, Progress, Revision, RevisionKey, Stage, Status, Update, compare_versions};

/// How many abandoned revisions are remembered.
const MAX_ABANDONED: usize = 64;
/// How many of them can still become good.
const MAX_REPLACED: usize = 8;

/// The progress at the sites.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Rollout {
    /// The revision to which the waves belong.
    pub(crate) target: Option<Revision>,
    pub(crate) waves: Waves,
    pub(crate) sites: SiteCounts,
    /// The revision that was current before the waves passed.
    pub(crate) before: Option<Revision>,
    /// The revisions before the target whose waves have not passed. Some sites may run them. They stay after the target
    /// has passed, because it may still stop being good.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) abandoned: Vec<RevisionKey>,
    /// Those of them that a later version has replaced while their waves were running, the latest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) replaced: Vec<Revision>,
    /// The sites that have higher versions than a restored database knew, each with its version.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) ahead: BTreeMap<String, String>,
    /// The same as a message, with the way on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ahead_message: Option<String>,
    /// The sites that have missed the time limit, each with the key of the variables that it had then.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) late: BTreeMap<String, String>,
    /// The bundles that sites may need, and the keys of the variables.
    pub(crate) bundles: Vec<Bundle>,
    pub(crate) variables: BTreeSet<String>,
    /// How often the good revision's bundle was applied again, and how many sites that are online have yet to follow.
    pub(crate) repairs: u64,
    pub(crate) repairing: usize,
    /// Why the selector or the policy cannot be used.
    pub(crate) invalid: Option<String>,
    /// Whether the target was the update in progress at the last decision.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_running: bool,
    pub(crate) is_stopped: bool,
    pub(crate) message: String,
}

/// The selected sites by their state with the newest revision. The rest wait for their turn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct SiteCounts {
    pub(crate) total: usize,
    pub(crate) updated: usize,
    pub(crate) updating: usize,
    pub(crate) failed: usize,
    pub(crate) offline: usize,
    /// Held, pinned, or ahead of the revision.
    pub(crate) held: usize,
    /// How many of the updated ones are online and not ready.
    pub(crate) not_ready: usize,
}

impl Rollout {
    /// The phase and the message while no revision is in the waves.
    pub(super) fn phase_at_rest(&self) -> (ReleasePhase, String) {
        (
            if self.sites.not_ready > 0 { ReleasePhase::NotReady } else { ReleasePhase::Ready },
            self.message.clone(),
        )
    }

    /// What has become of the good revision at the sites.
    pub(super) fn progress(&self) -> Progress {
        if self.repairing > 0 {
            Progress::Pending(format!("Applying: {} sites have yet to apply it again", self.repairing))
        } else if self.sites.updated == 0 {
            Progress::Failed(format!(
                "no site runs it: {}",
                self.ahead_message.as_ref().unwrap_or(&self.message)
            ))
        } else if self.sites.not_ready > 0 {
            Progress::Unready(self.message.clone())
        } else {
            Progress::Ready
        }
    }

    /// Whether the waves belong to this revision.
    pub(crate) fn is_for(&self, revision: &Revision) -> bool {
        self.target.as_ref().is_some_and(|target| target.is_same(revision))
    }
}

impl Status {
    /// The phase and the message of a revision that is in the waves, or of a spec that cannot be used.
    pub(super) fn rollout_in_progress(&self) -> Option<(ReleasePhase, &str)> {
        let rollout = self.rollout.as_ref()?;
        if let Some(invalid) = &rollout.invalid {
            return Some((ReleasePhase::Stopped, invalid));
        }
        // The waves of a revision that is applied again have the old message for a moment, which is still true.
        self.next.as_ref().filter(|next| rollout.is_for(&next.revision))?;
        Some((
            if rollout.is_stopped { ReleasePhase::Stopped } else { ReleasePhase::RollingOut },
            &rollout.message,
        ))
    }

    /// The revision that all sites are to get in the end.
    pub(crate) fn newest(&self) -> Option<&Revision> {
        self.next.as_ref().map(|next| &next.revision).or(self.current.as_ref())
    }

    /// Whether the target of the waves has passed them, and is still good.
    fn has_passed(&self) -> bool {
        let both = self.rollout.as_ref().zip(self.current.as_ref());
        both.is_some_and(|(rollout, current)| rollout.waves.is_complete() && rollout.is_for(current))
    }

    /// The abandoned revisions that are later than the target of the waves, which only changes the good one's variables.
    pub(crate) fn ahead_of_target(&self) -> Vec<RevisionKey> {
        let Some(rollout) = &self.rollout else { return Vec::new() };
        let base = if self.has_passed() { &rollout.before } else { &self.current };
        match (base, &rollout.target) {
            (Some(base), Some(target))
                if base.bundle.digest == target.bundle.digest && !base.is_same(target) =>
            {
                rollout.abandoned.iter().filter(|key| key.digest != target.bundle.digest).cloned().collect()
            }
            _ => Vec::new(),
        }
    }

    /// The revisions that sites may run, and that are later than the good one.
    pub(crate) fn ahead_of_good(&self) -> Vec<RevisionKey> {
        let Some(rollout) = self.rollout.as_ref().filter(|_| !self.has_passed()) else {
            return self.ahead_of_target();
        };
        let good = self.current.as_ref().map(Revision::key);
        let all = rollout.target.iter().map(Revision::key).chain(rollout.abandoned.iter().cloned());
        all.filter(|key| Some(key) != good.as_ref()).collect()
    }

    /// Gives the update in progress its own waves, unless it has them.
    pub(crate) fn begin_waves(&mut self) {
        let mut abandoned = self.ahead_of_good();
        let rollout = self.rollout.get_or_insert_default();
        let Some(next) = self.next.as_ref() else {
            // The waves have passed, or the source has withdrawn their revision.
            rollout.replaced.clear();
            rollout.is_running = false;
            return;
        };
        let was_running = std::mem::replace(&mut rollout.is_running, true) && !rollout.is_stopped;
        if rollout.is_for(&next.revision) {
            return;
        }
        let target = rollout.target.take();
        if was_running && let Some(target) = target {
            rollout.replaced.insert(0, target);
        }
        // A lower version, or the same with other variables, withdraws a revision.
        let version = &next.revision.bundle.version;
        rollout.replaced.retain(|replaced| compare_versions(&replaced.bundle.version, version).is_lt());
        rollout.replaced.truncate(MAX_REPLACED);
        abandoned.retain(|key| *key != next.revision.key());
        abandoned.truncate(MAX_ABANDONED);
        (rollout.target, rollout.abandoned) = (Some(next.revision.clone()), abandoned);
        (rollout.waves, rollout.is_stopped) = (Waves::default(), false);
        if self.current.as_ref().is_some_and(|current| rollout.is_for(current)) {
            rollout.before.clone_from(&self.current);
        }
    }

    /// Makes one of the replaced revisions the good one. The sites of earlier ones follow it.
    pub(crate) fn accept_replaced(&mut self, revision: &Revision) -> Vec<PendingEvent> {
        let rollout = self.rollout.get_or_insert_default();
        if let Some(position) = rollout.replaced.iter().position(|replaced| replaced.is_same(revision)) {
            rollout.replaced.truncate(position);
        }
        if let Some(position) = rollout.abandoned.iter().position(|key| *key == revision.key()) {
            rollout.abandoned.truncate(position);
        }
        self.make_current(revision);
        let version = &revision.bundle.version;
        PendingEvent::normal(
            ReleaseReason::Ready,
            format!("version {version} is good: it runs at enough sites, although it was replaced"),
        )
    }

    /// Records the verdict of the waves. If sites go back during their probation, a revision may stop being good again.
    pub(crate) fn conclude_waves(&mut self, verdict: &Verdict, now: Timestamp) -> Vec<PendingEvent> {
        let rollout = self.rollout.get_or_insert_default();
        let Some(target) = rollout.target.clone() else { return Vec::new() };
        let version = &target.bundle.version;
        let was_stopped = std::mem::replace(&mut rollout.is_stopped, matches!(verdict, Verdict::Stopped(_)));
        match verdict {
            Verdict::Complete if self.next.is_some() => {
                // A revision that is applied again has not replaced itself.
                if !self.current.as_ref().is_some_and(|current| current.is_same(&target)) {
                    rollout.before.clone_from(&self.current);
                }
                rollout.replaced.clear();
                rollout.is_running = false;
                let is_ready = rollout.sites.not_ready == 0;
                self.take_available(&target);
                self.make_current(&target);
                self.next = None;
                let message = format!("version {version} has passed all waves");
                if is_ready {
                    PendingEvent::normal(ReleaseReason::Ready, message)
                } else {
                    PendingEvent::warning(
                        ReleaseReason::NotReady,
                        format!("{message}, but not all sites are ready"),
                    )
                }
            }
            Verdict::Stopped(why) if !was_stopped => {
                if self.next.is_none() {
                    self.current = rollout.before.take();
                    self.available.get_or_insert_with(|| target.bundle.clone());
                    self.next = Some(Update::new(target.clone(), Stage::Preparing, now));
                }
                PendingEvent::warning(ReleaseReason::Stopped, format!("Stopped version {version} in {why}"))
            }
            _ if was_stopped && !rollout.is_stopped => PendingEvent::normal(
                ReleaseReason::Resumed,
                format!("The rollout of version {version} goes on"),
            ),
            _ => Vec::new(),
        }
    }
}
