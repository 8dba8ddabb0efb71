//! What differs by system: how many files are made durable.

#[cfg(target_os = "linux")]
mod linux;
mod portable;

use std::io;
use std::path::Path;

sampan_util::by_system! {
    /// Writes a directory and all that is below it to the disk.
    pub(crate) fn sync_tree(root: &Path) -> io::Result<()>;
}
