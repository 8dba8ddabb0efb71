//! Why a module could not be prepared for running. Sources are in an `Arc`, because all tasks that share a compilation
//! get its error.

use std::error::Error;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use sampan_images::{Digest, LibraryError};

use super::TargetError;

/// Why a module could not be prepared for running. Cloned for each task that waited for it.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ArtifactError {
    /// The node does not have the image (any more).
    #[error("no image {0} on this node")]
    NotFound(String),
    /// The compiler refuses the module: a retry does not help. The text is the compiler's diagnostic.
    #[error("the module does not compile: {0}")]
    Refused(String),
    /// The compiler needs more memory than the node can spare.
    #[error(
        "compiling the module needs about {} MiB of memory, and this node can spare {} MiB; free some, or use a larger node",
        needed.div_ceil(1 << 20),
        spare >> 20
    )]
    OutOfMemory {
        /// The estimate, in bytes.
        needed: u64,
        /// What the compiler could have, in bytes.
        spare: u64,
    },
    /// The build lacks the compilers.
    #[error("this sampan was built with `--cfg sampan_without_compilers`, and has no code for the module")]
    NoCompiler,
    /// The node lacks the compiler or the memory for it, and got no code from a server either.
    #[error("{local}; no server compiled it")]
    NotServed {
        /// The node's own error.
        local: Box<ArtifactError>,
        /// Why the server sent no code.
        source: Arc<dyn Error + Send + Sync>,
    },
    /// Code from another machine was compiled for another processor or engine.
    #[error("the compiled code does not fit this node: {0}")]
    Incompatible(String),
    /// The compiler failed, because of a bug or an error of the system.
    #[error("the compiler failed")]
    Compiler(#[from] CompilerError),
    /// The module's file cannot be read, or its content has changed.
    #[error("the image is damaged")]
    Damaged(#[from] ModuleError),
    /// The cache of compiled code cannot be used.
    #[error("{operation}")]
    Cache {
        /// The operation that failed.
        operation: &'static str,
        /// Why it failed.
        source: Arc<io::Error>,
    },
}

/// Why the compiler produced no code for a module that may be valid.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CompilerError {
    /// This program cannot compile for the target.
    #[error(transparent)]
    Target(TargetError),
    /// The compiler's process cannot be started.
    #[error("starting {}", program.display())]
    Spawn {
        /// The program.
        program: PathBuf,
        /// Why it does not start.
        source: Arc<io::Error>,
    },
    /// The communication with the compiler's process or thread failed.
    #[error(transparent)]
    Io(Arc<io::Error>),
    /// The compiler exceeded this time limit.
    #[error("compilation timed out after {} s", .0.as_secs())]
    TimedOut(Duration),
    /// The compiler's process crashed.
    #[error("{}", describe_crash(*status, *memory, stderr))]
    Crashed {
        /// How it ended.
        status: ExitStatus,
        /// Its memory limit, in bytes.
        memory: u64,
        /// A summary of its error output; may be empty.
        stderr: String,
    },
    /// The engine refuses the code that was just compiled for it.
    #[error("the compiled code cannot be loaded")]
    Unloadable,
}

/// Why the bytes of a stored module cannot be used.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ModuleError {
    /// The library cannot look up its image.
    #[error(transparent)]
    Library(Arc<LibraryError>),
    /// Reading it failed.
    #[error(transparent)]
    Read(Arc<io::Error>),
    /// Its file cannot be opened or read.
    #[error("{}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// Why it cannot be read.
        source: Arc<io::Error>,
    },
    /// The content of this file has another digest.
    #[error("{} does not match its digest", .0.display())]
    FileMismatch(PathBuf),
    /// The bytes that were read do not have this digest.
    #[error("the module does not match digest {0}")]
    DigestMismatch(Digest),
}

impl ArtifactError {
    /// Whether a compiler that needs so many bytes would not fit even if half of this machine's memory were free.
    #[must_use]
    pub fn is_beyond_machine(needed: u64) -> bool {
        needed > super::footprint::MAX_PAGED.max(sampan_resources::memory().total / 2)
    }

    /// An error of the cache's directory.
    pub(super) fn cache(operation: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::Cache { operation, source: Arc::new(error) }
    }
}

impl CompilerError {
    pub(super) fn io(error: impl Into<io::Error>) -> Self {
        Self::Io(Arc::new(error.into()))
    }
}

impl ModuleError {
    pub(super) fn read(error: impl Into<io::Error>) -> Self {
        Self::Read(Arc::new(error.into()))
    }

    pub(crate) fn library(error: LibraryError) -> Self {
        Self::Library(Arc::new(error))
    }
}

fn describe_crash(status: ExitStatus, memory: u64, stderr: &str) -> String {
    let end = match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => {
            format!("ended by signal {signal}; it may use {} MiB of memory", memory >> 20)
        }
        (None, None) => status.to_string(),
    };
    if stderr.is_empty() { end } else { format!("{end}: {stderr}") }
}
