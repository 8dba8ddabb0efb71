//! An open file or directory of a container. Every write of a guest, or of the host on its behalf, goes through one, and
//! is counted here. The operations on paths are in [`super::open`], [`super::names`] and [`super::attributes`].
//!
//! Files are opened without blocking, so that a named pipe or a device that is not ready is awaited without a thread.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Seek as _, Write as _};
use std::ops::Deref;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rustix::fs::{FileType, OFlags};
use rustix::io::Errno;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::quota::{BLOCK, Quota, content};
use super::{FileId, Metadata, Tree, Volume};
use crate::account::FileThreads;

/// The most bytes of one write. A volume in memory is checked after each.
pub(crate) const MAX_WRITE: usize = 1 << 20;
/// How often something is tried again whose readiness the kernel does not signal.
pub(super) const RETRY: Duration = Duration::from_millis(50);

/// The type of an open file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileKind {
    Directory,
    Regular,
    Pipe,
    Device,
}

/// Where bytes are written. A pipe ignores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Position {
    At(u64),
    End,
}

impl Position {
    /// The position of the next write.
    pub(crate) fn after(self, count: usize) -> Self {
        match self {
            Self::At(offset) => Self::At(offset.saturating_add(count as u64)),
            Self::End => Self::End,
        }
    }
}

/// Where an open directory is.
pub(super) struct Place {
    pub tree: Arc<Tree>,
    /// Its path in the container when it was opened, without links.
    pub path: PathBuf,
    pub base: Base,
}

/// Where the relative paths of a directory begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Base {
    Itself,
    /// In the container's working directory, unless this directory, which is the root, has the path's first name.
    WorkingDirectory,
}

/// See the module's description. It dereferences to its file, for calls that neither write nor change names.
pub(crate) struct Handle {
    pub file: Arc<File>,
    pub volume: Arc<Volume>,
    pub kind: FileKind,
    pub id: FileId,
    /// Only a directory has one.
    place: Option<Place>,
    is_local: bool,
    /// Only a regular file has one.
    quota: Option<Arc<Quota>>,
    /// Whether the file has `O_APPEND` now. Held during a write.
    appends: Mutex<bool>,
    /// Its registration with tokio, from the first wait on; `None` if that failed.
    readiness: OnceLock<Option<AsyncFd<Arc<File>>>>,
    /// The last field, so that it has the last reference.
    _closer: Closer,
}

/// Closes a file on its container's threads: closing waits for a file server, or until a device has sent everything.
struct Closer(Option<(Arc<File>, FileThreads)>);

impl Drop for Closer {
    fn drop(&mut self) {
        if let Some((file, threads)) = self.0.take() {
            threads.close(file);
        }
    }
}

impl Handle {
    /// The directory of a volume.
    pub(super) fn of_mount(volume: Arc<Volume>, directory: Arc<File>, place: Place) -> Self {
        Self {
            file: directory,
            kind: FileKind::Directory,
            id: volume.id,
            place: Some(place),
            is_local: volume.is_local(),
            quota: None,
            volume,
            appends: Mutex::default(),
            readiness: OnceLock::new(),
            _closer: Closer(None),
        }
    }

    /// A file that was opened in a volume.
    pub(super) fn new(volume: &Arc<Volume>, file: File, metadata: &Metadata, place: Option<Place>) -> Self {
        let file = Arc::new(file);
        let kind = match metadata.kind {
            FileType::Directory => FileKind::Directory,
            FileType::RegularFile => FileKind::Regular,
            FileType::Fifo => FileKind::Pipe,
            _ => FileKind::Device,
        };
        let is_local = matches!(kind, FileKind::Directory | FileKind::Regular)
            && volume.is_local()
            && volume.id.0 == metadata.id.0;
        let mut quota = None;
        if kind == FileKind::Regular {
            volume.register(&file);
            quota = volume.quota.clone();
            if let Some(quota) = &quota {
                quota.opened(metadata);
            }
        }
        let closing_blocks = !is_local && matches!(kind, FileKind::Regular | FileKind::Device);
        let closer =
            if closing_blocks { Closer(Some((file.clone(), volume.threads.clone()))) } else { Closer(None) };
        Self {
            _closer: closer,
            quota,
            file,
            volume: volume.clone(),
            kind,
            id: metadata.id,
            place,
            is_local,
            appends: Mutex::default(),
            readiness: OnceLock::new(),
        }
    }

