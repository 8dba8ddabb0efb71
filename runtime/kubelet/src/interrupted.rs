//! The file of the containers that the node has stopped for its shutdown or for their restart. Their exit code says nothing
//! about their work.

use std::collections::HashSet;
use std::io::ErrorKind;

use sampan_cri::ContainerId;
use sampan_util::file::{AtomicFile, Durability, Mode};
use sampan_util::kept;

use crate::paths::Paths;

pub(crate) fn read(paths: &Paths) -> HashSet<ContainerId> {
    // Versions before 0.7 did not sync it.
    kept::read_unsynced_json(&paths.interrupted()).ok().flatten().unwrap_or_default()
}

pub(crate) fn write(paths: &Paths, ids: &HashSet<ContainerId>) {
    let path = paths.interrupted();
    let written = if ids.is_empty() {
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    } else {
        kept::to_json(ids)
            .and_then(|json| AtomicFile::create(&path, Mode::DEFAULT)?.commit_with(&json, Durability::Full))
    };
    if let Err(error) = written {
        tracing::warn!(path = %path.display(), %error, "failed to write the list of interrupted containers");
    }
}
