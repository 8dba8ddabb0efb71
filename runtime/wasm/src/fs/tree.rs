//! The mount table of a container. It holds no open file, and does not change once a guest has it.
//!
//! A mount's path on the node is resolved when its container is created, and opened without following links from then on.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::FileType;

use super::metadata::Metadata;
use super::volume::Volume;
use crate::system::open_without_links;

/// See the module's description.
#[derive(Clone)]
pub(crate) struct Tree {
    /// The volume at `/`.
    pub(super) root: Arc<Volume>,
    /// The others. Of two with the same path, the later one counts.
    pub(super) mounts: Vec<Mount>,
    /// An absolute path.
    pub(super) working_directory: PathBuf,
}

/// Something that hides an entry of a directory, whether that exists or not.
#[derive(Clone)]
pub(super) struct Mount {
    /// Its path in the container, without links.
    pub path: PathBuf,
    pub source: Source,
    /// The name under which guests get it as a preopened directory.
    pub preopen: Option<String>,
}

/// What is mounted.
#[derive(Clone)]
pub(super) enum Source {
    Directory(Arc<Volume>),
    /// A single file, by its directory and its name. A guest must never get a handle of that directory.
    File(Arc<Volume>, OsString),
    Device(Device),
}

/// An open directory of a tree.
#[derive(Clone)]
pub(super) struct Directory {
    pub file: Arc<File>,
    pub volume: Arc<Volume>,
    /// Its path in the container, without links.
    pub path: PathBuf,
}

/// A device of `/dev`. None is the machine's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Device {
    Null,
    Zero,
    Full,
    Random,
    Stdin,
    Stdout,
    Stderr,
    Terminal,
}

impl Device {
    /// The names of all.
    pub(super) const ALL: [(&str, Self); 9] = [
        ("full", Self::Full),
        ("null", Self::Null),
        ("random", Self::Random),
        ("stderr", Self::Stderr),
        ("stdin", Self::Stdin),
        ("stdout", Self::Stdout),
        ("tty", Self::Terminal),
        ("urandom", Self::Random),
        ("zero", Self::Zero),
    ];

    /// As in a Linux container, the standard streams are pipes.
    pub(crate) fn metadata(self) -> Metadata {
        let is_stream = matches!(self, Self::Stdin | Self::Stdout | Self::Stderr);
        Metadata::synthetic(self as u64, if is_stream { FileType::Fifo } else { FileType::CharacterDevice })
    }
}

impl Tree {
    /// The directories that are mounted, with their paths. The root directory is the first.
    pub(crate) fn volumes(&self) -> impl Iterator<Item = (&Path, &Arc<Volume>)> {
        let others = self.mounts.iter().filter_map(|mount| match &mount.source {
            Source::Directory(volume) => Some((mount.path.as_path(), volume)),
            Source::File(..) | Source::Device(_) => None,
        });
        [(Path::new("/"), &self.root)].into_iter().chain(others)
    }

    /// Whether calls on its files return as long as the node's own disk works.
    pub(crate) fn is_prompt(&self) -> bool {
        let is_local = |mount: &Mount| match &mount.source {
            Source::Directory(volume) | Source::File(volume, _) => volume.is_local() && !volume.has_mounts,
            Source::Device(_) => true,
        };
        self.root.is_local() && self.mounts.iter().all(is_local) && self.root.gate.is_open()
    }

    /// The same tree without what is mounted at or below a path.
    pub(crate) fn without(&self, path: &Path) -> Self {
        let mut tree = self.clone();
        tree.mounts.retain(|mount| !mount.path.starts_with(path));
        tree
    }

    /// What is mounted at a path other than `/`.
    pub(super) fn mount_at(&self, path: &Path) -> Option<&Source> {
        let found = self.mounts.iter().rfind(|mount| mount.path.as_os_str() == path.as_os_str());
        found.map(|mount| &mount.source)
    }

    /// Whether something is mounted at or below a path.
    pub(super) fn leads_to_mount(&self, path: &Path) -> bool {
        self.mounts.iter().any(|mount| contains(path, &mount.path))
    }

    /// The innermost mounted directory that contains a path, and where that is mounted.
    pub(super) fn volume_of(&self, path: &Path) -> (&Path, &Arc<Volume>) {
        let containing = self.volumes().filter(|(mounted_at, _)| contains(mounted_at, path));
        let innermost = containing.max_by_key(|(mounted_at, _)| mounted_at.as_os_str().len());
        innermost.unwrap_or((Path::new("/"), &self.root))
    }
}

/// Whether a path is at or below a directory. Both are normal, which makes this far quicker than `Path::starts_with`.
pub(super) fn contains(directory: &Path, path: &Path) -> bool {
    let directory = directory.as_os_str().as_bytes();
    let rest = path.as_os_str().as_bytes().strip_prefix(directory);
    rest.is_some_and(|rest| matches!(rest, [] | [b'/', ..]) || directory == b"/")
}

/// Opens a volume's directory to look up its entries, unless a link has replaced a part of its path.
pub(super) fn open_volume(mounted_at: &Path, volume: &Arc<Volume>) -> io::Result<Directory> {
    let file = Arc::new(open_without_links(&volume.path)?);
    Ok(Directory { file, volume: volume.clone(), path: mounted_at.to_owned() })
}

pub(super) fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
