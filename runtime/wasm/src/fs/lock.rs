//! Locks files against all containers of the machine.

use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Handle;

/// How long a guest waits for a lock.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The first and the longest pause between two attempts.
const RETRY: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(8));

/// Locks a file or directory until it is unlocked or closed. Waiting in the kernel would take one of the container's
/// few threads.
///
/// # Errors
/// `ResourceBusy` after the timeout.
pub(crate) async fn exclusive(file: &Arc<Handle>) -> io::Result<()> {
    let begun = Instant::now();
    let mut pause = RETRY.0;
    loop {
        match file.run_briefly(File::try_lock).await? {
            Err(TryLockError::WouldBlock) if begun.elapsed() < TIMEOUT => tokio::time::sleep(pause).await,
            Err(TryLockError::WouldBlock) => return Err(ErrorKind::ResourceBusy.into()),
            Err(TryLockError::Error(error)) => return Err(error),
            Ok(()) => return Ok(()),
        }
        pause = sampan_util::backoff::doubled(pause, RETRY.1);
    }
}
