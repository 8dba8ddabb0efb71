//! The directories of a container's files on disk, from which all its paths are resolved.
//!
//! A mount's path is resolved when its container is created, and opened without following links from then on.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::plan::Entry;
use super::quota::FileId;
use crate::system::open_without_links;

/// A preopened directory of the guest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Preopen {
    /// Path on the node, without links.
    pub host: PathBuf,
    /// Path in the guest.
    pub guest: String,
    /// Whether writes are refused.
    pub read_only: bool,
}

impl Preopen {
    /// Opens the directory to look up its entries, unless a link has replaced a part of its path.
    pub(crate) fn open(&self) -> io::Result<fs::File> {
        open_without_links(&self.host).map_err(|error| with_path(self.guest.as_ref(), &error))
    }
}

/// A container's files as they are on disk now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MaterialisedFiles {
    /// The preopened directories, `/` first.
    pub preopens: Vec<Preopen>,
    /// The single files.
    pub(super) mount_points: Vec<MountPoint>,
}

/// Where a single file is mounted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MountPoint {
    pub file: Entry,
    /// The guest's path of the preopened directory that has it.
    pub preopen: String,
    /// Its own directory.
    pub parent: FileId,
}

pub(super) fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
