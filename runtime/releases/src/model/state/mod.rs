//! The state machine of a Release. Pure: the time comes in as data.
//!
//! Its whole state is the object's `status`. A step is written before its work begins, and the work of every step can be
//! repeated, so a new leader goes on where the last one was killed. Nothing that runs is touched before
//! [`Step::Applying`]; from there on an update ends only by [`Step::Pruning`] or by [`Step::Restoring`].
//!
//! The clocks of trial and probation count seconds in the status while a leader watches, so they survive restarts. The
//! date only ends a probation that a restore has brought back.

mod advance;
mod ahead;
mod by_hand;
mod copy;
mod data;
mod missing;
mod offer;
mod probation;
mod rejection;
mod rollout;
mod site;
mod stored;
mod summary;
#[cfg(test)]
mod tests;
mod update;
mod withdrawal;

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use sampan_api::phases::{ReleasePhase, ReleaseReason};
use sampan_bundle::HookEvent;
use sampan_manifests::Target;
use sampan_runs::Runs;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub(crate) use ahead::Ahead;
pub(crate) use copy::{Access, ClaimDirectory, DataCopy, Writer};
pub(crate) use data::{ContainerLog, FailureLogs, KeptData, Remarks};
pub(crate) use missing::{Input, InputKind};
pub(crate) use offer::compare_versions;
pub use offer::{OfferError, Permission};
pub(crate) use probation::{Probation, ProbationInterval, ProbationLimits, ProbationTally, Stopwatch};
pub(crate) use rollout::{Rollout, SiteCounts};
pub(crate) use site::{Assignment, RevisionKey, SiteSummary, split_variables};
pub(crate) use update::{
    Basis, Hooks, PeerWait, Report, Round, Stage, Step, Switch, Tolerance, Undo, Update,
};
use withdrawal::Interruptions;

/// The `status` of a Release.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Status {
    /// The release that runs; during an update, the one to go back to.
    pub(crate) current: Option<Revision>,
    /// The update in progress.
    pub(crate) next: Option<Update>,
    /// The bundle that ran before the current one. Nodes keep its images.
    pub(crate) previous: Option<Bundle>,
    /// The verified bundle that is to run.
    pub(crate) available: Option<Bundle>,
    /// Updates that are not tried again, the latest first.
    pub(crate) failed: Vec<Failure>,
    /// Updates that were refused before they touched anything.
    pub(crate) rejected: Vec<Failure>,
    /// Present from an interruption of an update until one succeeds, or a bundle is offered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) interruptions: Option<Interruptions>,
    /// Whether the latest update has failed.
    pub(crate) last_update_failed: bool,
    /// The version that is being downloaded.
    pub(crate) fetching: Option<String>,
    /// Why the URL has given no acceptable bundle.
    pub(crate) source_error: Option<String>,
    /// The same for the state machine. Version 0.4 records none.
    pub(crate) source_error_cause: Option<SourceErrorCause>,
    /// Why the variables cannot be read.
    pub(crate) variables_error: Option<String>,
    /// Why the running release's workloads are not ready.
    pub(crate) unready: Option<String>,
    /// Whether the only cause of that is a peer that is away.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) awaits_peer: bool,
    /// The hooks `post-…` that have not succeeded for the running release, which had nothing to go back to.
    pub(crate) owed_hooks: Option<HookEvent>,
    /// Present while the running release can still be rolled back.
    pub(crate) probation: Option<Probation>,
    /// The digest of the bundle that a user wants rolled back. Clients set it, and the leader removes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rollback_request: Option<String>,
    /// The objects that no release has any more, and that pruning has kept.
    pub(crate) kept: Vec<Target>,
    /// The copies of claims that nodes may have.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) copies: Vec<DataCopy>,
    /// What rollbacks have moved out of claims, the latest first, until it is removed or accepted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) kept_data: Vec<KeptData>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) remarks: Option<Remarks>,
    /// What has become of the Jobs. Versions before 0.7 record none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) runs: Option<Runs>,
    /// The last lines of the pods with which the latest update has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) failure_logs: Option<FailureLogs>,
    /// The ports and routes that worked when the running release got ready; see [`crate::model::serving`].
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) served: BTreeSet<String>,
    /// Why the running release's changes to a source of updates are not applied yet.
    pub(crate) source_change: Option<String>,
    /// Present in a Release with a selector of sites. Its `current` is the newest good revision, and `next` the one in
    /// the waves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rollout: Option<Rollout>,
    /// The name of the site, in a SiteRelease.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) site: Option<String>,
    /// Why the site does not follow its Release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) restriction: Option<String>,
    /// Present from when the site's nodes report a higher version than a restored database has, until an update succeeds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ahead: Option<Ahead>,
    /// Whether `current` is a site's first release, whose trial another update has ended.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_unproven: bool,
    /// Whether the site's update must not switch, because no wave has admitted it yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) awaits_wave: bool,
    /// The latest of its Release's [`Rollout::repairs`] that the site has heard of.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) repairs: Option<u64>,
    /// Whether the site is to apply its running revision again, and has not switched yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) owes_repair: bool,
    /// The bundles that the site has rejected and will check again. Its nodes keep the images meanwhile.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) rejected_bundles: Vec<Bundle>,
    /// How often the site has checked a rejected update again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rechecks: Option<u32>,
    pub(crate) observed_generation: i64,
    /// These three are derived from the rest.
    pub(crate) phase: ReleasePhase,
    pub(crate) message: String,
    pub(crate) conditions: Vec<Value>,
}

