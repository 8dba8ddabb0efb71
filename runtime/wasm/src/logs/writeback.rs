//! Starts the writeback of a file that will not change again soon.
//!
//! ext4 commits a change of a file within five seconds, but allocates its blocks only at the writeback, half a minute later.
//! That takes a second commit, with the inode and the bitmaps again. An early writeback shares the first one.

use std::fs::File;
use std::path::Path;

/// Starts to write the end of a file to its device, and does not wait for it. After an error, the kernel does so later.
pub(crate) fn start_writeback(path: &Path) {
    if let Ok(file) = File::open(path) {
        write_end(&file);
    }
}

sampan_util::by_system! {
    fn write_end(file: &File);
}

#[cfg(target_os = "linux")]
mod linux {
    /// Queueing more than this could delay the caller, and would save comparatively little.
    const MAX_BYTES: u64 = 64 << 10;

    pub(super) fn write_end(file: &super::File) {
        let start = file.metadata().map_or(0, |file| file.len().saturating_sub(MAX_BYTES));
        let _ = rustix::fs::fadvise(file, start, None, rustix::fs::Advice::DontNeed);
    }
}

mod portable {
    pub(super) fn write_end(_: &super::File) {}
}
