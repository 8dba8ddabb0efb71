//! One instance's part of its container's account: wasmtime's limiter for memories and tables, and a check after each
//! host call for what the host has kept.
//!
//! An instance that needs more than there is waits while memory is being freed. An HTTP handler's instance also waits
//! for the other instances of its container, and only ends the container if it does not fit alone.

mod descriptors;
mod stack;

use std::sync::Arc;
use std::time::{Duration, Instant};

use sampan_resources::Lease;
use wasmtime::component::ResourceTable;
use wasmtime::{CallHook, ResourceLimiterAsync, Store, StoreHookState, Trap};

use self::descriptors::{Descriptors, regular_census};
pub(crate) use self::descriptors::{count_asynchronous_streams, reserve_descriptor, take_due_census};
use self::stack::{PROBE_STEP, Stacks};
use super::node::ReclaimOutcome;
use super::{Account, OutOfMemory, Overloaded, Priority, Shortage, Usage};

/// The size of a table's element, in bytes.
const TABLE_ELEMENT_BYTES: u64 = 16;
/// What an instance takes besides its memories, its tables and the depth of its stack: page tables, the host's frames.
const BASE_BYTES: u64 = 48 << 10;
/// Changes of the heap and of the stack's depth are recorded in steps of so many bytes.
const ACCOUNTING_STEP_BYTES: u64 = 16 << 10;
/// The host calls between two checks of volumes in memory, for new and deleted files. Writes have their own check.
const FILES_INTERVAL: u64 = 16;
/// How far a guest may take its pod beyond its limit, or the node beyond its budget, while another container ends.
const MAX_OVERDRAFT: u64 = 2 << 20;
/// How often a stalled instance tries again.
const STALL_RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// How long an instance waits for other containers to end.
const RELIEF_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of a store that has an account.
pub(crate) trait Accounted: Send + 'static {
    /// Its account, and the resources that the host holds for it.
    fn accounted(&mut self) -> (&mut InstanceAccount, &mut ResourceTable);

    /// How many descriptors of files and directories it has.
    fn open_files(&mut self) -> usize;
}

/// What an instance is for.
#[derive(Debug)]
enum Role {
    Command,
    /// It holds one of the node's slots for handlers.
    Handler {
        _slot: Lease,
        has_started: bool,
    },
}

/// See the module's description. Dropping it releases everything.
pub(crate) struct InstanceAccount {
    account: Arc<Account>,
    role: Role,
    /// Whether its container goes on when it runs out of memory.
    fails_alone: bool,
    /// Its part of the container's `instance_bytes`.
    bytes: u64,
    /// What other instances hold on its behalf.
    companions: u64,
    /// The size of the last granted growth, in case wasmtime cannot carry it out.
    pending: u64,
    /// The size up to which its linear memory can grow without being copied.
    capacity: u64,
    /// The container's heap at the last check.
    heap: u64,
    /// What it has taken since its pod is beyond its limit, or the node beyond its budget.
    overdrawn: u64,
    stacks: Stacks,
    descriptors: Descriptors,
}

impl InstanceAccount {
    /// The account of a command that opens `preopens` directories.
    ///
    /// # Errors
    /// When the container gets no descriptors for them.
    pub(crate) fn command(account: &Arc<Account>, preopens: u64) -> Result<Self, Shortage> {
        let preopens = account.take_descriptors(preopens)?;
        account.usage.lock().instances += 1;
        Ok(Self::new(account, Role::Command, preopens))
    }

    /// The account of another instance of an HTTP handler.
    ///
    /// # Errors
    /// When the instance does not fit now. Beyond its first instance, a container takes only memory that nobody else
    /// has to give up, and leaves as much to others as it has beyond its request. An urgent instance may take what is
    /// left in this way.
    pub(crate) fn handler(
        account: &Arc<Account>,
        preopens: u64,
        priority: Priority,
    ) -> Result<Self, Shortage> {
        let mut usage = account.usage.lock();
        if usage.handlers > 0 {
            let each = usage.expected.bytes();
            let total = (usage.handlers * each).max(usage.instance_bytes) + account.heap.bytes() + each;
            if each == 0 || usage.stalled > 0 || total > account.admission_limit(&usage, priority) {
                return Err(account.end_standbys(Shortage::MemoryLimit));
            }
            let left_to_others =
                if priority == Priority::Urgent { 0 } else { total.saturating_sub(usage.request) };
            if left_to_others.max(each) > account.node.free() {
                return Err(account.end_standbys(Shortage::NodeMemory));
            }
        }
        let leases = match priority {
            Priority::Normal => (account.handlers.take(1), account.descriptors.take(preopens)),
            // Clients may have used up the container's own shares.
            Priority::Urgent => {
                (account.node.handlers.share().take(1), account.node.descriptors.share().take(preopens))
            }
        };
        let (slot, preopens) = match leases {
            (Some(slot), Some(preopens)) => (slot, preopens),
            (slot, _) => {
                let is_first = usage.handlers == 0;
                // `reclaim_idle` locks the usage of every container, including this one.
                drop(usage);
                if is_first {
                    account.node.reclaim_idle();
                }
                let shortage = if slot.is_none() { Shortage::Instances } else { Shortage::Descriptors };
                return Err(account.end_standbys(shortage));
            }
        };
        usage.instances += 1;
        usage.handlers += 1;
        drop(usage);
        Ok(Self::new(account, Role::Handler { _slot: slot, has_started: false }, preopens))
    }

