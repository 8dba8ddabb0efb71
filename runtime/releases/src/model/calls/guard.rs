//! The calls from the leader to the guard of a node.

use sampan_agent::stand_in::ObjectName;
use serde::{Deserialize, Serialize};

use super::ports::GuardedPort;
use crate::model::state::ContainerLog;

/// The name of the call.
pub(crate) const GUARD: &str = "releases/guard";

/// The reason of a node that has gone back before it had all of the new version.
pub(crate) const INTERRUPTED: &str = "the link has failed during the switch";

/// A call. Each can be repeated. The node answers with an [`Answer`] once its files have all that it has received.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Order {
    /// The name of the Release.
    pub(crate) release: String,
    pub(crate) task: Task,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Task {
    /// The switch is about to come: the node keeps what runs now.
    Arm(Terms),
    /// Asks whether the node has gone back from the revision with this ID.
    Ask { id: String, progress: Progress },
    /// Asks for the logs that the node has kept when it went back from the revision with this ID.
    Logs { id: String },
    /// The update and its probation are over, or the servers have gone back too.
    Disarm,
}

/// How far the leader has come with an update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Progress {
    /// Its objects may still be on their way.
    Switching,
    /// They have been applied a while ago.
    Applied,
    /// It has passed its trial.
    Ready,
}

/// What a node needs to judge an update alone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Terms {
    /// Identifies the new revision.
    pub(crate) id: String,
    /// Its version, for messages.
    pub(crate) version: String,
    pub(crate) namespace: String,
    /// The objects of the running and of the new revision.
    pub(crate) objects: Vec<ObjectName>,
    /// Those of the new one that it adds or changes.
    pub(crate) changed: Vec<ObjectName>,
    /// Those whose readiness counts.
    pub(crate) judged: Vec<ObjectName>,
    /// The limits of the Release's spec, in seconds.
    pub(crate) ready_timeout: u64,
    pub(crate) min_ready: u64,
    pub(crate) probation: u64,
    /// The ports that have worked before.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) ports: Vec<GuardedPort>,
    /// The copy of the claims that going back puts back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) copy: Option<crate::model::state::DataCopy>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Answer {
    /// Why the node has gone back.
    pub(crate) went_back: Option<String>,
    /// Whether it has failed to write the previous version to its disk.
    pub(crate) is_unsaved: bool,
    /// The result of [`Task::Logs`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) logs: Vec<ContainerLog>,
}
