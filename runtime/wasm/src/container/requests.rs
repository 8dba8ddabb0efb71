//! The requests of an HTTP handler: how many there were, and whether those in progress are short.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A request that ends within this time is short.
const SHORT_REQUEST: Duration = Duration::from_millis(500);
/// How often [`Requests::are_short`] checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// The shortest time between two counts of the requests that are still in progress.
const RECOUNT_INTERVAL: Duration = Duration::from_secs(5);

/// See the module's description.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    count: AtomicU64,
    in_progress: Mutex<InProgress>,
}

#[derive(Debug, Default)]
struct InProgress {
    /// The guard that new requests get.
    current: InFlightGuard,
    /// The guards of earlier requests. No request gets them any more, so their reference counts only fall.
    earlier: Vec<Weak<()>>,
    recounted_at: Option<Instant>,
}

impl InProgress {
    /// Makes all present requests earlier ones. Returns whether some of them were that already.
    fn rotate(&mut self) -> bool {
        self.earlier.retain(|guard| guard.strong_count() > 0);
        let has_earlier = !self.earlier.is_empty();
        self.earlier.push(Arc::downgrade(&std::mem::take(&mut self.current).0));
        has_earlier
    }
}

/// Held by a request as long as it is in progress.
#[derive(Clone, Debug, Default)]
pub(crate) struct InFlightGuard(Arc<()>);

impl Requests {
    /// Counts one more request.
    pub(crate) fn add(&self) {
        self.count.fetch_add(1, Relaxed);
    }

    /// The number of requests so far. It also rises by one whenever a request has lasted since the previous reading, so that
    /// no autoscaler takes a pod with a long download for an unused one.
    pub(crate) fn count(&self) -> u64 {
        let mut in_progress = self.in_progress.lock();
        if in_progress.recounted_at.is_none_or(|at| at.elapsed() >= RECOUNT_INTERVAL) {
            in_progress.recounted_at = Some(Instant::now());
            if in_progress.rotate() {
                self.add();
            }
        }
        self.count.load(Relaxed)
    }

    /// Marks a request as in progress.
    pub(crate) fn begin(&self) -> InFlightGuard {
        self.in_progress.lock().current.clone()
    }

    /// Whether the requests that are in progress now end soon; later ones do not count.
    pub(crate) async fn are_short(&self) -> bool {
        let guards = {
            let mut in_progress = self.in_progress.lock();
            in_progress.rotate();
            in_progress.earlier.clone()
        };
        let ended = async {
            while guards.iter().any(|guard| guard.strong_count() > 0) {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::time::timeout(SHORT_REQUEST, ended).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_requests_that_were_in_progress_and_last_are_long() {
        let requests = Requests::default();
        let first = requests.begin();
        let mut later = None;
        let (short, ()) = tokio::join!(biased; requests.are_short(), async {
            later = Some(requests.begin());
            drop(first);
        });
        assert!(short);
        assert!(!requests.are_short().await);
        drop(later);
    }

    #[tokio::test(start_paused = true)]
    async fn the_count_rises_while_a_request_lasts() {
        let requests = Requests::default();
        let later_count = async || {
            tokio::time::sleep(RECOUNT_INTERVAL).await;
            requests.count()
        };
        requests.add();
        let download = requests.begin();
        assert_eq!(
            [later_count().await, later_count().await, requests.count(), later_count().await],
            [1, 2, 2, 3]
        );
        assert!(!requests.are_short().await);
        drop(download);
        assert_eq!(later_count().await, 3);
    }
}
