//! The account of all guests together: it keeps them within the node's budget, and within what the machine really has
//! available, so that a container ends before the kernel would kill the node.
//!
//! Linear memories count by their size, because nothing tells when a guest touches a page. For the same reason the
//! machine is measured again after as much CPU time of guests as could use up what was available.

use std::cell::Cell;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sampan_cri::eviction_rank;
use sampan_engine::layout::Layout;
use sampan_resources::{Memory, Pool, Share};
use tokio::sync::Notify;

use super::Account;
use super::cpu::Scheduler;
use super::heap::Owner;

/// How long a measurement of the machine's memory is used.
const MEASUREMENT_TTL: Duration = Duration::from_millis(50);
/// The most bytes that a guest is assumed to touch in a nanosecond of CPU time.
const BYTES_PER_NANOSECOND: u64 = 2;
/// The least and the most CPU time of guests between two checks of the machine's memory, in nanoseconds.
const CHECK_INTERVAL: (u64, u64) = (1_000_000, 1_000_000_000);

thread_local! {
    /// The CPU time of guests on this thread that was not reported to a node yet, in nanoseconds.
    static UNREPORTED_CPU: Cell<u64> = const { Cell::new(0) };
}

/// What all guests together may have.
#[derive(Clone)]
pub struct Budget {
    /// Bytes of memory: the node's allocatable memory.
    pub memory: u64,
    /// The descriptors.
    pub descriptors: Pool,
    /// Measures the machine's memory.
    pub measure: Arc<dyn Fn() -> Memory + Send + Sync>,
}

/// All that the machine has.
impl Default for Budget {
    fn default() -> Self {
        let measure = || {
            // A compiler gives way when memory runs short.
            let Memory { total, available } = sampan_resources::memory();
            Memory {
                total,
                available: available.saturating_add(sampan_engine::artifact::memory_of_compilers()),
            }
        };
        let total = sampan_resources::memory().total;
        Self {
            memory: if total == 0 { u64::MAX } else { total },
            descriptors: sampan_resources::limits::descriptors(),
            measure: Arc::new(measure),
        }
    }
}

/// The available memory that guests leave alone: the code of running programs needs page cache.
fn floor(total: u64) -> u64 {
    (total / 12).min(64 << 20)
}

/// What is done about a lack of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReclaimOutcome {
    /// Idle instances or another container are ending.
    InProgress,
    /// The container that asks is the first in rank itself.
    Refused,
}

/// See the module's description.
pub(crate) struct NodeAccount {
    budget: Budget,
    /// The bytes of all containers.
    used: AtomicU64,
    /// The part of `used` that the connections of handlers hold.
    connections: AtomicU64,
    /// When the machine was last measured, and the most that it could give to `used` then.
    machine_ceiling: Mutex<Option<(Instant, u64)>>,
    /// The CPU time of guests after which the machine is measured again, in nanoseconds.
    until_check: AtomicI64,
    accounts: Mutex<Vec<Weak<Account>>>,
    /// The number of instances on standby.
    pub(super) standbys: AtomicU64,
    /// Notified when they must end.
    pub(super) standby_ended: Notify,
    pub(super) scheduler: Arc<Scheduler>,
    pub(super) layout: Layout,
    pub(super) descriptors: Pool,
    pub(super) commands: Pool,
    pub(super) handlers: Pool,
}

impl NodeAccount {
    /// An account without containers; `commands` of them can run at the same time, on so many `cores`.
    pub(crate) fn new(budget: Budget, layout: Layout, commands: u64, cores: usize) -> Self {
        Self {
            descriptors: budget.descriptors.clone(),
            commands: Pool::new(commands, 2),
            handlers: Pool::new(layout.handlers, 2),
            budget: Budget { memory: budget.memory.min(layout.memory()), ..budget },
            layout,
            scheduler: Arc::new(Scheduler::new(cores)),
            used: AtomicU64::new(0),
            connections: AtomicU64::new(0),
            machine_ceiling: Mutex::new(None),
            until_check: AtomicI64::new(0),
            accounts: Mutex::default(),
            standbys: AtomicU64::new(0),
            standby_ended: Notify::new(),
        }
    }

