//! The errors of the work on a Release. Each is shown with its sources, and either fails the update or is retried.

use std::io;
use std::path::PathBuf;

use sampan_api::cause::Cause;
use sampan_bundle::BundleError;
use sampan_manifests::ApplyError;
use sampan_util::error::chain;

use crate::api::memory::MemoryError;
use crate::model::spec::{NAMESPACE, ObjectRef};
use crate::model::state::Report;

/// Why a Release, its records or its objects cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReleaseError {
    /// A request has failed that says nothing about the release.
    #[error(transparent)]
    Api(#[from] ApplyError),
    /// A request about one of the release's objects has failed; with the object's kind and name.
    #[error("{object}")]
    Object { object: String, source: ApplyError },
    #[error("the Release does not exist")]
    NotFound,
    #[error("the Release was deleted")]
    Deleted,
    #[error("the Release changes too often")]
    Conflict,
    #[error("the spec of the Release cannot be read")]
    InvalidSpec(#[source] serde_json::Error),
    #[error("the status of the Release cannot be read")]
    InvalidStatus(#[source] serde_json::Error),
    #[error("{0} does not exist")]
    MissingReference(ObjectRef),
    #[error("the key {key} of {object} is not UTF-8")]
    NotUtf8 { key: String, object: String },
    #[error(transparent)]
    Memory(#[from] MemoryError),
    #[error(transparent)]
    CompressRecord(io::Error),
    #[error("failed to store a record")]
    StoreRecord(#[source] ApplyError),
    #[error("the Secret {NAMESPACE}/{secret} is missing")]
    MissingRecord { secret: String },
    #[error("the record {key} is damaged")]
    DamagedRecord { key: String },
    #[error("a record cannot be read")]
    InvalidRecord(#[source] serde_json::Error),
    /// The bundle has no record, for the reason that the status has stored.
    #[error("{refusal}")]
    Unrecorded { refusal: String },
    /// The variables cannot be filled in.
    #[error(transparent)]
    Render(BundleError),
    #[error("{object}: the bundle of a site cannot contain it, because it controls the site's releases")]
    ReservedObject { object: String },
}

impl ReleaseError {
    /// Whether the release is at fault, so that another attempt would not help.
    pub(crate) fn is_permanent(&self) -> bool {
        match self {
            Self::Object { source, .. } => source.is_refusal() || source.is_over_limit(),
            Self::StoreRecord(source) => source.is_over_limit(),
            Self::Memory(error) => matches!(error, MemoryError::TooLarge { .. }),
            Self::MissingRecord { .. }
            | Self::DamagedRecord { .. }
            | Self::InvalidRecord(_)
            | Self::Unrecorded { .. }
            | Self::ReservedObject { .. }
            | Self::Render(_) => true,
            Self::Api(_)
            | Self::NotFound
            | Self::Deleted
            | Self::Conflict
            | Self::InvalidSpec(_)
            | Self::InvalidStatus(_)
            | Self::MissingReference(_)
            | Self::NotUtf8 { .. }
            | Self::CompressRecord(_) => false,
        }
    }

    /// Whether the API server has got no valid response from an admission webhook.
    pub(crate) fn is_webhook_failure(&self) -> bool {
        matches!(self, Self::Api(source) | Self::Object { source, .. } if source.find_cause(Cause::WebhookCallFailed).is_some())
    }
}

impl From<ReleaseError> for Report {
    fn from(error: ReleaseError) -> Self {
        if error.is_permanent() { Self::Failed(chain(&error)) } else { Self::Pending(chain(&error)) }
    }
}

/// Why a server has not handed over or cleaned up its bundles.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IntakeError {
    #[error(transparent)]
    Release(#[from] ReleaseError),
    #[error(transparent)]
    Store(#[from] BundleError),
    #[error(transparent)]
    Inbox(io::Error),
    #[error("failed to copy the status of releases")]
    CopyStatuses(#[source] io::Error),
    #[error("failed to remove {}", .path.display())]
    RemoveManifest { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_fails_or_delays_an_update_with_its_sources() {
        let invalid = || serde_json::from_str::<u8>("").unwrap_err();
        let eof = invalid();
        for (error, expected) in [
            (
                ReleaseError::InvalidStatus(invalid()),
                Report::Pending(format!("the status of the Release cannot be read: {eof}")),
            ),
            (
                ReleaseError::InvalidRecord(invalid()),
                Report::Failed(format!("a record cannot be read: {eof}")),
            ),
            (
                ReleaseError::MissingRecord { secret: "s".to_owned() },
                Report::Failed("the Secret kube-system/s is missing".to_owned()),
            ),
        ] {
            assert_eq!(Report::from(error), expected);
        }
    }
}
