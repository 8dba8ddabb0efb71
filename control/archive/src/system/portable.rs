//! The portable side.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

pub(super) fn reflink(_original: &File, _copy: &File) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(super) fn mount_points() -> Vec<PathBuf> {
    Vec::new()
}

pub(super) fn sync_file_system(directory: &Path) -> io::Result<()> {
    rustix::fs::sync();
    // This also empties the disk's own cache.
    sampan_util::file::sync_directory(directory)
}
