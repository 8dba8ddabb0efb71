//! Runs a container's future in turns, and tells it how long it has waited for them.

use std::cell::Cell;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use tokio::time::error::Elapsed;

use super::CpuAccount;
use super::clock::Stopwatch;
use super::queue::{Priority, TIME_SLICE, Ticket, URGENT_TIME};

thread_local! {
    /// The turn in progress on this thread.
    static TURN: Cell<Option<Turn>> = const { Cell::new(None) };
}

#[derive(Clone, Copy)]
struct Turn {
    stopwatch: Stopwatch,
    ends: Instant,
    /// How long its task has waited for the CPU before this turn, in total.
    waited: Duration,
    /// How long it has run outside of this turn, in total.
    ran: Duration,
}

/// Clears [`TURN`] when it is dropped, also after a panic.
struct TurnGuard;

impl Drop for TurnGuard {
    fn drop(&mut self) {
        TURN.set(None);
    }
}

/// The scheduler's view of one future.
pub(in crate::account) struct CpuTask {
    account: Arc<CpuAccount>,
    /// The CPU time for which it is still urgent, in nanoseconds.
    urgent_time: u64,
    /// The turn that it has or waits for, and when it has asked for it.
    ticket: Option<(Ticket, Instant)>,
    waited: Duration,
    ran: Duration,
}

impl CpuTask {
    pub(in crate::account) fn new(account: &Arc<CpuAccount>, priority: Priority) -> Self {
        let urgent_time = if priority == Priority::Urgent { URGENT_TIME } else { 0 };
        Self {
            account: account.clone(),
            urgent_time,
            ticket: None,
            waited: Duration::ZERO,
            ran: Duration::ZERO,
        }
    }

