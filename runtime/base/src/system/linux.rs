//! All commands work.

use std::io;
use std::path::{Path, PathBuf};

use rustix::process::{Gid, Uid};
use sampan_util::bounded;

use crate::error::CommandError;
use crate::mode::Mode;

pub(super) fn require_linux(_what: &str) -> Result<(), CommandError> {
    Ok(())
}

pub(super) fn default_mode() -> Mode {
    if rustix::process::geteuid().is_root() { Mode::Server } else { Mode::Dev }
}

pub(super) fn become_user(user: Uid, group: Gid) -> io::Result<()> {
    rustix::thread::set_thread_groups(&[group])?;
    rustix::thread::set_thread_gid(group)?;
    Ok(rustix::thread::set_thread_uid(user)?)
}

pub(super) fn mounts_below(directory: &Path) -> Vec<PathBuf> {
    let Ok(directory) = std::fs::canonicalize(directory) else { return Vec::new() };
    let mounts = bounded::read_small_string("/proc/self/mountinfo").unwrap_or_default();
    let points = mounts.lines().filter_map(|line| line.split(' ').nth(4));
    // The kernel escapes spaces in paths as octal numbers.
    let points = points.map(|point| PathBuf::from(point.replace("\\040", " ")));
    points.filter(|point| point.starts_with(&directory) && *point != directory).collect()
}

pub(super) fn unmount(path: &Path) -> io::Result<()> {
    Ok(rustix::mount::unmount(path, rustix::mount::UnmountFlags::DETACH)?)
}

pub(super) fn sync_file_system(directory: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(std::fs::File::open(directory)?)?)
}