/// Why the URL has given no acceptable bundle, as far as the phase depends on that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "reason")]
pub(crate) enum SourceErrorCause {
    /// It has the bundle with this digest, which has failed here.
    FailedBefore { digest: String },
    /// Any other cause, also one that only a later version knows.
    #[serde(other)]
    Other,
}

/// A verified bundle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bundle {
    pub(crate) version: String,
    /// Identifies its content, whichever way it came.
    pub(crate) digest: String,
    /// The key of the record with its manifests and the names of its images.
    pub(crate) record: String,
    pub(crate) origin: Origin,
    /// Why it has no record: the server has too little memory for its manifests, or the store no room.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) refusal: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Origin {
    Url,
    File,
}

/// A bundle with the site's values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Revision {
    #[serde(flatten)]
    pub(crate) bundle: Bundle,
    /// The key of the record with the variables; empty if the manifests are applied as they are. A site has two keys
    /// here: see [`split_variables`].
    pub(crate) variables: String,
    pub(crate) naming: Naming,
    /// The plain names of the images that workloads call by their pinned names.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) pinned: BTreeSet<String>,
}

/// How workloads name the bundle's images.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Naming {
    /// As the manifests do, but by a pinned name if the plain one has other content.
    Pinned,
    /// As the manifests do; the tags are moved at the switch. For adopted bundles, and nodes that know no pinned names.
    Tags,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) version: String,
    pub(crate) digest: String,
    /// The variables with which it failed; `None`: the bundle itself is to blame.
    #[serde(default)]
    pub(crate) variables: Option<String>,
    pub(crate) message: String,
    pub(crate) time: Timestamp,
    /// The objects whose creation ends this rejection.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) missing: Vec<Input>,
}

/// What has become of a bundle that was offered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    Pending(String),
    Ready,
    /// It is installed, but a workload for which it is not to blame is not ready.
    Unready(String),
    Failed(String),
}

/// An event to record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PendingEvent {
    pub(crate) is_warning: bool,
    pub(crate) reason: ReleaseReason,
    pub(crate) message: String,
}

impl PendingEvent {
    pub(crate) fn normal(reason: ReleaseReason, message: String) -> Vec<Self> {
        vec![Self { is_warning: false, reason, message }]
    }

    pub(crate) fn warning(reason: ReleaseReason, message: String) -> Vec<Self> {
        vec![Self { is_warning: true, reason, message }]
    }
}

/// What the Release's `spec` asks for.
pub(crate) struct Desired {
    pub(crate) generation: i64,
    pub(crate) suspended: bool,
    /// The key of the site's variables, or why they cannot be read.
    pub(crate) variables: Result<String, String>,
    /// For a site: what the fleet still rolls out, even if the site may not begin with it now.
    pub(crate) in_rollout: Option<Revision>,
}

impl Revision {
    /// Whether both have the same manifests and variables.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.bundle.digest == other.bundle.digest && self.variables == other.variables
    }
}

