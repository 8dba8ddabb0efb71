//! Keeps a server that was restored from an older backup from taking sites back to older versions.
//!
//! ```text
//! leader ─ stamp ─┬─ ledger (in the database, so a restore forgets it)
//!                 └─ the site's nodes (on their disks) ─ report at each connection ─ gate (every server)
//! ```
//!
//! Before a site gets the objects of another version, the leader puts a new stamp into the site's `ledger`, and then
//! gives it to the site's nodes (`node`). So a node can have a stamp that the ledger lacks only after a restore. If that
//! stamp's version is higher than the ledger's, the site is *ahead*: the `gate` notes that on the site's namespace, and
//! refuses its nodes, which go on as if they had no link. `steps::catch_up` ends this.

mod gate;
mod ledger;
mod node;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::gate::{MAX_REPORT_SIZE, admit_node};
pub(crate) use self::ledger::stamp_version;
pub use self::node::node_route;
pub(crate) use self::node::{Notice, STAMP, take_back};

/// What precedes a Release's name in the annotation of a site's namespace with an administrator's permission to go back
/// from the version by which the site is ahead. It is used once.
pub(crate) const DOWNGRADE_PREFIX: &str = "downgrade.sampan.dev/";

/// One change of a site's version. The same version gets a new stamp each time that the site changes to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub(crate) id: String,
    pub(crate) version: String,
    pub(crate) stage: Stage,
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
struct SiteVersions {
    site: String,
    /// The last stamp of each Release, by its name.
    releases: BTreeMap<String, Stamp>,
    /// The last stamp of the version before each of these.
    #[serde(default)]
    previous: BTreeMap<String, Stamp>,
    /// Whether the site has variables of its own.
    #[serde(default)]
    has_variables: bool,
}