    fn new(account: &Arc<Account>, role: Role, preopens: Lease) -> Self {
        let mut instance = Self {
            descriptors: Descriptors::new(preopens, &account.descriptors),
            capacity: account.node.layout.reservation(),
            account: account.clone(),
            role,
            fails_alone: false,
            bytes: 0,
            companions: 0,
            pending: 0,
            heap: 0,
            overdrawn: 0,
            stacks: Stacks::new(account.node.layout.stack as usize),
        };
        instance.adjust(BASE_BYTES, 0);
        if account.files.is_some() {
            instance.descriptors.advance_census(1);
        }
        instance
    }

    /// The container's account.
    pub(crate) fn container(&self) -> &Arc<Account> {
        &self.account
    }

    /// Records that it has been instantiated: the size of a handler's instances is now known.
    pub(crate) fn started(&mut self) {
        let Role::Handler { has_started, .. } = &mut self.role else { return };
        *has_started = true;
        let mut usage = self.account.usage.lock();
        usage.expected.started(self.bytes);
        self.account.instances_changed.notify_waiters();
    }

    /// Records that another instance of about `bytes` works for this one, so that further ones leave room for theirs.
    pub(crate) fn expect_companion(&mut self, bytes: u64) {
        if self.is_handler() {
            self.companions = bytes;
            let mut usage = self.account.usage.lock();
            usage.expected.accompanied(self.bytes, bytes);
        }
    }

    /// From now on, running out of memory ends only this instance, and not its container.
    pub(crate) fn fail_alone(&mut self) {
        self.fails_alone = true;
    }

    fn is_handler(&self) -> bool {
        matches!(self.role, Role::Handler { .. })
    }

    /// Records a change that has happened already.
    fn adjust(&mut self, added: u64, removed: u64) {
        let mut usage = self.account.usage.lock();
        self.bytes = self.bytes + added - removed;
        usage.instance_bytes = usage.instance_bytes + added - removed;
        self.account.sync_with_node(&mut usage);
    }

    fn try_grow(&mut self, bytes: u64, transient: u64) -> Result<(), Shortage> {
        let mut usage = self.account.usage.lock();
        if matches!(self.role, Role::Handler { has_started: true, .. }) {
            usage.expected.grows(self.bytes.saturating_add(bytes).min(self.account.node.budget()));
        }
        self.account.sync_with_node(&mut usage);
        if self.account.guest_bytes(&usage).saturating_add(bytes) > usage.limit {
            return Err(Shortage::MemoryLimit);
        }
        if !self.account.pod.reserve(bytes) {
            return Err(Shortage::PodMemory);
        }
        if !self.account.node.reserve(bytes, transient) {
            self.account.pod.record(bytes, 0);
            return Err(Shortage::NodeMemory);
        }
        usage.instance_bytes += bytes;
        usage.charged += bytes;
        usage.charged_to_pod += bytes;
        usage.peak = usage.peak.max(usage.charged);
        self.bytes += bytes;
        self.pending = bytes;
        Ok(())
    }

    /// Grants `bytes`, and `transient` ones for a moment.
    async fn grow(&mut self, bytes: u64, transient: u64) -> wasmtime::Result<bool> {
        let mut stalled: Option<StallGuard> = None;
        while let Err(shortage) = self.try_grow(bytes, transient) {
            let since = stalled.get_or_insert_with(|| StallGuard::new(&self.account)).since;
            // Transient bytes do not count against a pod's limit.
            let wanted =
                if shortage == Shortage::PodMemory { bytes } else { bytes.saturating_add(transient) };
            self.request_memory(shortage, wanted, since)?;
            tokio::time::sleep(STALL_RETRY_INTERVAL).await;
        }
        Ok(true)
    }

