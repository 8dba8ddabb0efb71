//! Builds a directory from a copy, at a temporary place. It gets its own place by one rename, when it is whole and on the
//! disk.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Gid, Mode, OFlags, Timespec, Timestamps, Uid};
use rustix::io::Errno;
use sampan_util::bounded::ByteSize;
use sampan_util::disk::DiskUsage;
use sampan_util::{file, hex};
use tempfile::TempDir;

use crate::record::{BLOCK, ContentId, Entry, Kind, Record, Sink, Size, send_content};
use crate::stream::invalid;
use crate::system;
use crate::walk::{DIRECTORY, MAX_DEPTH, has_entries};

/// The bytes that stay free on a disk in any case.
pub const MIN_RESERVE: u64 = 16 << 20;
/// The free space is checked again after so many bytes were written.
const CHECK_INTERVAL: u64 = 4 << 20;
/// The name of the directory that is being built. No content has it.
const ROOT: &str = "root";

/// Fails unless the disk of `place`, which need not exist yet, has room for a directory of this size beside `reserve`.
///
/// # Errors
/// `StorageFull`, with the figures.
pub fn check_room(place: &Path, size: Size, reserve: u64) -> io::Result<()> {
    let Some(disk) = place.ancestors().find_map(|path| DiskUsage::of(path).ok()) else { return Ok(()) };
    let message = if disk.lacks(size.on_disk().saturating_add(reserve)) {
        let [free, needed, reserve] = [disk.available, size.on_disk(), reserve].map(ByteSize);
        format!("{free} are free, the data needs {needed}, and {reserve} must stay free")
    } else if disk.inodes > 0 && disk.inodes_available < size.entries {
        format!("{} inodes are free, and the data needs {}", disk.inodes_available, size.entries)
    } else {
        return Ok(());
    };
    Err(io::Error::new(io::ErrorKind::StorageFull, format!("not enough disk space: {message}")))
}

/// Whether copies in this directory share their blocks with the originals.
#[must_use]
pub fn supports_reflinks(directory: &Path) -> bool {
    let probe = || {
        let original = tempfile::tempfile_in(directory)?;
        original.write_all_at(&[1], 0)?;
        system::reflink(&original, &tempfile::tempfile_in(directory)?)
    };
    probe().is_ok()
}

/// Puts the directory `new` in the place of another one, which moves to `kept` unless it is missing or empty. All are on one
/// disk. After a power cut in between, the place is free and a second call completes the first.
///
/// # Errors
/// Those of the file system.
pub fn replace(new: &Path, place: &Path, kept: &Path) -> io::Result<()> {
    let has_data = has_entries(place)?;
    if has_data {
        file::make_private_dir(file::parent(kept))?;
        std::fs::rename(place, kept)?;
    }
    if let Err(error) = std::fs::rename(new, place) {
        if has_data {
            std::fs::rename(kept, place)?;
        }
        return Err(error);
    }
    system::sync_file_system(file::parent(place))
}

/// Files by their IDs, in a directory that is removed when this is dropped.
pub(crate) struct Contents {
    directory: TempDir,
    /// The file that is being written.
    open: Option<File>,
    reserve: u64,
    /// The bytes that were written since the last check of the free space.
    unchecked: u64,
}

impl Contents {
    pub(crate) fn create(work: &Path, reserve: u64) -> io::Result<Self> {
        file::make_private_dir(work)?;
        Ok(Self { directory: tempfile::tempdir_in(work)?, open: None, reserve, unchecked: 0 })
    }

    fn path(&self, id: ContentId) -> PathBuf {
        self.directory.path().join(hex::encode(&id.0))
    }

    pub(crate) fn add_file(&mut self, id: ContentId, original: &File) -> io::Result<()> {
        let copy = File::create(self.path(id))?;
        if system::reflink(original, &copy).is_ok() {
            return Ok(());
        }
        send_content(id, original, &mut |record| self.accept(record))
    }

