//! Bytes by what has used them.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// What has used bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Use {
    /// The connections to servers themselves: handshakes, keep-alives, headers of packets and retransmissions.
    Link,
    /// The node's requests to the API, and its watches.
    Api,
    /// Requests to the kubelet, such as those of `kubectl logs` and `kubectl exec`.
    Commands,
    /// Pods' traffic through servers.
    Pods,
    /// Images, compiled code and files, from servers and registries.
    Downloads,
    /// The export by OTLP.
    Telemetry,
    /// Scheduled snapshots to a bucket.
    Backups,
}

impl Use {
    /// Its name in messages, annotations and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Link => "link",
            Self::Api => "api",
            Self::Commands => "commands",
            Self::Pods => "pods",
            Self::Downloads => "downloads",
            Self::Telemetry => "telemetry",
            Self::Backups => "backups",
        }
    }
}

/// Bytes of both directions by their use. It is displayed with the largest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage(BTreeMap<Use, u64>);

impl Usage {
    /// Adds bytes to a use.
    pub fn add(&mut self, used_by: Use, bytes: u64) {
        if bytes > 0 {
            self.0.insert(used_by, self.of(used_by).saturating_add(bytes));
        }
    }

    pub(crate) fn add_all(&mut self, other: &Self) {
        other.iter().for_each(|(used_by, bytes)| self.add(used_by, bytes));
    }

    /// The bytes of one use.
    #[must_use]
    pub fn of(&self, used_by: Use) -> u64 {
        self.0.get(&used_by).copied().unwrap_or(0)
    }

    /// The bytes of all uses.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.0.values().fold(0, |sum, bytes| sum.saturating_add(*bytes))
    }

    /// The uses that have bytes.
    pub fn iter(&self) -> impl Iterator<Item = (Use, u64)> {
        self.0.iter().map(|(used_by, bytes)| (*used_by, *bytes))
    }
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut uses: Vec<(Use, u64)> = self.iter().collect();
        uses.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        let shown = |(used_by, bytes): (Use, u64)| format!("{} {}", used_by.name(), Megabytes(bytes));
        f.write_str(&uses.into_iter().map(shown).collect::<Vec<_>>().join(", "))
    }
}

/// Bytes, displayed in the unit of data plans.
#[derive(Clone, Copy, Debug)]
pub struct Megabytes(pub u64);

impl fmt::Display for Megabytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let decimals = if self.0 < 1_000_000 { 2 } else { 1 };
        write!(f, "{:.decimals$} MB", self.0 as f64 / 1e6)
    }
}
