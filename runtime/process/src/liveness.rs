//! Finds the parts of this process that are stuck. Each part gets a probe: a piece of work that only completes if the
//! part does any. The watchdog's thread starts the probes.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;

/// The time between two probes of a part, unless the init system wants notifications more often.
pub(crate) const INTERVAL: Duration = Duration::from_secs(15);
/// A part is stuck if its probe has not completed for so long. A slow SD card can hold a thread for ten seconds.
const STUCK_AFTER: Duration = Duration::from_secs(30);

/// A probe is in progress until this is dropped.
type InProgress = Arc<()>;
type StartProbe = Box<dyn Fn(&Handle, InProgress) + Send>;

/// Returns a problem that a restart may cure, if there is one. It must not block.
type Condition = Box<dyn Fn() -> Option<String> + Send>;

struct Part {
    runtime: Handle,
    start_probe: StartProbe,
    probe: Weak<()>,
    /// Counted in intervals and not by a clock, so that a machine that was suspended does not look stuck.
    waited: Duration,
}

/// The watched parts by name. Clones share them.
#[derive(Clone, Default)]
pub struct Liveness {
    parts: Arc<Mutex<BTreeMap<&'static str, Part>>>,
    conditions: Arc<Mutex<BTreeMap<&'static str, Condition>>>,
}

impl Liveness {
    /// Ends all watching. A probe refers to its part, and the kubelet refers to this.
    pub(crate) fn clear(&self) {
        let parts = std::mem::take(&mut *self.parts.lock());
        drop(parts);
    }

    /// Watches the threads that run a runtime's tasks.
    pub fn watch_tasks(&self, name: &'static str, runtime: Handle) {
        self.watch(name, runtime, |runtime, probe| drop(runtime.spawn(async move { drop(probe) })));
    }

    /// Watches a runtime's tasks and its threads for blocking calls, on one of which `check` must return.
    pub fn watch_blocking(
        &self,
        name: &'static str,
        runtime: Handle,
        check: impl Fn() + Send + Sync + 'static,
    ) {
        let check: Arc<dyn Fn() + Send + Sync> = Arc::new(check);
        self.watch(name, runtime, move |runtime, probe| {
            let check = Arc::clone(&check);
            runtime.spawn(async move {
                tokio::task::spawn_blocking(move || {
                    check();
                    drop(probe);
                });
            });
        });
    }

    fn watch(
        &self,
        name: &'static str,
        runtime: Handle,
        start_probe: impl Fn(&Handle, InProgress) + Send + 'static,
    ) {
        let part =
            Part { runtime, start_probe: Box::new(start_probe), probe: Weak::new(), waited: Duration::ZERO };
        self.parts.lock().insert(name, part);
    }

    /// Watches a part that finds its own problems.
    pub fn watch_condition(&self, name: &'static str, problem: impl Fn() -> Option<String> + Send + 'static) {
        self.conditions.lock().insert(name, Box::new(problem));
    }

    /// The runtimes of the parts, each once.
    pub(crate) fn runtimes(&self) -> Vec<Handle> {
        let parts = self.parts.lock();
        let by_id: HashMap<_, _> =
            parts.values().map(|part| (part.runtime.id(), part.runtime.clone())).collect();
        by_id.into_values().collect()
    }

    /// A sentence that names the stuck parts, or else another problem that a restart may cure.
    pub fn problem(&self) -> Option<String> {
        self.stuck().or_else(|| self.conditions.lock().values().find_map(|problem| problem()))
    }

    /// A sentence that names the stuck parts, if there are any.
    pub fn stuck(&self) -> Option<String> {
        let parts = self.parts.lock();
        let is_stuck = |part: &Part| part.waited >= STUCK_AFTER && part.probe.strong_count() > 0;
        let stuck: Vec<&str> =
            parts.iter().filter(|(_, part)| is_stuck(part)).map(|(name, _)| *name).collect();
        (!stuck.is_empty())
            .then(|| format!("sampan is stuck: no response from {}", stuck.join(", nor from ")))
    }

    /// Probes each part whose last probe has completed; `interval` has passed since the last call.
    pub(crate) fn probe(&self, interval: Duration) {
        for part in self.parts.lock().values_mut() {
            if part.probe.strong_count() > 0 {
                part.waited += interval;
            } else {
                let probe = InProgress::default();
                (part.probe, part.waited) = (Arc::downgrade(&probe), Duration::ZERO);
                (part.start_probe)(&part.runtime, probe);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::runtime::Builder;

    use super::*;

    fn probe_until(liveness: &Liveness, expected: Option<&str>) {
        for _ in 0..60_000 {
            if liveness.problem().as_deref() == expected {
                return;
            }
            liveness.probe(INTERVAL);
            std::thread::sleep(Duration::from_millis(1));
        }
        panic!("{:?} is not {expected:?}", liveness.problem());
    }

    #[tokio::test]
    async fn a_part_is_stuck_after_two_intervals_without_a_response_and_no_longer_than_that_lasts() {
        let (liveness, probes) = (Liveness::default(), Arc::new(Mutex::new(Vec::new())));
        let held = Arc::clone(&probes);
        liveness.watch("a", Handle::current(), move |_, probe| held.lock().push(probe));
        liveness.watch("b", Handle::current(), |_, _| ());
        assert_eq!(liveness.runtimes().len(), 1);
        let problems = [(); 3].map(|()| {
            liveness.probe(INTERVAL);
            liveness.problem()
        });
        assert_eq!(problems, [None, None, Some("sampan is stuck: no response from a".to_owned())]);
        assert_eq!(probes.lock().drain(..).count(), 1);
        assert_eq!(liveness.problem(), None);
    }

    #[test]
    fn blocked_workers_and_a_full_pool_of_blocking_threads_are_found() {
        let runtime = Builder::new_multi_thread().worker_threads(1).max_blocking_threads(1).build().unwrap();
        let liveness = Liveness::default();
        liveness.watch_tasks("tasks", runtime.handle().clone());
        liveness.watch_blocking("calls", runtime.handle().clone(), || ());

        let (release, released) = mpsc::channel::<()>();
        runtime.spawn_blocking(move || released.recv());
        probe_until(&liveness, Some("sampan is stuck: no response from calls"));

        let (release_worker, released) = mpsc::channel::<()>();
        runtime.spawn(async move { released.recv() });
        probe_until(&liveness, Some("sampan is stuck: no response from calls, nor from tasks"));

        drop((release, release_worker));
        probe_until(&liveness, None);

        // A runtime that has ended is not stuck.
        drop(runtime);
        (0..3).for_each(|_| liveness.probe(INTERVAL));
        assert_eq!(liveness.problem(), None);
    }
}
