//! The standard streams of guests, between them and their container's log, attached sessions and terminal.

pub(crate) mod output;
mod pipe;
mod stdin;
pub(crate) mod terminal;

use wasmtime_wasi::cli::StdoutStream;

pub(crate) use self::pipe::Pipe;
pub(crate) use self::stdin::Stdin;

/// The standard streams of an instance.
pub(crate) struct Stdio {
    /// Standard input.
    pub stdin: Stdin,
    /// Standard output.
    pub stdout: Box<dyn StdoutStream + Sync>,
    /// Standard error.
    pub stderr: Box<dyn StdoutStream + Sync>,
}
