//! What differs by system: Unix sockets, and the calls that upgrades need, which only Linux has.

#[cfg(target_os = "linux")]
mod linux;
mod portable;

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};

use tokio::process::Command;

/// A short path of a directory, valid until this is dropped.
pub(crate) struct Alias {
    pub(crate) path: PathBuf,
    _keeper: Box<dyn Send>,
}

sampan_util::by_system! {
    /// Gives a directory a short path.
    pub(crate) fn alias(directory: &Path) -> io::Result<Alias>;
    /// A Unix stream socket that does not block, and that child processes do not inherit.
    pub(crate) fn nonblocking_socket() -> io::Result<OwnedFd>;
    /// The address of a socket in the abstract namespace.
    pub(crate) fn abstract_address(name: &[u8]) -> io::Result<SocketAddr>;
    /// Makes the kernel kill a command's process when this one ends.
    pub(crate) fn end_with_this_process(command: &mut Command) -> io::Result<()>;
    /// Whether a path's file system forbids running programs.
    pub(crate) fn is_noexec(path: &Path) -> io::Result<bool>;
}
