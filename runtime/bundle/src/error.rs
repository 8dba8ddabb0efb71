//! The errors of bundles, by what the caller can do about them.

use std::io;

use sampan_images::TransferError;

/// Why a bundle is refused, or cannot be made, stored or fetched.
#[derive(Debug, thiserror::Error)]
pub enum BundleError {
    /// A file cannot be read or written.
    #[error("I/O error")]
    Io(#[source] io::Error),
    /// The disk has too little space. Nothing that was stored before is harmed.
    #[error("{0}")]
    DiskFull(String),
    /// It is no bundle, or one of a later format.
    #[error("invalid bundle: {0}")]
    Format(String),
    /// None of the keys has signed the table of contents.
    #[error("invalid signature: the bundle was signed with another key, or changed since")]
    Signature,
    /// The named file differs from the signed table of contents.
    #[error("{0} does not match the bundle's signature")]
    Changed(String),
    /// A key cannot be used.
    #[error("invalid key: {0}")]
    Key(String),
    /// A version, a range of versions or an address is malformed.
    #[error("{0}")]
    Invalid(String),
    /// A `${VAR}` is malformed, or its value does not fit its field.
    #[error("{0}")]
    Variable(String),
    /// The source does not respond, or the connection broke. The next attempt continues the download.
    #[error("{0}")]
    Unreachable(String),
    /// The source refuses the credentials.
    #[error("{0}")]
    Denied(String),
    /// The source has no such bundle.
    #[error("{0}")]
    NotFound(String),
    /// The source's response, or the settings for it, cannot be used.
    #[error("{0}")]
    Refused(String),
}

impl From<io::Error> for BundleError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Self::DiskFull(format!("not enough disk space: {error}"))
            }
            _ => Self::Io(error),
        }
    }
}

impl From<TransferError> for BundleError {
    fn from(error: TransferError) -> Self {
        match error {
            TransferError::Unreachable(why) => Self::Unreachable(why),
            TransferError::Denied(why) => Self::Denied(why),
            TransferError::NotFound(why) => Self::NotFound(why),
            TransferError::Mismatch(why) | TransferError::Rejected(why) | TransferError::Refused(why) => {
                Self::Refused(why)
            }
            TransferError::DiskFull(why) => Self::DiskFull(why),
            TransferError::Disk(why) => Self::Io(io::Error::other(why)),
        }
    }
}
