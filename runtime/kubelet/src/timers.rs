//! One timer for all pods: each pod has at most one time at which it is due.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A point in time of some clock.
pub(crate) trait ClockReading: Copy + Ord {
    /// The present.
    fn now() -> Self;
    /// How long after `earlier` it is.
    fn since(self, earlier: Self) -> Duration;
}

impl ClockReading for Timestamp {
    fn now() -> Self {
        Timestamp::now()
    }

    fn since(self, earlier: Self) -> Duration {
        Duration::try_from(self.duration_since(earlier)).unwrap_or_default()
    }
}

impl ClockReading for Instant {
    fn now() -> Self {
        Instant::now()
    }

    fn since(self, earlier: Self) -> Duration {
        self.saturating_duration_since(earlier)
    }
}

#[derive(Debug)]
struct State<T> {
    deadlines: HashMap<String, T>,
    /// The same, by time.
    queue: BTreeSet<(T, String)>,
}

/// The times at which pods are due.
#[derive(Debug)]
pub(crate) struct Timers<T> {
    state: Mutex<State<T>>,
    changed: Notify,
}

impl<T: ClockReading> Default for Timers<T> {
    fn default() -> Self {
        let state = State { deadlines: HashMap::new(), queue: BTreeSet::new() };
        Self { state: Mutex::new(state), changed: Notify::new() }
    }
}

impl<T: ClockReading> Timers<T> {
    /// Sets, moves or (with `None`) clears a pod's time.
    pub(crate) fn set(&self, uid: &str, at: Option<T>) {
        let mut state = self.state.lock();
        if state.deadlines.get(uid) == at.as_ref() {
            return;
        }
        if let Some((uid, former)) = state.deadlines.remove_entry(uid) {
            state.queue.remove(&(former, uid));
        }
        let Some(at) = at else { return };
        state.deadlines.insert(uid.to_owned(), at);
        let first = state.queue.first().is_none_or(|(first, _)| at < *first);
        state.queue.insert((at, uid.to_owned()));
        drop(state);
        if first {
            self.changed.notify_one();
        }
    }

    /// The pods that are due, and the next time at which one is.
    pub(crate) fn due(&self, now: T) -> (Vec<String>, Option<T>) {
        let mut state = self.state.lock();
        let mut due = Vec::new();
        while let Some((at, _)) = state.queue.first() {
            if *at > now {
                return (due, Some(*at));
            }
            let Some((_, uid)) = state.queue.pop_first() else { break };
            state.deadlines.remove(&uid);
            due.push(uid);
        }
        (due, None)
    }

    /// Waits until pods are due; returns them.
    pub(crate) async fn next(&self) -> Vec<String> {
        loop {
            let now = T::now();
            let (due, next) = self.due(now);
            if !due.is_empty() {
                return due;
            }
            match next {
                None => self.changed.notified().await,
                Some(at) => {
                    tokio::select! {
                        () = self.changed.notified() => {}
                        // Rounded up to the next millisecond: waking too early would cause a busy loop.
                        () = tokio::time::sleep(at.since(now) + Duration::from_millis(1)) => {}
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(seconds).unwrap()
    }

    #[test]
    fn each_pod_is_due_once_at_the_time_that_was_set_last() {
        let timers = Timers::default();
        timers.set("a", Some(at(10)));
        timers.set("b", Some(at(5)));
        timers.set("a", Some(at(20)));
        timers.set("c", Some(at(7)));
        timers.set("c", None);
        assert_eq!(timers.due(at(4)), (vec![], Some(at(5))));
        assert_eq!(timers.due(at(15)), (vec!["b".to_owned()], Some(at(20))));
        assert_eq!(timers.due(at(20)), (vec!["a".to_owned()], None));
        assert_eq!(timers.due(at(99)), (vec![], None));
    }

    #[test]
    fn nothing_is_kept_of_a_time_that_was_moved_or_cleared() {
        let timers = Timers::default();
        timers.set("stays", Some(at(10)));
        timers.set("leaves", Some(at(20)));
        timers.set("leaves", Some(at(30)));
        timers.set("leaves", None);
        assert_eq!(timers.due(at(0)), (vec![], Some(at(10))));
        assert_eq!(timers.state.lock().queue.len(), 1);
    }

    #[tokio::test]
    async fn an_earlier_time_ends_the_wait_for_a_later_one() {
        let timers = std::sync::Arc::new(Timers::default());
        timers.set("far", Timestamp::now().checked_add(jiff::SignedDuration::from_hours(1)).ok());
        let waiter = tokio::spawn({
            let timers = timers.clone();
            async move { timers.next().await }
        });
        tokio::task::yield_now().await;
        timers.set("near", Some(Timestamp::now()));
        assert_eq!(waiter.await.unwrap(), ["near"]);
    }
}
