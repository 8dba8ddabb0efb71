//! The CPU time of containers and pods: its measurement, their limits, and their shares of busy cores.
//!
//! A guest yields every [`sampan_engine::engine::FUEL_YIELD_INTERVAL`] units of fuel. Fuel says nothing about time, so the
//! [`clock`] measures all work for a container, and its one [`CpuAccount`] is charged:
//!
//! - Guests and their clients' connections are [`task`]s, which run in turns. The [`queue`] decides whose turn it is, and the
//!   [`scheduler`] tells it when a thread has nothing to do.
//! - Work that a guest has asked for, such as writing its files and its log, never waits. The guest then waits for longer.

pub(super) mod clock;
mod limit;
mod queue;
mod scheduler;
mod task;
mod throttling;

use std::cell::RefCell;
use std::sync::Arc;

use sampan_cri::{ContainerResources, CpuThrottling};

use self::queue::GroupId;
pub(crate) use self::queue::Priority;
pub(super) use self::scheduler::Scheduler;
pub(super) use self::task::{CpuTask, add_time_ran, outside_of_turns};
pub(crate) use self::task::{time_ran, time_waited, timeout_without_waits, yield_if_due};

thread_local! {
    /// The account that is charged for what this thread does now.
    static CURRENT: RefCell<Option<Arc<CpuAccount>>> = const { RefCell::new(None) };
}

/// The CPU account of a container, or of a pod's containers together.
pub(crate) struct CpuAccount {
    id: GroupId,
    scheduler: Arc<Scheduler>,
    /// A pod stays in the queue for as long as its containers do.
    _pod: Option<Arc<Self>>,
}

/// Makes an account the thread's current one until it is dropped.
struct CurrentGuard(Option<Arc<CpuAccount>>);

impl Drop for CurrentGuard {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

impl CpuAccount {
    /// An account without a limit and a request: that of a container of `pod`, or else that of a pod.
    pub(super) fn new(scheduler: &Arc<Scheduler>, pod: Option<&Arc<Self>>) -> Arc<Self> {
        let id = scheduler.queue.lock().add(pod.map(|pod| pod.id));
        Arc::new(Self { id, scheduler: scheduler.clone(), _pod: pod.cloned() })
    }

    /// The account that is charged for the caller. It is never inlined, because a guest's stack moves between threads.
    #[inline(never)]
    pub(super) fn current() -> Option<Arc<Self>> {
        CURRENT.with_borrow(Clone::clone)
    }

    /// Changes limit and request; throttled guests notice within a fifth of a second.
    pub(super) fn set(&self, resources: &ContainerResources) {
        self.scheduler.queue.lock().set(self.id, resources, self.scheduler.now());
    }

    /// A container's CPU time so far, in nanoseconds.
    pub(crate) fn used(&self) -> u64 {
        self.scheduler.queue.lock().used(self.id)
    }

    /// The effect of a container's limit so far; `None` if it has never run under one.
    pub(crate) fn throttling(&self) -> Option<CpuThrottling> {
        self.scheduler.queue.lock().throttling(self.id)
    }

    /// Whether a container is throttled, or some of its tasks wait for a turn.
    pub(crate) fn is_contended(&self) -> bool {
        self.scheduler.queue.lock().is_contended(self.id, self.scheduler.now())
    }

    /// Does `work` at once, and charges its CPU time.
    pub(crate) fn run<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        let _current = self.enter();
        let stopwatch = clock::Stopwatch::start();
        let output = work();
        self.charge(stopwatch.stop().0);
        output
    }

    /// The same for each poll of a future.
    pub(crate) async fn poll<F: Future>(self: Arc<Self>, future: F) -> F::Output {
        let mut future = std::pin::pin!(future);
        std::future::poll_fn(|cx| self.run(|| future.as_mut().poll(cx))).await
    }

    /// Runs a future in the container's turns. It is for work whose amount others decide: if that did not wait, it could use
    /// up the whole limit, and the guest would never run.
    pub(crate) async fn in_turns<F: Future>(self: Arc<Self>, future: F) -> F::Output {
        let mut future = std::pin::pin!(future);
        let mut task = CpuTask::new(&self, Priority::Normal);
        std::future::poll_fn(|cx| task.poll(cx, |cx, _| future.as_mut().poll(cx))).await
    }

    /// Charges nanoseconds that were used outside of a turn.
    pub(super) fn charge(&self, used: u64) {
        self.scheduler.queue.lock().charge(self.id, used, self.scheduler.now());
    }

    fn enter(self: &Arc<Self>) -> CurrentGuard {
        CurrentGuard(CURRENT.replace(Some(self.clone())))
    }
}

impl Drop for CpuAccount {
    fn drop(&mut self) {
        self.scheduler.queue.lock().remove(self.id);
    }
}
