//! Measures the node regularly, reports its pressure conditions, and evicts one pod after the other while it lacks
//! a resource.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use sampan_client::EventType;
use sampan_resources::{Budget, Consumer, Memory};
use tokio_util::sync::CancellationToken;

use super::rank::{self, Candidate, ContainerUsage};
use super::state::{Observation, Shortage, State};
use super::storage;
use super::thresholds::Signal;
use crate::disk::DiskState;
use crate::disk::users::Users;
use crate::image_collection;
use crate::manager::{Manager, Slot};
use crate::node::{conditions, machine};
use crate::pod::{resources, spec};

/// How long to wait for the end of an evicted pod before the node is measured again.
const POD_END_TIMEOUT: Duration = Duration::from_secs(30);
/// How often to check whether it has ended.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// See the module's description.
pub(crate) struct EvictionManager {
    manager: Arc<Manager>,
    state: State,
    users: Users,
}

/// The most memory of sampan's own work that counts as available. Leases are estimates, and on a large machine their sum
/// could hide a real shortage.
const MAX_DISCOUNTED: u64 = 8 << 20;

/// Counts the leases of sampan's own work as available: that work is limited, so no pod is evicted for it. Stalled clients
/// may keep their leases for ever, so these never cover the whole default threshold, which is a tenth of the machine.
fn discount_own_leases(machine: Memory, budget: &Budget) -> Memory {
    let leased =
        budget.borrowed() + Consumer::ALL.map(|consumer| budget.leased(consumer)).iter().sum::<u64>();
    let discounted = leased.min(MAX_DISCOUNTED).min(machine.total / 12);
    Memory { available: machine.available + discounted, ..machine }
}

impl EvictionManager {
    /// An eviction manager without measurements.
    pub(crate) fn new(manager: Arc<Manager>) -> Self {
        Self { manager, state: State::default(), users: Users::default() }
    }

    /// Measures the node and updates its pressure conditions.
    pub(crate) fn measure(&mut self) -> Option<Shortage> {
        let context = self.manager.context();
        let config = &context.config;
        let measured = Observation {
            memory: discount_own_leases(machine::memory(), &Budget::default()),
            pods: machine::disk(&config.data_dir),
            images: machine::disk(&config.image_dir),
            pids: machine::pids(),
        };
        let (pressures, shortage) = self.state.evaluate(&measured, &config.eviction, Timestamp::now());
        let before = std::mem::replace(&mut context.node.write().pressures, pressures);
        let disk = config.overflow.as_ref().map(|overflow| overflow.disk()).unwrap_or_default();
        let disk_before = std::mem::replace(&mut context.node.write().disk, disk);
        if disk == DiskState::ReadOnly && disk_before != disk {
            let message = conditions::read_only_message(&config.data_dir);
            tracing::error!("{message}");
            context.record_node_event(EventType::Warning, "FilesystemIsReadOnly", message);
        }
        if (before, disk_before) != (pressures, disk) {
            context.report.notify_one();
        }
        // Nothing can be removed from a read-only disk.
        shortage.filter(|shortage| disk != DiskState::ReadOnly || shortage.signal == Signal::MemoryAvailable)
    }

    /// Measures every `period` until `shutdown`, and frees resources that run short.
    pub(crate) async fn run(mut self, period: Duration, shutdown: CancellationToken) {
        loop {
            let work = async {
                loop {
                    let shortage = self.measure();
                    // Before an eviction, which would remove the evidence; but a lack of memory cannot wait for a walk of the disk.
                    if shortage.as_ref().is_none_or(|shortage| shortage.signal != Signal::MemoryAvailable) {
                        let is_full = self.state.lacks_disk(&self.manager.context().config.eviction);
                        self.users.update(&self.manager, is_full).await;
                    }
                    let Some(shortage) = shortage else { break };
                    if !reclaim(&self.manager, &shortage, self.users.largest_excess()).await {
                        break;
                    }
                }
            };
            if shutdown.run_until_cancelled(work).await.is_none() {
                return;
            }
            if tokio::time::timeout(period, shutdown.cancelled()).await.is_ok() {
                return;
            }
        }
    }
}

