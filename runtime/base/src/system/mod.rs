//! What differs by system: only Linux runs, installs and upgrades servers and agents.

#[cfg(target_os = "linux")]
mod linux;
mod portable;

use std::io;
use std::path::{Path, PathBuf};

use rustix::process::{Gid, Uid};

use crate::error::CommandError;
use crate::mode::Mode;

sampan_util::by_system! {
    /// Refuses a command or an option on the portable side.
    pub fn require_linux(what: &str) -> Result<(), CommandError>;
    /// The mode in which this user is expected to run a cluster.
    pub fn default_mode() -> Mode;
    /// Changes the user and the groups of this thread.
    pub fn become_user(user: Uid, group: Gid) -> io::Result<()>;
    /// The mount points below a directory, in the order in which they were mounted.
    pub fn mounts_below(directory: &Path) -> Vec<PathBuf>;
    /// Unmounts a file system, even if it is in use.
    pub fn unmount(path: &Path) -> io::Result<()>;
    /// Writes all changes of a directory's file system to its disk.
    pub fn sync_file_system(directory: &Path) -> io::Result<()>;
}