    /// Succeeds if it is worth waiting for `wanted` bytes.
    fn request_memory(&self, shortage: Shortage, wanted: u64, since: Instant) -> wasmtime::Result<()> {
        let Usage { handlers, stalled, idle, limit, .. } = *self.account.usage.lock();
        let fits_alone = shortage == Shortage::NodeMemory || self.bytes.saturating_add(wanted) <= limit;
        if fits_alone && idle > 0 {
            self.account.reclaim.notify_waiters();
            return Ok(());
        }
        if fits_alone && self.is_handler() && handlers > 1 {
            let is_reclaiming = self.account.reclaim_idle(shortage);
            // If all instances wait for each other, this one gives way.
            return if stalled < handlers || is_reclaiming { Ok(()) } else { Err(self.overloaded(shortage)) };
        }
        if since.elapsed() < RELIEF_TIMEOUT
            && self.account.reclaim_memory(shortage, wanted) == ReclaimOutcome::InProgress
        {
            return Ok(());
        }
        Err(self.out_of_memory(shortage, wanted))
    }

    fn overloaded(&self, shortage: Shortage) -> wasmtime::Error {
        self.account.report(shortage);
        Overloaded.into()
    }

    /// The error for an instance that cannot have `wanted` bytes more. A handler's container ends with it.
    fn out_of_memory(&self, shortage: Shortage, wanted: u64) -> wasmtime::Error {
        let total = self.account.used().saturating_add(wanted);
        let reason = match (shortage, &self.role) {
            (Shortage::MemoryLimit, _) => {
                format!(
                    "memory limit of {} bytes exceeded: {total} bytes wanted",
                    self.account.usage.lock().limit
                )
            }
            (Shortage::PodMemory, _) => self.account.pod.oom_message(total),
            // The container holds nothing yet, so its end would free nothing.
            (_, Role::Handler { has_started: false, .. }) if total <= self.account.node.budget() => {
                return self.overloaded(shortage);
            }
            _ => self.account.node.oom_message(total),
        };
        if self.is_handler() && !self.fails_alone {
            self.account.kill(reason.clone());
        }
        OutOfMemory(reason).into()
    }

    /// Records what the host and the stack have taken, and ends the instance if that was too much.
    fn check(&mut self, added: u64, removed: u64) -> wasmtime::Result<()> {
        let before = self.heap;
        self.heap = self.account.heap.bytes();
        self.adjust(added, removed);
        if self.heap + added <= before + removed {
            return Ok(());
        }
        let usage = self.account.usage.lock();
        let is_over_limit = self.account.guest_bytes(&usage) > usage.limit;
        let has_siblings = self.is_handler() && usage.handlers > 1;
        // Reclaiming memory takes this lock again.
        drop(usage);
        let node = &self.account.node;
        let pod_overdraft = self.account.pod.overdraft();
        let overdraft = node.overdraft().max(pod_overdraft);
        let shortage = if is_over_limit {
            Shortage::MemoryLimit
        } else if pod_overdraft > 0 {
            Shortage::PodMemory
        } else {
            Shortage::NodeMemory
        };
        if !is_over_limit && overdraft == 0 {
            self.overdrawn = 0;
            return Ok(());
        }
        // A host call cannot wait here, so the guest may take a little more while memory is being freed.
        self.overdrawn += (self.heap + added - before - removed).min(overdraft);
        let is_relieved = || {
            if has_siblings {
                self.account.reclaim_idle(shortage)
            } else {
                self.account.reclaim_memory(shortage, 0) == ReclaimOutcome::InProgress
            }
        };
        if !is_over_limit && self.overdrawn <= MAX_OVERDRAFT && is_relieved() {
            return Ok(());
        }
        if has_siblings {
            self.account.reclaim.notify_waiters();
            return Err(self.overloaded(shortage));
        }
        Err(self.out_of_memory(shortage, 0))
    }

    /// Ends the container if its pod's volumes in memory have grown too large.
    fn check_files(&mut self) -> wasmtime::Result<()> {
        let Some(files) = &self.account.files else { return Ok(()) };
        self.account.start_checking_files();
        // An earlier check may have found the volumes full, and the guest would go on until it next yields.
        if let Some(reason) = self.account.kill_reason.get() {
            return Err(OutOfMemory(reason.clone()).into());
        }
        self.descriptors.advance_census(if files.are_full() { 1 } else { FILES_INTERVAL });
        Ok(())
    }

    /// Counts the guest's stack, seen from a host call at the address `here`. A deep stack overflows where memory ends, so
    /// that endless recursion fails one request and not its container.
    #[inline]
    fn check_stack(&mut self, here: usize) -> wasmtime::Result<()> {
        match self.stacks.growth(here) {
            0 => Ok(()),
            growth if self.stacks.counted() <= PROBE_STEP => self.check(growth, 0),
            growth => self.try_grow(growth, 0).map_err(|_| Trap::StackOverflow.into()),
        }
    }
}

