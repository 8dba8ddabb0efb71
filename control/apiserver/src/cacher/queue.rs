//! The events that wait for one watcher.
//!
//! One change may wake thousands of watchers, and most of that time is spent on cache misses. So a queue is one small
//! allocation, where a channel of tokio has several large ones, and a watcher looks at its timers only when they ring.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A watcher that is so many events behind is cut off; its client lists again.
const LIMIT: usize = 1024;
/// A watcher that has taken no event for so long, although some wait, has stalled.
const STALLED: Duration = Duration::from_secs(2);

struct Shared<T>(Mutex<State<T>>);

struct State<T> {
    /// Each with its bytes.
    items: VecDeque<(T, usize)>,
    /// The bytes that further items may have; the one that uses them up is the last.
    spare: isize,
    waiting: Option<Waker>,
    /// Whether one of the two ends was dropped.
    is_closed: bool,
    has_rung: bool,
    /// When memory was first found short, unless the receiver has taken an item since.
    warned: Option<Instant>,
}

impl<T> State<T> {
    fn pop(&mut self) -> Option<T> {
        self.warned = None;
        let (item, bytes) = self.items.pop_front()?;
        self.spare = self.spare.saturating_add_unsigned(bytes);
        Some(item)
    }
}

impl<T> Shared<T> {
    /// Changes the state and wakes the receiver.
    fn change<R>(&self, change: impl FnOnce(&mut State<T>) -> R) -> R {
        let mut state = self.0.lock();
        let (result, waiting) = (change(&mut state), state.waiting.take());
        drop(state);
        waiting.into_iter().for_each(Waker::wake);
        result
    }
}

impl<T> Wake for Shared<T> {
    fn wake(self: Arc<Self>) {
        self.change(|state| state.has_rung = true);
    }
}

/// The cache's end of a queue.
pub(crate) struct Sender<T>(Arc<Shared<T>>);

/// The watcher's end of a queue.
pub(crate) struct Receiver<T>(Arc<Shared<T>>);

/// Why a watcher was woken.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next<T> {
    Item(T),
    /// See [`Receiver::alarm`].
    Alarm,
    /// The sender was dropped, and all items are received.
    End,
}

/// Makes an empty queue for items of about `bytes` in all.
pub(crate) fn new<T>(bytes: usize) -> (Sender<T>, Receiver<T>) {
    let spare = isize::try_from(bytes).unwrap_or(isize::MAX);
    let state = State {
        items: VecDeque::new(),
        spare,
        waiting: None,
        is_closed: false,
        has_rung: false,
        warned: None,
    };
    let shared = Arc::new(Shared(Mutex::new(state)));
    (Sender(Arc::clone(&shared)), Receiver(shared))
}

impl<T> Sender<T> {
    /// Adds an item that holds `bytes`. Returns false if the queue is full or its receiver was dropped.
    pub(crate) fn send(&self, item: T, bytes: usize) -> bool {
        self.0.change(|state| {
            let has_room = !state.is_closed && state.items.len() < LIMIT && state.spare > 0;
            if has_room {
                state.items.push_back((item, bytes));
                state.spare = state.spare.saturating_sub_unsigned(bytes);
            }
            has_room
        })
    }

    /// Called when memory is short. Drops the items and closes the queue if the receiver has stalled, or if they have
    /// more than `most` bytes. Returns whether it is still open.
    pub(crate) fn shed(&self, now: Instant, most: usize) -> bool {
        self.0.change(|state| {
            if !state.items.is_empty()
                && (now - *state.warned.get_or_insert(now) >= STALLED
                    || state.items.iter().map(|(_, bytes)| bytes).sum::<usize>() > most)
            {
                (state.items, state.is_closed) = (VecDeque::new(), true);
            }
            !state.is_closed
        })
    }
}

impl<T: Send + 'static> Receiver<T> {
    /// A waker for whatever else the watcher waits for: when it is woken, [`Next::Alarm`] comes before any item.
    pub(crate) fn alarm(&self) -> Waker {
        Arc::clone(&self.0).into()
    }

    /// What comes next. A watcher that always finds an item still yields to other tasks.
    pub(crate) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Next<T>> {
        let turn = ready!(tokio::task::coop::poll_proceed(cx));
        let mut state = self.0.0.lock();
        let next = if std::mem::take(&mut state.has_rung) {
            Next::Alarm
        } else if let Some(item) = state.pop() {
            Next::Item(item)
        } else if state.is_closed {
            Next::End
        } else {
            state.waiting = Some(cx.waker().clone());
            return Poll::Pending;
        };
        turn.made_progress();
        Poll::Ready(next)
    }

    /// The next item; `None` at the end.
    pub(crate) async fn recv(&mut self) -> Option<T> {
        loop {
            match std::future::poll_fn(|cx| self.poll_next(cx)).await {
                Next::Item(item) => return Some(item),
                Next::Alarm => {}
                Next::End => return None,
            }
        }
    }

    /// The next item, if one is waiting.
    pub(crate) fn try_recv(&mut self) -> Option<T> {
        self.0.0.lock().pop()
    }

    /// Whether the sender was dropped.
    pub(crate) fn is_closed(&self) -> bool {
        self.0.0.lock().is_closed
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.0.change(|state| state.is_closed = true);
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.0.change(|state| state.is_closed = true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_full_queue_refuses_more_and_ends_after_its_items() {
        let (sender, mut receiver) = new(1);
        let received = tokio::spawn(async move {
            let mut all = Vec::new();
            while let Some(item) = receiver.recv().await {
                all.push(item);
            }
            all
        });
        tokio::task::yield_now().await;
        assert_eq!((0..=LIMIT).find(|item| !sender.send(*item, 0)), Some(LIMIT));
        drop(sender);
        assert_eq!(received.await.unwrap(), Vec::from_iter(0..LIMIT));
    }

    #[test]
    fn a_stalled_or_heavy_queue_is_shed_and_one_that_moves_is_not() {
        let start = Instant::now();
        for (reads, most, expected) in [(true, 9, true), (false, 9, false), (true, 2, false)] {
            let (sender, mut receiver) = new(100);
            assert!([1, 1, 1].into_iter().all(|item| sender.send(item, item)));
            sender.shed(start, most);
            if reads {
                receiver.try_recv();
            }
            assert_eq!(sender.shed(start + STALLED, most), expected);
            assert_eq!(receiver.try_recv().is_some(), expected);
        }
    }

    #[test]
    fn a_queue_is_also_full_by_the_bytes_of_its_items() {
        let (sender, mut receiver) = new(100);
        assert_eq!([60, 500, 1].map(|bytes| sender.send((), bytes)), [true, true, false]);
        assert_eq!((receiver.try_recv(), receiver.try_recv()), (Some(()), Some(())));
        assert!(sender.send((), 1));
    }

    #[test]
    fn an_alarm_comes_once_and_before_items() {
        let (sender, mut receiver) = new(1);
        sender.send(1, 0);
        receiver.alarm().wake();
        let seen = [(); 3].map(|()| receiver.poll_next(&mut Context::from_waker(Waker::noop())));
        assert_eq!(seen, [Poll::Ready(Next::Alarm), Poll::Ready(Next::Item(1)), Poll::Pending]);
        drop(receiver);
        assert!(!sender.send(2, 0));
    }
}
