//! A Secret or ConfigMap for which an update was rejected, and whose creation lets it go on. Pure.

use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{PendingEvent, Status, Update};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum InputKind {
    ConfigMap,
    Secret,
}

/// What a pod needs to start.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Input {
    pub(crate) kind: InputKind,
    pub(crate) namespace: String,
    pub(crate) name: String,
    /// `None` if the object may have any keys.
    #[serde(default)]
    pub(crate) key: Option<String>,
}

impl InputKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::ConfigMap => "ConfigMap",
            Self::Secret => "Secret",
        }
    }

    pub(crate) fn plural(self) -> &'static str {
        match self {
            Self::ConfigMap => "configmaps",
            Self::Secret => "secrets",
        }
    }
}

impl Input {
    /// Whether the object with its name has what the pod needs.
    pub(crate) fn is_in(&self, object: &Value) -> bool {
        let Some(key) = &self.key else { return true };
        ["data", "binaryData"].iter().any(|part| object.get(part).is_some_and(|data| data.get(key).is_some()))
    }
}

impl fmt::Display for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}/{}", self.kind.name(), self.namespace, self.name)?;
        self.key.as_ref().map_or(Ok(()), |key| write!(f, " with the key {key}"))
    }
}

impl Status {
    /// Rejects an update until these objects exist.
    pub(super) fn reject_for(
        &mut self,
        update: &Update,
        missing: &[Input],
        now: Timestamp,
    ) -> Vec<PendingEvent> {
        let names = Vec::from_iter(missing.iter().map(Input::to_string)).join(", ");
        let pronoun = if missing.len() > 1 { "them" } else { "it" };
        let why = format!("its pods need the missing {names}; create {pronoun}, and the update goes on");
        let events = self.fail(update, &why, now);
        if let Some(rejection) = self.rejected.first_mut() {
            rejection.missing = missing.to_vec();
        }
        events
    }
}
