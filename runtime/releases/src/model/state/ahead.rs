//! The status of a site that has a higher version than a restored database knew. Pure.
//!
//! Such a site forgets what the database had, so its next update is a first release, with no older one to go back to.

use sampan_api::phases::ReleaseReason;
use serde::{Deserialize, Serialize};

use super::{PendingEvent, Revision, Status, compare_versions};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Ahead {
    /// The version that its nodes have reported. It gets no lower one.
    pub(crate) version: String,
    /// Whether the older workloads are gone, so that its nodes are served again.
    #[serde(default)]
    pub(crate) is_admitted: bool,
}

impl Status {
    /// Whether the site's nodes are refused, so that its update cannot use them.
    pub(crate) fn is_fenced(&self) -> bool {
        self.ahead.as_ref().is_some_and(|ahead| !ahead.is_admitted)
    }

    /// Whether a revision would take the site back from the version that its nodes have reported.
    pub(super) fn is_downgrade_after_restore(&self, revision: &Revision) -> bool {
        let is_higher = |ahead: &Ahead| compare_versions(&ahead.version, &revision.bundle.version).is_gt();
        self.ahead.as_ref().is_some_and(is_higher)
    }

    /// Takes in the version by which the site's namespace says that it is ahead.
    pub(super) fn follow_restore(&mut self, reported: Option<&String>) -> Vec<PendingEvent> {
        let Some(version) = reported else {
            // Unless the site's own update has admitted the nodes, an administrator lets it go back. Success alone ends
            // nothing: a watch that lags would still show the annotation, and the site would begin anew.
            let has_caught_up = self.running().is_some() && self.next.is_none();
            self.ahead.take_if(|ahead| !ahead.is_admitted || has_caught_up);
            return Vec::new();
        };
        if self.ahead.as_ref().is_some_and(|ahead| ahead.version == *version) {
            return Vec::new();
        }
        // What has run before the backup has still run, unless a rollback has put back a copy since.
        let mut runs = self.runs.take();
        if let Some((runs, serial)) = runs.as_mut().zip(self.copies.iter().map(|copy| copy.serial).min()) {
            runs.doubt_since(serial);
        }
        *self = Self {
            ahead: Some(Ahead { version: version.clone(), is_admitted: false }),
            site: self.site.take(),
            runs,
            kept: std::mem::take(&mut self.kept),
            conditions: std::mem::take(&mut self.conditions),
            ..Self::default()
        };
        PendingEvent::warning(
            ReleaseReason::Ahead,
            format!("The site runs version {version}, which the restored database does not know"),
        )
    }
}
