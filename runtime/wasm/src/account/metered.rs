//! Charges a container for the CPU time and the allocations of work: of its guests ([`CpuMetered`]), and of what the host
//! does for them in other tasks and threads ([`Payer`]).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::Account;
use super::cpu::{CpuAccount, CpuTask, Priority};
use super::heap::Owner;

/// A guest whose poll took longer than this may have been interrupted by a yield.
const BUSY_POLL: Duration = Duration::from_micros(10);

/// A guest's future, which runs within its container's CPU limit and share.
pub(crate) struct CpuMetered<F> {
    inner: Pin<Box<F>>,
    account: Arc<Account>,
    task: CpuTask,
}

/// Who is charged for work that a guest has asked for. The work never waits for a turn, so no timeout of a peer runs out
/// because of a limit.
#[derive(Clone)]
pub(crate) struct Payer {
    owner: Owner,
    cpu: Option<Arc<CpuAccount>>,
}

impl<F: Future> CpuMetered<F> {
    /// Measures `inner` and charges `account`.
    pub(crate) fn new(inner: F, account: &Arc<Account>) -> Self {
        Self::with_priority(inner, account, Priority::Normal)
    }

    /// The same for work that may be urgent.
    pub(crate) fn with_priority(inner: F, account: &Arc<Account>, priority: Priority) -> Self {
        Self { inner: Box::pin(inner), account: account.clone(), task: CpuTask::new(&account.cpu, priority) }
    }
}

impl<F: Future> Future for CpuMetered<F> {
    type Output = F::Output;

    /// Polls the guest until it waits for something, or its turn is over.
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let Self { inner, account, task } = self.get_mut();
        task.poll(cx, |cx, turn_ends| {
            let mut before = Instant::now();
            loop {
                let polled = account.owner().run(|| inner.as_mut().poll(cx));
                let now = Instant::now();
                let ran = now.duration_since(before);
                before = now;
                account.node().record_cpu_time(u64::try_from(ran.as_nanos()).unwrap_or(u64::MAX));
                // Polling a guest that waits does no harm, and is over at once.
                if polled.is_ready() || ran < BUSY_POLL || now >= turn_ends || account.is_killed() {
                    return polled;
                }
            }
        })
    }
}

impl Payer {
    /// The container with this account.
    pub(crate) fn of(account: &Account) -> Self {
        Self { owner: account.owner(), cpu: Some(account.cpu.clone()) }
    }

    /// Whoever is charged for the caller.
    pub(crate) fn current() -> Self {
        Self { owner: Owner::current(), cpu: CpuAccount::current() }
    }

    /// Does `work`, and charges for it.
    pub(crate) fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        match &self.cpu {
            Some(cpu) => cpu.run(|| self.owner.run(work)),
            None => self.owner.run(work),
        }
    }

    /// The same for each poll of a future.
    pub(crate) async fn poll<F: Future>(self, future: F) -> F::Output {
        let mut future = std::pin::pin!(future);
        std::future::poll_fn(|cx| self.run(|| future.as_mut().poll(cx))).await
    }
}