impl Failure {
    fn new(revision: &Revision, why: &str, time: Timestamp) -> Self {
        Self {
            version: revision.bundle.version.clone(),
            digest: revision.bundle.digest.clone(),
            variables: Some(revision.variables.clone()),
            message: why.to_owned(),
            time,
            missing: Vec::new(),
        }
    }

    fn concerns(&self, revision: &Revision) -> bool {
        self.digest == revision.bundle.digest
            && self.variables.as_ref().is_none_or(|variables| *variables == revision.variables)
    }
}

/// The time since `then`; zero if the clock was set back.
pub(crate) fn elapsed(then: Timestamp, now: Timestamp) -> Duration {
    Duration::try_from(now.duration_since(then)).unwrap_or_default()
}

impl Status {
    /// The release that the update in progress would go back to.
    pub(crate) fn fallback(&self) -> Option<&Revision> {
        let next = &self.next.as_ref()?.revision;
        self.current.as_ref().filter(|current| !current.is_same(next))
    }

    /// Whether a revision has failed, and has not got ready since.
    pub(crate) fn has_failed(&self, revision: &Revision) -> bool {
        self.failed.iter().any(|failure| failure.concerns(revision))
    }

    /// Whether the update in progress applies the running release again.
    pub(crate) fn is_repeat(&self) -> bool {
        self.current.is_some() && self.next.is_some() && self.fallback().is_none()
    }

    /// Whether an update has begun to change what runs.
    pub(crate) fn has_switched(&self) -> bool {
        self.next.as_ref().is_some_and(Update::has_switched)
    }

    /// The revisions that run, or may run soon or again.
    pub(crate) fn revisions(&self) -> impl Iterator<Item = &Revision> {
        let next = self.next.iter().map(|next| &next.revision);
        self.current.iter().chain(next).chain(self.probations().map(|probation| &probation.fallback))
    }

    pub(crate) fn probations(&self) -> impl Iterator<Item = &Probation> {
        self.probation.iter().flat_map(Probation::chain)
    }

    /// The hooks before and after the objects of the update in progress. `has_run`: the application exists, whether or not
    /// this Release has installed it.
    pub(crate) fn hook_events(&self, has_run: bool) -> (Option<HookEvent>, Option<HookEvent>) {
        match (&self.current, self.owed_hooks) {
            (_, owed) if self.is_repeat() => (None, owed),
            (None, _) if !has_run => (Some(HookEvent::PreInstall), Some(HookEvent::PostInstall)),
            (_, owed) => (Some(HookEvent::PreUpgrade), owed.or(Some(HookEvent::PostUpgrade))),
        }
    }

    /// Their bundles, the available or rejected one, and those of the sites.
    pub(crate) fn bundles(&self) -> impl Iterator<Item = &Bundle> {
        let of_sites = self.rollout.iter().flat_map(|rollout| &rollout.bundles);
        self.revisions()
            .map(|revision| &revision.bundle)
            .chain(&self.available)
            .chain(&self.rejected_bundles)
            .chain(of_sites)
    }

    /// Takes over a bundle that was applied without a Release; returns whether there was no release yet.
    pub(crate) fn adopt(&mut self, bundle: Bundle, now: Timestamp) -> bool {
        let is_first = self.current.is_none() && !self.has_switched();
        if is_first {
            let revision =
                Revision { bundle, variables: String::new(), naming: Naming::Tags, pinned: BTreeSet::new() };
            self.current = Some(revision.clone());
            // The server may not have applied the file yet.
            self.next = Some(Update::new(revision, Stage::Applying, now));
        }
        is_first
    }

    /// Begins, replaces or drops the update, as far as it has not touched anything.
    pub(crate) fn plan(&mut self, desired: &Desired, now: Timestamp) -> Vec<PendingEvent> {
        if let Ok(variables) = &desired.variables {
            // A rejection with other variables says nothing about these.
            self.rejected.retain(|rejected| rejected.variables.as_ref().is_none_or(|then| then == variables));
        }
        let mut events = self.follow_rollback_request(now);
        events.extend(self.plan_update(desired, now));
        events
    }

