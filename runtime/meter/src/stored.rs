//! The crate's small JSON files. None of them stops a start.

use std::io;
use std::path::Path;

use sampan_util::file::{self, AtomicFile, Durability, Mode};
use sampan_util::kept;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The content of a file; the default if it is missing or damaged.
pub(crate) fn read<T: DeserializeOwned + Default>(path: &Path) -> T {
    let read = kept::read_unsynced_json(path).inspect_err(|error| {
        tracing::warn!(path = %path.display(), %error, "failed to read a file of the data plan; ignoring it");
    });
    read.ok().flatten().unwrap_or_default()
}

pub(crate) fn write(path: &Path, content: &impl Serialize, durability: Durability) -> io::Result<()> {
    file::make_private_dir(file::parent(path))?;
    AtomicFile::create(path, Mode::PRIVATE)?.commit_with(&kept::to_json(content)?, durability)
}
