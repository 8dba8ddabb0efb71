//! The errors of the agent.

use std::path::PathBuf;

/// Why an agent could not start, or could not write its files.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// A file or directory of the agent cannot be used.
    #[error("{path}: cannot be read or written")]
    File {
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        #[source]
        source: std::io::Error,
    },
    /// The system provides no random numbers.
    #[error("failed to read random bytes")]
    Random(#[source] getrandom::Error),
    /// The read-only API for local clients cannot start.
    #[error("failed to start the read-only API for local clients")]
    LocalApi(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The port for local clients cannot be opened.
    #[error(
        "cannot listen on 127.0.0.1:{port} (TCP), where this node's pods can be read: {why}; choose another port with --local-listen-port"
    )]
    LocalPort {
        /// The port.
        port: u16,
        /// The system's error.
        why: std::io::Error,
    },
    /// No server was configured, and no earlier run has stored a list.
    #[error("no server is known: name one with --server")]
    NoServers,
}
