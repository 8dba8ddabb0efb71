//! What `stat` tells about a file, in the same types on every system.

use std::io;
use std::os::fd::AsFd;

use rustix::fs::{FileType, Stat};

/// A file's device and inode.
pub(crate) type FileId = (u64, u64);

/// A time of a file, since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Timestamp {
    pub seconds: i64,
    pub nanoseconds: u32,
}

/// See the module's description.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Metadata {
    pub id: FileId,
    pub kind: FileType,
    /// The permissions, with the bits setuid, setgid and sticky.
    pub mode: u32,
    pub owner: u32,
    pub group: u32,
    pub links: u64,
    pub size: u64,
    pub accessed: Timestamp,
    pub modified: Timestamp,
    /// When its content or its metadata last changed.
    pub changed: Timestamp,
}

impl Metadata {
    /// That of an open file. Blocking.
    pub(super) fn of(file: impl AsFd) -> io::Result<Self> {
        Ok(rustix::fs::fstat(file)?.into())
    }

    /// That of something which is in no file system.
    pub(super) fn synthetic(number: u64, kind: FileType) -> Self {
        let never = Timestamp::default();
        Self {
            id: (u64::MAX, number),
            kind,
            mode: 0o666,
            owner: 0,
            group: 0,
            links: 1,
            size: 0,
            accessed: never,
            modified: never,
            changed: never,
        }
    }

    pub(crate) fn is_directory(&self) -> bool {
        self.kind == FileType::Directory
    }
}

impl From<Stat> for Metadata {
    #[allow(
        trivial_numeric_casts,
        clippy::unnecessary_cast,
        reason = "the fields' types differ between systems"
    )]
    fn from(stat: Stat) -> Self {
        Self {
            id: (stat.st_dev as u64, stat.st_ino as u64),
            kind: FileType::from_raw_mode(stat.st_mode),
            mode: stat.st_mode as u32 & 0o7777,
            owner: stat.st_uid,
            group: stat.st_gid,
            links: stat.st_nlink as u64,
            size: stat.st_size as u64,
            accessed: Timestamp { seconds: stat.st_atime as i64, nanoseconds: stat.st_atime_nsec as u32 },
            modified: Timestamp { seconds: stat.st_mtime as i64, nanoseconds: stat.st_mtime_nsec as u32 },
            changed: Timestamp { seconds: stat.st_ctime as i64, nanoseconds: stat.st_ctime_nsec as u32 },
        }
    }
}
