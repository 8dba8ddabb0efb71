//! An update in progress, and what the work on its stages reports. `stored` has its form in the status.

use std::collections::BTreeSet;

use jiff::Timestamp;
use sampan_api::phases::{ReleasePhase, ReleaseReason};
use sampan_bundle::HookEvent;
use sampan_runs::Runs;
use serde::{Deserialize, Serialize};

use super::{DataCopy, Input, Naming, Revision};
use crate::model::health::Clock;
use crate::model::serving::Baseline;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Update {
    pub(crate) revision: Revision,
    pub(crate) stage: Stage,
    /// When the stage, or its present hook, began.
    pub(crate) since: Timestamp,
    /// What the stage waits for.
    pub(crate) message: String,
    /// How long the workloads or the hook of this stage have been watched.
    pub(crate) clock: Clock,
    pub(crate) round: Round,
    /// When a pod first held the update.
    pub(crate) held_since: Option<Timestamp>,
    /// The key of the record with the objects that existed before, and were not part of the previous release.
    pub(crate) snapshot: String,
    /// The hooks that it runs when the workloads are ready.
    pub(crate) post_hooks: Option<HookEvent>,
    /// The objects that it does not touch, and that were broken before the switch. The trial ignores them.
    pub(crate) exempt: BTreeSet<String>,
    /// The other objects that it does not touch. The trial waits for them, but does not fail for them.
    pub(crate) unchanged: BTreeSet<String>,
    pub(crate) tolerance: Tolerance,
    /// What worked before the switch, and what did not.
    pub(crate) baseline: Baseline,
    pub(crate) basis: Basis,
    /// The name of the copy of its claims.
    pub(crate) copy: Option<String>,
    /// Whether its hooks and Jobs may run again after an interruption: the data that they can write has a copy, or is new.
    pub(crate) is_repeatable: bool,
    /// Why it is rolled back, if it is.
    pub(crate) undo: Undo,
}

/// What else was wrong before a switch, by the names of the objects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Tolerance {
    /// The exempt objects that the update may break, as by a migration of their data. They count once they have been ready.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) until_ready: BTreeSet<String>,
    /// The objects whose calls were failing. The version has not brought that.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) failing_calls: BTreeSet<String>,
}

/// How far an update has come, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Nodes lose the images of an update that this one has displaced.
    Cleaning,
    Preparing,
    Checking,
    Waiting,
    /// The claims are copied, so nothing is touched yet; with the hooks that follow.
    Copying(Option<Hooks>),
    PreHooks(Hooks),
    Applying,
    Trial(PeerWait),
    PostHooks(Hooks),
    Pruning,
    /// A rollback begins; with the hooks `pre-rollback` once they have.
    PreRollback(Option<Hooks>),
    /// The previous release's objects and data are put back.
    Reverting,
    Restoring,
    PostRollback(Hooks),
}

/// The stages as users see them, in the phase of a Release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Step {
    /// Nodes fetch and compile the images.
    Preparing,
    /// The manifests go through a dry run.
    Checking,
    /// The window is closed, or pods hold the update.
    Waiting,
    Applying,
    /// The workloads must get ready.
    Verifying,
    /// Objects that the release no longer has are pruned.
    Pruning,
    /// The previous release's objects are put back.
    RollingBack,
    /// Its workloads get ready again.
    Restoring,
}

/// Whether the workloads of a trial wait for nothing but a peer that is away.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PeerWait {
    None,
    Waiting,
    /// They have done so beyond the time limit.
    Late,
}

/// Which round of preparation an update is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Round {
    First,
    /// It has waited with all its images, and repeats its checks before the switch.
    Repeated,
}

/// What an update builds on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Basis {
    /// What the database has, if anything.
    #[default]
    Objects,
    /// Only the data of claims: it is a first release after the loss of the database.
    RecoveredData,
}

/// Why an update is rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Undo {
    Failed,
    /// It waited for a peer, and is no longer wanted.
    Abandoned,
    /// It was interrupted, or an older version is wanted. Its data goes back, and it is not barred.
    Withdrawn,
}

/// How far the hooks of one event have come. This is the record of their runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hooks {
    pub(crate) event: HookEvent,
    pub(crate) since: Timestamp,
    /// How many have succeeded.
    pub(crate) done: usize,
    /// Why the next one has failed.
    #[serde(default)]
    pub(crate) failure: Option<String>,
    /// After an interruption, the number of the first try; see [`sampan_runs::Run::resumes`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) resumes: Option<u64>,
}

