//! An image's module: where its bytes are, how it is run, and with which configuration.

use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use sampan_util::bounded;

use crate::Digest;
use crate::application::{Application, Permissions};
use crate::import::MODULE;

/// How a module is run, by its exports; an HTTP handler takes precedence over a reactor, and that over a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub enum Flavor {
    /// A component that exports `wasi:http/incoming-handler@0.2`, or the HTTP handler of Spin 1.
    HttpP2,
    /// A component that exports `wasi:http/handler@0.3`.
    HttpP3,
    /// A component that exports `wasi:cli/run@0.2`.
    CommandP2,
    /// A component that exports `wasi:cli/run@0.3`.
    CommandP3,
    /// A core module for preview 1 that exports `_start`.
    CoreP1,
    /// A component that is only called for messages or on a schedule; see [`crate::TRIGGERS`].
    Reactor,
}

/// The parts of the image's configuration that matter for running it.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ImageConfig {
    /// The program and its first arguments.
    pub entrypoint: Vec<String>,
    /// Arguments if the pod specifies none.
    pub cmd: Vec<String>,
    /// Environment, `NAME=value`.
    pub env: Vec<String>,
    /// Working directory.
    pub working_dir: Option<String>,
    /// The archive with the image's other files on this node, if it has any.
    #[serde(skip)]
    pub files: Option<PathBuf>,
    /// The directory among those files that containers cannot change, as an absolute path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_only_directory: Option<String>,
    /// Whether the module has the mark that lets an instance serve further requests; see [`crate::allows_reuse`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allows_reuse: bool,
    /// The limits of a Spin application's component; other modules have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub permissions: Option<Permissions>,
    /// The application whose first component this is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub application: Option<Box<Application>>,
}

/// Where a module's bytes are.
#[derive(Clone, Debug)]
pub enum ModuleBytes {
    /// In this program, as a Zstandard frame that states the uncompressed size.
    Embedded(&'static [u8]),
    /// In a file that does not change.
    File(PathBuf),
    /// In memory.
    Memory(Bytes),
}

impl ModuleBytes {
    /// All bytes. A node reads only built-in modules like this; see [`crate::Stripped`].
    ///
    /// # Errors
    /// Those of the file system.
    pub fn read(&self) -> io::Result<Vec<u8>> {
        match self {
            Self::Embedded(bytes) => bounded::read_to_end(zstd::Decoder::with_buffer(*bytes)?, MODULE),
            Self::File(path) => bounded::read_file(path, MODULE),
            Self::Memory(bytes) => Ok(bytes.to_vec()),
        }
    }

    /// The module's size in bytes; zero if the file cannot be read.
    pub fn size(&self) -> u64 {
        match self {
            Self::Embedded(bytes) => {
                zstd::zstd_safe::get_frame_content_size(bytes).ok().flatten().unwrap_or(0)
            }
            Self::File(path) => std::fs::metadata(path).map_or(0, |found| found.len()),
            Self::Memory(bytes) => bytes.len() as u64,
        }
    }
}

/// A module that can be compiled.
#[derive(Clone, Debug)]
pub struct ModuleSource {
    /// The digest of its bytes.
    pub digest: Digest,
    /// How it is run.
    pub flavor: Flavor,
    /// Its bytes.
    pub bytes: ModuleBytes,
}
