//! Files as the store writes them, with a place where tests make the disk fail.
//!
//! Log and tables write through [`DiskFile`]; it counts what goes to the device.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::RwLock;

use sampan_util::kept::is_media_error;

use crate::system;

/// The least that a device writes.
const SECTOR: usize = 512;
/// The unit in which a read fails.
const PAGE: usize = 4096;
/// How often a read is tried before the medium counts as damaged.
const READ_ATTEMPTS: usize = 3;

/// What the store is about to do to its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskOp<'a> {
    /// Write `bytes` bytes at `offset`.
    Write {
        /// The file.
        path: &'a Path,
        /// Where in the file.
        offset: u64,
        /// How many.
        bytes: usize,
    },
    /// Change the file's length.
    SetLen {
        /// The file.
        path: &'a Path,
        /// The new length.
        len: u64,
    },
    /// Make everything written durable.
    Sync {
        /// The file.
        path: &'a Path,
    },
}

/// Asked before each operation; an error takes the operation's place. For tests.
pub trait DiskFaults: Send + Sync + 'static {
    /// Whether the operation may go ahead.
    fn before(&self, op: DiskOp<'_>) -> io::Result<()>;

    /// A file was renamed, and replaced the file that had its new name.
    fn renamed(&self, _from: &Path, _to: &Path) {}

    /// How long the log's next sync takes. Asked where the log has no thread that could wait.
    fn delay(&self) -> Duration {
        Duration::ZERO
    }
}

/// The disk that a part of the store writes to.
#[derive(Clone, Default)]
pub struct Disk {
    faults: Option<Arc<dyn DiskFaults>>,
    counters: Arc<Counters>,
}

#[derive(Debug, Default)]
struct Counters {
    written: AtomicU64,
    syncs: AtomicU64,
    met_read_only: AtomicBool,
}

impl std::fmt::Debug for Disk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Disk").field("counters", &self.counters).finish_non_exhaustive()
    }
}

impl Disk {
    /// A disk of its own counters, failing as `faults` says.
    pub fn new(faults: Option<Arc<dyn DiskFaults>>) -> Self {
        Self { faults, counters: Arc::default() }
    }

    /// Bytes handed to the device so far.
    pub fn written(&self) -> u64 {
        self.counters.written.load(Ordering::Relaxed)
    }

    /// How often data was made durable so far.
    pub fn syncs(&self) -> u64 {
        self.counters.syncs.load(Ordering::Relaxed)
    }

    /// Whether a file could be opened only for reading.
    pub(crate) fn met_read_only(&self) -> bool {
        self.counters.met_read_only.load(Ordering::Relaxed)
    }

    /// Opens a file to read and write, readable by its owner only; `create` makes a missing one. On a read-only device
    /// an existing file is opened for reading.
    pub(crate) fn open(&self, path: &Path, create: Create) -> io::Result<DiskFile> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).mode(0o600);
        match create {
            Create::No => {}
            Create::Anew => {
                options.create(true).truncate(true);
            }
        }
        let (file, is_writable) = match options.open(path) {
            Err(error) if is_read_only(&error) && create == Create::No => (File::open(path)?, false),
            opened => (opened?, true),
        };
        if !is_writable {
            self.counters.met_read_only.store(true, Ordering::Relaxed);
        }
        Ok(DiskFile { file, is_writable, path: RwLock::new(path.to_owned()), disk: self.clone() })
    }

    /// Opens a file whose last writer may have been killed at any moment, and makes its content durable:
    /// a write that was never synced cannot be relied on, since a power cut can still undo it.
    pub(crate) fn open_left(&self, path: &Path) -> io::Result<DiskFile> {
        let mut file = self.open(path, Create::No)?;
        match file.sync_data() {
            Err(error) if is_read_only(&error) => {
                file.is_writable = false;
                self.counters.met_read_only.store(true, Ordering::Relaxed);
            }
            // File systems that are always read-only have no sync.
            Err(_) if !file.is_writable => {}
            synced => synced?,
        }
        // After a sync that failed the page cache may show what the device does not have, and
        // never will: what is read from here on is read from the device.
        if let Err(error) = system::drop_page_cache(&file.file) {
            tracing::debug!(%error, path = %path.display(), "failed to drop the page cache of a file");
        }
        Ok(file)
    }

    /// Opens a file that is written in place, sector by sector: past the page cache where the file
    /// system can, so that a small write costs the device the sectors that it touches, and no page.
    ///
    /// Returns the bytes that offset, length and memory of each write must be a multiple of.
    pub(crate) fn open_direct(&self, path: &Path) -> io::Result<(DiskFile, usize)> {
        let file = self.open(path, Create::No)?;
        // Where tests make the disk fail, they look at files through the page cache.
        let align = if self.faults.is_none() { system::write_directly(&file.file) } else { None };
        Ok((file, align.unwrap_or(SECTOR).max(SECTOR)))
    }

    fn check(&self, op: DiskOp<'_>) -> io::Result<()> {
        self.faults.as_ref().map_or(Ok(()), |faults| faults.before(op))
    }
}