    pub(super) fn register(&self, account: &Arc<Account>) {
        let mut accounts = self.accounts.lock();
        // Ended containers are dropped only when the vector would grow, so a registration takes constant time on average.
        if accounts.len() == accounts.capacity() {
            accounts.retain(|account| account.strong_count() > 0);
        }
        accounts.push(Arc::downgrade(account));
    }

    /// The bytes that all guests together may have.
    pub(crate) fn budget(&self) -> u64 {
        self.budget.memory
    }

    /// A share of descriptors for a handler's clients. It is apart from the container's, so that they cannot take the
    /// descriptors that the instances need to serve them.
    pub(crate) fn share_for_connections(&self) -> Share {
        self.descriptors.share()
    }

    /// The most bytes that one host call may copy from or to a guest.
    pub(crate) fn largest_copy(&self) -> usize {
        usize::try_from(self.budget() / 4).unwrap_or(usize::MAX).max(1 << 20)
    }

    /// Records that a container's usage has changed.
    pub(super) fn record(&self, before: u64, after: u64) {
        if before != after {
            // A decrease wraps around, which makes the addition a subtraction.
            self.used.fetch_add(after.wrapping_sub(before), Relaxed);
        }
        if after > before {
            self.check_reserve();
        }
    }

    /// Records that the part of a container's usage which its connections hold has changed.
    pub(super) fn record_connections(&self, before: u64, after: u64) {
        if before != after {
            self.connections.fetch_add(after.wrapping_sub(before), Relaxed);
        }
    }

    /// Adds `bytes` to the usage if they fit, together with `transient` ones that are freed again at once.
    pub(super) fn reserve(&self, bytes: u64, transient: u64) -> bool {
        let ceiling = self.ceiling();
        let fits =
            |used: u64| used.checked_add(bytes).filter(|wanted| wanted.saturating_add(transient) <= ceiling);
        let is_reserved = self.used.try_update(Relaxed, Relaxed, fits).is_ok();
        self.check_reserve();
        is_reserved
    }

    /// The bytes that further connections and instances of handlers can still get.
    pub(super) fn free(&self) -> u64 {
        self.budget().min(self.machine_ceiling()).saturating_sub(self.used.load(Relaxed))
    }

    /// The bytes by which guests and their volumes in memory can still grow.
    pub(super) fn headroom(&self) -> u64 {
        let ceiling = self.ceiling();
        ceiling.saturating_sub(self.used.load(Relaxed))
    }

    /// The bytes that guests have beyond what they may have.
    pub(super) fn overdraft(&self) -> u64 {
        let ceiling = self.ceiling();
        self.used.load(Relaxed).saturating_sub(ceiling)
    }

    /// The most that `used` may be now. Connections are admitted only within the budget, but a guest may grow into their
    /// part of it while the machine has the memory: otherwise a burst of clients would end containers.
    fn ceiling(&self) -> u64 {
        self.budget().saturating_add(self.connections.load(Relaxed)).min(self.machine_ceiling())
    }

    /// The most that the machine can give to guests now: other programs may have taken the memory.
    fn machine_ceiling(&self) -> u64 {
        let mut cached = self.machine_ceiling.lock();
        if let Some((measured, ceiling)) = *cached
            && measured.elapsed() < MEASUREMENT_TTL
        {
            return ceiling;
        }
        let Memory { total, available } = (self.budget.measure)();
        let possible = self.used.load(Relaxed).saturating_add(available).saturating_sub(floor(total));
        let ceiling = if total == 0 { u64::MAX } else { possible };
        *cached = Some((Instant::now(), ceiling));
        ceiling
    }

