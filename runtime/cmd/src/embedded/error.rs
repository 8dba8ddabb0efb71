//! The errors of the library.

use std::io;

use sampan_backup::BackupError;
use sampan_bundle::BundleError;
use sampan_recovery::RecoveryError;
use sampan_releases::WaitError;

/// The cause of an [`Error`].
pub(super) type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Why a call failed. The source has the message, and [`Error::kind`] tells a program what has happened.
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
    /// It has stopped, but the `Drop` of an interface's host has not run to its end. The device may not be safe.
    #[error("sampan has stopped, but a device may not be safe")]
    InterfaceHeld(#[source] Cause),
}

/// The failures that a display can explain in its own words.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A bundle was refused before it changed anything, for example for its signature or its version.
    BundleRejected,
    /// The new version has failed, and the previous one runs again.
    RolledBack,
    /// The version is installed, but does not work.
    NotReady,
    /// A disk has too little space.
    DiskFull,
    /// A snapshot's passphrase is missing or wrong.
    WrongPassphrase,
    /// A snapshot is damaged, or is none.
    DamagedSnapshot,
    /// Anything else.
    Other,
}

/// A failure of the code that the library shares with the commands, in the library's words.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
struct Explained {
    kind: ErrorKind,
    text: String,
}

/// A bundle was not accepted.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Rejection(#[source] pub(super) Cause);

impl Error {
    /// What has happened.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        let (Self::Options(cause)
        | Self::Ended(cause)
        | Self::Request(cause)
        | Self::Service(cause)
        | Self::Operation(cause)
        | Self::InterfaceHeld(cause)) = self;
        cause.downcast_ref::<Explained>().map_or(ErrorKind::Other, |explained| explained.kind)
    }

    pub(super) fn options(error: impl Into<Cause>) -> Self {
        Self::Options(explain(error.into(), name_options))
    }

    pub(super) fn ended(error: impl Into<Cause>) -> Self {
        Self::Ended(explain(error.into(), name_options))
    }

    pub(super) fn operation(error: impl Into<Cause>) -> Self {
        Self::Operation(explain(error.into(), without_flags))
    }
}

fn explain(error: Cause, reword: fn(&str) -> String) -> Cause {
    let error: &(dyn std::error::Error + 'static) = &*error;
    // The innermost cause is the most exact one: a bundle may be rejected for a full disk.
    let kind = std::iter::successors(Some(error), |error| error.source()).filter_map(kind_of).last();
    let text = reword(&sampan_util::error::chain(error));
    Box::new(Explained { kind: kind.unwrap_or(ErrorKind::Other), text })
}

fn kind_of(error: &(dyn std::error::Error + 'static)) -> Option<ErrorKind> {
    // These variants are transparent, so their content is no source.
    match error.downcast_ref() {
        Some(RecoveryError::Backup(inner)) => return kind_of(inner),
        Some(RecoveryError::Bundle(inner)) => return kind_of(inner),
        Some(RecoveryError::Io(inner)) => return kind_of(inner),
        _ => {}
    }
    if let Some(error) = error.downcast_ref::<io::Error>() {
        let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        return is_full.then_some(ErrorKind::DiskFull);
    }
    if let Some(error) = error.downcast_ref::<WaitError>() {
        return Some(match error {
            WaitError::Rejected(_) => ErrorKind::BundleRejected,
            WaitError::RolledBack(_) => ErrorKind::RolledBack,
            WaitError::Failed(_) | WaitError::NotReady(_) => ErrorKind::NotReady,
        });
    }
    match (error.downcast_ref(), error.downcast_ref()) {
        (Some(BackupError::PassphraseNeeded | BackupError::PassphraseWrong), _) => {
            Some(ErrorKind::WrongPassphrase)
        }
        (Some(BackupError::Unsound { .. }), _) => Some(ErrorKind::DamagedSnapshot),
        (Some(BackupError::NoSpace { .. }), _) | (_, Some(BundleError::DiskFull(_))) => {
            Some(ErrorKind::DiskFull)
        }
        _ => error.is::<Rejection>().then_some(ErrorKind::BundleRejected),
    }
}

/// The flags of a server or an agent are the builder's options.
fn name_options(text: &str) -> String {
    let text = text.trim_end_matches("; see 'sampan --help'");
    format!(" {text}")
        .replace(" --", " the option ")
        .replace("'--", "'")
        .replace("(--", "(the option ")
        .trim_start()
        .to_owned()
}

/// Leaves out the advice for the user of another command. It follows the cause, after a semicolon.
fn without_flags(text: &str) -> String {
    let mut clauses = text.split("; ");
    let cause = clauses.next().map(name_options);
    let others = clauses.filter(|clause| !clause.split(' ').any(|word| word.starts_with("--")));
    Vec::from_iter(cause.as_deref().into_iter().chain(others)).join("; ")
}

#[cfg(test)]
mod tests {
    use sampan_base::error::CommandError;
    use sampan_util::error::chain;

    use super::*;

    #[test]
    fn the_innermost_cause_gives_the_kind() {
        let full = RecoveryError::Io(io::ErrorKind::StorageFull.into());
        assert_eq!(
            Error::operation(CommandError::caused("nothing was restored", full)).kind(),
            ErrorKind::DiskFull
        );
        let rejection = |cause: Cause| Error::operation(Rejection(cause)).kind();
        assert_eq!(rejection(BundleError::DiskFull(String::new()).into()), ErrorKind::DiskFull);
        assert_eq!(rejection("it is older".into()), ErrorKind::BundleRejected);
    }

    #[test]
    fn no_message_advises_a_flag() {
        let exists = Error::operation("a.snap already exists; --force replaces it");
        assert_eq!(chain(&exists), "the operation failed: a.snap already exists");
        let taken = Error::ended("port 1 is in use; choose another with --https-listen-port");
        assert!(chain(&taken).ends_with("choose another with the option https-listen-port"));
    }
}
