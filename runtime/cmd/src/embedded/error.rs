//! The errors of the library.

/// The cause of an [`Error`].
pub(super) type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Why a call failed; the source has the message that the `sampan` command would print.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An option is unknown or has an invalid value. Nothing was started.
    #[error("invalid options")]
    Options(#[source] Cause),
    /// The server or agent could not start, or has ended by itself. It may be started again.
    #[error("sampan has ended")]
    Ended(#[source] Cause),
    /// The API cannot be reached, or refused the request.
    #[error("the request to the API failed")]
    Request(#[source] Cause),
    /// A Service cannot be reached, or its response cannot be read.
    #[error("the call of a service failed")]
    Service(#[source] Cause),
    /// An import, an update, a backup, a restore or a reset was refused or has failed.
    #[error("the operation failed")]
    Operation(#[source] Cause),
}