    pub(super) fn containers(&self) -> Vec<Arc<Account>> {
        self.accounts.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// Asks all idle instances to end; returns whether there are any.
    pub(super) fn reclaim_idle(&self) -> bool {
        self.reclaim_idle_of(|_| true)
    }

    /// The same for some containers.
    pub(super) fn reclaim_idle_of(&self, is_selected: impl Fn(&Account) -> bool) -> bool {
        let mut containers = self.containers();
        containers.retain(|account| is_selected(account) && account.usage.lock().idle > 0);
        for account in &containers {
            account.reclaim.notify_waiters();
        }
        !containers.is_empty()
    }

    /// Frees memory for a container that wants `wanted` bytes more: ends idle instances, else the container that
    /// Kubernetes would evict first.
    pub(super) fn reclaim_memory(&self, asking: &Account, wanted: u64) -> ReclaimOutcome {
        if asking.guest_bytes(&asking.usage.lock()).saturating_add(wanted) > self.budget() {
            return ReclaimOutcome::Refused;
        }
        match self.select_oom_victim(Some((asking, wanted))) {
            Some(victim) if std::ptr::eq(&*victim, asking) => ReclaimOutcome::Refused,
            Some(victim) => {
                victim.kill(self.oom_message(victim.used()));
                ReclaimOutcome::InProgress
            }
            None => ReclaimOutcome::InProgress,
        }
    }

    /// The container that must end next; `None` if memory is being freed already.
    fn select_oom_victim(&self, asking: Option<(&Account, u64)>) -> Option<Arc<Account>> {
        if self.reclaim_idle() {
            return None;
        }
        let mut candidates = Vec::new();
        for account in self.containers() {
            let wanted =
                asking.filter(|(asking, _)| std::ptr::eq(*asking, &*account)).map(|(_, bytes)| bytes);
            let mut usage = account.usage.lock();
            let used = account.sync_with_node(&mut usage).saturating_add(wanted.unwrap_or(0));
            // The end of a container without instances would free next to nothing.
            if usage.instances == 0 {
                continue;
            }
            // A container that was killed is about to free its memory, so no other has to end yet.
            if account.killed.is_cancelled() && wanted.is_none() {
                return None;
            }
            let rank = eviction_rank(used, usage.request, account.priority);
            drop(usage);
            candidates.push((rank, account));
        }
        candidates.into_iter().max_by_key(|(rank, _)| *rank).map(|(_, account)| account)
    }

    /// The message of a container that ends for the node's sake.
    pub(super) fn oom_message(&self, wanted: u64) -> String {
        format!(
            "the node is out of memory: its WebAssembly containers may have {} KiB together, and this one, \
             with {} KiB, was the first in the order of eviction",
            self.budget().min(self.machine_ceiling()) >> 10,
            wanted >> 10
        )
    }

    /// Called after a guest has used CPU time. It may have touched memory that was granted when the machine had more,
    /// or filled buffers of the kernel: so the machine is measured again before guests can have used up the rest.
    #[inline]
    pub(crate) fn record_cpu_time(&self, nanoseconds: u64) {
        let unreported = UNREPORTED_CPU.get() + nanoseconds;
        if unreported < CHECK_INTERVAL.0 {
            UNREPORTED_CPU.set(unreported);
            return;
        }
        UNREPORTED_CPU.set(0);
        let unreported = unreported.cast_signed();
        let remaining = self.until_check.fetch_sub(unreported, Relaxed);
        if remaining <= unreported {
            Owner::NODE.run(|| self.check_machine());
        }
    }

    fn check_machine(&self) {
        let Memory { total, available } = (self.budget.measure)();
        let critical = floor(total) / 2;
        let interval = available.saturating_sub(critical) / BYTES_PER_NANOSECOND;
        self.until_check.store(interval.clamp(CHECK_INTERVAL.0, CHECK_INTERVAL.1).cast_signed(), Relaxed);
        // If another program has taken the memory, ending small containers would not help.
        if available < critical
            && let Some(victim) = self.select_oom_victim(None)
            && victim.used() >= critical
        {
            victim.kill(self.oom_message(victim.used()));
        }
    }
}
