//! Locks on files, which hold against all containers and programs of the machine, and end when the file is closed.
//!
//! SQLite locks a database by byte ranges (`fcntl`). Where it has no such call, as in WASI, it creates the directory
//! `FILE.lock` instead, which SQLite on Linux does not look for. [`DotLocks`] takes the byte ranges with that directory.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::fs::OFlags;
use rustix::io::Errno;

use super::walk::{LastLink, Lookup};
use super::{FileId, Handle};

/// How long a guest waits for a lock.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The first and the longest pause between two attempts.
const RETRY: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(8));
/// All bytes that SQLite locks: the pending byte, the reserved byte, and those of readers.
pub(crate) const SQLITE_BYTES: Bytes = Bytes { start: 0x4000_0000, length: 512 };
/// Those of them that readers share, and that a writer locks for its commit.
pub(crate) const READER_BYTES: Bytes = Bytes { start: SQLITE_BYTES.start + 2, length: 510 };
/// The byte after them, by which the node's own connections to a database take turns to write.
pub(crate) const TURN_BYTE: Bytes = Bytes { start: SQLITE_BYTES.start + SQLITE_BYTES.length, length: 1 };

/// A range of a file. With a length of 0 it has no end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bytes {
    pub start: i64,
    pub length: i64,
}

impl Bytes {
    /// Whether it is a part of the bytes that SQLite locks.
    pub(crate) fn is_of_sqlite(self) -> bool {
        let offset = self.start.saturating_sub(SQLITE_BYTES.start);
        offset >= 0 && self.length > 0 && offset.saturating_add(self.length) <= SQLITE_BYTES.length
    }
}

/// The lock that a range is to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lock {
    Shared,
    Exclusive,
    Unlocked,
}

/// Locks a whole file or directory (`flock`).
///
/// # Errors
/// `ResourceBusy` after the timeout.
pub(crate) async fn exclusive(file: &Arc<Handle>) -> io::Result<()> {
    let attempt = |file: &File| match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    };
    wait(file, attempt).await
}

/// Locks a range of a file that is open for writing.
///
/// # Errors
/// As above.
pub(crate) async fn exclusive_range(file: &Arc<Handle>, bytes: Bytes) -> io::Result<()> {
    wait(file, move |file| try_set(file, Lock::Exclusive, bytes)).await
}

/// Repeats an attempt until it returns true. Waiting in the kernel would take one of the container's few threads.
async fn wait(
    file: &Arc<Handle>,
    attempt: impl Fn(&File) -> io::Result<bool> + Copy + Send + 'static,
) -> io::Result<()> {
    let begun = Instant::now();
    let mut pause = RETRY.0;
    while !file.run_briefly(attempt).await? {
        if begun.elapsed() >= TIMEOUT {
            return Err(ErrorKind::ResourceBusy.into());
        }
        tokio::time::sleep(pause).await;
        pause = sampan_util::backoff::doubled(pause, RETRY.1);
    }
    Ok(())
}

/// Changes the lock of a range. Returns false if another lock is in the way.
pub(crate) fn try_set(file: &File, lock: Lock, bytes: Bytes) -> io::Result<bool> {
    match fcntl(file, libc::F_OFD_SETLK, lock, bytes) {
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::AGAIN | Errno::ACCESS)) => Ok(false),
        set => set.map(|_| true),
    }
}

/// Whether a range could get a lock now.
pub(crate) fn is_free(file: &File, lock: Lock, bytes: Bytes) -> io::Result<bool> {
    Ok(fcntl(file, libc::F_OFD_GETLK, lock, bytes)?.l_type == libc::F_UNLCK as libc::c_short)
}

/// The locks belong to the open file. Those of a process would not keep the node's containers apart, and would end when any
/// of them closes the file.
#[allow(unsafe_code, reason = "rustix has only the locks of whole files and processes")]
fn fcntl(file: &File, command: libc::c_int, lock: Lock, bytes: Bytes) -> io::Result<libc::flock> {
    // SAFETY: zeros are a valid value of this C structure, whose fields differ between systems.
    let mut request: libc::flock = unsafe { std::mem::zeroed() };
    request.l_type = match lock {
        Lock::Shared => libc::F_RDLCK,
        Lock::Exclusive => libc::F_WRLCK,
        Lock::Unlocked => libc::F_UNLCK,
    } as libc::c_short;
    request.l_start = bytes.start as libc::off_t;
    request.l_len = bytes.length as libc::off_t;
    // SAFETY: the descriptor is open, and both commands take a pointer to this structure.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), command, &raw mut request) };
    if result == -1 { Err(io::Error::last_os_error()) } else { Ok(request) }
}

/// The files that one instance has locked by a directory `FILE.lock`. Clones share them. Blocking.
#[derive(Clone, Default)]
pub(crate) struct DotLocks(Arc<Mutex<HashMap<FileId, Arc<Handle>>>>);

impl DotLocks {
    /// Those of an instance's `open` files that a directory with this path might lock. Does not block.
    pub(crate) fn candidates<'a>(
        path: &Path,
        open: impl Iterator<Item = &'a Arc<Handle>>,
    ) -> Vec<Arc<Handle>> {
        if locked_path(path).is_some() { open.cloned().collect() } else { Vec::new() }
    }

    /// How many files it keeps open.
    pub(crate) fn count(&self) -> usize {
        self.0.lock().len()
    }

    /// Creates a directory. If that locks one of the instance's `open` files, it counts as existing while another program
    /// has locked that file.
    pub(crate) fn create_directory(
        &self,
        parent: &Handle,
        path: &Path,
        open: &[Arc<Handle>],
    ) -> io::Result<()> {
        let unlocked = locked_file(parent, path).filter(|id| !self.0.lock().contains_key(id));
        let handles = open.iter().filter(|file| Some(file.id) == unlocked);
        let Some(file) = handles.max_by_key(|file| is_writable(file)) else {
            return parent.create_directory(path);
        };
        let lock = if is_writable(file) { Lock::Exclusive } else { Lock::Shared };
        if !try_set(file, lock, SQLITE_BYTES)? {
            return Err(Errno::EXIST.into());
        }
        if let Err(error) = parent.create_directory(path) {
            try_set(file, Lock::Unlocked, SQLITE_BYTES)?;
            return Err(error);
        }
        self.0.lock().insert(file.id, file.clone());
        Ok(())
    }

    /// Removes a directory, and the lock that has come with it.
    pub(crate) fn remove_directory(&self, parent: &Handle, path: &Path) -> io::Result<()> {
        let held = locked_file(parent, path).and_then(|id| self.0.lock().remove(&id));
        if let Some(file) = held {
            try_set(&file, Lock::Unlocked, SQLITE_BYTES)?;
        }
        parent.remove_directory(path)
    }
}

/// The path of the file that a directory with this path would lock.
fn locked_path(path: &Path) -> Option<&Path> {
    path.as_os_str().as_bytes().strip_suffix(b".lock").map(|file| Path::new(OsStr::from_bytes(file)))
}

fn locked_file(parent: &Handle, lock_directory: &Path) -> Option<FileId> {
    let found = parent.examine(locked_path(lock_directory)?, LastLink::Follow, Lookup::Blocking);
    found.ok().map(|found| found.metadata.id)
}

fn is_writable(file: &File) -> bool {
    rustix::fs::fcntl_getfl(file).is_ok_and(|flags| flags.intersects(OFlags::RDWR | OFlags::WRONLY))
}