    /// The part of [`Self::plan`] that sites share. They have their own rule for which rejections are outdated.
    fn plan_update(&mut self, desired: &Desired, now: Timestamp) -> Vec<PendingEvent> {
        self.expire_rejections(desired.generation, now);
        self.variables_error = desired.variables.clone().err();
        let revision = desired.variables.as_ref().ok().and_then(|variables| self.choose(variables, desired));
        if self.next.as_ref().is_some_and(|next| self.is_obsolete(next, revision.as_ref(), desired)) {
            return self.abandon(now);
        }
        match &self.next {
            Some(next) if revision.as_ref().is_some_and(|revision| revision.is_same(&next.revision)) => {
                return Vec::new();
            }
            // Without a previous release there is no verdict to wait for.
            Some(next)
                if matches!(next.stage, Stage::Trial(_))
                    && self.fallback().is_none()
                    && revision.is_some() =>
            {
                (self.current, self.owed_hooks) = (Some(next.revision.clone()), next.post_hooks);
            }
            Some(next) if next.has_switched() => return Vec::new(),
            _ => {}
        }
        let stage = if self.next.is_some() { Stage::Cleaning } else { Stage::Preparing };
        self.next = revision.map(|revision| Update::new(revision, stage, now));
        let begun = self.next.as_ref().map(|next| format!("Preparing {}", self.describe(&next.revision)));
        begun.map(|message| PendingEvent::normal(ReleaseReason::Preparing, message)).unwrap_or_default()
    }

    /// Whether an update waits for a peer although another revision is `wanted`, or none, as when a change of the variables
    /// is taken back.
    fn is_obsolete(&self, next: &Update, wanted: Option<&Revision>, desired: &Desired) -> bool {
        if !next.awaits_peer() || self.fallback().is_none() {
            return false;
        }
        let is_in_rollout = desired.in_rollout.as_ref().is_some_and(|target| target.is_same(&next.revision));
        match wanted {
            Some(wanted) => !wanted.is_same(&next.revision) && wanted.bundle.refusal.is_none(),
            None => desired.variables.is_ok() && !desired.suspended && !is_in_rollout,
        }
    }

    /// Ends an update that waits for a peer, which may never return, as when its address is wrong. It has no verdict, so
    /// it neither counts as failed nor may be what a later update goes back to.
    fn abandon(&mut self, now: Timestamp) -> Vec<PendingEvent> {
        let Some(name) = self.next.as_ref().map(|next| self.describe(&next.revision)) else {
            return Vec::new();
        };
        if let Some(next) = &mut self.next {
            next.undo = Undo::Abandoned;
            next.begin(Stage::PreRollback(None), now);
        }
        PendingEvent::normal(
            ReleaseReason::Abandoned,
            format!("Abandoned {name}, which waited for a peer and is no longer wanted"),
        )
    }

    /// The available bundle, or else the running one if its variables have changed.
    fn choose(&self, variables: &str, desired: &Desired) -> Option<Revision> {
        let with = |bundle: &Bundle| Revision {
            bundle: bundle.clone(),
            variables: variables.to_owned(),
            naming: Naming::Pinned,
            pinned: BTreeSet::new(),
        };
        let available =
            self.available.iter().filter(|bundle| !desired.suspended || bundle.origin == Origin::File);
        let changed =
            self.current.iter().filter(|current| !desired.suspended && current.variables != variables);
        let mut candidates = available.chain(changed.map(|current| &current.bundle)).map(with);
        candidates.find(|revision| !self.is_refused(revision))
    }

    /// Whether a revision was rejected, or has failed with these variables.
    fn is_refused(&self, revision: &Revision) -> bool {
        let failed = self.failed.iter().filter(|failure| failure.variables.is_some());
        failed.chain(&self.rejected).any(|failure| failure.concerns(revision))
    }

    /// Forgets the available bundle if it is this one, and not a later offer.
    fn take_available(&mut self, revision: &Revision) {
        self.available.take_if(|available| available.digest == revision.bundle.digest);
    }

    /// A revision in messages.
    fn describe(&self, revision: &Revision) -> String {
        let differs = |current: &Revision| {
            current.bundle.digest == revision.bundle.digest && !current.is_same(revision)
        };
        let variables =
            if self.current.as_ref().is_some_and(differs) { " with changed variables" } else { "" };
        format!("version {}{variables}", revision.bundle.version)
    }
}
