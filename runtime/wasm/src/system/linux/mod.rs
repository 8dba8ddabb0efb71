//! The Linux side. The functions are documented where they are declared, in the parent module.

mod devices;

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;

use rustix::fs::{Mode, OFlags, ResolveFlags, inotify};
use rustix::io::{Errno, ReadWriteFlags};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use socket2::{Domain, Socket};

pub(super) use self::devices::{
    get_line, is_plain_i2c, is_unacknowledged, request_line, set_line, transfer_i2c,
};
use super::Medium;
pub(super) use super::portable::{is_resident, open_subdirectory};

/// On Linux, each thread has a nice value of its own.
pub(super) fn lower_thread_priority() -> io::Result<()> {
    Ok(rustix::process::setpriority_process(None, sampan_engine::NICE)?)
}

pub(super) fn unbind(socket: &socket2::Socket) -> io::Result<()> {
    Ok(rustix::net::connect_unspec(socket)?)
}

pub(super) fn descriptor_directory() -> &'static Path {
    Path::new("/proc/self/fd")
}

pub(super) fn watch_listings(directory: &Path) -> io::Result<File> {
    let watcher = inotify::init(inotify::CreateFlags::CLOEXEC | inotify::CreateFlags::NONBLOCK)?;
    inotify::add_watch(&watcher, directory, inotify::WatchFlags::ACCESS)?;
    Ok(watcher.into())
}

pub(super) fn is_in_memory(directory: &Path) -> bool {
    rustix::fs::statfs(directory).is_ok_and(|disk| i128::from(disk.f_type) == i128::from(libc::TMPFS_MAGIC))
}

pub(super) fn open_without_links(directory: &Path) -> io::Result<File> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    match rustix::fs::openat2(rustix::fs::CWD, directory, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS) {
        // Linux before 5.6 lacks the call, and old seccomp profiles forbid it.
        Err(Errno::NOSYS | Errno::PERM) => super::portable::open_without_links(directory),
        opened => Ok(opened?.into()),
    }
}

/// On a disk this needs Linux 5.12.
pub(super) fn open_cached(directory: &File, name: &OsStr, flags: OFlags, medium: Medium) -> io::Result<File> {
    let flags = flags | OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut resolve = ResolveFlags::NO_XDEV;
    resolve.set(ResolveFlags::CACHED, medium == Medium::Disk);
    match rustix::fs::openat2(directory, name, flags, Mode::empty(), resolve) {
        Ok(entry) => Ok(entry.into()),
        Err(error @ (Errno::NOENT | Errno::NOTDIR)) => Err(error.into()),
        Err(_) => Err(io::ErrorKind::WouldBlock.into()),
    }
}

pub(super) fn read_cached(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    // The largest offset would stand for the file's own position.
    let offset = offset.min(u64::MAX - 1);
    Ok(rustix::io::preadv2(file, &mut [io::IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT)?)
}

pub(super) fn own_network_namespace() -> io::Result<File> {
    File::open("/proc/thread-self/ns/net")
}

pub(super) fn enter_network_namespace(namespace: &File) -> io::Result<()> {
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?)
}

pub(super) fn share_port(socket: &Socket) -> io::Result<()> {
    socket.set_reuse_address(true)
}

pub(super) fn bind_to_interface(socket: &Socket, _: Domain, name: &str) -> io::Result<u32> {
    let index = rustix::net::netdevice::name_to_index(socket, name)?;
    socket.bind_device(Some(name.as_bytes()))?;
    Ok(index)
}
