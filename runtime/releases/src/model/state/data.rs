//! The copies of claims that rollbacks put back, what they have replaced, and what an update tells its user. Pure.

use jiff::Timestamp;
use sampan_api::phases::ReleaseReason;
use sampan_manifests::Target;
use sampan_runs::{JobRecord, Undoing};
use serde::{Deserialize, Serialize};

use super::{Access, ClaimDirectory, DataCopy, PendingEvent, Revision, Status, Undo, Update};

/// How many replaced directories, and how many remarks, a status lists.
const MAX_LISTED: usize = 32;

/// What the remark about a claim says that a rollback has left as it is.
const LEFT: &str = "keeps the data of version";

/// What a claim had when a rollback put its copy back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeptData {
    #[serde(flatten)]
    pub(crate) directory: ClaimDirectory,
    /// The version that was rolled back.
    pub(crate) version: String,
}

/// Sentences about the latest update, which `bundle apply --wait` prints.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Remarks {
    /// The digest of its bundle.
    pub(crate) digest: String,
    pub(crate) lines: Vec<String>,
}

/// The ends of the logs of the pods with which an update has failed. A rollback deletes these pods.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FailureLogs {
    pub(crate) version: String,
    /// With the digest of the bundle, the number of the latest update says whether a failure has its logs.
    pub(crate) digest: String,
    pub(crate) serial: u64,
    #[serde(default)]
    pub(crate) containers: Vec<ContainerLog>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ContainerLog {
    /// `NAMESPACE/POD/CONTAINER`.
    pub(crate) name: String,
    pub(crate) lines: Vec<String>,
}

impl Status {
    /// The copy that a rollback of this update puts back.
    pub(crate) fn copy_of(&self, update: &Update) -> Option<&DataCopy> {
        self.copies.iter().find(|copy| update.copy.as_ref() == Some(&copy.name))
    }

    /// The name of that copy, if it takes back the work of this hook or Job.
    pub(crate) fn copy_covering(&self, update: &Update, run: &Target) -> Option<String> {
        self.copy_of(update).filter(|copy| copy.covers(run)).map(|copy| copy.name.clone())
    }

    /// The copies of the update in progress and of the probations.
    pub(crate) fn needed_copies(&self) -> impl Iterator<Item = &DataCopy> {
        self.copies.iter().filter(|copy| {
            let of_probations = self.probations().map(|probation| &probation.copy);
            let mut needed = self.next.iter().map(|next| &next.copy).chain(of_probations);
            needed.any(|name| name.as_ref() == Some(&copy.name))
        })
    }

    /// The copies that no rollback can need any more.
    pub(crate) fn unneeded_copies(&self) -> Vec<&DataCopy> {
        self.copies
            .iter()
            .filter(|copy| self.needed_copies().all(|needed| needed.name != copy.name))
            .collect()
    }

    /// The sentences about the update to the bundle with this digest.
    pub(crate) fn remarks_on(&self, digest: &str) -> &[String] {
        self.remarks.as_ref().filter(|remarks| remarks.digest == digest).map_or(&[], |remarks| &remarks.lines)
    }

    /// Whether the rollback of the bundle with this digest has left a claim without its copy.
    pub(crate) fn has_left_claim(&self, digest: &str) -> bool {
        self.remarks_on(digest).iter().any(|line| line.contains(LEFT))
    }

    /// Records that the rollback of an update leaves a claim as it is, and its copy too.
    pub(crate) fn leave_claim(
        &mut self,
        update: &Update,
        claim: &str,
        why: &str,
        now: Timestamp,
    ) -> Vec<PendingEvent> {
        if update.undo == Undo::Withdrawn
            && let Some(interruptions) = self.interruptions_of(update)
        {
            // Another try would run its hooks and Jobs on what they have half done.
            self.bar(&update.revision, &interruptions.message.clone(), now);
        }
        for copy in self.copies.iter_mut().filter(|copy| update.copy.as_ref() == Some(&copy.name)) {
            copy.is_kept = true;
        }
        let version = &update.revision.bundle.version;
        let message = format!(
            "The claim {claim} {LEFT} {version}: {why}; 'sampan volume ls' lists the copies that are left"
        );
        self.remark(&update.revision, ReleaseReason::ClaimNotRolledBack, message)
    }

    /// Records that the rollback of an update has put back a copy, which lacks the work of the Jobs since.
    pub(crate) fn undo_runs(&mut self, update: &Update) {
        let Some(copy) = self.copy_of(update).cloned() else { return };
        let undoing = |record: &JobRecord| {
            if record.serial < copy.serial { Undoing::Assumed } else { copy.undoing(&record.job) }
        };
        if let Some(runs) = &mut self.runs {
            runs.undo_since(copy.serial.max(1), &undoing);
        }
    }

    /// Records how near a writer has come to the claims of the copy with this name.
    pub(crate) fn record_access(&mut self, copy: &str, target: &Target, access: Access) {
        let copies = self.copies.iter_mut().filter(|one| one.name == copy);
        let writers = copies.flat_map(|copy| copy.writers.iter_mut().flatten());
        for writer in writers.filter(|writer| writer.target == *target) {
            writer.access = access;
        }
    }

    /// Records that a rollback from `failed` has moved a claim's data to this directory. It can be repeated.
    pub(crate) fn keep_data(&mut self, failed: &Revision, directory: ClaimDirectory) -> Vec<PendingEvent> {
        if self.kept_data.iter().any(|kept| kept.directory == directory) {
            return Vec::new();
        }
        let ClaimDirectory { claim, node, path } = &directory;
        let version = failed.bundle.version.clone();
        let message = format!(
            "The claim {claim} has its data from before version {version} again; what it had since is kept in {path} on node {node}"
        );
        self.kept_data.insert(0, KeptData { directory, version });
        self.kept_data.truncate(MAX_LISTED);
        self.remark(failed, ReleaseReason::ClaimRolledBack, message)
    }

    /// Adds a sentence about the update to a revision; returns its event unless it is known.
    pub(crate) fn remark(
        &mut self,
        about: &Revision,
        reason: ReleaseReason,
        message: String,
    ) -> Vec<PendingEvent> {
        let digest = &about.bundle.digest;
        self.remarks.take_if(|remarks| remarks.digest != *digest);
        let remarks =
            self.remarks.get_or_insert_with(|| Remarks { digest: digest.clone(), lines: Vec::new() });
        if remarks.lines.contains(&message) {
            return Vec::new();
        }
        if remarks.lines.len() < MAX_LISTED {
            remarks.lines.push(message.clone());
        }
        PendingEvent::warning(reason, message)
    }
}
