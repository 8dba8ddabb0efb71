//! The names of a session's stored messages in its directory: numbers that grow in the order of storing. Blocking.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use sampan_mqtt_delivery::inbox::FileId;

const EXTENSION: &str = "message";

/// The stored messages of a directory with their sizes, the oldest first. It removes temporary files.
pub(super) fn list(directory: &Path) -> io::Result<Vec<(FileId, u64)>> {
    let entries = match std::fs::read_dir(directory) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(Vec::new());
        }
        entries => entries?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        match name.to_str().and_then(|name| name.rsplit_once('.')) {
            Some((number, EXTENSION)) => {
                let size = entry.metadata()?.len();
                if let Ok(number) = number.parse() {
                    found.push((FileId(number), size));
                }
            }
            // A crash has left this temporary file, and its message was not acknowledged.
            Some((_, "new")) => drop(std::fs::remove_file(entry.path())),
            _ => {}
        }
    }
    found.sort_unstable();
    Ok(found)
}

pub(super) fn path(directory: &Path, id: FileId) -> PathBuf {
    directory.join(format!("{:012}.{EXTENSION}", id.0))
}
