//! The size and free space of file systems: the one call of `statvfs`, which `clippy.toml` bans elsewhere.

use std::io;
use std::path::Path;

use rustix::fs::{StatVfs, StatVfsMountFlags};

/// The usage of a file system at one moment.
#[derive(Clone, Copy, Debug)]
pub struct DiskUsage {
    /// Its size in bytes; 0 if it reports none.
    pub capacity: u64,
    /// The bytes that an unprivileged user may still write. Blocks reserved for root are neither available nor used.
    pub available: u64,
    /// The bytes in use.
    pub used: u64,
    /// The number of its inodes.
    pub inodes: u64,
    /// The inodes that an unprivileged user may still allocate.
    pub inodes_available: u64,
    /// The inodes in use.
    pub inodes_used: u64,
    /// How it is mounted.
    pub mount_flags: StatVfsMountFlags,
}

impl DiskUsage {
    /// Measures the file system that contains `path`, which must exist. Blocks.
    #[expect(clippy::disallowed_methods, reason = "this function is the replacement for that call")]
    pub fn of(path: impl AsRef<Path>) -> io::Result<Self> {
        Ok(Self::from_statvfs(&rustix::fs::statvfs(path.as_ref())?))
    }

    fn from_statvfs(stat: &StatVfs) -> Self {
        // Blocks are counted in `f_frsize`; `f_bsize` is only the preferred size of a write.
        let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
        Self {
            capacity: bytes(stat.f_blocks),
            available: bytes(stat.f_bavail),
            used: bytes(stat.f_blocks.saturating_sub(stat.f_bfree)),
            inodes: stat.f_files,
            inodes_available: stat.f_favail,
            inodes_used: stat.f_files.saturating_sub(stat.f_ffree),
            mount_flags: stat.f_flag,
        }
    }

    /// Whether `bytes` are known not to fit. A file system that reports no size may have room for anything.
    #[must_use]
    pub fn lacks(&self, bytes: u64) -> bool {
        self.capacity > 0 && self.available < bytes
    }
}

/// The bytes that an unprivileged user may still write to the file system that contains `path`. Blocks.
pub fn available_space(path: impl AsRef<Path>) -> io::Result<u64> {
    Ok(DiskUsage::of(path)?.available)
}

/// The mount points below a directory. Only Linux tells them.
#[must_use]
pub fn mounts_below(directory: &Path) -> Vec<std::path::PathBuf> {
    let Ok(directory) = std::fs::canonicalize(directory) else { return Vec::new() };
    let mounts = crate::bounded::read_small_string("/proc/self/mountinfo").unwrap_or_default();
    let points = mounts.lines().filter_map(|line| line.split(' ').nth(4));
    // The kernel escapes spaces in paths as octal numbers.
    let points = points.map(|point| std::path::PathBuf::from(point.replace("\\040", " ")));
    points.filter(|point| point.starts_with(&directory) && *point != directory).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_become_bytes_and_reserved_blocks_are_not_available() {
        // Blocks in all, free and available; bytes in all, available and used; whether 4097 bytes are lacking.
        for ((f_blocks, f_bfree, f_bavail), expected, lacks) in [
            ((10, 3, 1), (40_960, 4096, 28_672), true),
            ((10, 3, 2), (40_960, 8192, 28_672), false),
            ((0, 0, 0), (0, 0, 0), false),
            ((u64::MAX, u64::MAX, u64::MAX), (u64::MAX, u64::MAX, 0), false),
        ] {
            let usage = DiskUsage::from_statvfs(&StatVfs {
                f_bsize: 1 << 20,
                f_frsize: 4096,
                f_blocks,
                f_bfree,
                f_bavail,
                f_files: 9,
                f_ffree: 5,
                f_favail: 3,
                f_fsid: 0,
                f_flag: StatVfsMountFlags::empty(),
                f_namemax: 255,
            });
            assert_eq!((usage.capacity, usage.available, usage.used), expected);
            assert_eq!((usage.inodes, usage.inodes_available, usage.inodes_used), (9, 3, 4));
            assert_eq!(usage.lacks(4097), lacks, "{expected:?}");
        }
    }

    #[test]
    fn a_missing_path_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        assert!(DiskUsage::of(directory.path()).unwrap().capacity > 0);
        let error = available_space(directory.path().join("missing")).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }
}
