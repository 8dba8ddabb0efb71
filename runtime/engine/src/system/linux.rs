//! The Linux side. The functions are documented where they are declared, in the parent module.

use std::fs::File;
use std::io::{self, Seek as _};
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;

use rustix::fs::{Advice, MemfdFlags, SealFlags, StatVfsMountFlags};
use rustix::io::Errno;
use rustix::mm::{self, madvise};

/// This path works even after the file on disk was replaced by a newer version.
pub(super) fn own_program() -> PathBuf {
    PathBuf::from("/proc/self/exe")
}

pub(super) fn prefer_for_oom_kill() {
    // Without the permission for it the kernel's own choice applies.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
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
