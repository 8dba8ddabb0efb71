//! Connects the [`RunQueue`] with tokio. Each thread of the guests has an idle task, which wakes waiting tasks when the
//! thread has run out of other work. It does not run while no task waits.

use std::cell::OnceCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::clock::nanos;
use super::queue::RunQueue;

thread_local! {
    /// Tells this thread's idle task that the thread has worked, and that tasks wait.
    static ACTIVITY: OnceCell<Arc<Notify>> = const { OnceCell::new() };
}

/// The scheduler of all guests of a node, in both of their runtimes.
pub(in crate::account) struct Scheduler {
    start: Instant,
    pub(super) queue: Mutex<RunQueue>,
}

impl Scheduler {
    pub(in crate::account) fn new(cores: usize) -> Self {
        Self { start: Instant::now(), queue: Mutex::new(RunQueue::new(cores)) }
    }

    /// The present time, as the queue takes it.
    pub(super) fn now(&self) -> u64 {
        self.time_of(Instant::now())
    }

    pub(super) fn time_of(&self, instant: Instant) -> u64 {
        nanos(instant.duration_since(self.start))
    }

    /// Makes this thread, which must be one of the guests', wake waiting tasks as soon as it has nothing else to do.
    pub(super) fn dispatch_when_idle(self: &Arc<Self>) {
        let start_idle_task = || {
            let activity = Arc::new(Notify::new());
            sampan_util::spawn(self.clone().idle_task(activity.clone()));
            activity
        };
        ACTIVITY.with(|activity| activity.get_or_init(start_idle_task).notify_one());
    }

    /// Wakes a waiting task for each free core; returns the time after which that is due again.
    pub(super) fn dispatch(&self) -> Option<Duration> {
        let now = self.now();
        loop {
            let mut queue = self.queue.lock();
            let Some(waker) = queue.dispatch(now) else { return queue.next_dispatch(now) };
            drop(queue);
            waker.wake();
        }
    }

    async fn idle_task(self: Arc<Self>, activity: Arc<Notify>) {
        loop {
            // tokio resumes a task that yields when the thread has run all others, and has polled for I/O. The second yield
            // lets the tasks run that this I/O has woken.
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
            if activity.notified().now_or_never().is_some() {
                continue;
            }
            match self.dispatch() {
                Some(pause) => _ = tokio::time::timeout(pause, activity.notified()).await,
                None => activity.notified().await,
            }
        }
    }
}
