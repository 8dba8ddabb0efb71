//! Visits the entries of a directory, with their names, while programs may change it.

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;
use sampan_util::{bounded, hex};
use sha2::{Digest as _, Sha256};

use crate::record::{ContentId, Entry, Kind, Size};

/// How many directories may be above an entry. Each takes a descriptor.
pub(crate) const MAX_DEPTH: usize = 128;
pub(crate) const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// An entry as a walk has found it.
pub(crate) struct Found<'a> {
    parent: BorrowedFd<'a>,
    name: &'a CStr,
    depth: usize,
    stat: Stat,
}

#[allow(
    trivial_numeric_casts,
    clippy::unnecessary_cast,
    clippy::cast_possible_truncation,
    clippy::cast_possible_wrap,
    clippy::cast_sign_loss,
    reason = "the fields' types differ between systems"
)]
impl Found<'_> {
    pub(crate) fn file_type(&self) -> FileType {
        FileType::from_raw_mode(self.stat.st_mode)
    }

    pub(crate) fn is_top(&self) -> bool {
        self.depth == 0
    }

    pub(crate) fn length(&self) -> u64 {
        self.stat.st_size as u64
    }

    /// When it has last changed in any way, in seconds since 1970. No program can set this time.
    pub(crate) fn changed(&self) -> i64 {
        self.stat.st_ctime as i64
    }

    pub(crate) fn id(&self) -> ContentId {
        let Stat { st_dev, st_ino, st_ctime, st_ctime_nsec, st_mtime, st_size, .. } = self.stat;
        let hash = |numbers: &[u64]| {
            let mut hash = Sha256::new();
            numbers.iter().for_each(|number| hash.update(number.to_le_bytes()));
            hash.finalize()
        };
        let file = hash(&[st_dev as u64, st_ino as u64]);
        // FAT has no time of change. The inode is in here too, so that changes of two files never cancel out in a sum.
        let state =
            hash(&[st_ino as u64, st_ctime as u64, st_ctime_nsec as u64, st_mtime as u64, st_size as u64]);
        let mut id = [0; 16];
        for (byte, hashed) in id.iter_mut().zip(file.iter().take(8).chain(&state)) {
            *byte = *hashed;
        }
        ContentId(id)
    }

    pub(crate) fn entry(&self, kind: Kind) -> Entry {
        Entry {
            depth: self.depth,
            name: self.name.to_bytes().to_vec(),
            kind,
            mode: self.stat.st_mode as u32 & 0o7777,
            user: self.stat.st_uid,
            group: self.stat.st_gid,
            modified: (self.stat.st_mtime as i64, self.stat.st_mtime_nsec as u32),
        }
    }

    /// Opens a regular file; `None` if it was removed or replaced by something else meanwhile.
    pub(crate) fn open(&self) -> io::Result<Option<File>> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let opened = rustix::fs::openat(self.parent, self.name, flags, Mode::empty());
        let Some(file) = unless_replaced(opened, self.name)?.map(File::from) else { return Ok(None) };
        Ok(file.metadata()?.is_file().then_some(file))
    }

    /// The target of a symbolic link; `None` if it was removed or replaced meanwhile.
    pub(crate) fn target(&self) -> io::Result<Option<Vec<u8>>> {
        let target = rustix::fs::readlinkat(self.parent, self.name, Vec::new());
        Ok(unless_replaced(target, self.name)?.map(std::ffi::CString::into_bytes))
    }
}

/// `None` for the errors by which a name turns out to be gone, or to be of another type by now.
fn unless_replaced<T>(result: Result<T, Errno>, name: &CStr) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(Errno::NOENT | Errno::LOOP | Errno::NOTDIR | Errno::INVAL | Errno::NXIO) => Ok(None),
        Err(error) => Err(io::Error::new(error.kind(), format!("failed to read {name:?}: {error}"))),
    }
}

pub(crate) type Visit<'a> = &'a mut dyn FnMut(&Found<'_>) -> io::Result<()>;

/// Visits a directory and what is below it, depth first. Unless `only` is empty, it has the relative paths to visit.
pub(crate) fn walk(root: &Path, only: &[&str], visit: Visit<'_>) -> io::Result<()> {
    let directory = rustix::fs::open(root, DIRECTORY, Mode::empty())?;
    let stat = rustix::fs::fstat(&directory)?;
    visit(&Found { parent: directory.as_fd(), name: c".", depth: 0, stat })?;
    walk_below(&directory, 1, only, visit)
}

fn walk_below<'a>(directory: &OwnedFd, depth: usize, only: &[&'a str], visit: Visit<'_>) -> io::Result<()> {
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        let below = |path: &&'a str| path.strip_prefix(name.to_str().ok()?)?.strip_prefix('/');
        let only_below: Vec<&str> = only.iter().filter_map(below).collect();
        let is_named = only.iter().any(|path| path.as_bytes() == name.to_bytes());
        let is_wanted = only.is_empty() || is_named || !only_below.is_empty();
        if name == c"." || name == c".." || !is_wanted {
            continue;
        }
        if depth > MAX_DEPTH {
            let message = format!("it has more than {MAX_DEPTH} levels of directories");
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
        }
        let stat = rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW);
        let Some(stat) = unless_replaced(stat, name)? else { continue };
        let found = Found { parent: directory.as_fd(), name, depth, stat };
        visit(&found)?;
        if found.file_type() == FileType::Directory {
            let child = rustix::fs::openat(directory, name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty());
            if let Some(child) = unless_replaced(child, name)? {
                walk_below(&child, depth + 1, &only_below, visit)?;
            }
        }
    }
    Ok(())
}

/// A hash of the paths `only` in a directory, which changes with their names and contents. A file of more than 1 MiB counts
/// only by its length.
///
/// # Errors
/// Those of the file system.
pub fn fingerprint(directory: &Path, only: &[&str]) -> io::Result<String> {
    const MAX_READ: u64 = 1 << 20;
    let mut path = Vec::new();
    let mut hashes = Vec::new();
    walk(directory, only, &mut |found| {
        path.truncate(found.depth);
        path.push(found.name.to_bytes_with_nul().to_vec());
        let mut hash = Sha256::new_with_prefix(path.concat());
        match found.file_type() {
            FileType::RegularFile if found.length() > MAX_READ => hash.update(found.length().to_le_bytes()),
            FileType::RegularFile => {
                if let Some(file) = found.open()? {
                    hash.update(bounded::read_to_end(file, MAX_READ)?);
                }
            }
            FileType::Symlink => hash.update(found.target()?.unwrap_or_default()),
            _ => {}
        }
        hashes.push(hash.finalize().to_vec());
        Ok(())
    })?;
    // A directory lists its entries in any order.
    hashes.sort_unstable();
    Ok(hex::encode(&Sha256::digest(hashes.concat())))
}

/// What a directory takes now.
#[must_use]
pub fn measure(directory: &Path) -> Size {
    let mut size = Size::default();
    sampan_util::tree::walk(directory, &mut |entry| {
        size.entries += 1;
        if entry.is_file {
            size.bytes += entry.length.min(entry.allocated) / entry.links.max(1);
        }
    });
    size
}

/// Whether a directory exists and is not empty.
///
/// # Errors
/// When that cannot be told.
pub fn has_entries(directory: &Path) -> io::Result<bool> {
    match std::fs::read_dir(directory) {
        Ok(mut entries) => Ok(entries.next().is_some()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}