/// What to do about a missing file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Create {
    No,
    Anew,
}

/// An open file.
#[derive(Debug)]
pub(crate) struct DiskFile {
    file: File,
    is_writable: bool,
    path: RwLock<PathBuf>,
    disk: Disk,
}

impl DiskFile {
    pub(crate) fn is_writable(&self) -> bool {
        self.is_writable
    }

    pub(crate) fn len(&self) -> io::Result<u64> {
        self.file.metadata().map(|metadata| metadata.len())
    }

    pub(crate) fn read_exact_at(&self, out: &mut [u8], offset: u64) -> io::Result<()> {
        for _ in 1..READ_ATTEMPTS {
            match self.file.read_exact_at(out, offset) {
                Err(error) if is_media_error(&error) => {}
                read => return read,
            }
        }
        self.file.read_exact_at(out, offset)
    }

    /// Reads the whole file, with zeros for the pages that the medium cannot return.
    pub(crate) fn read_all(&self) -> io::Result<Vec<u8>> {
        let len = usize::try_from(self.len()?).map_err(io::Error::other)?;
        let mut out = vec![0; len];
        match self.file.read_exact_at(&mut out, 0) {
            Err(error) if is_media_error(&error) => {}
            read => return read.map(|()| out),
        }
        for (offset, page) in (0..).step_by(PAGE).zip(out.chunks_mut(PAGE)) {
            match self.read_exact_at(page, offset) {
                Err(error) if is_media_error(&error) => page.fill(0),
                read => read?,
            }
        }
        Ok(out)
    }

    pub(crate) fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.disk.check(DiskOp::Write { path: &self.path.read(), offset, bytes: data.len() })?;
        self.file.write_all_at(data, offset)?;
        self.disk.counters.written.fetch_add(data.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    /// Renames the file, and replaces the file that has that name.
    pub(crate) fn rename(&self, to: &Path) -> io::Result<()> {
        let mut path = self.path.write();
        std::fs::rename(&*path, to)?;
        if let Some(faults) = &self.disk.faults {
            faults.renamed(&path, to);
        }
        to.clone_into(&mut path);
        Ok(())
    }

    pub(crate) fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.check(DiskOp::SetLen { path: &self.path.read(), len })?;
        self.file.set_len(len)
    }

    pub(crate) fn sync_data(&self) -> io::Result<()> {
        self.disk.check(DiskOp::Sync { path: &self.path.read() })?;
        self.file.sync_data()?;
        self.disk.counters.syncs.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

/// Whether an error says that the device is full.
pub(crate) fn is_no_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether an error says that the device is read-only.
pub(crate) fn is_read_only(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::ReadOnlyFilesystem
}

/// For the steps of an opening that only tidy up: a read-only device needs none of them.
pub(crate) fn unless_read_only(step: io::Result<()>) -> io::Result<()> {
    step.or_else(|error| if is_read_only(&error) { Ok(()) } else { Err(error) })
}
