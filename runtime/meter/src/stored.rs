//! The crate's small JSON files. None of them stops a start.

use std::io;
use std::path::Path;

use sampan_util::file::{self, AtomicFile, Durability, Mode};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The content of a file; the default if it is missing or damaged.
pub(crate) fn read<T: DeserializeOwned + Default>(path: &Path) -> T {
    let read = sampan_util::bounded::read_small(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    read.unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(path = %path.display(), %error, "failed to read a file of the data plan; ignoring it");
        }
        T::default()
    })
}

pub(crate) fn write(path: &Path, content: &impl Serialize, durability: Durability) -> io::Result<()> {
    file::make_private_dir(file::parent(path))?;
    AtomicFile::create(path, Mode::PRIVATE)?.commit_with(&serde_json::to_vec(content)?, durability)
}
