//! The queue of requests for which no further instance fits: its head tries again whenever something has changed. Probes
//! go before it.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{Account, Priority, Shortage};

/// How often the head of the queue tries again without a change of its container: other containers may have made room.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long the head of the queue waits for memory before less is kept free for the growth of instances.
const RELAX_INTERVAL: Duration = Duration::from_millis(500);
/// After this wait, the pod gets an event.
const REPORT_AFTER: Duration = Duration::from_secs(1);
/// How long a probe waits: less than its shortest timeout, so that the kubelet learns why it was not served.
const URGENT_TIMEOUT: Duration = Duration::from_millis(500);

/// See the module's description.
#[derive(Default)]
pub(crate) struct WaitQueue {
    /// tokio's mutex is fair.
    first: tokio::sync::Mutex<()>,
    length: AtomicUsize,
    /// The number of probes that wait.
    urgent: AtomicUsize,
    shortage: Mutex<Option<Shortage>>,
}

/// Counts as waiting until it is dropped.
struct WaiterGuard<'a>(&'a AtomicUsize);

impl<'a> WaiterGuard<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, SeqCst);
        Self(count)
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

impl WaitQueue {
    /// Whether nobody waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.length.load(SeqCst) == 0
    }

    /// Why the last request had to wait.
    pub(crate) fn shortage(&self) -> Shortage {
        self.shortage.lock().unwrap_or(Shortage::Instances)
    }

    /// Waits until `attempt` succeeds. An urgent request waits before all others, and only briefly.
    ///
    /// # Errors
    /// What the container is short of, for an urgent request.
    pub(crate) async fn with_priority<T>(
        &self,
        account: &Account,
        priority: Priority,
        attempt: impl FnMut() -> Result<T, Shortage>,
    ) -> Result<T, Shortage> {
        if priority == Priority::Normal {
            return Ok(self.until(account, attempt).await);
        }
        let _waiting = WaiterGuard::new(&self.length);
        let _urgent = WaiterGuard::new(&self.urgent);
        let granted =
            tokio::time::timeout(URGENT_TIMEOUT, self.retry(account, Instant::now(), attempt)).await;
        granted.map_err(|_| self.shortage())
    }

    /// Waits for its turn, and then until `attempt` succeeds.
    pub(crate) async fn until<T>(
        &self,
        account: &Account,
        mut attempt: impl FnMut() -> Result<T, Shortage>,
    ) -> T {
        let _waiting = WaiterGuard::new(&self.length);
        let since = Instant::now();
        let _first = self.first.lock().await;
        let after_urgent = || if self.urgent.load(SeqCst) == 0 { attempt() } else { Err(self.shortage()) };
        self.retry(account, since, after_urgent).await
    }

    async fn retry<T>(
        &self,
        account: &Account,
        since: Instant,
        mut attempt: impl FnMut() -> Result<T, Shortage>,
    ) -> T {
        let mut relaxed_at = Instant::now();
        loop {
            // The future is created before the attempt, so that it also sees a change that comes during the attempt.
            let changed = account.instances_changed.notified();
            let shortage = match attempt() {
                Ok(granted) => return granted,
                Err(shortage) => shortage,
            };
            *self.shortage.lock() = Some(shortage);
            let lacks_memory = matches!(shortage, Shortage::MemoryLimit | Shortage::NodeMemory);
            if lacks_memory && relaxed_at.elapsed() >= RELAX_INTERVAL {
                account.usage.lock().expected.relax();
                relaxed_at = Instant::now();
            }
            if since.elapsed() >= REPORT_AFTER {
                account.report(shortage);
            }
            // The timeout is the other reason to try again.
            let _ = tokio::time::timeout(RETRY_INTERVAL, changed).await;
        }
    }
}
