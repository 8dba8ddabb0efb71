//! The account of a pod's containers together, with the limits and the CPU request that its control group would have.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use sampan_cri::ContainerResources;
use tokio::sync::Notify;

use super::cpu::CpuAccount;
use super::node::ReclaimOutcome;
use super::{Account, NodeAccount, OutOfMemory};

/// See the module's description.
pub(crate) struct PodAccount {
    pub(super) node: Arc<NodeAccount>,
    pub(super) cpu: Arc<CpuAccount>,
    limit: AtomicU64,
    /// The bytes of the containers that have instances.
    used: AtomicU64,
    /// Notified when its instances on standby must end.
    pub(super) standby_ended: Notify,
}

impl PodAccount {
    /// An account without limits.
    pub(crate) fn new(node: &Arc<NodeAccount>) -> Arc<Self> {
        let cpu = CpuAccount::new(&node.scheduler, None);
        Arc::new(Self {
            node: node.clone(),
            cpu,
            limit: AtomicU64::new(u64::MAX),
            used: AtomicU64::new(0),
            standby_ended: Notify::new(),
        })
    }

    /// Changes limits and requests.
    ///
    /// # Errors
    /// When the containers use more memory than the new limit; then the old one stays.
    pub(crate) fn set_resources(&self, resources: &ContainerResources) -> Result<(), OutOfMemory> {
        self.cpu.set(resources);
        let limit = resources.memory_limit_bytes.unwrap_or(u64::MAX);
        if self.used.load(Relaxed) > limit {
            self.standby_ended.notify_waiters();
            return Err(OutOfMemory(format!("the pod uses more memory than its new limit of {limit} bytes")));
        }
        self.limit.store(limit, Relaxed);
        Ok(())
    }

    /// Records that a container's usage has changed.
    pub(super) fn record(&self, before: u64, after: u64) {
        if before != after {
            // A decrease wraps around, which makes the addition a subtraction.
            self.used.fetch_add(after.wrapping_sub(before), Relaxed);
        }
    }

    /// Adds `bytes` to the usage if they fit.
    pub(super) fn reserve(&self, bytes: u64) -> bool {
        let fits = |used: u64| used.checked_add(bytes).filter(|wanted| *wanted <= self.limit.load(Relaxed));
        self.used.try_update(Relaxed, Relaxed, fits).is_ok()
    }

    /// The bytes that the others leave to a container which has `own` of them.
    pub(super) fn room_for(&self, own: u64) -> u64 {
        let others = self.used.load(Relaxed).saturating_sub(own);
        self.limit.load(Relaxed).saturating_sub(others)
    }

    /// The bytes that the containers have beyond the limit.
    pub(super) fn overdraft(&self) -> u64 {
        self.used.load(Relaxed).saturating_sub(self.limit.load(Relaxed))
    }

    /// Frees memory for a container that wants `wanted` bytes more: ends idle instances, else the largest container, as the
    /// kernel would.
    pub(super) fn reclaim_memory(&self, asking: &Account, wanted: u64) -> ReclaimOutcome {
        let mut largest_bytes = asking.usage.lock().charged_to_pod.saturating_add(wanted);
        let mut largest = None;
        for other in self.node.containers() {
            if !Arc::ptr_eq(&other.pod, &asking.pod) || std::ptr::eq(&*other, asking) {
                continue;
            }
            let usage = other.usage.lock();
            if usage.idle > 0 || (other.is_killed() && usage.instances > 0) {
                other.reclaim.notify_waiters();
                return ReclaimOutcome::InProgress;
            }
            if usage.charged_to_pod > largest_bytes {
                largest_bytes = usage.charged_to_pod;
                largest = Some(other.clone());
            }
        }
        // Another container may have freed its memory just now.
        if self.used.load(Relaxed).saturating_add(wanted) <= self.limit.load(Relaxed) {
            return ReclaimOutcome::InProgress;
        }
        let Some(victim) = largest else { return ReclaimOutcome::Refused };
        victim.kill(self.oom_message(largest_bytes));
        ReclaimOutcome::InProgress
    }

    /// The message of a container that ends for its pod's sake.
    pub(super) fn oom_message(&self, wanted: u64) -> String {
        let limit = self.limit.load(Relaxed);
        format!(
            "the pod's memory limit of {limit} bytes exceeded: this container, with {wanted} bytes, was its largest"
        )
    }
}
