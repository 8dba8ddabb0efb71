//! The message for a store that cannot be opened, with advice for the user.

use std::path::Path;

use sampan_raft::OpenError;
use sampan_store::{Level, StorageError};

use sampan_base::error::CommandError;

/// How to open the directory of a cluster at level `found` if this process supports only levels up to `known`.
fn newer_format(found: Level, known: Level) -> String {
    if known < Level::NEWEST && found <= Level::NEWEST {
        return format!(
            "its cluster has changed to level {found}, which cannot be reverted: leave out --emulated-version"
        );
    }
    "use the newer sampan that wrote it; if none has run here, db/format is damaged: remove that file"
        .to_owned()
}

/// A message in one line that says why the store cannot be opened, and how to correct it.
pub(crate) fn explain(error: OpenError, data_dir: &Path) -> CommandError {
    use sampan_store::OpenError as Store;
    let mend = match &error {
        OpenError::Store(Store::Corrupt { last_good_snapshot: Some(snapshot), .. }) => format!(
            "'sampan snapshot restore {} --data-dir {}' restores it",
            snapshot.display(),
            data_dir.display()
        ),
        OpenError::Store(Store::Corrupt { last_good_snapshot: None, .. }) => {
            format!(
                "'sampan snapshot restore FILE --data-dir {}' restores a snapshot",
                data_dir.display()
            )
        }
        OpenError::Store(Store::Locked { .. }) => {
            "stop it, or name another directory with --data-dir".to_owned()
        }
        OpenError::Store(Store::NewerFormat { found, supported, .. }) => {
            newer_format(Level::of_format(*found), Level::of_format(*supported))
        }
        OpenError::Store(Store::Keys { .. }) => {
            "put back a copy with mode 600 (each server of the cluster has one), or restore a snapshot that was saved \
             with --passphrase-file: 'sampan snapshot restore FILE --passphrase-file FILE --on-other-keys replace'"
                .to_owned()
        }
        OpenError::Foreign { .. } => format!(
            "{} is not the key with which this server joined: put back a copy, or run 'sampan member remove NAME' on \
             another server and join again with an empty --data-dir",
            data_dir.join("tls").join(sampan_join::KEY_FILE).display()
        ),
        OpenError::Store(Store::NoSpace { .. } | Store::Snapshot { source: StorageError::NoSpace, .. }) => {
            "free some disk space".to_owned()
        }
        OpenError::Store(Store::Snapshot { source: StorageError::WrongKeys { .. }, .. }) => {
            "restore it where the keys of its cluster are, or restore one that was saved with --passphrase-file, which \
             contains them"
                .to_owned()
        }
        _ if is_media_error(&error) => "the disk fails; copy the data directory to another one".to_owned(),
        _ => "name another directory with --data-dir".to_owned(),
    };
    CommandError::new(format!("{}; {mend}", sampan_util::error::chain(&error)))
}

/// Whether the medium is among an error's causes.
fn is_media_error(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    causes.any(|cause| cause.downcast_ref().is_some_and(sampan_util::kept::is_media_error))
}
