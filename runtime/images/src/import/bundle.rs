//! Writes an image's files other than its module: the combined content of its layers as one compressed
//! archive that containers unpack. Links in it point only to other files of the image.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use tar::{Builder, EntryType, Header};

use super::super::error::ImportError;
use crate::memory::Allowance;

/// The compression level: fast.
const LEVEL: i32 = 1;
/// The bytes that a directory takes in the set of those written, without its name.
const PER_DIRECTORY: u64 = 64;

/// The destination of an image's files. Callers add directories and files first and links last, and no
/// path leads through a link.
pub(super) trait Files {
    /// Adds a directory, and its parent directories if they are missing.
    fn directory(&mut self, path: &Path) -> Result<(), ImportError>;

    /// Adds a file; of its permissions only the executable bit is kept.
    fn file(&mut self, path: &Path, size: u64, mode: u32, content: impl Read) -> Result<(), ImportError>;

    /// Adds a link to another path, relative to the image's root.
    fn link(&mut self, path: &Path, to: &Path) -> Result<(), ImportError>;
}

/// The relative target of a link at `path` that leads to `to`; both paths are relative to the image's root.
pub(super) fn relative(path: &Path, to: &Path) -> PathBuf {
    let parent = path.parent().unwrap_or(Path::new(""));
    let up = parent.components().filter(|part| matches!(part, Component::Normal(_))).map(|_| "..");
    let target: PathBuf = up.map(Path::new).chain([to]).collect();
    if target.as_os_str().is_empty() { PathBuf::from(".") } else { target }
}

/// The permissions that a file gets: of its original ones, only whether it is executable is kept.
pub(super) fn permissions(mode: u32) -> u32 {
    if mode & 0o111 == 0 { 0o644 } else { 0o755 }
}

/// An archive that is being written.
pub(super) struct Bundle {
    path: PathBuf,
    archive: Builder<zstd::stream::write::Encoder<'static, File>>,
    directories: BTreeSet<PathBuf>,
    memory: Allowance,
}

impl Bundle {
    pub(super) fn create(path: &Path) -> Result<Self, ImportError> {
        let failed = || ImportError::io("writing", path);
        let file = File::create(path).map_err(failed())?;
        let encoder = zstd::stream::write::Encoder::new(file, LEVEL).map_err(failed())?;
        Ok(Self {
            path: path.to_owned(),
            archive: Builder::new(encoder),
            directories: BTreeSet::new(),
            memory: Allowance::default(),
        })
    }

    /// Completes the archive.
    pub(super) fn finish(self) -> Result<(), ImportError> {
        let path = self.path;
        let done = self.archive.into_inner().and_then(zstd::stream::write::Encoder::finish);
        done.map(drop).map_err(ImportError::io("writing", &path))
    }
}

impl Files for Bundle {
    fn directory(&mut self, path: &Path) -> Result<(), ImportError> {
        let all: Vec<_> = path.ancestors().filter(|path| !path.as_os_str().is_empty()).collect();
        for directory in all.into_iter().rev() {
            if self.directories.insert(directory.to_owned()) {
                let size = PER_DIRECTORY + directory.as_os_str().len() as u64;
                self.memory.add(size).map_err(ImportError::memory("the list of the image's directories"))?;
                let mut header = header(EntryType::Directory, 0, 0o755);
                let added = self.archive.append_data(&mut header, directory, io::empty());
                added.map_err(ImportError::io("writing", &self.path))?;
            }
        }
        Ok(())
    }

    fn file(&mut self, path: &Path, size: u64, mode: u32, content: impl Read) -> Result<(), ImportError> {
        self.directory(path.parent().unwrap_or(Path::new("")))?;
        let mut header = header(EntryType::Regular, size, permissions(mode));
        let added = self.archive.append_data(&mut header, path, content);
        added.map_err(ImportError::io("writing", &self.path))
    }

    fn link(&mut self, path: &Path, to: &Path) -> Result<(), ImportError> {
        self.directory(path.parent().unwrap_or(Path::new("")))?;
        let mut header = header(EntryType::Symlink, 0, 0o777);
        let added = self.archive.append_link(&mut header, path, relative(path, to));
        added.map_err(ImportError::io("writing", &self.path))
    }
}

fn header(kind: EntryType, size: u64, mode: u32) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(size);
    header.set_mode(mode);
    header.set_mtime(0);
    header
}
