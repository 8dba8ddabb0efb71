//! Converts a guest's end to an exit code, a reason and a message.

use std::time::SystemTime;

use sampan_cri::{ContainerExit, SYNC_FAILED};
use wasmtime::{GcHeapOutOfMemory, Trap};
use wasmtime_wasi::I32Exit;

use crate::account::OutOfMemory;

/// The exit code of a guest that trapped: 128 + SIGABRT, as for a process that aborts.
pub(crate) const ABORTED: i32 = 134;
/// The exit code of a guest whose stack overflowed: 128 + SIGSEGV.
const SEGFAULTED: i32 = 139;
/// The exit code of a container that was killed or ran out of memory.
pub(crate) const KILLED: i32 = 137;
/// The exit code of a container that ended because of the stop request.
pub(crate) const TERMINATED: i32 = 143;

/// How a guest ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Termination {
    /// It exited with a code.
    Code(i32),
    /// It exceeded its memory limit, or the node's.
    OutOfMemory(String),
    /// It trapped: the code, and the trap's text.
    Trap(i32, String),
    /// It ended because of the stop request, or could not have noticed it.
    Stopped,
    /// It was killed.
    Killed,
    /// It could not be started.
    CannotRun(String),
    /// It exited with 0, but its volumes were not synced.
    SyncFailed(String),
}

/// Classifies the result of a guest's call.
#[must_use]
pub(crate) fn classify(result: Result<(), wasmtime::Error>) -> Termination {
    let Err(error) = result else { return Termination::Code(0) };
    if let Some(exit) = error.downcast_ref::<I32Exit>() {
        return Termination::Code(exit.0);
    }
    if let Some(oom) = error.downcast_ref::<OutOfMemory>() {
        return Termination::OutOfMemory(oom.to_string());
    }
    // The collector keeps the account's refusal to itself, and collects instead. This is its error if that did not help.
    if error.is::<GcHeapOutOfMemory<()>>() {
        return Termination::OutOfMemory(
            "the heap of garbage-collected objects cannot grow within the memory limit".to_owned(),
        );
    }
    let code = match error.downcast_ref::<Trap>() {
        Some(Trap::StackOverflow) => SEGFAULTED,
        _ => ABORTED,
    };
    Termination::Trap(code, format!("{error:?}"))
}

impl Termination {
    /// The text for the container's log, if there is one: the trap's full message.
    #[must_use]
    pub(crate) fn log_line(&self) -> Option<&str> {
        match self {
            Self::Trap(_, text)
            | Self::OutOfMemory(text)
            | Self::CannotRun(text)
            | Self::SyncFailed(text) => Some(text),
            _ => None,
        }
    }

    /// Its exit code.
    #[must_use]
    pub(crate) fn code(&self) -> i32 {
        self.record(None, SystemTime::UNIX_EPOCH).code
    }

    /// The runtime's record of the end.
    #[must_use]
    pub(crate) fn record(&self, started_at: Option<SystemTime>, finished_at: SystemTime) -> ContainerExit {
        let (code, reason, message) = match self {
            Self::Code(0) => (0, "Completed", String::new()),
            Self::Code(code) => (*code, "Error", String::new()),
            Self::OutOfMemory(text) => (KILLED, "OOMKilled", text.clone()),
            Self::Trap(code, text) => (*code, "Error", shorten(text)),
            Self::Stopped => (TERMINATED, "Error", String::new()),
            Self::Killed => (KILLED, "Error", String::new()),
            Self::CannotRun(text) => (128, "StartError", shorten(text)),
            Self::SyncFailed(text) => (SYNC_FAILED, "Error", shorten(text)),
        };
        ContainerExit { code, reason: reason.to_owned(), message, started_at, finished_at }
    }
}

/// Shortens a message to a kilobyte for the status; the log has the full text. A trap's cause is at the end.
fn shorten(text: &str) -> String {
    match (text.char_indices().nth(768), text.char_indices().nth_back(255)) {
        (Some((head, _)), Some((tail, _))) if head < tail => {
            format!("{}…{}", text.get(..head).unwrap_or_default(), text.get(tail..).unwrap_or_default())
        }
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_end_has_its_code_and_reason() {
        let cases: [(Result<(), wasmtime::Error>, i32, &str); 7] = [
            (Ok(()), 0, "Completed"),
            (Err(I32Exit(0).into()), 0, "Completed"),
            (Err(I32Exit(3).into()), 3, "Error"),
            (Err(OutOfMemory(String::new()).into()), 137, "OOMKilled"),
            (Err(Trap::StackOverflow.into()), 139, "Error"),
            (Err(Trap::UnreachableCodeReached.into()), 134, "Error"),
            (Err(wasmtime::Error::msg("host")), 134, "Error"),
        ];
        for (result, code, reason) in cases {
            let exit = classify(result).record(None, SystemTime::UNIX_EPOCH);
            assert_eq!((exit.code, exit.reason.as_str()), (code, reason));
        }
        let stopped = Termination::Stopped.record(None, SystemTime::UNIX_EPOCH);
        assert_eq!((stopped.code, stopped.reason.as_str()), (143, "Error"));
        let killed = Termination::Killed.record(None, SystemTime::UNIX_EPOCH);
        assert_eq!((killed.code, killed.reason.as_str()), (137, "Error"));
    }

    #[test]
    fn long_messages_are_cut_at_a_character() {
        let text = "ä".repeat(2000);
        assert_eq!(shorten(&text).chars().count(), 1025);
        assert_eq!(shorten("short"), "short");
    }
}