    fn accept(&mut self, record: &Record<'_>) -> io::Result<()> {
        match (record, &self.open) {
            (Record::Content(id), None) => {
                self.open = Some(File::create(self.path(*id))?);
                self.count(BLOCK)
            }
            (Record::Revision { earlier, id }, None) => {
                std::fs::rename(self.path(*earlier), self.path(*id))?;
                self.open = Some(File::options().write(true).open(self.path(*id))?);
                Ok(())
            }
            (Record::Bytes { offset, bytes }, Some(file)) => {
                file.write_all_at(bytes, *offset)?;
                self.count(bytes.len() as u64)
            }
            (Record::Length(length), Some(file)) => {
                file.set_len(*length)?;
                self.open = None;
                Ok(())
            }
            _ => Err(invalid("a record is out of order")),
        }
    }

    /// Stops before the disk is full, although there was room at the beginning: others write to it too.
    fn count(&mut self, bytes: u64) -> io::Result<()> {
        self.unchecked += bytes;
        if self.unchecked < CHECK_INTERVAL {
            return Ok(());
        }
        self.unchecked = 0;
        check_room(self.directory.path(), Size { entries: 1, bytes: CHECK_INTERVAL }, self.reserve)
    }

    /// Passes each file on, and removes it.
    pub(crate) fn drain(
        &self,
        receive: &mut dyn FnMut(ContentId, &File) -> io::Result<()>,
    ) -> io::Result<()> {
        for entry in std::fs::read_dir(self.directory.path())? {
            let entry = entry?;
            let id = entry.file_name().to_str().and_then(hex::decode).and_then(|id| id.try_into().ok());
            let Some(id) = id else { continue };
            receive(ContentId(id), &File::open(entry.path())?)?;
            std::fs::remove_file(entry.path())?;
        }
        Ok(())
    }
}

/// See the module's description. If it is dropped before its commit, nothing is left of it.
pub struct Staging {
    /// The directories from the root to the last entry. Each gets its attributes when it is complete.
    levels: Vec<(OwnedFd, Entry)>,
    contents: Contents,
    is_complete: bool,
}

impl Staging {
    /// Begins in the directory `work`, which must be on the disk of the final place. `reserve` bytes stay free there.
    ///
    /// # Errors
    /// When no directory can be created there.
    pub fn create(work: &Path, reserve: u64) -> io::Result<Self> {
        Ok(Self { levels: Vec::new(), contents: Contents::create(work, reserve)?, is_complete: false })
    }

    fn root(&self) -> PathBuf {
        self.contents.directory.path().join(ROOT)
    }

    /// Moves the directory to a place that is free or an empty directory.
    ///
    /// # Errors
    /// When the copy was incomplete, and those of the file system.
    pub fn commit(self, place: &Path) -> io::Result<()> {
        file::make_private_dir(file::parent(place))?;
        std::fs::rename(self.complete_root()?, place)?;
        // This includes the directories above it that are new.
        system::sync_file_system(file::parent(place))
    }

    /// Moves the directory to a place whose data moves to `kept`; see [`replace`].
    ///
    /// # Errors
    /// When the copy was incomplete, and those of the file system.
    pub fn commit_over(self, place: &Path, kept: &Path) -> io::Result<()> {
        replace(&self.complete_root()?, place, kept)
    }

    /// Leaves the directory in the directory of work, where it is on the disk already, and returns its path.
    ///
    /// # Errors
    /// When the copy was incomplete.
    pub fn keep(mut self) -> io::Result<PathBuf> {
        let root = self.complete_root()?;
        self.contents.directory.disable_cleanup(true);
        Ok(root)
    }

    fn complete_root(&self) -> io::Result<PathBuf> {
        if self.is_complete { Ok(self.root()) } else { Err(invalid("it is truncated")) }
    }

