//! Standard output and standard error.

use std::io::{ErrorKind, Write as _};

use crate::error::Error;

/// Writes the data that the user has requested; a closed pipe ends the command.
pub(crate) fn write(data: &[u8]) -> Result<(), Error> {
    let mut out = std::io::stdout().lock();
    out.write_all(data).and_then(|()| out.flush()).map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => Error::OutputClosed,
        _ => Error::Output(error),
    })
}

/// Prints a line about a change. The remaining changes are made even if nobody reads it.
pub(crate) fn progress(line: &str) {
    drop(write(format!("{line}\n").as_bytes()));
}

/// Prints a line to standard error.
pub(crate) fn notice(line: &str) {
    // If this fails, there is no way left to report it.
    drop(std::io::stderr().write_all(format!("{line}\n").as_bytes()));
}
