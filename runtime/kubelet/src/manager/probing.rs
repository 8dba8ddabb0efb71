//! Runs the probes that are due, each in a task of its own.

use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use sampan_cri::ContainerId;

use super::{Manager, Slot};
use crate::act::probe;
use crate::pod::event::Event;
use crate::pod::health::{DueProbe, ProbeOutcome};
use crate::pod::spec;

/// How many probes run at the same time; the others wait. Otherwise a node that starts a thousand pods at once
/// would be too busy to read the responses in time. A probe's timeout begins when it runs.
pub(super) const MAX_CONCURRENT_PROBES: usize = 128;

/// Periodic probes run together, at multiples of this time: waking idle threads costs more than a probe does.
const TICK: Duration = Duration::from_millis(500);
/// The time of the first tick.
static FIRST_TICK: LazyLock<Instant> = LazyLock::new(Instant::now);

/// A probe of a container that is due.
struct ContainerProbe {
    container: String,
    id: ContainerId,
    due: DueProbe,
}

impl Manager {
    /// Runs probes when they are due, for ever.
    pub async fn run_probes(self: Arc<Self>) {
        loop {
            for uid in self.probes.next().await {
                if let Some(slot) = self.slots.get(&uid) {
                    self.probe(&slot);
                }
            }
        }
    }

    fn probe(self: &Arc<Self>, slot: &Arc<Slot>) {
        let now = Instant::now();
        let (pod, probes) = {
            let mut inner = slot.inner.lock();
            let mut probes = Vec::new();
            for (name, history) in &mut inner.state.containers {
                let Some(health) = &mut history.health else { continue };
                let id = health.container().clone();
                let due = health.due(now).into_iter();
                probes.extend(due.map(|due| ContainerProbe { container: name.clone(), id: id.clone(), due }));
            }
            self.await_probes(slot, &inner.state);
            (inner.pod.clone(), probes)
        };
        for probe in probes {
            sampan_util::spawn(self.clone().run_probe(slot.clone(), pod.clone(), probe));
        }
    }

    async fn run_probe(self: Arc<Self>, slot: Arc<Slot>, pod: Arc<Pod>, probe: ContainerProbe) {
        let ContainerProbe { container, id, due } = probe;
        let permit = self.probe_permits.acquire().await;
        let address = slot.addresses().first().copied();
        let Some((_, found)) = spec::container(&pod, &container) else { return };
        let target = probe::Target { pod: &pod, container: found, id: &id, address };
        let begun = Instant::now();
        // A container that a backup holds cannot respond, and must not be restarted for it.
        let was_held = || slot.held_until.lock().is_some_and(|until| until >= begun);
        let result =
            if was_held() { ProbeOutcome::Unknown } else { probe::run(&self.context, target, due).await };
        let result =
            if result == ProbeOutcome::Failure && was_held() { ProbeOutcome::Unknown } else { result };
        drop(permit);
        if due.counts || result == ProbeOutcome::Success {
            slot.counters.record_probe(&container, due.kind, result, begun.elapsed());
        }
        let changed = {
            let mut inner = slot.inner.lock();
            let health =
                inner.state.containers.get_mut(&container).and_then(|history| history.health.as_mut());
            // The result of a container that has ended does not count for the next one.
            let changed = health
                .filter(|health| *health.container() == id)
                .is_some_and(|health| health.record_result(due, result, Instant::now()));
            self.await_probes(&slot, &inner.state);
            changed
        };
        if changed {
            self.handle_event(&slot, Event::Changed);
        }
    }

    /// Sets the time at which the pod's next probe is due.
    fn await_probes(&self, slot: &Slot, state: &crate::pod::PodState) {
        let next = state.containers.values().filter_map(|history| history.health.as_ref()?.next()).min();
        self.probes.set(&slot.uid, next.map(|due| at_tick(due, Instant::now(), *FIRST_TICK)));
    }
}

/// When a probe runs that is `due`: at the next tick. The quick repetitions while a container starts are not delayed.
fn at_tick(due: Instant, now: Instant, first_tick: Instant) -> Instant {
    if due < now + 2 * TICK {
        return due;
    }
    let ticks = due.duration_since(first_tick).as_nanos().div_ceil(TICK.as_nanos());
    u32::try_from(ticks).map_or(due, |ticks| first_tick + TICK * ticks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distant_probes_wait_for_the_next_tick() {
        let first = Instant::now();
        let at = |millis| first + Duration::from_millis(millis);
        let runs = [120, 1090, 1101, 1490, 1500].map(|due| at_tick(at(due), at(100), first));
        assert_eq!(runs, [120, 1090, 1500, 1500, 1500].map(at));
    }
}
