//! The phases and reasons in the statuses of sampan's own kinds. In JSON, each is the name of its variant.

use serde::{Deserialize, Serialize};
use strum::{AsRefStr, Display, EnumString, IntoStaticStr};

/// The `status.phase` of a Release or a SiteRelease, which is also the reason of its condition `Ready`.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, AsRefStr, Display, EnumString,
)]
pub enum ReleasePhase {
    /// A bundle is downloaded.
    Fetching,
    /// Nodes store and compile the images.
    Preparing,
    /// The objects go through a dry run.
    Checking,
    /// The window is closed, or pods hold the update.
    Waiting,
    /// Claims are copied, hooks run, or the objects are applied.
    Applying,
    /// The workloads must get ready.
    Verifying,
    /// The objects that the version no longer has are pruned.
    Pruning,
    /// The previous version comes back.
    RollingBack,
    /// Its workloads get ready again.
    Restoring,
    /// The sites are updated in waves.
    RollingOut,
    /// The newest version runs, and is ready.
    Ready,
    /// The running version is not ready.
    NotReady,
    /// A version has failed, and there was none to go back to.
    Failed,
    /// A version has failed, and the previous one runs.
    RolledBack,
    /// A version was refused before it touched anything.
    Rejected,
    /// The URL gives no acceptable bundle.
    SourceError,
    /// The variables cannot be read.
    VariablesError,
    /// The waves have stopped.
    Stopped,
    /// A site runs a higher version than a restored database knows.
    Ahead,
    /// Nothing has begun. It also stands for a phase that only a later version knows.
    #[default]
    #[serde(other)]
    Pending,
}

impl ReleasePhase {
    /// Whether the phase lasts until its cause is removed. The others are `Ready`, and those of an update that is under way.
    #[must_use]
    pub fn is_stuck(self) -> bool {
        match self {
            Self::NotReady
            | Self::Failed
            | Self::RolledBack
            | Self::Rejected
            | Self::SourceError
            | Self::VariablesError
            | Self::Stopped
            | Self::Ahead => true,
            Self::Pending
            | Self::Fetching
            | Self::Preparing
            | Self::Checking
            | Self::Waiting
            | Self::Applying
            | Self::Verifying
            | Self::Pruning
            | Self::RollingBack
            | Self::Restoring
            | Self::RollingOut
            | Self::Ready => false,
        }
    }
}

/// The reason of an event of a Release or a SiteRelease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Display, IntoStaticStr)]
pub enum ReleaseReason {
    /// An update that waited for a peer is no longer wanted.
    Abandoned,
    /// The Release has taken over a bundle from the directory of manifests.
    Adopted,
    /// A site runs a version that a restored database does not know.
    Ahead,
    /// A first release has found its application.
    AlreadyInstalled,
    /// The API has warned about an object.
    ApiWarning,
    /// An update switches.
    Applying,
    /// A claim stays although the running version does not use it.
    ClaimKept,
    /// A claim that an update can write cannot be copied.
    ClaimNotCopied,
    /// A rollback has not put back the copy of a claim.
    ClaimNotRolledBack,
    /// A rollback has put it back.
    ClaimRolledBack,
    /// A version has failed.
    Failed,
    /// Pods hold an update.
    Held,
    /// They have done so for too long.
    HoldExpired,
    /// A hook of a rollback has failed.
    HookFailed,
    /// An update was cut short through no fault of its version, and is tried again.
    Interrupted,
    /// Pruning has kept an object.
    Kept,
    /// The running version is not ready.
    NotReady,
    /// The API has refused an object of a rollback or a repair.
    ObjectSkipped,
    /// An update begins.
    Preparing,
    /// A version is ready.
    Ready,
    /// A bundle from a file, or a request for a rollback, is not accepted.
    Refused,
    /// A version was refused before it touched anything.
    Rejected,
    /// The waves go on.
    Resumed,
    /// A rollback is complete.
    RolledBack,
    /// An update changes a Secret, or leaves out an edit of one.
    SecretChanged,
    /// A change of the source is not applied yet.
    SourceChangeHeld,
    /// It is applied.
    SourceChanged,
    /// The URL gives no acceptable bundle.
    SourceError,
    /// The waves have stopped, or a rollback has deleted a Job or a pod.
    Stopped,
    /// Variables without a value are empty.
    UndefinedVariables,
    /// A wave begins.
    Wave,
    /// A Service or a route leads nowhere.
    WillNotWork,
}

/// The `status.phase` of a Plan, which is also the reason of its conditions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, AsRefStr)]
pub enum PlanPhase {
    /// A machine is being upgraded.
    Upgrading,
    /// All machines are done.
    Complete,
    /// The Plan has stopped.
    Failed,
    /// No machine can have its turn. It also stands for a phase that only a later version knows.
    #[default]
    #[serde(other)]
    Waiting,
}

/// The `status.state` of a Site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum SiteState {
    /// It has no node.
    Empty,
    /// None of its nodes reports.
    Offline,
    /// Two machines have the identity of one of its nodes.
    Cloned,
    /// Some of its nodes report.
    Partial,
    /// All do.
    Online,
}

/// The `status.health` of a Site, which is also the reason of its conditions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum SiteHealth {
    /// It has no problem.
    Ready,
    /// It has only warnings.
    Degraded,
    /// Something does not work, but may come up by itself.
    NotReady,
    /// Something does not work, and is unlikely to without help.
    Failed,
    /// None of its nodes reports.
    Unknown,
}

/// The reason of the condition `Ready` of a `SnapshotSchedule`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, EnumString)]
pub enum SnapshotReason {
    /// The last snapshot is sound.
    Saved,
    /// It lacks data.
    Incomplete,
    /// Its file is gone.
    Missing,
    /// The destination's disk is not mounted.
    NotMounted,
    /// The destination is full.
    NoSpace,
    /// It has failed for any other reason.
    #[default]
    #[serde(other)]
    Failed,
}