impl Drop for InstanceAccount {
    fn drop(&mut self) {
        let size = self.bytes;
        self.adjust(0, size);
        let mut usage = self.account.usage.lock();
        usage.instances -= 1;
        if self.is_handler() {
            usage.handlers -= 1;
        }
        if matches!(self.role, Role::Handler { has_started: true, .. }) {
            usage.expected.ended(size + self.companions);
        }
        self.account.instances_changed.notify_waiters();
    }
}

#[async_trait::async_trait]
impl ResourceLimiterAsync for InstanceAccount {
    async fn memory_growing(
        &mut self,
        current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        if maximum.is_some_and(|maximum| desired > maximum) {
            return Ok(false);
        }
        let current = current as u64;
        let desired = desired as u64;
        let is_copied = desired > self.capacity;
        // While a memory is copied, the old one exists beside the new one.
        let transient = if is_copied { current } else { 0 };
        self.grow(desired.saturating_sub(current), transient).await?;
        if is_copied {
            self.capacity = desired.saturating_add(self.account.node.layout.reservation_for_growth());
        }
        Ok(true)
    }

    fn memory_grow_failed(&mut self, error: wasmtime::Error) -> wasmtime::Result<()> {
        tracing::debug!(error = %format!("{error:#}"), "a memory failed to grow");
        let bytes = std::mem::take(&mut self.pending);
        self.adjust(0, bytes);
        Ok(())
    }

    async fn table_growing(
        &mut self,
        current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        if maximum.is_some_and(|maximum| desired > maximum) {
            return Ok(false);
        }
        self.grow((desired.saturating_sub(current) as u64).saturating_mul(TABLE_ELEMENT_BYTES), 0).await
    }

    // A table that was allowed to grow does, so `table_grow_failed` has nothing to refund. wasmtime also calls it without
    // asking first, when the size overflows on a 32-bit machine. A refund would then be that of an earlier growth.
}

/// Counts an instance as waiting for memory.
struct StallGuard {
    account: Arc<Account>,
    since: Instant,
}

impl StallGuard {
    fn new(account: &Arc<Account>) -> Self {
        account.usage.lock().stalled += 1;
        Self { account: account.clone(), since: Instant::now() }
    }
}

impl Drop for StallGuard {
    fn drop(&mut self) {
        self.account.usage.lock().stalled -= 1;
    }
}

/// Counts an instance as idle: its owner ends it when [`Account::reclaim`] is notified.
pub(crate) struct Idle(Arc<Account>);

impl Idle {
    /// `None` if another instance of the container waits for memory: this one should end instead.
    #[inline]
    pub(crate) fn new(account: &Arc<Account>) -> Option<Self> {
        let mut usage = account.usage.lock();
        if usage.stalled > 0 {
            return None;
        }
        usage.idle += 1;
        Some(Self(account.clone()))
    }
}

impl Drop for Idle {
    fn drop(&mut self) {
        self.0.usage.lock().idle -= 1;
    }
}

/// Makes a store's account act. A store has only one call hook, so `observe` is called from this one.
pub(crate) fn enforce<T: Accounted>(
    store: &mut Store<T>,
    mut observe: impl FnMut(&StoreHookState<'_, T>, CallHook) + Send + Sync + 'static,
) {
    // The host copies the arguments of a call before it can count them.
    let largest_call = store.data_mut().accounted().0.account.node.largest_copy();
    store.set_hostcall_fuel(largest_call.min(store.hostcall_fuel()));
    store.limiter_async(|guest| guest.accounted().0);
    store.call_hook(move |mut store, hook| {
        observe(&store, hook);
        let on_stack = 0_u8;
        let here = std::ptr::from_ref(&on_stack).addr();
        match hook {
            CallHook::ReturningFromHost => return after_host_call(store.data_mut()),
            CallHook::CallingHost => return store.data_mut().accounted().0.check_stack(here),
            CallHook::CallingWasm => store.data_mut().accounted().0.stacks.enter(here),
            CallHook::ReturningFromWasm => {}
        }
        Ok(())
    });
}

#[inline]
fn after_host_call<T: Accounted>(guest: &mut T) -> wasmtime::Result<()> {
    if guest.accounted().0.descriptors.is_census_due() {
        regular_census(guest);
        guest.accounted().0.check_files()?;
    }
    let (instance, _) = guest.accounted();
    let (added, removed) = instance.descriptors.buffer_change();
    if added + removed == 0 && instance.account.heap.bytes().abs_diff(instance.heap) < ACCOUNTING_STEP_BYTES {
        return Ok(());
    }
    instance.check(added, removed)
}
