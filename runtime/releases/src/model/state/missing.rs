//! A Secret or ConfigMap for which an update was rejected, and whose creation lets it go on. Pure.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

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