/// Frees the runtime's spare memory, or the disk space of unused images; if there is none, evicts the first pod in rank and
/// waits for its end. Returns whether there was something to do. `claim_excess` is as for [`rank::min_reclaim`].
async fn reclaim(manager: &Arc<Manager>, shortage: &Shortage, claim_excess: u64) -> bool {
    let lacks_memory = shortage.signal == Signal::MemoryAvailable;
    if lacks_memory && manager.context().config.runtime.free_spare_memory().await {
        return true;
    }
    if !lacks_memory
        && knows_used_images(manager)
        && image_collection::remove_unused(manager.context()).await > 0
    {
        return true;
    }
    let mut candidates = Vec::new();
    for slot in manager.all() {
        let pod = slot.pod();
        if !slot.is_ending() && !spec::is_static(&pod) && !spec::is_critical(&pod) {
            candidates.push(candidate(manager, slot, shortage.signal).await);
        }
    }
    let Some(chosen) = rank::first(candidates, rank::min_reclaim(shortage, claim_excess)) else {
        tracing::debug!(?shortage, "no pod can be evicted");
        return false;
    };
    let slot = chosen.pod;
    manager.counters.count_eviction(shortage.signal.name());
    manager.evict(&slot, rank::message(shortage, &chosen.containers), shortage.grace);
    let ended = async {
        // Removing its volumes is what frees the disk.
        while slot.is_busy() || slot.has_volumes() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    if tokio::time::timeout(POD_END_TIMEOUT, ended).await.is_err() {
        tracing::warn!(pod = spec::format(&slot.pod()), "timed out waiting for an evicted pod to terminate");
    }
    true
}

/// Whether the runtime's containers tell which images are needed. After a start on a full disk, its records may have
/// been lost with the machine's memory: then the pods that ran must get their containers first.
fn knows_used_images(manager: &Manager) -> bool {
    let overflow = manager.context().config.overflow.as_ref();
    let has_containers = |slot: &Arc<Slot>| {
        let pod = slot.pod();
        slot.is_ending()
            || spec::reported_phase(&pod) != "Running"
            || spec::main_containers(&pod).all(|container| slot.record(&container.name, false).is_some())
    };
    overflow.is_none_or(|overflow| overflow.disk_at_start() == DiskState::Writable)
        || manager.mirrors().is_some() && manager.all().iter().all(has_containers)
}

/// A pod's usage of the scarce resource.
async fn candidate(manager: &Manager, slot: Arc<Slot>, signal: Signal) -> Candidate<Arc<Slot>> {
    let pod = slot.pod();
    let (mut containers, mut volume_usage, mut kept) = (Vec::new(), 0, 0);
    let mut add = |name: &str, used: u64, resource: &str| {
        let container = spec::container(&pod, name).map(|(_, container)| container);
        let requested = container.and_then(|container| resources::request(container, resource));
        let requested = requested.and_then(|amount| u64::try_from(amount.value()).ok()).unwrap_or(0);
        containers.push(ContainerUsage { name: name.to_owned(), used, requested });
    };
    if signal == Signal::MemoryAvailable {
        for (name, record) in slot.running() {
            let stats = manager.context().config.runtime.container_stats(&record.id).await;
            add(&name, stats.unwrap_or_default().memory_bytes, "memory");
        }
    } else {
        let pod_usage = storage::measure(manager, &slot).await;
        let inodes = matches!(signal, Signal::NodefsInodesFree | Signal::ImagefsInodesFree);
        for (name, taken) in &pod_usage.containers {
            let (used, resource) =
                if inodes { (taken.inodes, "") } else { (taken.bytes, "ephemeral-storage") };
            add(name, used, resource);
        }
        volume_usage =
            if inodes { pod_usage.volumes_on_disk().inodes } else { pod_usage.volumes_on_disk().bytes };
        kept = if inodes { pod_usage.logs.inodes } else { pod_usage.logs.bytes };
    }
    Candidate { priority: spec::priority(&pod), pod: slot, volume_usage, kept, containers }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_count_as_available_memory_up_to_a_limit() {
        let (budget, machine) =
            (Budget::new(64 << 20, Memory::default), Memory { total: 512 << 20, available: 1 << 20 });
        for (leased, available) in [(0, 1), (3, 4), (20, 9)] {
            let _lease = budget.try_acquire(Consumer::Api, leased << 20).unwrap();
            assert_eq!(discount_own_leases(machine, &budget).available, available << 20);
            let small = discount_own_leases(Memory { total: 48 << 20, ..machine }, &budget);
            assert_eq!(small.available, available.min(5) << 20);
        }
    }
}
