//! All that the engine does differently on Linux and on the portable side (`sampan_util::system`).

#[cfg(target_os = "linux")]
mod linux;
mod portable;

use std::fs::File;
use std::io;
use std::path::PathBuf;

/// Whether this machine runs code that was compiled for Linux, as servers and bundles provide it.
pub(crate) const RUNS_CODE_FOR_LINUX: bool = cfg!(target_os = "linux");
/// The nice value of guests and of the compiler.
pub const NICE: i32 = 10;

sampan_util::by_system! {
    /// A path that starts this program again.
    pub(crate) fn own_program() -> PathBuf;
    /// Makes this process the first that the kernel kills for memory, if the kernel lets it choose.
    pub(crate) fn prefer_for_oom_kill();

    /// A file with the same content from which code can be loaded, positioned at its start if `code` was.
    pub(crate) fn loadable(code: File) -> io::Result<File>;
    /// A path that leads to an open file even after its name was given to another one, if the system has such paths.
    pub(crate) fn descriptor_path(file: &File) -> Option<PathBuf>;

    /// Whether the kernel can list the pages that an instance has changed.
    pub(crate) fn has_page_scan() -> bool;
    /// Asks the kernel to move memory to swap space, if there is any. `memory` must begin at a page.
    pub(crate) fn page_out(memory: &mut [u8]);
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn both_sides_find_the_same_program() {
        assert_eq!(portable::own_program(), linux::own_program().canonicalize().unwrap());
    }
}
