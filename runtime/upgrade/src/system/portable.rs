//! Has what the control socket needs. The calls for upgrades fail.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::SocketAddr;
use std::path::Path;

use rustix::io::{FdFlags, fcntl_setfd, ioctl_fionbio};
use rustix::net::{AddressFamily, SocketType, socket};
use tokio::process::Command;

use super::Alias;

/// A symbolic link in a private directory of `/tmp`; `TMPDIR` may be long itself.
pub(super) fn alias(directory: &Path) -> io::Result<Alias> {
    let private = std::fs::Permissions::from_mode(0o700);
    let parent = tempfile::Builder::new().prefix("sampan-").permissions(private).tempdir_in("/tmp")?;
    let path = parent.path().join("link");
    std::os::unix::fs::symlink(directory.canonicalize()?, &path)?;
    Ok(Alias { path, _keeper: Box::new(parent) })
}

pub(super) fn nonblocking_socket() -> io::Result<OwnedFd> {
    let socket = socket(AddressFamily::UNIX, SocketType::STREAM, None)?;
    fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
    ioctl_fionbio(&socket, true)?;
    Ok(socket)
}

pub(super) fn abstract_address(_name: &[u8]) -> io::Result<SocketAddr> {
    Err(needs_linux("an abstract socket"))
}

pub(super) fn end_with_this_process(_command: &mut Command) -> io::Result<()> {
    Err(needs_linux("an upgrade"))
}

pub(super) fn is_noexec(_path: &Path) -> io::Result<bool> {
    Err(needs_linux("an upgrade"))
}

fn needs_linux(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, format!("{what} needs Linux"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileTypeExt as _;
    use std::os::unix::net::UnixListener;

    use rustix::net::{SocketAddrUnix, connect};

    use super::*;

    #[test]
    fn a_socket_with_a_long_path_is_reached_through_aliases_that_leave_nothing() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("d".repeat(200));
        std::fs::create_dir(&directory).unwrap();
        let _listener = UnixListener::bind(alias(&directory).unwrap().path.join("s")).unwrap();
        let second = alias(&directory).unwrap();
        let link = second.path.clone();
        connect(nonblocking_socket().unwrap(), &SocketAddrUnix::new(link.join("s")).unwrap()).unwrap();
        drop(second);
        assert!(!link.parent().unwrap().exists());
        assert!(directory.join("s").metadata().unwrap().file_type().is_socket());
    }
}
