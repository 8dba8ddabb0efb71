//! The standard streams of guests, between them and their container's log, attached sessions and terminal.

mod interrupts;
pub(crate) mod output;
mod pipe;
mod stdin;
pub(crate) mod terminal;

use std::sync::Arc;

use wasmtime_wasi::cli::{StdinStream, StdoutStream};

pub(crate) use self::interrupts::Interrupts;
pub(crate) use self::pipe::Pipe;
pub(crate) use self::stdin::Stdin;

/// The standard streams of an instance.
#[derive(Clone)]
pub(crate) struct Stdio {
    /// Standard input.
    pub stdin: Arc<dyn StdinStream + Sync>,
    /// Standard output.
    pub stdout: Arc<dyn StdoutStream + Sync>,
    /// Standard error.
    pub stderr: Arc<dyn StdoutStream + Sync>,
}
