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
    /// The API for local clients cannot start.
    #[error("failed to start the API for local clients")]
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

/// Why the local API refuses an action that it could not report.
pub(crate) const TOO_MANY_ACTIONS: &str = "the node holds 1000 actions that have not reached the audit log, and takes no more until it has a server";
