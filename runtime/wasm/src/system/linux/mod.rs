//! The Linux side. The functions are documented where they are declared, in the parent module.

mod devices;

use std::fs::File;
use std::io::{self, Seek as _};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::path::{Path, PathBuf};

use cap_primitives::fs::FollowSymlinks;
use rustix::fs::{Advice, FileType, MemfdFlags, Mode, OFlags, ResolveFlags, SealFlags, StatVfsMountFlags};
use rustix::io::{Errno, ReadWriteFlags};
use rustix::mm::{self, madvise};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use socket2::{Domain, Socket};

pub(super) use self::devices::{
    get_line, is_plain_i2c, is_unacknowledged, request_line, set_line, transfer_i2c,
};
use super::Medium;

/// This path works even after the file on disk was replaced by a newer version.
pub(super) fn own_program() -> PathBuf {
    PathBuf::from("/proc/self/exe")
}

pub(super) fn prefer_for_oom_kill() {
    // Without the permission for it the kernel's own choice applies.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
}

/// On Linux, each thread has a nice value of its own.
pub(super) fn lower_thread_priority() -> io::Result<()> {
    Ok(rustix::process::setpriority_process(None, super::NICE)?)
}

/// `code` itself, unless its file system is mounted `noexec`. Then it is a sealed copy in memory, which all instances
/// share and which is freed with its last mapping.
pub(super) fn loadable(code: File) -> io::Result<File> {
    if rustix::fs::fstatvfs(&code)?.f_flag.contains(StatVfsMountFlags::NOEXEC) {
        sealed_copy(code)
    } else {
        Ok(code)
    }
}

/// A copy in memory that nobody can change, positioned at its start.
fn sealed_copy(mut code: File) -> io::Result<File> {
    let create = |flags| {
        rustix::fs::memfd_create("sampan-code", flags | MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)
    };
    // The flag forbids `execve`, not mappings. `vm.memfd_noexec` may require it; Linux before 6.3 does not know it.
    let mut copy = File::from(match create(MemfdFlags::NOEXEC_SEAL) {
        Err(Errno::INVAL) => create(MemfdFlags::empty())?,
        created => created?,
    });
    io::copy(&mut code, &mut copy)?;
    rustix::fs::fcntl_add_seals(
        &copy,
        SealFlags::WRITE | SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL,
    )?;
    // The original's pages are not read again. This is only advice, so its failure does not matter.
    let _ = rustix::fs::fadvise(&code, 0, None, Advice::DontNeed);
    copy.rewind()?;
    Ok(copy)
}

pub(super) fn descriptor_path(file: &File) -> Option<PathBuf> {
    Some(format!("/proc/self/fd/{}", file.as_raw_fd()).into())
}

pub(super) fn descriptor_directory() -> &'static Path {
    Path::new("/proc/self/fd")
}

pub(super) fn is_in_memory(directory: &Path) -> bool {
    rustix::fs::statfs(directory).is_ok_and(|disk| i128::from(disk.f_type) == i128::from(libc::TMPFS_MAGIC))
}

/// This needs Linux 6.7.
pub(super) fn has_page_scan() -> bool {
    wasmtime::PoolingAllocationConfig::is_pagemap_scan_available()
}

#[allow(unsafe_code, reason = "rustix has no safe `madvise`")]
pub(super) fn page_out(memory: &mut [u8]) {
    // SAFETY: the range is that of a slice, and this advice does not change its content.
    let advised = unsafe { madvise(memory.as_mut_ptr().cast(), memory.len(), mm::Advice::LinuxPageOut) };
    // The kernel refuses memory that is locked, which it never swaps out either.
    let _ = advised;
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
pub(super) fn cached_file_type(
    directory: &File,
    path: &Path,
    links: FollowSymlinks,
    medium: Medium,
) -> io::Result<FileType> {
    let mut flags = OFlags::PATH | OFlags::CLOEXEC;
    flags.set(OFlags::NOFOLLOW, links == FollowSymlinks::No);
    let mut resolve = ResolveFlags::BENEATH | ResolveFlags::NO_XDEV | ResolveFlags::NO_MAGICLINKS;
    resolve.set(ResolveFlags::CACHED, medium == Medium::Disk);
    let entry = rustix::fs::openat2(directory, path, flags, Mode::empty(), resolve)?;
    Ok(FileType::from_raw_mode(rustix::fs::fstat(entry)?.st_mode))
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

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;
    use crate::artifact::testing::{compiled, result_of};

    #[test]
    fn a_copy_in_memory_cannot_be_changed_and_its_code_runs() {
        let mut original = tempfile::tempfile().unwrap();
        original.write_all(&compiled(7)).unwrap();
        original.rewind().unwrap();
        let mut copy = sealed_copy(original.try_clone().unwrap()).unwrap();
        assert!(copy.write_all(b"x").is_err() && copy.set_len(0).is_err());
        original.set_len(0).unwrap();
        assert_eq!(result_of(copy), 7);
    }
}
