//! An update in progress, as the status records it, and what the work of its steps reports.

use std::collections::BTreeSet;

use jiff::Timestamp;
use sampan_bundle::HookEvent;
use sampan_manifests::Target;
use serde::{Deserialize, Serialize};

use super::{DataCopy, Input, Naming, Revision};
use crate::health::Clock;
use crate::serving::Baseline;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Update {
    #[serde(flatten)]
    pub(crate) revision: Revision,
    pub(crate) step: Step,
    /// When the step began.
    pub(crate) since: Timestamp,
    /// What the step waits for.
    #[serde(default)]
    pub(crate) message: String,
    /// Whether its workloads wait for nothing but a peer that is away.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) awaits_peer: bool,
    /// Whether they have done so beyond the time limit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_peer_late: bool,
    /// Whether it is undone without having failed, because it waited for a peer and is no longer wanted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_abandoned: bool,
    /// When a pod first held the update.
    #[serde(default)]
    pub(crate) held_since: Option<Timestamp>,
    /// The key of the record with the objects that existed before, and were not part of the previous release.
    #[serde(default)]
    pub(crate) snapshot: String,
    /// The hooks that it runs when the workloads are ready.
    #[serde(default)]
    pub(crate) post_hooks: Option<HookEvent>,
    /// The hooks in progress: in [`Step::Applying`] before the objects, in [`Step::Verifying`] after they got ready. They
    /// are no steps of their own, because servers of version 0.4 could not read such a status.
    #[serde(default)]
    pub(crate) hooks: Option<Hooks>,
    /// The objects that were broken before the switch, and that it does not touch.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) exempt: BTreeSet<String>,
    /// The UIDs of the Jobs that had failed before the switch, and that run again.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) rerun_jobs: BTreeSet<String>,
    /// How long the workloads or the hook of this step have been watched.
    #[serde(default)]
    pub(crate) clock: Clock,
    /// Whether nodes may still have the images of an update that this one has displaced.
    #[serde(default)]
    pub(crate) has_leftovers: bool,
    /// Whether it has waited with all its images, and repeats its checks before the switch.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) was_prepared: bool,
    /// What worked before the switch, and what did not.
    #[serde(default, skip_serializing_if = "Baseline::is_empty")]
    pub(crate) baseline: Baseline,
    /// A Job that was seen to fail, with the cause. Its deletion does not make the release ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failed_job: Option<(Target, String)>,
    /// Whether it is a first release that has found the data of a lost database.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_recovery: bool,
    /// The name of the copy of its claims.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) copy: Option<String>,
    /// Whether that copy is complete.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_copied: bool,
    /// Whether the hooks `pre-rollback` are over.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_run_rollback_hooks: bool,
}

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

/// How far the hooks of one event have come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hooks {
    pub(crate) event: HookEvent,
    pub(crate) since: Timestamp,
    /// How many have succeeded.
    pub(crate) done: usize,
    /// Why the next one has failed.
    #[serde(default)]
    pub(crate) failure: Option<String>,
}

/// What is known at the moment of the switch. Most fields are those of [`Update`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Switch {
    pub(crate) snapshot: String,
    /// The hooks that run before the objects are applied.
    pub(crate) pre_hooks: Option<HookEvent>,
    pub(crate) post_hooks: Option<HookEvent>,
    pub(crate) exempt: BTreeSet<String>,
    pub(crate) rerun_jobs: BTreeSet<String>,
    pub(crate) baseline: Baseline,
    pub(crate) is_recovery: bool,
    /// The copy to make before anything else.
    pub(crate) copy: Option<DataCopy>,
    /// A sentence for each Secret that gets other values.
    pub(crate) changed_secrets: Vec<String>,
}

/// What the work of a step has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    /// The step is not complete, for a reason that may pass.
    Pending(String),
    /// The workloads wait for a peer that is away. There is no verdict until it returns.
    AwaitingPeer(String),
    /// Pods hold the update.
    Held(String),
    /// The nodes have the images; with the plain names of those that are to be pinned.
    Prepared(Naming, BTreeSet<String>),
    /// A direct update has applied its objects, and deleted the old ones.
    Replaced,
    /// Nodes and cluster may have changed during the wait.
    Stale,
    /// The images of displaced updates are removed.
    LeftoversRemoved,
    /// Nothing delays the switch.
    Cleared(Box<Switch>),
    /// The claims are copied.
    Copied,
    /// A hook has ended; `None` if all have succeeded and are cleaned up.
    Hooks(Option<Hooks>),
    /// Any other step is complete.
    Done,
    /// Pods would not start without these objects.
    Missing(Vec<Input>),
    /// The release is at fault.
    Failed(String),
}

impl Update {
    pub(super) fn new(revision: Revision, step: Step, since: Timestamp) -> Self {
        Self {
            revision,
            step,
            since,
            message: String::new(),
            awaits_peer: false,
            is_peer_late: false,
            is_abandoned: false,
            held_since: None,
            snapshot: String::new(),
            post_hooks: None,
            hooks: None,
            exempt: BTreeSet::new(),
            rerun_jobs: BTreeSet::new(),
            clock: Clock::default(),
            has_leftovers: false,
            was_prepared: false,
            baseline: Baseline::default(),
            failed_job: None,
            is_recovery: false,
            copy: None,
            is_copied: false,
            has_run_rollback_hooks: false,
        }
    }

    pub(super) fn has_switched(&self) -> bool {
        self.step >= Step::Applying
    }

    /// Whether its hooks are those that run before the objects are applied.
    pub(crate) fn is_before_objects(&self) -> bool {
        self.step == Step::Applying
    }

    /// Begins a step, or the next part of one.
    pub(super) fn begin(&mut self, step: Step, hooks: Option<Hooks>, now: Timestamp) {
        (self.step, self.hooks, self.since) = (step, hooks, now);
        (self.message, self.clock) = (String::new(), Clock::default());
        self.awaits_peer = false;
        self.is_peer_late = false;
    }
}

impl Hooks {
    /// The hooks of an event, before the first of them has run.
    pub(crate) fn of(event: Option<HookEvent>, since: Timestamp) -> Option<Self> {
        Some(Self { event: event?, since, done: 0, failure: None })
    }

    /// The ID of this run.
    pub(crate) fn run(&self) -> String {
        format!("{} at {}", self.event, self.since)
    }
}
