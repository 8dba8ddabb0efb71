//! Blocking calls on paths that users choose. On a network file system that hangs, such a call never returns.
//!
//! So each runs on a thread of its own, never on one that the node needs, and its caller waits only for a while. Calls
//! for the same purpose and path take turns: a path that hangs keeps one thread, however often it is tried and by however
//! many pods.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// How long a caller waits for a call. A deleted pod may have to wait so long, too.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The paths with calls in progress. Whether a path hangs is a fact of the whole process.
static QUEUES: Mutex<BTreeMap<(Purpose, PathBuf), Weak<Queue>>> = Mutex::new(BTreeMap::new());

/// Why a path is accessed. Slow calls of one purpose do not delay those of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    /// A few system calls, for which a pod waits.
    Inspect,
    /// A walk through all files.
    Measure,
    /// The removal of all files.
    Remove,
}

#[derive(Default)]
struct Queue {
    turn: Arc<tokio::sync::Mutex<()>>,
    /// When the call in progress began.
    busy_since: Mutex<Option<Instant>>,
}

fn queue(purpose: Purpose, path: &Path) -> Arc<Queue> {
    let mut queues = QUEUES.lock();
    queues.retain(|_, queue| queue.strong_count() > 0);
    let known = queues.entry((purpose, path.to_owned())).or_default();
    known.upgrade().unwrap_or_else(|| {
        let queue = Arc::default();
        *known = Arc::downgrade(&queue);
        queue
    })
}

/// Runs `work`, which accesses `path`.
///
/// # Errors
/// `TimedOut` if it, or an earlier call for the path, takes too long. Work that has begun goes on.
pub(crate) async fn run<T: Send + 'static>(
    purpose: Purpose,
    path: &Path,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (done, result) = oneshot::channel();
    run_within(TIMEOUT, purpose, path, Box::new(move || drop(done.send(work())))).await?;
    result.await.map_err(io::Error::other)
}

async fn run_within(
    timeout: Duration,
    purpose: Purpose,
    path: &Path,
    work: Box<dyn FnOnce() + Send>,
) -> io::Result<()> {
    let queue = queue(purpose, path);
    let timed_out = || {
        let message = format!("the file system of {} does not respond", path.display());
        io::Error::new(io::ErrorKind::TimedOut, message)
    };
    let turn = loop {
        let waited = queue.busy_since.lock().map_or(Duration::ZERO, |since| since.elapsed());
        let left = timeout.checked_sub(waited).ok_or_else(timed_out)?;
        if let Ok(turn) = tokio::time::timeout(left, queue.turn.clone().lock_owned()).await {
            break turn;
        }
    };
    let (done, ended) = oneshot::channel::<()>();
    std::thread::Builder::new().name("sampan-volume".to_owned()).spawn(move || {
        *queue.busy_since.lock() = Some(Instant::now());
        work();
        *queue.busy_since.lock() = None;
        drop((turn, done));
    })?;
    tokio::time::timeout(timeout, ended).await.map(drop).map_err(|_| timed_out())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_path_that_hangs_keeps_one_thread_and_delays_no_other_path() {
        let (hung, short) = (Path::new("/hung"), Duration::from_millis(10));
        let (release, released) = std::sync::mpsc::channel::<()>();
        let first = run_within(short, Purpose::Inspect, hung, Box::new(move || released.recv().unwrap()));
        assert_eq!(first.await.unwrap_err().to_string(), "the file system of /hung does not respond");
        let (ran, runs) = std::sync::mpsc::channel();
        for _ in 0..100 {
            let ran = ran.clone();
            let again = run_within(short, Purpose::Inspect, hung, Box::new(move || ran.send(()).unwrap()));
            assert_eq!(again.await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        }
        assert_eq!(run(Purpose::Inspect, Path::new("/other"), || 1).await.unwrap(), 1);
        release.send(()).unwrap();
        while run(Purpose::Inspect, hung, || ()).await.is_err() {
            tokio::time::sleep(short).await;
        }
        assert!(runs.try_recv().is_err());
    }
}
