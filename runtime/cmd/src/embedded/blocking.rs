//! Runs the work of a command beside the program's async runtime.

use tokio::sync::oneshot;

use super::error::Error;
use sampan_base::error::CommandError;

/// The size of a main thread's stack, on which the command runs the same code.
pub(super) const STACK_BYTES: usize = 8 << 20;

/// Runs work on a thread of its own. It goes on if the future is dropped.
pub(super) async fn run<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, CommandError> + Send + 'static,
) -> Result<T, Error> {
    let (report, outcome) = oneshot::channel();
    let thread = std::thread::Builder::new().name("sampan-call".to_owned()).stack_size(STACK_BYTES);
    thread.spawn(move || drop(report.send(work()))).map_err(Error::operation)?;
    let outcome = outcome.await.map_err(|_| Error::Operation("its thread panicked".into()))?;
    outcome.map_err(Error::operation)
}