    /// Where it is, if it is a directory.
    pub(super) fn place(&self) -> io::Result<&Place> {
        Ok(self.place.as_ref().ok_or(Errno::NOTDIR)?)
    }

    /// Whether calls on it return as long as the node's own disk works.
    pub(crate) fn is_local(&self) -> bool {
        self.is_local
    }

    /// Runs a blocking operation on its container's threads.
    pub(crate) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let handle = self.clone();
        let work = move || work(&handle);
        let threads = &self.volume.threads;
        if self.is_prompt() { threads.run_in_place(work).await } else { threads.run(work).await }
    }

    /// Whether calls on it, and on the paths that begin at it, wait for nothing but the node's own disk.
    pub(super) fn is_prompt(&self) -> bool {
        self.is_local
            && self.place.as_ref().map_or_else(|| self.volume.gate.is_open(), |place| place.tree.is_prompt())
    }

    /// Makes a call that blocks only on a file system that can hang, such as one on a lock.
    pub(crate) async fn run_briefly<T: Send + 'static>(
        self: &Arc<Self>,
        call: impl FnOnce(&File) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        if self.is_local { call(self) } else { self.run(move |file| call(file)).await }
    }

    /// Reads up to `most` bytes; none at the end. A pipe has its end when its last writer has left.
    pub(crate) async fn read(self: &Arc<Self>, offset: u64, most: usize) -> io::Result<Vec<u8>> {
        if self.kind == FileKind::Pipe && most > 0 {
            let read = || read_into_vec(most, |buffer| (&*self.file).read(buffer));
            return self.when_ready(Interest::READABLE, read).await;
        }
        crate::account::yield_if_due().await;
        if let Some(bytes) = self.read_cached(offset, most) {
            return Ok(bytes);
        }
        loop {
            match self.run(move |file| read_into_vec(most, |buffer| file.read_at(buffer, offset))).await {
                Err(error) if is_transient(&error) => tokio::time::sleep(RETRY).await,
                result => return result,
            }
        }
    }

    /// Writes at least one of the bytes, unless there are none. Returns how many, and the offset behind them.
    pub(crate) async fn write(
        self: &Arc<Self>,
        position: Position,
        bytes: Bytes,
    ) -> io::Result<(usize, u64)> {
        if self.kind == FileKind::Pipe {
            // A pipe that is not open for writing never gets ready for it.
            let write = || (&*self.file).write(&bytes);
            let count = match write() {
                Err(error) if is_transient(&error) => self.when_ready(Interest::WRITABLE, write).await?,
                result => result?,
            };
            return Ok((count, 0));
        }
        if self.is_write_immediate(bytes.len())
            && let Some(passage) = self.volume.gate.try_pass()
        {
            let written = self.write_uncounted(position, &bytes)?;
            drop(passage);
            if !self.volume.is_memory_counted() {
                self.run(|file| file.volume.wrote()).await?;
            }
            crate::account::yield_if_due().await;
            return Ok(written);
        }
        loop {
            let bytes = bytes.clone();
            match self.run(move |file| file.write_once(position, &bytes)).await {
                Err(error) if is_transient(&error) => tokio::time::sleep(RETRY).await,
                result => return result,
            }
        }
    }

    /// Appends all bytes to a regular file. Blocking.
    pub(crate) fn append(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let (count, _) = self.write_once(Position::End, bytes)?;
            bytes = bytes.get(count..).unwrap_or_default();
        }
        Ok(())
    }

    /// Writes as much as fits, as a full disk does. Blocking.
    fn write_once(&self, position: Position, bytes: &[u8]) -> io::Result<(usize, u64)> {
        let bytes = bytes.get(..MAX_WRITE).unwrap_or(bytes);
        // A device may take its time, and is no part of a claim.
        let _passage = (self.kind == FileKind::Regular).then(|| self.volume.gate.pass());
        let written = match &self.quota {
            Some(quota) if !bytes.is_empty() => {
                let mut change = quota.change();
                let before = Metadata::of(&self.file)?;
                let start = if let Position::At(offset) = position { offset } else { before.size };
                let room = change.room(growth(&before, start.saturating_add(bytes.len() as u64)));
                let fitting = (BLOCK + content(before.size)).saturating_add(room).saturating_sub(start);
                if fitting == 0 {
                    return Err(self.volume.no_space(quota));
                }
                let fitting = usize::try_from(fitting).ok().and_then(|fitting| bytes.get(..fitting));
                let (count, end) = self.write_uncounted(position, fitting.unwrap_or(bytes))?;
                change.resized(&before, before.size.max(end));
                (count, end)
            }
            _ => self.write_uncounted(position, bytes)?,
        };
        self.volume.wrote()?;
        Ok(written)
    }

    fn write_uncounted(&self, position: Position, bytes: &[u8]) -> io::Result<(usize, u64)> {
        let mut appends = self.appends.lock();
        let mut file = &*self.file;
        if self.volume.max_length.is_some() {
            let start = if let Position::At(offset) = position { offset } else { file.metadata()?.len() };
            self.check_length(start.saturating_add(bytes.len() as u64))?;
        }
        let must_append = position == Position::End;
        if *appends != must_append {
            rustix::fs::fcntl_setfl(file, rustix::fs::fcntl_getfl(file)? ^ OFlags::APPEND)?;
            *appends = must_append;
        }
        let (count, end) = match position {
            Position::At(offset) => {
                let count = file.write_at(bytes, offset)?;
                (count, offset + count as u64)
            }
            Position::End => {
                let count = file.write(bytes)?;
                (count, file.stream_position().unwrap_or(0))
            }
        };
        if count == 0 && !bytes.is_empty() { Err(ErrorKind::WriteZero.into()) } else { Ok((count, end)) }
    }

    fn check_length(&self, length: u64) -> io::Result<()> {
        if self.volume.max_length.is_some_and(|most| length > most) {
            Err(Errno::FBIG.into())
        } else {
            Ok(())
        }
    }

    /// Truncates or extends a file. Blocking.
    pub(crate) fn resize(&self, length: u64) -> io::Result<()> {
        self.check_length(length)?;
        let _passage = self.volume.gate.pass();
        let Some(quota) = &self.quota else { return self.file.set_len(length) };
        let mut change = quota.change();
        let before = Metadata::of(&self.file)?;
        let wanted = growth(&before, length);
        if change.room(wanted) < wanted {
            return Err(self.volume.no_space(quota));
        }
        self.file.set_len(length)?;
        change.resized(&before, length);
        Ok(())
    }

    /// Makes a call on a pipe as soon as it would not block. It waits before the first attempt: a pipe that has never had
    /// a writer is not ready, but reads as if it had ended.
    async fn when_ready<T>(&self, interest: Interest, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
        #[allow(unsafe_code, reason = "tokio cannot check that the descriptor stays the same")]
        // SAFETY: the file owns its descriptor, and the registration keeps the file.
        let registered = self.readiness.get_or_init(|| unsafe { AsyncFd::register(self.file.clone()) }.ok());
        let registered = registered.as_ref().ok_or(Errno::NOMEM)?;
        loop {
            let mut ready = registered.ready(interest).await?;
            let was_closed = ready.ready().is_read_closed() || ready.ready().is_write_closed();
            match call() {
                Err(error) if is_transient(&error) => ready.clear_ready(),
                result => return result,
            }
            // tokio never forgets that the other end was closed, although a named pipe can get another one.
            if was_closed {
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

impl Deref for Handle {
    type Target = File;

    fn deref(&self) -> &File {
        &self.file
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if self.kind == FileKind::Regular {
            self.volume.unregister(&self.file);
        }
        if let Some(quota) = &self.quota {
            quota.closed(self.id);
        }
    }
}

/// What a file takes more at this length.
fn growth(file: &Metadata, length: u64) -> u64 {
    content(length).saturating_sub(content(file.size))
}

pub(super) fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

pub(super) fn read_into_vec(
    most: usize,
    read: impl FnOnce(&mut [u8]) -> io::Result<usize>,
) -> io::Result<Vec<u8>> {
    let mut buffer = vec![0; most];
    let count = read(&mut buffer)?;
    buffer.truncate(count);
    Ok(buffer)
}