    /// Calls `poll` if it is the task's turn, with the end of that turn. Within another task's turn, it is a part of that.
    pub(in crate::account) fn poll<T>(
        &mut self,
        cx: &mut Context<'_>,
        poll: impl FnOnce(&mut Context<'_>, Instant) -> Poll<T>,
    ) -> Poll<T> {
        if let Some(turn) = current_turn() {
            return poll(cx, turn.ends);
        }
        if !self.begin_turn(cx.waker()) {
            return Poll::Pending;
        }
        let stopwatch = Stopwatch::start();
        let ends = stopwatch.started + Duration::from_nanos(TIME_SLICE);
        let polled = {
            TURN.set(Some(Turn { stopwatch, ends, waited: self.waited, ran: self.ran }));
            let _turn = TurnGuard;
            let _current = self.account.enter();
            let polled = poll(cx, ends);
            self.ran = current_turn().map_or(self.ran, |turn| turn.ran);
            polled
        };
        self.end_turn(&stopwatch, polled.is_pending().then_some(cx.waker()));
        polled
    }

    fn priority(&self) -> Priority {
        if self.urgent_time > 0 { Priority::Urgent } else { Priority::Normal }
    }

    /// Returns whether the task may run now. Otherwise it is woken when it may.
    fn begin_turn(&mut self, waker: &Waker) -> bool {
        let CpuAccount { id, scheduler, .. } = &*self.account;
        let instant = Instant::now();
        let now = scheduler.time_of(instant);
        let mut queue = scheduler.queue.lock();
        if let Some((ticket, since)) = self.ticket {
            if let Some(registered) = queue.waker_mut(*id, ticket) {
                registered.clone_from(waker);
                return false;
            }
            self.waited += instant.duration_since(since);
            return true;
        }
        if let Some(ticket) = queue.try_begin(*id, self.priority(), now) {
            self.ticket = Some((ticket, instant));
            return true;
        }
        self.ticket = Some((queue.enqueue(*id, self.priority(), waker.clone(), now), instant));
        drop(queue);
        scheduler.dispatch_when_idle();
        false
    }

    /// Charges the turn. `waker` is that of a task which has not finished.
    fn end_turn(&mut self, stopwatch: &Stopwatch, waker: Option<&Waker>) {
        let Some((ticket, _)) = self.ticket.take() else { return };
        let CpuAccount { id, scheduler, .. } = &*self.account;
        let (used, instant) = stopwatch.stop();
        let length = instant.duration_since(stopwatch.started);
        self.ran += length;
        // For the rest of the turn, the kernel has given the core to others.
        self.waited += length.saturating_sub(Duration::from_nanos(used));
        self.urgent_time = self.urgent_time.saturating_sub(used);
        let is_preempted = length >= Duration::from_nanos(TIME_SLICE) && self.priority() == Priority::Normal;

        let now = scheduler.time_of(instant);
        let mut queue = scheduler.queue.lock();
        // This comes first, because the charge may throttle the others of its pod, which then need a timer.
        let others_wait = queue.first_ready(now).is_some();
        queue.end(*id, ticket, used, now);
        let mut next = None;
        match waker {
            // Even on an idle node it waits, so that the thread polls for I/O between two full turns.
            Some(waker) if is_preempted => {
                self.ticket = Some((queue.enqueue(*id, Priority::Normal, waker.clone(), now), instant))
            }
            _ => next = queue.hand_over(now),
        }
        let needs_dispatch = others_wait || queue.has_waiting_tasks(*id);
        drop(queue);
        if needs_dispatch {
            scheduler.dispatch_when_idle();
        }
        if let Some(next) = next {
            next.wake();
        }
    }
}

impl Drop for CpuTask {
    fn drop(&mut self) {
        let Some((ticket, _)) = self.ticket else { return };
        let CpuAccount { id, scheduler, .. } = &*self.account;
        let mut queue = scheduler.queue.lock();
        let had_core = queue.waker_mut(*id, ticket).is_none();
        queue.end(*id, ticket, 0, scheduler.now());
        drop(queue);
        if had_core {
            scheduler.dispatch();
        }
    }
}

/// Lets `work` run for a time slice on a thread that is not the queue's, and gives it the end of that. Its task has `waited`
/// and `ran` so far.
pub(in crate::account) fn outside_of_turns<T>(
    waited: Duration,
    ran: Duration,
    work: impl FnOnce(Instant) -> T,
) -> T {
    let stopwatch = Stopwatch::start();
    let ends = stopwatch.started + Duration::from_nanos(TIME_SLICE);
    TURN.set(Some(Turn { stopwatch, ends, waited, ran }));
    let _turn = TurnGuard;
    work(ends)
}

/// It is never inlined, because a guest's stack moves between threads.
#[inline(never)]
fn current_turn() -> Option<Turn> {
    TURN.get()
}

/// Gives up the thread if the guest's turn is over. It is for host calls that take time without waiting, and burn no fuel.
pub(crate) async fn yield_if_due() {
    if current_turn().is_some_and(|turn| turn.ends <= Instant::now()) {
        tokio::task::yield_now().await;
    }
}

/// How long the calling task has waited for the CPU so far, because of a limit or of others' work.
pub(crate) fn time_waited() -> Duration {
    let Some(turn) = current_turn() else { return Duration::ZERO };
    if Instant::now() < turn.ends {
        return turn.waited;
    }
    // The kernel may have held the thread back in this very turn.
    turn.waited + turn.stopwatch.time_off_cpu()
}

/// How long the calling task has run so far. This clock stands still while the task waits, for the CPU or for anything else.
pub(crate) fn time_ran() -> Duration {
    current_turn().map_or(Duration::ZERO, |turn| turn.ran + turn.stopwatch.started.elapsed())
}

/// Adds the time for which the calling task has run [outside of its turns](outside_of_turns).
#[inline(never)]
pub(in crate::account) fn add_time_ran(time: Duration) {
    TURN.set(TURN.get().map(|turn| Turn { ran: turn.ran + time, ..turn }));
}

/// A timeout that does not count the time for which the calling task waits for the CPU.
///
/// # Errors
/// When the time is over.
pub(crate) async fn timeout_without_waits<F: Future>(
    limit: Duration,
    future: F,
) -> Result<F::Output, Elapsed> {
    let mut future = std::pin::pin!(future);
    let started = tokio::time::Instant::now();
    let waited_before = time_waited();
    let deadline = || started + limit + time_waited().saturating_sub(waited_before);
    loop {
        let result = tokio::time::timeout_at(deadline(), future.as_mut()).await;
        if result.is_ok() || deadline() <= tokio::time::Instant::now() {
            return result;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use sampan_cri::ContainerResources;

    use super::super::Scheduler;
    use super::*;

    #[test]
    fn a_host_call_yields_only_when_its_turn_is_over() {
        let now = Instant::now();
        for (end, yields) in
            [(Some(now), true), (Some(now + Duration::from_secs(3600)), false), (None, false)]
        {
            TURN.set(end.map(|ends| Turn {
                stopwatch: Stopwatch::start(),
                ends,
                waited: Duration::ZERO,
                ran: Duration::ZERO,
            }));
            assert_eq!(yield_if_due().now_or_never().is_none(), yields);
        }
    }

    #[tokio::test]
    async fn time_off_the_cpu_counts_as_a_wait_before_the_turn_has_ended() {
        let account = CpuAccount::new(&Arc::new(Scheduler::new(1)), None);
        let stalled = async {
            std::thread::sleep(Duration::from_millis(100));
            time_waited()
        };
        let waited = account.in_turns(stalled).await;
        assert!(waited >= Duration::from_millis(90), "{waited:?}");
    }

    #[tokio::test]
    async fn a_timeout_is_extended_by_the_time_for_which_its_task_is_throttled() {
        let account = CpuAccount::new(&Arc::new(Scheduler::new(1)), None);
        account.set(&ContainerResources { cpu_limit_millis: Some(1000), ..Default::default() });
        let mut task = CpuTask::new(&account, Priority::Normal);
        let started = Instant::now();
        let mut hanging = Box::pin(timeout_without_waits(Duration::from_millis(300), async {
            account.charge(320_000_000);
            tokio::task::yield_now().await;
            std::future::pending::<()>().await;
        }));
        let result = std::future::poll_fn(|cx| task.poll(cx, |cx, _| hanging.as_mut().poll(cx))).await;
        assert!(result.is_err());
        assert!(started.elapsed() >= Duration::from_millis(400), "{:?}", started.elapsed());
    }
}
