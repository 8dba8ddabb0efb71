//! The disk or memory usage of a directory.

use std::iter::Sum;
use std::path::Path;

use sampan_cri::ContainerRuntime;

/// What an entry without blocks is taken to cost, in bytes: an empty file has an inode and a name.
pub(crate) const MIN_ENTRY_BYTES: u64 = 1 << 10;

/// The usage of files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUsage {
    /// Their blocks, in bytes.
    pub bytes: u64,
    /// The number of files and directories.
    pub inodes: u64,
}

impl Sum for DiskUsage {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| Self {
            bytes: sum.bytes.saturating_add(one.bytes),
            inodes: sum.inodes.saturating_add(one.inodes),
        })
    }
}

/// The usage of all files in a directory. Unreadable files count as zero; links are not followed; files may
/// be removed meanwhile.
pub fn disk_usage(directory: &Path) -> DiskUsage {
    let mut total = DiskUsage::default();
    sampan_util::tree::walk(directory, &mut |entry| {
        total.inodes = total.inodes.saturating_add(1);
        total.bytes = total.bytes.saturating_add(entry.allocated.max(MIN_ENTRY_BYTES));
    });
    total
}

/// The same with the files that were deleted there, and that containers still have open.
pub fn with_unlinked(directory: &Path, runtime: &dyn ContainerRuntime) -> DiskUsage {
    let (bytes, inodes) = runtime.unlinked_usage(directory);
    [disk_usage(directory), DiskUsage { bytes, inodes }].into_iter().sum()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn files_of_all_depths_count_and_links_do_not() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("a/b")).unwrap();
        fs::write(dir.path().join("a/b/file"), vec![1; 100_000]).unwrap();
        fs::write(dir.path().join("file"), vec![1; 50_000]).unwrap();
        std::os::unix::fs::symlink("/usr", dir.path().join("link")).unwrap();
        let used = disk_usage(dir.path());
        assert!((150_000..300_000).contains(&used.bytes), "{used:?}");
        assert_eq!(used.inodes, 5);
        assert_eq!(disk_usage(&dir.path().join("nowhere")), DiskUsage::default());
    }

    #[test]
    fn empty_files_count_and_holes_do_not() {
        let dir = tempfile::tempdir().unwrap();
        for name in 0..100 {
            fs::File::create(dir.path().join(name.to_string())).unwrap().set_len(name << 20).unwrap();
        }
        assert_eq!(disk_usage(dir.path()), DiskUsage { bytes: 100 << 10, inodes: 100 });
    }
}
