//! No files describe the kernel. A bundle has its version and the memory in the output of `sampan check`.

use std::path::PathBuf;

pub(super) fn machine_files() -> Vec<PathBuf> {
    vec![PathBuf::from("/etc/resolv.conf")]
}

pub(super) fn process_directory(_pid: u32) -> Option<PathBuf> {
    None
}
