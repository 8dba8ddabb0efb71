//! What differs by system: only Linux has container runtimes and network namespaces.

#[cfg(target_os = "linux")]
mod linux;
mod portable;

use std::io;
use std::path::Path;

sampan_util::by_system! {
    /// The usual sockets of container runtimes, each with the program that creates it.
    pub(crate) fn usual_runtimes() -> &'static [(&'static str, &'static str)];
    /// Moves this thread into the network namespace with a path.
    pub(crate) fn enter_network(namespace: &Path) -> io::Result<()>;
    /// Binds a file or a directory to a new `place`. Fails if any part of its absolute path is a link.
    pub(crate) fn bind_without_links(source: &Path, place: &Path) -> io::Result<()>;
    /// Unmounts a file system, even if it is in use.
    pub(crate) fn unmount(place: &Path) -> io::Result<()>;
}
