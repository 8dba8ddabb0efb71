//! Keeps the logs of removed containers for an exporter that has not read them yet.
//!
//! The exporter asks for this by creating the directory [`beside`] that of the logs, and deletes what it has read. Files
//! get a hard link there under the same relative path, so nothing is copied.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The directory of unsent logs that belongs to a directory of all pods' logs.
pub fn beside(logs: &Path) -> PathBuf {
    logs.with_file_name("unsent-logs")
}

/// Keeps all files in a pod's log directory.
pub fn keep_pod(directory: &Path) {
    if directory.parent().is_some_and(|logs| beside(logs).is_dir()) {
        let entries = |directory: &Path| -> Vec<PathBuf> {
            fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
        };
        entries(directory).iter().flat_map(|container| entries(container)).for_each(|file| keep_file(&file));
    }
}

/// Keeps the file `LOGS/POD/CONTAINER/NAME`.
pub(crate) fn keep_file(file: &Path) {
    let Some(logs) = file.ancestors().nth(3).filter(|logs| beside(logs).is_dir()) else { return };
    let is_wanted = file.extension().is_some_and(|extension| extension != "tmp")
        && fs::metadata(file).is_ok_and(|file| file.len() > 0);
    let Some(relative) = file.strip_prefix(logs).ok().filter(|_| is_wanted) else { return };
    let link = beside(logs).join(relative);
    let keep = || link.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::hard_link(file, &link));
    // The exporter may remove an empty directory between the two steps.
    if let Err(error) = keep().or_else(|_| keep())
        && error.kind() != ErrorKind::AlreadyExists
    {
        tracing::warn!(path = %file.display(), %error, "failed to keep a removed container's log for export");
    }
}
