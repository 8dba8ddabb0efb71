//! The requests of an HTTP handler: how many there were, and whether those in progress are short.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;

/// A request that ends within this time is short.
const SHORT_REQUEST: Duration = Duration::from_millis(500);
/// How often [`Requests::are_short`] checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// See the module's description.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    count: AtomicU64,
    current: Mutex<InFlightGuard>,
}

/// Held by a request as long as it is in progress.
#[derive(Clone, Debug, Default)]
pub(crate) struct InFlightGuard(Arc<()>);

impl Requests {
    /// Counts one more request.
    pub(crate) fn add(&self) {
        self.count.fetch_add(1, Relaxed);
    }

    /// The number of requests so far.
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Relaxed)
    }

    /// Marks a request as in progress.
    pub(crate) fn begin(&self) -> InFlightGuard {
        self.current.lock().clone()
    }

    /// Whether the requests that are in progress now end soon; later ones do not count.
    pub(crate) async fn are_short(&self) -> bool {
        // Later requests clone a new guard, so the reference count of this one only falls.
        let earlier = std::mem::take(&mut *self.current.lock());
        let ended = async {
            while Arc::strong_count(&earlier.0) > 1 {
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
}
