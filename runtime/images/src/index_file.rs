//! The index of images in a file. It is read again when another process has changed it, and written only under a
//! lock. A copy beside it replaces a damaged index when the node starts: the names of imported images are stored nowhere
//! else.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::fs::FlockOperation;
use sampan_util::kept;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::error::LibraryError;
use super::index::{Index, Origin, VERSION};
use crate::durable;

/// The largest index, in bytes: enough for tens of thousands of images.
const MAX_SIZE: u64 = 64 << 20;

/// The inode, modification time and size of the file, which differ between any two versions of it.
type Stamp = (u64, i64, i64, u64);

/// The field that all versions of the index have.
#[derive(Deserialize)]
struct Versioned {
    version: u32,
}

/// The index file in a directory.
pub(super) struct IndexFile<T> {
    path: PathBuf,
    copy: PathBuf,
    /// It exists from the loss of both files until an image is imported.
    lost: PathBuf,
    lock: PathBuf,
    read: Mutex<Option<(Stamp, Arc<Index<T>>)>>,
}

/// The lock under which the index is changed. Dropping it releases the lock.
pub(super) struct Lock(#[expect(dead_code, reason = "held for the lock on it")] File);

impl<T: Serialize + DeserializeOwned> IndexFile<T> {
    /// The index file in `directory`, which need not exist yet.
    pub(super) fn new(directory: &Path) -> Self {
        Self {
            path: directory.join("index.json"),
            lost: directory.join("index.lost"),
            copy: directory.join("index.copy.json"),
            lock: directory.join("lock"),
            read: Mutex::default(),
        }
    }

    /// Returns the current index.
    pub(super) fn read(&self) -> Result<Arc<Index<T>>, LibraryError> {
        let path = &self.path;
        let stamp = match fs::metadata(path) {
            Ok(found) => (found.ino(), found.mtime(), found.mtime_nsec(), found.size()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Arc::default()),
            Err(error) => return Err(LibraryError::io("reading", path)(error)),
        };
        if let Some((known, index)) = &*self.read.lock()
            && *known == stamp
        {
            return Ok(index.clone());
        }
        let damaged = |why: String| LibraryError::Index { path: path.clone(), why };
        let parse = |path: &Path| -> Result<io::Result<Index<T>>, LibraryError> {
            Ok(kept::from_json(&read_if_present(path)?.unwrap_or_default()))
        };
        // On a read-only disk the index cannot be restored, and its copy must do.
        let index = match parse(path)? {
            Ok(index) => index,
            Err(error) => parse(&self.copy)?.map_err(|_| damaged(error.to_string()))?,
        };
        if index.version != VERSION {
            return Err(damaged(format!("unsupported format version {}", index.version)));
        }
        let index = Arc::new(index);
        *self.read.lock() = Some((stamp, index.clone()));
        Ok(index)
    }

    /// Replaces the index.
    pub(super) fn write(&self, index: &Index<T>) -> Result<(), LibraryError> {
        let bytes = serde_json::to_vec_pretty(index)
            .map_err(|error| LibraryError::io("writing", &self.path)(error.into()))?;
        self.write_both(&kept::with_checksum(&bytes))?;
        if index.images.iter().any(|image| image.origin == Origin::Imported) {
            drop(fs::remove_file(&self.lost));
        }
        Ok(())
    }

    fn report_loss(&self) {
        if self.lost.exists() {
            kept::lost_as(
                &self.lost,
                kept::describe_loss(&self.path, "neither it nor its copy could be used"),
            );
        }
    }

    fn write_both(&self, bytes: &[u8]) -> Result<(), LibraryError> {
        [&self.copy, &self.path].into_iter().try_for_each(|path| {
            sampan_util::file::replace_concurrently(path, bytes).map_err(LibraryError::io("writing", path))
        })
    }

    /// Makes the index and its copy the same. If neither is intact, the index becomes empty. `tmp` is as for
    /// [`Self::lock`].
    pub(super) fn repair(&self, tmp: &Path) -> Result<(), LibraryError> {
        self.report_loss();
        let bytes = read_if_present(&self.path)?;
        let has_checksum = bytes.as_deref().is_none_or(kept::has_checksum);
        if has_checksum && bytes == read_if_present(&self.copy)? && self.read().is_ok() {
            return Ok(());
        }
        let _lock = self.lock(tmp)?;
        // An index of a newer version counts as intact.
        let is_intact = |bytes: &Vec<u8>| {
            kept::from_json::<Index<T>>(bytes).is_ok()
                || kept::from_json::<Versioned>(bytes).is_ok_and(|index| index.version > VERSION)
        };
        if let Some(bytes) = read_if_present(&self.path)?.filter(is_intact) {
            // Earlier versions wrote no checksum.
            let content = kept::verified(&bytes).unwrap_or(&bytes);
            return self.write_both(&kept::with_checksum(content.trim_ascii_end()));
        }
        match read_if_present(&self.copy)?.filter(is_intact) {
            Some(bytes) => {
                kept::repaired(&self.path, "it is missing, or does not pass its check");
                self.write_both(&bytes)
            }
            None => {
                File::create(&self.lost).map_err(LibraryError::io("creating", &self.lost))?;
                self.report_loss();
                self.write(&Index::default())
            }
        }
    }

    /// Waits for the lock, and then empties `tmp`, the directory for unfinished changes.
    pub(super) fn lock(&self, tmp: &Path) -> Result<Lock, LibraryError> {
        let io = |operation| LibraryError::io(operation, &self.lock);
        let file = File::options().create(true).truncate(false).write(true).open(&self.lock);
        let file = file.map_err(io("opening"))?;
        loop {
            match rustix::fs::flock(&file, FlockOperation::LockExclusive) {
                Ok(()) => break,
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(io("locking")(error.into())),
            }
        }
        durable::empty_directory(tmp).map_err(LibraryError::io("clearing", tmp))?;
        Ok(Lock(file))
    }
}

/// A file that the medium cannot return counts as empty.
fn read_if_present(path: &Path) -> Result<Option<Vec<u8>>, LibraryError> {
    match sampan_util::bounded::read_file(path, MAX_SIZE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if kept::is_media_error(&error) => Ok(Some(Vec::new())),
        read => read.map(Some).map_err(LibraryError::io("reading", path)),
    }
}
