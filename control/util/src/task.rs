//! Starts tasks, and controls how often the parts of a task are polled.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::{Context, Poll, Wake, Waker};

use futures::FutureExt as _;
use futures::task::AtomicWaker;
use tokio::task::JoinHandle;

/// How often [`in_rounds`] polls before other tasks get their turn.
const ROUNDS: usize = 4;

/// `tokio::spawn`, which is compiled four times for each type of future, with a boxed one.
///
/// # Panics
/// Outside a tokio runtime.
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(future.boxed())
}

/// Lets the tasks that are ready run first. Unlike `tokio::task::yield_now` it does not wait for the next check for I/O,
/// which on a busy thread is dozens of turns away.
pub async fn requeue() {
    let mut has_waited = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_waited, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Polls a future again at once, a few times, if it has woken itself. The parts of a connection wake each other all the
/// time, and tokio hands a task that is woken while it runs to another thread.
pub async fn in_rounds<F: Future>(future: F) -> F::Output {
    let (mut future, (alarm, waker)) = (pin!(future), Alarm::new());
    poll_fn(|cx| {
        alarm.task.take();
        for _ in 0..ROUNDS {
            alarm.has_rung.store(false, SeqCst);
            if let Poll::Ready(done) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Poll::Ready(done);
            }
            if !alarm.has_rung.load(SeqCst) {
                break;
            }
        }
        alarm.task.register(cx.waker());
        if alarm.has_rung.load(SeqCst) {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    })
    .await
}

/// Polls a future only after it was woken. For signals that a busy task also waits for, such as a shutdown: each poll
/// of those takes a lock that all connections share.
pub fn when_woken<F: Future + Unpin>(mut future: F) -> impl Future<Output = F::Output> + Unpin {
    let (alarm, waker) = Alarm::new();
    poll_fn(move |cx| {
        alarm.task.register(cx.waker());
        if !alarm.has_rung.swap(false, SeqCst) {
            return Poll::Pending;
        }
        Pin::new(&mut future).poll(&mut Context::from_waker(&waker))
    })
}

/// Notes that a part of a task was woken, and wakes the task if that is registered.
struct Alarm {
    has_rung: AtomicBool,
    task: AtomicWaker,
}

impl Alarm {
    fn new() -> (Arc<Self>, Waker) {
        let alarm = Arc::new(Self { has_rung: AtomicBool::new(true), task: AtomicWaker::new() });
        (Arc::clone(&alarm), alarm.into())
    }
}

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.has_rung.store(true, SeqCst);
        self.task.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_future_that_always_wakes_itself_yields_after_its_rounds() {
        let (polls, (task, waker)) = (Cell::new(0), Alarm::new());
        task.has_rung.store(false, SeqCst);
        let busy = pin!(in_rounds(poll_fn(|cx| {
            polls.set(polls.get() + 1);
            cx.waker().wake_by_ref();
            Poll::<()>::Pending
        })));
        assert!(busy.poll(&mut Context::from_waker(&waker)).is_pending());
        assert_eq!((polls.get(), task.has_rung.load(SeqCst)), (ROUNDS, true));
    }

    #[test]
    fn a_signal_is_polled_at_first_and_after_it_was_woken() {
        let (polls, (task, waker)) = (Cell::new(0), Alarm::new());
        task.has_rung.store(false, SeqCst);
        let (sender, mut receiver) = tokio::sync::oneshot::channel();
        let mut signal = when_woken(poll_fn(|cx| {
            polls.set(polls.get() + 1);
            receiver.poll_unpin(cx)
        }));
        let mut poll = || signal.poll_unpin(&mut Context::from_waker(&waker));
        assert!(poll().is_pending() && poll().is_pending());
        sender.send(7).unwrap();
        assert!(task.has_rung.load(SeqCst));
        assert_eq!((poll(), polls.get()), (Poll::Ready(Ok(7)), 2));
    }
}
