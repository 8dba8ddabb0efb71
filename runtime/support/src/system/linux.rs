//! The files of `/proc`.

use std::path::{Path, PathBuf};

/// The files of `/proc` that describe the machine. The table of mounts is not among them: options can have passwords.
const OF_MACHINE: &str = "version cpuinfo meminfo loadavg uptime swaps diskstats pressure/cpu pressure/io \
    pressure/memory net/dev net/route net/if_inet6 net/sockstat";

pub(super) fn machine_files() -> Vec<PathBuf> {
    let mut files = vec![PathBuf::from("/etc/os-release"), PathBuf::from("/etc/resolv.conf")];
    files.extend(OF_MACHINE.split(' ').map(|name| Path::new("/proc").join(name)));
    files
}

pub(super) fn process_directory(pid: u32) -> Option<PathBuf> {
    Some(format!("/proc/{pid}").into())
}
