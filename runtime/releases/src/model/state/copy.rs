//! The copy of claims from before an update, and which of them the new version has had. Pure.

use std::collections::BTreeSet;

use jiff::Timestamp;
use sampan_manifests::Target;
use sampan_runs::Undoing;
use serde::{Deserialize, Serialize};

/// The copy of a release's claims from before an update.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DataCopy {
    /// Its name on the nodes.
    pub(crate) name: String,
    pub(crate) claims: Vec<ClaimDirectory>,
    /// The number of its update among the runs; 0 before version 0.7.
    #[serde(default)]
    pub(crate) serial: u64,
    /// Whether a rollback has not put it back, so that it is left to the user.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_kept: bool,
    /// What the update brings to the claims. Without a list, it counts as having had all of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) writers: Option<Vec<Writer>>,
}

/// A directory with the data of a claim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClaimDirectory {
    /// The claim as `NAMESPACE/NAME`.
    pub(crate) claim: String,
    pub(crate) node: String,
    pub(crate) path: String,
}

/// A hook, a Job or a changed workload of an update, with the claims that it can write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Writer {
    pub(crate) target: Target,
    /// As `NAMESPACE/NAME`.
    pub(crate) claims: BTreeSet<String>,
    /// Whether it reaches one of them without a mount, as through a database server.
    pub(crate) is_remote: bool,
    /// Whether it is a Job that a user may resume long after the copy. Its run does not name the copy to its node.
    pub(crate) is_suspended: bool,
    pub(crate) access: Access,
}

/// How near a writer has come to its claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Access {
    /// It has not been applied, or is known not to have started.
    None,
    /// It was applied at this time, and may have started.
    Possible(Timestamp),
    Certain,
}

impl DataCopy {
    /// The claims that the new version may have written, and that a rollback puts back.
    pub(crate) fn used_claims(&self) -> impl Iterator<Item = &ClaimDirectory> {
        self.claims_of(|writer| writer.access != Access::None)
    }

    /// The claims that the new version can write at all.
    pub(crate) fn reachable_claims(&self) -> impl Iterator<Item = &ClaimDirectory> {
        self.claims_of(|_| true)
    }

    fn claims_of(&self, counts: fn(&Writer) -> bool) -> impl Iterator<Item = &ClaimDirectory> {
        self.claims.iter().filter(move |directory| {
            let writes = |writer: &Writer| counts(writer) && writer.claims.contains(&directory.claim);
            self.writers.as_ref().is_none_or(|writers| writers.iter().any(writes))
        })
    }

    /// Whether putting it back takes back the work of a hook or a Job of its update.
    pub(crate) fn covers(&self, target: &Target) -> bool {
        self.has_writer(&|writer| writer.target == *target)
    }

    /// Whether it has a claim that a hook or a Job can write.
    pub(crate) fn protects(&self, target: &Target) -> bool {
        self.has_writer(&|writer| writer.target == *target && !writer.claims.is_empty())
    }

    fn has_writer(&self, is_meant: &dyn Fn(&Writer) -> bool) -> bool {
        self.writers.as_ref().is_none_or(|writers| writers.iter().any(is_meant))
    }

    /// What the rollback does to the work of a Job of its update, which has this name in the records of runs.
    pub(super) fn undoing(&self, job: &str) -> Undoing {
        let Some(writers) = &self.writers else { return Undoing::Assumed };
        let is_it = |writer: &&Writer| {
            let Target { namespace, name, .. } = &writer.target;
            writer.target.is("batch", "Job")
                && namespace.as_deref().zip(Some(name.as_str())) == job.split_once('/')
        };
        let Some(writer) = writers.iter().find(is_it) else { return Undoing::None };
        let is_whole = self.used_claims().count() == self.claims.len();
        if writer.claims.is_empty() {
            // Nobody knows where its work is, unless all claims go back.
            return if is_whole { Undoing::Assumed } else { Undoing::None };
        }
        if writer.is_remote || writer.is_suspended { Undoing::Assumed } else { Undoing::KnownToNode }
    }
}
