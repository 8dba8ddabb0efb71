//! What follows from a measurement: the node's conditions, and whether a pod must be evicted. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use sampan_clock::elapsed;

use super::thresholds::{Eviction, Signal, Threshold};
use crate::node::machine::{Disk, Memory};
use crate::pod::pressures::Pressures;

/// A measurement of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Observation {
    /// Memory.
    pub(crate) memory: Memory,
    /// The disk that holds pods' data.
    pub(crate) pods: Disk,
    /// The disk that holds images.
    pub(crate) images: Disk,
    /// Process ids: the maximum, and how many are in use.
    pub(crate) pids: (u64, u64),
}

impl Observation {
    /// The capacity of a resource and how much of it is free; `None` if unknown.
    fn of(&self, signal: Signal) -> Option<(u64, u64)> {
        let (capacity, free) = match signal {
            Signal::MemoryAvailable => (self.memory.total, self.memory.available),
            Signal::NodefsAvailable => (self.pods.capacity_bytes, self.pods.available_bytes),
            Signal::NodefsInodesFree => (self.pods.inodes, self.pods.inodes_free),
            Signal::ImagefsAvailable => (self.images.capacity_bytes, self.images.available_bytes),
            Signal::ImagefsInodesFree => (self.images.inodes, self.images.inodes_free),
            Signal::PidAvailable => (self.pids.0, self.pids.0.saturating_sub(self.pids.1)),
        };
        (capacity > 0).then_some((capacity, free))
    }
}

/// A shortage for which a pod must be evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shortage {
    /// The resource that is short.
    pub(crate) signal: Signal,
    /// How much of it should be free.
    pub(crate) limit: u64,
    /// How much of it is free.
    pub(crate) free: u64,
    /// How long the pod may take to end.
    pub(crate) grace: Duration,
}

/// The resources that a node can be short of, in the order in which shortages are handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Resource {
    Memory,
    Disk,
    Pids,
}

fn resource(signal: Signal) -> Resource {
    match signal {
        Signal::MemoryAvailable => Resource::Memory,
        Signal::PidAvailable => Resource::Pids,
        _ => Resource::Disk,
    }
}

/// The grace period of pods that are evicted for a hard threshold.
const HARD_GRACE: Duration = Duration::from_secs(1);

/// The state from earlier measurements.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct State {
    /// Since when thresholds are exceeded, by their index in the list.
    since: BTreeMap<usize, Timestamp>,
    /// Thresholds for which pods were evicted, and of whose resource not enough is free yet.
    acted: BTreeSet<usize>,
    /// When the node was last short of something.
    last: BTreeMap<Resource, Timestamp>,
}

impl State {
    /// Whether a disk was past a threshold at the last measurement. The pressure lasts longer.
    pub(crate) fn lacks_disk(&self, eviction: &Eviction) -> bool {
        let mut exceeded = self.since.keys().filter_map(|index| eviction.thresholds.get(*index));
        exceeded.any(|threshold| resource(threshold.signal) == Resource::Disk)
    }

    /// Evaluates a measurement.
    pub(crate) fn evaluate(
        &mut self,
        measured: &Observation,
        eviction: &Eviction,
        now: Timestamp,
    ) -> (Pressures, Option<Shortage>) {
        let mut shortages = Vec::new();
        for (index, threshold) in eviction.thresholds.iter().enumerate() {
            let Some(shortage) = self.shortage(measured, index, threshold) else {
                self.since.remove(&index);
                self.acted.remove(&index);
                continue;
            };
            self.last.insert(resource(threshold.signal), now);
            let since = *self.since.entry(index).or_insert(now);
            if elapsed(since, now) >= threshold.grace_period {
                let grace = if threshold.grace_period.is_zero() {
                    HARD_GRACE
                } else {
                    eviction.pod_grace.max(HARD_GRACE)
                };
                shortages.push((index, Shortage { grace, ..shortage }));
            }
        }
        let holds = |wanted: Resource| {
            self.last
                .get(&wanted)
                .is_some_and(|last| *last == now || elapsed(*last, now) < eviction.transition)
        };
        let pressures = Pressures {
            memory: holds(Resource::Memory),
            disk: holds(Resource::Disk),
            pids: holds(Resource::Pids),
        };
        // WebAssembly guests have no processes of their own: evicting them frees no process ids.
        let urgent = shortages
            .into_iter()
            .filter(|(_, shortage)| resource(shortage.signal) != Resource::Pids)
            .min_by_key(|(_, shortage)| (resource(shortage.signal), shortage.grace));
        if let Some((index, _)) = urgent {
            self.acted.insert(index);
        }
        (pressures, urgent.map(|(_, shortage)| shortage))
    }

