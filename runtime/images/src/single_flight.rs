//! Work whose result several tasks wait for: it is done once, and cancelled when the last of them
//! is dropped.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt as _, Shared, WeakShared};
use parking_lot::Mutex;
use sampan_cri::Progress;

/// The progress of some work. Clones share it.
#[derive(Clone, Default)]
pub struct Stage(Arc<Mutex<Option<Progress>>>);

impl Stage {
    /// Sets the progress.
    pub fn set(&self, progress: Progress) {
        *self.0.lock() = Some(progress);
    }

    /// The progress; `None` before it is set for the first time.
    pub fn get(&self) -> Option<Progress> {
        *self.0.lock()
    }
}

/// A piece of work that others can join.
pub type Joined<T> = Shared<BoxFuture<'static, T>>;

struct InFlight<T> {
    work: WeakShared<BoxFuture<'static, T>>,
    stage: Stage,
}

/// Work in progress, by key.
pub struct SingleFlight<K, T>(Mutex<HashMap<K, InFlight<T>>>);

impl<K, T> Default for SingleFlight<K, T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash, T: Clone> SingleFlight<K, T> {
    /// Joins the work on `key`; if there is none, `begin` starts it. The work is cancelled when all futures that
    /// were returned for it have been dropped.
    pub fn join(&self, key: K, begin: impl FnOnce(Stage) -> BoxFuture<'static, T>) -> Joined<T> {
        let mut all = self.0.lock();
        if let Some(joined) = all.get(&key).and_then(|underway| underway.work.upgrade()) {
            return joined;
        }
        all.retain(|_, underway| underway.work.upgrade().is_some());
        let stage = Stage::default();
        let work = begin(stage.clone()).shared();
        // `downgrade` returns nothing only for a future that has completed, which cannot be joined.
        if let Some(weak) = work.downgrade() {
            all.insert(key, InFlight { work: weak, stage });
        }
        work
    }

    /// The progress of the work on `key`, if there is any.
    pub fn progress(&self, key: &K) -> Option<Progress> {
        self.progress_where(|other| other == key)
    }

    /// The progress of the first work whose key is wanted.
    pub(crate) fn progress_where(&self, wanted: impl Fn(&K) -> bool) -> Option<Progress> {
        let all = self.0.lock();
        let mut fitting = all.iter().filter(|(key, _)| wanted(key)).map(|(_, underway)| underway);
        fitting.find_map(|underway| underway.work.upgrade().and_then(|_| underway.stage.get()))
    }
}

impl<K: Eq + Hash + Clone, T: Clone> SingleFlight<K, T> {
    /// The keys of all work in progress.
    pub fn keys(&self) -> Vec<K> {
        let all = self.0.lock();
        all.iter()
            .filter(|(_, underway)| underway.work.upgrade().is_some())
            .map(|(key, _)| key.clone())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use tokio::sync::{Notify, oneshot};

    use super::*;

    #[tokio::test]
    async fn work_is_done_once_for_all_waiting_tasks() {
        let together = SingleFlight::default();
        let (begun, resume) = (Arc::new(AtomicUsize::new(0)), Arc::new(Notify::new()));
        let join = |key: u32| {
            let (begun, resume) = (begun.clone(), resume.clone());
            together.join(key, |stage| {
                begun.fetch_add(1, SeqCst);
                async move {
                    stage.set(Progress::Waiting);
                    resume.notified().await;
                    7
                }
                .boxed()
            })
        };
        let first = tokio::spawn(join(1));
        let second = tokio::spawn(join(1));
        while together.progress(&1).is_none() {
            tokio::task::yield_now().await;
        }
        assert_eq!((together.keys(), together.progress(&2)), (vec![1], None));
        // The first task is aborted; the second still gets the result.
        first.abort();
        first.await.unwrap_err();
        resume.notify_one();
        assert_eq!((second.await.unwrap(), begun.load(SeqCst)), (7, 1));
        assert_eq!(together.progress(&1), None);
        resume.notify_one();
        assert_eq!((join(1).await, begun.load(SeqCst)), (7, 2));
    }

    #[tokio::test]
    async fn work_is_cancelled_with_the_last_waiting_task() {
        let together: SingleFlight<u32, ()> = SingleFlight::default();
        let (alive, ended) = oneshot::channel::<()>();
        let joined = together.join(1, |_| {
            async move {
                let _alive = alive;
                std::future::pending().await
            }
            .boxed()
        });
        let other = together.join(1, |_| std::future::ready(()).boxed());
        drop(joined);
        assert_eq!(together.keys(), [1]);
        drop(other);
        assert!(ended.await.is_err() && together.keys().is_empty());
    }
}
