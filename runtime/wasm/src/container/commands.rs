//! The commands that run in a container, with numbers like those of processes, for `ps` and `kill`.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The number of a container's own program.
pub(crate) const MAIN: u32 = 1;
/// The distance between the numbers of commands; a shell numbers its jobs in between.
const NUMBER_STRIDE: u32 = 100;

struct Command {
    number: u32,
    line: String,
    /// Closed when the command has ended.
    signal: oneshot::Sender<u8>,
}

/// A container's commands.
#[derive(Default)]
pub(crate) struct Commands {
    started: AtomicU32,
    all: Mutex<Vec<Command>>,
}

impl Commands {
    /// Adds a command. Returns its number and the receiver of the signal that ends it; it is listed until that is dropped.
    pub(crate) fn add(&self, line: String) -> (u32, oneshot::Receiver<u8>) {
        // The numbers wrap around before they leave the range of an `i32`, the type of a process ID.
        let index = self.started.fetch_add(1, Relaxed) % (u32::MAX / 2 / NUMBER_STRIDE);
        let number = (index + 1) * NUMBER_STRIDE;
        let (signal, signalled) = oneshot::channel();
        let mut all = self.all.lock();
        all.retain(|command| !command.signal.is_closed());
        all.push(Command { number, line, signal });
        (number, signalled)
    }

    /// Their numbers and command lines.
    pub(crate) fn list(&self) -> Vec<(u32, String)> {
        let all = self.all.lock();
        all.iter()
            .filter(|command| !command.signal.is_closed())
            .map(|command| (command.number, command.line.clone()))
            .collect()
    }

    /// Ends a command; returns whether it was running.
    pub(crate) fn end(&self, number: u32, signal: u8) -> bool {
        let found = self.all.lock().extract_if(.., |command| command.number == number).next();
        found.is_some_and(|command| command.signal.send(signal).is_ok())
    }
}
