//! Errors of the images on disk, and their conversion to the kubelet's errors.

use std::io;
use std::path::{Path, PathBuf};

use sampan_cri::ImageError;
use sampan_resources::Refusal;

use super::ReferenceError;
use crate::{Unrunnable, embedded};

/// Why an operation on the library failed.
#[derive(Debug, thiserror::Error)]
pub enum LibraryError {
    /// A stored file has changed. The message names it, and the cure.
    #[error("{0}")]
    Damaged(String),
    /// The name is invalid.
    #[error("couldn't parse image name {name:?}: {source}")]
    Name {
        /// The name.
        name: String,
        /// Why it is invalid.
        source: ReferenceError,
    },
    /// The name belongs to a built-in image.
    #[error("{0} is built into sampan: it can be neither replaced nor removed")]
    BuiltIn(String),
    /// The image refers to the built-in engine, which this build lacks.
    #[error("it is {}, and {}", embedded::ENGINE, embedded::LEFT_OUT)]
    NoEngine,
    /// An image was imported under a digest instead of a name.
    #[error("{0:?} names a digest; an import needs a name and a tag")]
    DigestGiven(String),
    /// The file is not an image, is damaged, or needs more memory than the machine can spare.
    #[error("{}: {why}", .path.display())]
    Broken {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// The image is valid but cannot run on this node.
    #[error("{}: {why}", .path.display())]
    Unsupported {
        /// The file.
        path: PathBuf,
        /// What the node does not support.
        why: String,
    },
    /// A file cannot be read or written.
    #[error("{operation} {}", .path.display())]
    Io {
        /// The operation, for example `reading`.
        operation: &'static str,
        /// The file.
        path: PathBuf,
        /// Why it failed.
        source: io::Error,
    },
    /// The index is damaged.
    #[error("the list of images {} is damaged ({why}); remove it and import the images again", .path.display())]
    Index {
        /// The index.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
}

impl LibraryError {
    /// An operation on a file failed.
    pub(crate) fn io(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |source| Self::Io { operation, path, source }
    }

    /// The message with that of its source, for interfaces that take a string.
    #[must_use]
    pub fn full(&self) -> String {
        sampan_util::error::chain(self)
    }

    /// The error for the kubelet.
    #[must_use]
    pub fn for_kubelet(self, reference: &str) -> ImageError {
        match self {
            Self::Name { name, source } => ImageError::InvalidName { name, why: source.to_string() },
            Self::Unsupported { why, .. } => ImageError::Unsupported { name: reference.to_owned(), why },
            Self::Broken { why, .. } => ImageError::Pull { name: reference.to_owned(), why },
            other => ImageError::Store(other.full()),
        }
    }
}

/// What is wrong with an image that is being read; the file's name is added by the caller.
#[derive(Debug)]
pub(crate) enum ImportError {
    /// The image is damaged, or the file is not an image.
    Broken(String),
    /// The image is valid, but not supported on this node.
    Unsupported(String),
    /// The machine cannot spare the memory for reading the image, for now or for good.
    Memory(&'static str, Refusal),
    /// Reading or writing failed.
    Io(&'static str, PathBuf, io::Error),
}

impl ImportError {
    pub(crate) fn broken(why: impl Into<String>) -> Self {
        Self::Broken(why.into())
    }

    pub(crate) fn unsupported(why: impl Into<String>) -> Self {
        Self::Unsupported(why.into())
    }

    /// An operation on a file of the library failed.
    pub(crate) fn io(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |error| Self::Io(operation, path, error)
    }

    /// There is no lease for an operation.
    pub(crate) fn memory(operation: &'static str) -> impl FnOnce(Refusal) -> Self {
        move |refusal| Self::Memory(operation, refusal)
    }

    /// The error with the part of the image that it concerns.
    pub(crate) fn within(self, part: &str) -> Self {
        match self {
            Self::Broken(why) => Self::Broken(format!("{part}: {why}")),
            Self::Unsupported(why) => Self::Unsupported(format!("{part}: {why}")),
            error @ (Self::Memory(..) | Self::Io(..)) => error,
        }
    }

    /// The error with the name of the image's file.
    pub(crate) fn of(self, path: &Path) -> LibraryError {
        let image = path.to_owned();
        match self {
            Self::Broken(why) => LibraryError::Broken { path: image, why },
            Self::Unsupported(why) => LibraryError::Unsupported { path: image, why },
            // The kubelet repeats such a pull.
            Self::Memory(operation, refusal) => LibraryError::Broken {
                path: image,
                why: format!("not enough memory for {operation}: {refusal}"),
            },
            Self::Io(operation, path, source) => LibraryError::Io { operation, path, source },
        }
    }
}

impl From<Unrunnable> for ImportError {
    fn from(unrunnable: Unrunnable) -> Self {
        match unrunnable {
            Unrunnable::NotWebAssembly | Unrunnable::Invalid(_) => Self::Broken(unrunnable.to_string()),
            _ => Self::Unsupported(unrunnable.to_string()),
        }
    }
}