    fn shortage(&self, measured: &Observation, index: usize, threshold: &Threshold) -> Option<Shortage> {
        let (capacity, free) = measured.of(threshold.signal)?;
        let limit = threshold.limit.of(capacity);
        let more =
            threshold.reclaim.filter(|_| self.acted.contains(&index)).map_or(0, |more| more.of(capacity));
        let short = free < limit.saturating_add(more);
        short.then_some(Shortage { signal: threshold.signal, limit, free, grace: Duration::ZERO })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::eviction::thresholds::Limit;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(1_000 + seconds).unwrap()
    }

    fn memory(available: u64) -> Observation {
        Observation { memory: Memory { total: 1000, available }, ..Default::default() }
    }

    fn eviction(grace_period: u64, reclaim: Option<u64>) -> Eviction {
        let threshold = Threshold {
            signal: Signal::MemoryAvailable,
            limit: Limit::Amount(100),
            grace_period: Duration::from_secs(grace_period),
            reclaim: reclaim.map(Limit::Amount),
        };
        Eviction {
            thresholds: vec![threshold],
            transition: Duration::from_secs(60),
            pod_grace: Duration::from_secs(9),
        }
    }

    /// Time and free memory → whether the node is under pressure, and the grace period of a pod that must be evicted.
    fn run(eviction: &Eviction, steps: &[(i64, u64, bool, Option<u64>)]) {
        let mut state = State::default();
        for (time, free, pressure, evicted) in steps {
            let (pressures, shortage) = state.evaluate(&memory(*free), eviction, at(*time));
            assert_eq!(
                (pressures.memory, shortage.map(|shortage| shortage.grace.as_secs())),
                (*pressure, *evicted),
                "{free} at {time}"
            );
        }
    }

    #[test]
    fn a_hard_threshold_acts_at_once_and_its_condition_lasts() {
        run(
            &eviction(0, None),
            &[
                (0, 100, false, None),
                (10, 99, true, Some(1)),
                (20, 100, true, None),
                (69, 500, true, None),
                (70, 500, false, None),
            ],
        );
    }

    #[test]
    fn a_soft_threshold_waits_again_after_enough_was_free_in_between() {
        run(
            &eviction(30, None),
            &[
                (0, 50, true, None),
                (20, 50, true, None),
                (25, 200, true, None),
                (40, 50, true, None),
                (69, 50, true, None),
                (70, 50, true, Some(9)),
            ],
        );
    }

    #[test]
    fn evictions_go_on_until_there_is_some_room_to_spare() {
        run(
            &eviction(0, Some(50)),
            &[
                (0, 120, false, None),
                (1, 90, true, Some(1)),
                (2, 120, true, Some(1)),
                (3, 150, true, None),
                (4, 120, true, None),
            ],
        );
    }

    #[test]
    fn a_disk_that_was_freed_is_not_lacking_while_its_pressure_lasts() {
        let (mut state, eviction) = (State::default(), Eviction::default());
        for (time, available_bytes, lacks) in [(0, 1, true), (10, 99, false)] {
            let pods = Disk { capacity_bytes: 100, available_bytes, inodes: 100, inodes_free: 50 };
            let memory = Memory { total: 8 << 30, available: 4 << 30 };
            let measured = Observation { memory, pods, images: Disk::default(), pids: (1000, 100) };
            let (pressures, _) = state.evaluate(&measured, &eviction, at(time));
            assert_eq!((pressures.disk, state.lacks_disk(&eviction)), (true, lacks));
        }
    }

    #[test]
    fn the_defaults_of_a_node() {
        let healthy = Observation {
            memory: Memory { total: 8 << 30, available: 4 << 30 },
            pods: Disk { capacity_bytes: 100, available_bytes: 50, inodes: 100, inodes_free: 50 },
            images: Disk::default(),
            pids: (1000, 100),
        };
        let held = |measured: Observation| {
            let (pressures, _) = State::default().evaluate(&measured, &Eviction::default(), at(0));
            (pressures.memory, pressures.disk, pressures.pids)
        };
        assert_eq!(held(healthy), (false, false, false));
        let little = Memory { total: 8 << 30, available: 10 << 20 };
        assert_eq!(held(Observation { memory: little, ..healthy }), (true, false, false));
        let disk = |available_bytes, inodes_free| Disk { available_bytes, inodes_free, ..healthy.pods };
        assert_eq!(held(Observation { pods: disk(9, 50), ..healthy }), (false, true, false));
        assert_eq!(held(Observation { pods: disk(50, 4), ..healthy }), (false, true, false));
        let large = Disk { capacity_bytes: 1 << 40, available_bytes: 5 << 30, ..healthy.pods };
        assert_eq!(held(Observation { pods: large, ..healthy }), (false, false, false), "room enough");
        let uncounted = Disk { inodes: 0, inodes_free: 0, ..healthy.pods };
        assert_eq!(held(Observation { pods: uncounted, ..healthy }), (false, false, false));
        assert_eq!(held(Observation { pids: (1000, 990), ..healthy }), (false, false, true));
    }
}
