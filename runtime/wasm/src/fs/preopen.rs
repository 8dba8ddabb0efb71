//! The directories of a container's files on disk, from which all its paths are resolved.
//!
//! A mount's path is resolved when its container is created, and opened without following links from then on.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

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
    /// Copies of writable files that are written back when the container ends: paths in the guest and on the node.
    pub(super) copies: Vec<(PathBuf, PathBuf)>,
    /// The writable single files: where each was placed, and its source without links.
    pub(super) writable_files: Vec<(PathBuf, PathBuf)>,
}

impl MaterialisedFiles {
    /// Whether [`super::write_back`] has something to do.
    pub(crate) fn has_copies(&self) -> bool {
        !self.copies.is_empty()
    }
}

pub(super) fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
