//! Why a module could not be prepared for running.

/// Why a module could not be prepared for running. Cloned for each task that waited for it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArtifactError {
    /// The node does not have the image (any more).
    #[error("no image {0} on this node")]
    NotFound(String),
    /// The compiler refuses the module: a retry does not help.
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
    /// The node lacks the memory for the compiler, and got no code from a server either.
    #[error("{local}; no server compiled it: {why}")]
    NotServed {
        /// The node's own error.
        local: Box<ArtifactError>,
        /// Why the server sent no code.
        why: String,
    },
    /// Code from another machine was compiled for another processor or engine.
    #[error("the compiled code does not fit this node: {0}")]
    Incompatible(String),
    /// The compiler failed, because of a bug or an error of the system.
    #[error("the compiler failed: {0}")]
    Compiler(String),
    /// The module's file cannot be read, or its content has changed.
    #[error("the image is damaged: {0}")]
    Damaged(String),
    /// The cache of compiled code cannot be used.
    #[error("{doing}: {why}")]
    Cache {
        /// The operation that failed.
        doing: String,
        /// The system's error message.
        why: String,
    },
}

impl ArtifactError {
    /// An error of the cache's directory.
    pub(super) fn cache(doing: &str) -> impl FnOnce(std::io::Error) -> Self + use<> {
        let doing = doing.to_owned();
        move |error| Self::Cache { doing, why: error.to_string() }
    }
}
