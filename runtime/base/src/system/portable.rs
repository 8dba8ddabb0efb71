//! The only cluster is that of `sampan dev`, which mounts nothing.

use std::io;
use std::path::{Path, PathBuf};

use rustix::process::{Gid, Uid};
use sampan_util::system::PORTABLE_VARIABLE;

use crate::error::CommandError;
use crate::mode::Mode;

pub(super) fn require_linux(what: &str) -> Result<(), CommandError> {
    let cause =
        if cfg!(target_os = "linux") { format!(" without {PORTABLE_VARIABLE}=1") } else { String::new() };
    Err(CommandError::new(format!(
        "{what} needs Linux{cause}; in portable mode, 'sampan dev' runs WebAssembly pods"
    )))
}

pub(super) fn default_mode() -> Mode {
    Mode::Dev
}

pub(super) fn become_user(_user: Uid, _group: Gid) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(super) fn mounts_below(_directory: &Path) -> Vec<PathBuf> {
    Vec::new()
}

pub(super) fn unmount(_path: &Path) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(super) fn sync_file_system(_directory: &Path) -> io::Result<()> {
    rustix::fs::sync();
    Ok(())
}
