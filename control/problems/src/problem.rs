//! One entry of the list. Its JSON is part of the API, and crosses the control socket between versions.

use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// How serious a problem is, the worst first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Severity {
    /// Something does not work, and is unlikely to without help.
    Failed,
    /// Something does not work, but may come up by itself.
    NotReady,
    /// Machines and applications run, but somebody should look.
    #[default]
    Warning,
}

/// The object that has a problem.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ObjectName {
    /// Its group and version; empty if the API does not serve it as an object.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub api_version: String,
    /// Its kind.
    pub kind: String,
    /// Its namespace, if it has one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    /// Its name.
    pub name: String,
}

/// Something that is wrong. It is displayed as its object and its message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Problem {
    /// How serious it is.
    pub severity: Severity,
    /// Its kind, as one word for programs.
    pub reason: String,
    /// What has it.
    pub object: ObjectName,
    /// The site of that object, if it has one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub site: String,
    /// The machine that it is or runs on, if there is one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub node: String,
    /// When it began, if that is recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
    /// What is wrong.
    pub message: String,
    /// What to do about it.
    pub cure: String,
}

impl Problem {
    /// Whether a machine does not do its own work because of it. A server's work includes its cluster's Releases.
    #[must_use]
    pub fn fails(&self, machine: &str) -> bool {
        let is_own = match self.object.kind.as_str() {
            crate::Machine::KIND | "Pod" => self.node == machine,
            kind => kind == "Release",
        };
        is_own && self.severity != Severity::Warning
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl ObjectName {
    /// `NAMESPACE/NAME`, or the name alone.
    #[must_use]
    pub fn path(&self) -> String {
        match self.namespace.as_str() {
            "" => self.name.clone(),
            namespace => format!("{namespace}/{}", self.name),
        }
    }

    /// The arguments by which kubectl names it.
    pub(crate) fn arguments(&self) -> String {
        let kind = self.kind.to_lowercase();
        match self.namespace.as_str() {
            "" => format!("{kind} {}", self.name),
            namespace => format!("{kind} {} -n {namespace}", self.name),
        }
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind.as_str() {
            "PersistentVolumeClaim" => write!(f, "claim {}", self.path()),
            kind => write!(f, "{} {}", kind.to_lowercase(), self.path()),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.object, self.message)
    }
}
