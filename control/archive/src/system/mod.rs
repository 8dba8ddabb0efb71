//! What differs by system: how files share blocks, and how a file system is synced.

#[cfg(target_os = "linux")]
mod linux;
mod portable;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

sampan_util::by_system! {
    /// Gives an empty file the content of another one by sharing its blocks, if the file system can.
    pub(crate) fn reflink(original: &File, copy: &File) -> io::Result<()>;
    /// The mount points whose file systems need a sync of their own. The portable side syncs all file systems at once.
    pub(crate) fn mount_points() -> Vec<PathBuf>;
    /// Writes to the disk all that has changed on a directory's file system. That is one wait for thousands of files.
    pub(crate) fn sync_file_system(directory: &Path) -> io::Result<()>;
}
