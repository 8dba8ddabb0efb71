//! What differs by system: the files that describe the machine and its processes.

#[cfg(target_os = "linux")]
mod linux;
mod portable;

use std::path::PathBuf;

sampan_util::by_system! {
    /// The files that describe the machine.
    pub(crate) fn machine_files() -> Vec<PathBuf>;
    /// The directory that describes a process while it runs, if the system has such directories.
    pub(crate) fn process_directory(pid: u32) -> Option<PathBuf>;
}
