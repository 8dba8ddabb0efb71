//! Which verified bundles a Release accepts.

use std::cmp::Ordering;

use super::{Bundle, Origin, Stage, Status};
use crate::model::package::UNVERSIONED;

/// Which bundles may replace the running one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Permission {
    /// Those with a higher version that have not failed.
    Newer,
    /// Those that have not failed.
    AnyVersion,
    /// All.
    Any,
}

/// Why a Release refuses a verified bundle.
#[derive(Debug, thiserror::Error)]
pub enum OfferError {
    /// The bundle has been installed before, and was rolled back.
    #[error("version {version} has failed here and is not tried again: {message}")]
    FailedBefore {
        /// The bundle's version.
        version: String,
        /// Its digest.
        digest: String,
        /// The message that the status has recorded for the failure.
        message: String,
    },
    /// It would be a downgrade.
    #[error("version {version} is older than the running version {running}")]
    OlderThanRunning {
        /// The bundle's version.
        version: String,
        /// The version that runs.
        running: String,
    },
    /// Another bundle with this version runs.
    #[error("version {0} already runs with other content")]
    VersionReused(String),
    /// It would displace a later bundle that is not installed yet.
    #[error("version {version} is older than the pending version {pending}")]
    OlderThanPending {
        /// The bundle's version.
        version: String,
        /// The version that waits.
        pending: String,
    },
}

/// The order of two bundles' versions.
pub(crate) fn compare_versions(one: &str, other: &str) -> Ordering {
    let parse = |version: &str| version.parse::<sampan_bundle::Version>().ok();
    parse(one).cmp(&parse(other))
}

fn compare(one: &Bundle, other: &Bundle) -> Ordering {
    compare_versions(&one.version, &other.version)
}

impl Status {
    /// Makes a bundle the available one. The running bundle is applied again if it comes from a file.
    ///
    /// # Errors
    /// With the reason why it is refused; nothing has changed then.
    pub(crate) fn offer(&mut self, mut bundle: Bundle, permission: Permission) -> Result<(), OfferError> {
        // The running bundle has a record already. Its refusal would also reject every change of its variables.
        if let Some(current) = &self.current
            && current.bundle.digest == bundle.digest
            && bundle.refusal.take().is_some()
        {
            bundle.record.clone_from(&current.bundle.record);
        }
        let version = &bundle.version;
        let is_running = self.current.as_ref().is_some_and(|current| current.bundle.digest == bundle.digest);
        let mut failures = self.failed.iter().filter(|failure| failure.variables.is_none());
        if let Some(failure) = failures.find(|failure| failure.digest == bundle.digest)
            && !is_running
            && permission != Permission::Any
        {
            return Err(OfferError::FailedBefore {
                version: version.clone(),
                digest: failure.digest.clone(),
                message: failure.message.clone(),
            });
        }
        let switched = self.next.as_ref().filter(|next| next.has_switched()).map(|next| &next.revision);
        if is_running && bundle.origin == Origin::Url {
            // The vendor has taken back a later release.
            let awaits_peer = self.next.as_ref().is_some_and(|next| next.awaits_peer());
            let is_installing = |later: &Bundle| {
                !awaits_peer && switched.is_some_and(|next| next.bundle.digest == later.digest)
            };
            self.available.take_if(|later| later.origin == Origin::Url && !is_installing(later));
            return Ok(());
        }
        if permission == Permission::Newer {
            for running in self.current.iter().chain(switched).map(|revision| &revision.bundle) {
                match compare(&bundle, running) {
                    Ordering::Less => {
                        return Err(OfferError::OlderThanRunning {
                            version: version.clone(),
                            running: running.version.clone(),
                        });
                    }
                    Ordering::Equal if running.digest != bundle.digest && version != UNVERSIONED => {
                        return Err(OfferError::VersionReused(version.clone()));
                    }
                    _ => {}
                }
            }
            if let Some(pending) =
                self.pending(bundle.origin).filter(|pending| compare(&bundle, pending).is_lt())
            {
                return Err(OfferError::OlderThanPending {
                    version: version.clone(),
                    pending: pending.version.clone(),
                });
            }
        }
        let is_known = self.available.as_ref().is_some_and(|known| {
            known.digest == bundle.digest && (known.refusal.is_none() || bundle.refusal.is_some())
        });
        if is_known && bundle.origin == Origin::Url {
            return Ok(());
        }
        self.failed.retain(|failure| failure.digest != bundle.digest);
        if is_running && self.is_repeat() {
            // Whoever applies the running bundle again wants its objects applied anew.
            self.next.take_if(|next| matches!(next.stage, Stage::Trial(_)));
        }
        if is_running && let Some(rollout) = &mut self.rollout {
            rollout.repairs += 1;
        }
        self.interruptions = None;
        self.rejected.clear();
        self.available = Some(bundle);
        Ok(())
    }

    /// The available bundle, if an older one from `origin` must not displace it. A URL may change its mind.
    fn pending(&self, origin: Origin) -> Option<&Bundle> {
        let available = self.available.as_ref()?;
        let is_rejected = self.rejected.iter().any(|rejected| rejected.digest == available.digest);
        (!is_rejected && (origin == Origin::File || available.origin == Origin::File)).then_some(available)
    }
}
