//! What a server or an agent leaves in the directory `logs` of its data directory for a later bundle.

use std::io;
use std::path::{Path, PathBuf};

use sampan_util::bounded;
use serde::{Deserialize, Serialize};

use crate::settings;

/// The file with the end of sampan's own log.
pub const OWN_LOG: &str = "sampan.log";
/// The file with the last events that the process recorded, as a line of JSON each.
pub const EVENT_LOG: &str = "events.log";
/// The extension that is added to the name of either file when it is rotated.
pub const ROTATED: &str = "1";
const FILE: &str = "process.json";

/// The last start of a server or an agent. It has no secret.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Process {
    pub(crate) pid: u32,
    version: String,
    started: String,
    pub(crate) node: String,
    pub(crate) arguments: Vec<String>,
    /// The directories of pods' logs: the one in memory depends on the process's user.
    pub(crate) log_roots: Vec<PathBuf>,
    /// The file in memory with the events that follow those of [`EVENT_LOG`].
    pub(crate) waiting_events: Option<PathBuf>,
}

impl Process {
    /// Describes this process, and writes that to `directory`.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn record(
        directory: &Path,
        node: &str,
        log_roots: Vec<PathBuf>,
        waiting_events: Option<PathBuf>,
    ) -> io::Result<()> {
        let arguments: Vec<String> =
            std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned()).collect();
        let process = Self {
            pid: std::process::id(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            started: jiff::Timestamp::now().to_string(),
            node: node.to_owned(),
            arguments: settings::redact_arguments(&arguments),
            log_roots,
            waiting_events,
        };
        process.write(directory)
    }

    /// Changes the node's name in the record in `directory`.
    ///
    /// # Errors
    /// When the file cannot be read or written.
    pub fn set_node(directory: &Path, node: &str) -> io::Result<()> {
        let process = Self::read(directory)?;
        if process.node == node {
            return Ok(());
        }
        Self { node: node.to_owned(), ..process }.write(directory)
    }

    fn write(&self, directory: &Path) -> io::Result<()> {
        // Without a sync, which would delay every start.
        std::fs::write(directory.join(FILE), serde_json::to_vec_pretty(self)?)
    }

    pub(crate) fn read(directory: &Path) -> io::Result<Self> {
        Ok(serde_json::from_slice(&bounded::read_small(directory.join(FILE))?)?)
    }

    /// The value of a flag that is not redacted.
    pub(crate) fn flag(&self, name: &str) -> Option<&str> {
        let mut arguments = self.arguments.iter();
        let rest = arguments.find_map(|argument| {
            argument.strip_prefix(name).filter(|rest| rest.is_empty() || rest.starts_with('='))
        })?;
        rest.strip_prefix('=').or_else(|| arguments.next().map(String::as_str))
    }

    /// The process's directory in `/proc` and its arguments, if it still runs.
    pub(crate) fn running(&self) -> Option<(PathBuf, Vec<String>)> {
        let directory = crate::system::process_directory(self.pid)?;
        let line = bounded::read_small(directory.join("cmdline")).ok()?;
        let arguments: Vec<String> =
            String::from_utf8_lossy(&line).split_terminator('\0').skip(1).map(str::to_owned).collect();
        (!arguments.is_empty() && settings::redact_arguments(&arguments) == self.arguments)
            .then_some((directory, arguments))
    }
}
