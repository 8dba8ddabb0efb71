//! The stamps by which a site's nodes can tell a restored server which version they have; see `leader::restore`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::state::compare_versions;

/// What precedes a Release's name in the annotation of a site's namespace with an administrator's permission to go back
/// from the version by which the site is ahead. It is used once.
pub(crate) const DOWNGRADE_PREFIX: &str = "downgrade.sampan.dev/";
/// The same for the annotation with that version if the site has not completed its update to it.
pub(crate) const UNFINISHED_PREFIX: &str = "unfinished.sampan.dev/";

/// One change of a site's version. The same version gets a new stamp each time that the site changes to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub(crate) id: String,
    pub(crate) version: String,
    pub(crate) stage: Stage,
}

impl Stamp {
    /// Whether a node with this stamp has a higher version or stage than the last of a ledger, and got it after the backup.
    pub(crate) fn is_ahead_of(&self, ledger: &[Self]) -> bool {
        let order =
            |last: &Self| compare_versions(&last.version, &self.version).then(last.stage.cmp(&self.stage));
        let is_lower = ledger.last().is_none_or(|last| order(last).is_lt());
        is_lower && !ledger.contains(self)
    }
}

/// How far the change to a version has come. A backup from the middle of it still has pods of the version before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Stage {
    Switching,
    /// The database has no workloads of the version before any more.
    Installed,
}

/// What a node stores and reports.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SiteVersions {
    pub(crate) site: String,
    /// The last stamp of each Release, by its name.
    pub(crate) releases: BTreeMap<String, Stamp>,
    /// The last stamp of the version before each of these.
    #[serde(default)]
    pub(crate) previous: BTreeMap<String, Stamp>,
    /// Whether the site has variables of its own.
    #[serde(default)]
    pub(crate) has_variables: bool,
    /// Whether the node has recorded its runs since its last stamp, which version 0.6 does not.
    #[serde(default)]
    pub(crate) records_runs: bool,
}

/// The name of the call.
pub(crate) const STAMP: &str = "releases/stamp";

/// The request of that call.
#[derive(Serialize, Deserialize)]
pub(crate) struct Notice {
    pub(crate) site: String,
    pub(crate) release: String,
    pub(crate) stamp: Stamp,
    pub(crate) has_variables: bool,
}
