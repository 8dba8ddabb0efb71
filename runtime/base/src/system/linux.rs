//! All commands work.

use std::io;
use std::path::{Path, PathBuf};

use rustix::process::{Gid, Uid};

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
    sampan_util::disk::mounts_below(directory)
}

pub(super) fn unmount(path: &Path) -> io::Result<()> {
    Ok(rustix::mount::unmount(path, rustix::mount::UnmountFlags::DETACH)?)
}

pub(super) fn sync_file_system(directory: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(std::fs::File::open(directory)?)?)
}
