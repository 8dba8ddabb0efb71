//! Syncs the whole file system, in one call.

use std::fs::File;
use std::io;
use std::path::Path;

pub(super) fn sync_tree(root: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(File::open(root)?)?)
}
