//! Whether a disk takes new files. Finding that out writes nothing.

use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;

use crate::node::machine::{self, Disk};

/// With less free space or fewer free inodes, a container's directories may not fit.
const MIN_BYTES: u64 = 1 << 20;
const MIN_INODES: u64 = 64;

/// See the module's description.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskState {
    /// It takes new files.
    #[default]
    Writable,
    /// It has next to no free blocks or inodes.
    Full,
    /// Its file system refuses all writes.
    ReadOnly,
}

impl DiskState {
    /// The state of the disk with this regular file. The file is opened for writing and left as it is: after an error,
    /// ext4 refuses writes without saying so in the mount's flags.
    pub fn of(file: &Path) -> Self {
        match File::options().write(true).open(file) {
            Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => Self::ReadOnly,
            _ => Self::of_space(machine::disk(file)),
        }
    }

    /// Some file systems count no inodes, or no blocks.
    fn of_space(disk: Disk) -> Self {
        let lacks_blocks = disk.capacity_bytes > 0 && disk.available_bytes < MIN_BYTES;
        if lacks_blocks || disk.inodes > 0 && disk.inodes_free < MIN_INODES {
            Self::Full
        } else {
            Self::Writable
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_full_without_blocks_or_without_inodes() {
        let state = |available_bytes, inodes, inodes_free| {
            DiskState::of_space(Disk { capacity_bytes: 1 << 30, available_bytes, inodes, inodes_free })
        };
        assert_eq!(state(1 << 20, 1000, 64), DiskState::Writable);
        assert_eq!(state(4096, 1000, 900), DiskState::Full);
        assert_eq!(state(1 << 29, 1000, 0), DiskState::Full);
        assert_eq!(state(1 << 29, 0, 0), DiskState::Writable);
        assert_eq!(DiskState::of_space(Disk::default()), DiskState::Writable);
    }
}