/// What is known at the moment of the switch. Most fields are those of [`Update`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Switch {
    pub(crate) snapshot: String,
    /// The hooks that run before the objects are applied.
    pub(crate) pre_hooks: Option<HookEvent>,
    pub(crate) post_hooks: Option<HookEvent>,
    pub(crate) exempt: BTreeSet<String>,
    pub(crate) unchanged: BTreeSet<String>,
    pub(crate) tolerance: Tolerance,
    /// The record of runs, with those that the update asks for.
    pub(crate) runs: Runs,
    pub(crate) baseline: Baseline,
    pub(crate) basis: Basis,
    /// The copy to make before anything else.
    pub(crate) copy: Option<DataCopy>,
    pub(crate) is_repeatable: bool,
    /// What its user should know, with the reasons of the events.
    pub(crate) remarks: Vec<(ReleaseReason, String)>,
}

/// What the work on a stage has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    /// The stage is not complete, for a reason that may pass.
    Pending(String),
    /// The workloads wait for a peer that is away. There is no verdict until it returns.
    AwaitingPeer(String),
    /// Pods hold the update.
    Held(String),
    /// The nodes have the images; with the plain names of those that are to be pinned.
    Prepared(Naming, BTreeSet<String>),
    /// Nodes and cluster may have changed during the wait.
    Stale,
    /// Nothing delays the switch.
    Cleared(Box<Switch>),
    /// Hooks begin, or one of them has ended.
    Hooks(Hooks),
    /// Any other stage is complete.
    Done,
    /// Pods would not start without these objects.
    Missing(Vec<Input>),
    /// The update cannot go on, and the release is not at fault.
    Interrupted(String),
    /// A hook or a Job was interrupted, and has no data that must go back before it runs again.
    RunAgain(String),
    /// The release is at fault.
    Failed(String),
}

impl Update {
    pub(super) fn new(revision: Revision, stage: Stage, since: Timestamp) -> Self {
        Self {
            revision,
            stage,
            since,
            message: String::new(),
            clock: Clock::default(),
            round: Round::First,
            held_since: None,
            snapshot: String::new(),
            post_hooks: None,
            exempt: BTreeSet::new(),
            unchanged: BTreeSet::new(),
            tolerance: Tolerance::default(),
            baseline: Baseline::default(),
            basis: Basis::Objects,
            copy: None,
            is_repeatable: false,
            undo: Undo::Failed,
        }
    }

    pub(crate) fn step(&self) -> Step {
        match self.stage {
            Stage::Cleaning | Stage::Preparing => Step::Preparing,
            Stage::Checking => Step::Checking,
            Stage::Waiting => Step::Waiting,
            Stage::Copying(_) | Stage::PreHooks(_) | Stage::Applying => Step::Applying,
            Stage::Trial(_) | Stage::PostHooks(_) => Step::Verifying,
            Stage::Pruning => Step::Pruning,
            Stage::PreRollback(_) | Stage::Reverting => Step::RollingBack,
            Stage::Restoring | Stage::PostRollback(_) => Step::Restoring,
        }
    }

    /// The hooks in progress, or those that wait for the copy.
    pub(crate) fn hooks(&self) -> Option<&Hooks> {
        match &self.stage {
            Stage::PreHooks(hooks) | Stage::PostHooks(hooks) | Stage::PostRollback(hooks) => Some(hooks),
            Stage::Copying(hooks) | Stage::PreRollback(hooks) => hooks.as_ref(),
            _ => None,
        }
    }

    pub(crate) fn awaits_peer(&self) -> bool {
        matches!(self.stage, Stage::Trial(PeerWait::Waiting | PeerWait::Late))
    }

    /// Whether it waits for a peer beyond its time limit.
    pub(crate) fn is_late(&self) -> bool {
        self.stage == Stage::Trial(PeerWait::Late)
    }

    pub(super) fn has_switched(&self) -> bool {
        self.step() >= Step::Applying
    }

    /// The objects for which it is not to blame.
    pub(crate) fn untouched(&self) -> BTreeSet<String> {
        self.exempt.union(&self.unchanged).cloned().collect()
    }

    /// Begins a stage, or its next hook.
    pub(super) fn begin(&mut self, stage: Stage, now: Timestamp) {
        self.stage = stage;
        self.since = now;
        self.message = String::new();
        self.clock = Clock::default();
    }
}

impl Step {
    pub(crate) fn phase(self) -> ReleasePhase {
        match self {
            Self::Preparing => ReleasePhase::Preparing,
            Self::Checking => ReleasePhase::Checking,
            Self::Waiting => ReleasePhase::Waiting,
            Self::Applying => ReleasePhase::Applying,
            Self::Verifying => ReleasePhase::Verifying,
            Self::Pruning => ReleasePhase::Pruning,
            Self::RollingBack => ReleasePhase::RollingBack,
            Self::Restoring => ReleasePhase::Restoring,
        }
    }
}

impl Hooks {
    /// The hooks of an event, before the first of them has run.
    pub(crate) fn new(event: HookEvent, since: Timestamp) -> Self {
        Self { event, since, done: 0, failure: None, resumes: None }
    }

    /// The ID that the objects of these hooks carry.
    pub(crate) fn id(&self) -> String {
        format!("{} at {}", self.event, self.since)
    }
}