    fn add(&mut self, entry: &Entry) -> io::Result<()> {
        if entry.depth == 0 {
            // A second root is refused, because the directory exists.
            rustix::fs::mkdir(self.root(), Mode::RWXU)?;
            let root = rustix::fs::open(self.root(), DIRECTORY, Mode::empty())?;
            self.levels.push((root, entry.clone()));
            return Ok(());
        }
        let name = entry.name.as_slice();
        if matches!(name, b"" | b"." | b"..") || name.contains(&b'/') {
            return Err(invalid("a name is a path"));
        }
        self.complete_levels(entry.depth)?;
        let is_next_level = self.levels.len() == entry.depth && entry.depth <= MAX_DEPTH;
        let parent = match self.levels.last() {
            Some((parent, _)) if is_next_level => parent.as_fd(),
            _ => return Err(invalid("an entry has no directory")),
        };
        // Each of these calls fails if the name exists, so none acts through a link.
        match &entry.kind {
            Kind::Directory => {
                rustix::fs::mkdirat(parent, name, Mode::RWXU)?;
                let directory =
                    rustix::fs::openat(parent, name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty())?;
                self.levels.push((directory, entry.clone()));
                return Ok(());
            }
            Kind::Link(target) => rustix::fs::symlinkat(target.as_slice(), parent, name)?,
            Kind::File(id) => {
                let content = self.contents.path(*id);
                match rustix::fs::linkat(CWD, &content, parent, name, AtFlags::empty()) {
                    // The file system has no hard links.
                    Err(Errno::PERM | Errno::OPNOTSUPP) => rustix::fs::renameat(CWD, &content, parent, name)?,
                    linked => linked?,
                }
            }
        }
        set_attributes(parent, name, entry)
    }

    /// Completes the directories at this depth and below.
    fn complete_levels(&mut self, depth: usize) -> io::Result<()> {
        while self.levels.len() > depth
            && let Some((directory, entry)) = self.levels.pop()
        {
            set_attributes(directory.as_fd(), b".", &entry)?;
        }
        Ok(())
    }

    fn finish(&mut self) -> io::Result<()> {
        if self.levels.is_empty() || self.contents.open.is_some() {
            return Err(invalid("it ends too early"));
        }
        self.complete_levels(0)?;
        // The files have their names now. The rest are earlier states of files that have changed.
        for entry in std::fs::read_dir(self.contents.directory.path())? {
            let entry = entry?;
            if entry.file_name() != ROOT {
                std::fs::remove_file(entry.path())?;
            }
        }
        system::sync_file_system(self.contents.directory.path())?;
        self.is_complete = true;
        Ok(())
    }
}

impl Sink for Staging {
    fn accept(&mut self, record: &Record<'_>) -> io::Result<()> {
        match record {
            Record::Entry(entry) => self.add(entry),
            Record::End(_) => self.finish(),
            _ => self.contents.accept(record),
        }
    }

    fn accept_file(&mut self, id: ContentId, file: &File) -> io::Result<()> {
        self.contents.add_file(id, file)
    }
}

/// Gives an entry its time, owner and mode, as far as this user and this file system allow that.
fn set_attributes(parent: BorrowedFd<'_>, name: &[u8], entry: &Entry) -> io::Result<()> {
    let if_possible = |result: Result<(), Errno>| match result {
        Err(Errno::PERM | Errno::INVAL | Errno::OPNOTSUPP) => Ok(()),
        result => result,
    };
    let (seconds, nanoseconds) = entry.modified;
    let time = Timespec { tv_sec: seconds, tv_nsec: nanoseconds.min(999_999_999).cast_signed().into() };
    let times = Timestamps { last_access: time, last_modification: time };
    if_possible(rustix::fs::utimensat(parent, name, &times, AtFlags::SYMLINK_NOFOLLOW))?;
    let user = Some(Uid::from_raw_unchecked(entry.user));
    let group = Some(Gid::from_raw_unchecked(entry.group));
    if_possible(rustix::fs::chownat(parent, name, user, group, AtFlags::SYMLINK_NOFOLLOW))?;
    // This comes last, because a change of the owner clears bits. It would follow a link, which has no mode.
    if !matches!(entry.kind, Kind::Link(_)) {
        #[allow(clippy::useless_conversion, reason = "the type of a mode differs between systems")]
        let mode = Mode::from_raw_mode((entry.mode & 0o7777).try_into().unwrap_or_default());
        if_possible(rustix::fs::chmodat(parent, name, mode, AtFlags::empty()))?;
    }
    Ok(())
}
