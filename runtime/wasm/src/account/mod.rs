//! The one account of all that guests hold: for each container ([`Account`]), for each pod ([`PodAccount`]), and for all
//! together ([`NodeAccount`]).
//!
//! | what | counted by |
//! |---|---|
//! | linear memories, tables, stacks | [`instance`], before they grow |
//! | what the host allocates for a guest | [`heap`], checked after each host call |
//! | descriptors, and an estimate of their buffers | [`instance`], before they are opened |
//! | a pod's volumes in memory | [`files`], checked after each write and with the descriptors |
//! | the connections of an HTTP handler | a heap of their own, and an allowance |
//! | CPU time | [`cpu`], for all [`metered`] work, connections and file threads |
//! | threads that block on files | [`file_threads`] |
//!
//! Limits, statistics and eviction read this account. The buffers of a handler's connections count as its usage, but
//! never end it: clients decide about them, so they are refused instead.

mod cpu;
mod estimate;
mod file_threads;
mod files;
mod guest_threads;
pub(crate) mod heap;
mod instance;
mod metered;
mod node;
mod pod;
mod standby;
mod visit;
mod wait_queue;

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use sampan_cri::{ContainerConfig, ContainerResources, VolumeLimit};
use sampan_resources::{Lease, Share};
use sampan_util::bounded::ByteSize;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use self::cpu::{CpuAccount, CpuTask};
pub(crate) use self::cpu::{Priority, time_ran, time_waited, timeout_without_waits, yield_if_due};
use self::estimate::Estimate;
pub(crate) use self::file_threads::{AbandonedThreads, FileThreads, Workload};
pub(crate) use self::files::MemoryFiles;
pub(crate) use self::guest_threads::GuestThreads;
use self::heap::Heap;
pub(crate) use self::heap::Owner;
pub(crate) use self::instance::{
    Accounted, Idle, InstanceAccount, count_asynchronous_streams, enforce, reserve_descriptor,
    take_due_census,
};
pub(crate) use self::metered::{CpuMetered, Payer};
pub use self::node::Budget;
pub(crate) use self::node::NodeAccount;
use self::node::ReclaimOutcome;
pub(crate) use self::pod::PodAccount;
pub(crate) use self::standby::Standby;
pub(crate) use self::visit::{is_visiting, visiting};
pub(crate) use self::wait_queue::WaitQueue;

/// What the kernel is assumed to hold for an open socket or file, in bytes.
const DESCRIPTOR_BYTES: u64 = 16 << 10;
/// The memory that a handler's connections may take, however low its limit is.
const MIN_CONNECTION_BYTES: u64 = 4 << 20;

/// The error that ends a guest which needs more memory than its container or the node has.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct OutOfMemory(pub String);

/// The error that ends one instance of a handler to make room for the others. The container goes on.
#[derive(Debug, thiserror::Error)]
#[error("the instance was ended because there is not enough memory for so many concurrent requests")]
pub(crate) struct Overloaded;

/// Whether an instance has failed for want of room, which says nothing about its input.
pub(crate) fn is_overload(error: &wasmtime::Error) -> bool {
    error.is::<Overloaded>() || error.is::<Shortage>() || error.is::<wasmtime::PoolConcurrencyLimitError>()
}

/// What a container is short of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Shortage {
    /// Memory within its own limit.
    #[error("the container's memory limit has no room for another instance")]
    MemoryLimit,
    /// Memory within its pod's limit.
    #[error("the pod's memory limit has no room for another instance")]
    PodMemory,
    /// The node's memory.
    #[error("the node has no memory to spare for another instance")]
    NodeMemory,
    /// The node's instances.
    #[error("the container has as many instances as it may have on this node")]
    Instances,
    /// The node's descriptors.
    #[error("the container has as many open files and sockets as it may have on this node")]
    Descriptors,
}

/// Receives a warning for the pod's events: a reason in one word, and a message.
pub(crate) type WarningSink = Box<dyn Fn(&'static str, String) + Send + Sync>;

/// The account of a container that writes, as its volumes see it.
pub(crate) trait Writer: Send + Sync {
    /// Called after each write to a file system in memory. Blocking.
    ///
    /// # Errors
    /// When the container must not go on.
    fn wrote_to_memory(&self) -> std::io::Result<()>;

    /// Whether [`Self::wrote_to_memory`] has nothing to do now. Does not block.
    fn is_memory_counted(&self) -> bool;

    /// Called when a write was refused.
    fn report_full(&self, limit: &VolumeLimit);
}

/// The numbers of a container that change together.
#[derive(Debug, Default)]
struct Usage {
    limit: u64,
    request: u64,
    instances: u64,
    /// How many of the instances are its handler's; the others are commands.
    handlers: u64,
    /// How many of the instances are kept for further requests.
    idle: u64,
    /// How many of the instances wait for memory.
    stalled: u64,
    /// The bytes of all instances, without the heap.
    instance_bytes: u64,
    /// How large an instance of its handler is expected to become.
    expected: Estimate,
    /// The number of its handler's connections.
    connections: u64,
    /// The bytes that the node's account has for this container.
    charged: u64,
    /// The part of `charged` that its connections hold.
    charged_connections: u64,
    /// The bytes that its pod's account has for this container.
    charged_to_pod: u64,
    peak: u64,
}

/// All that a container holds.
pub(crate) struct Account {
    node: Arc<NodeAccount>,
    pod: Arc<PodAccount>,
    priority: i32,
    /// Its CPU time.
    pub cpu: Arc<CpuAccount>,
    usage: Mutex<Usage>,
    heap: Heap,
    connection_heap: Heap,
    /// Its pod's volumes in memory, if it can write to them.
    files: Option<Arc<MemoryFiles>>,
    /// The container's threads, on which these volumes are measured.
    threads: FileThreads,
    /// Whether a measurement is queued or runs there.
    is_measuring: AtomicBool,
    /// Its shares of the node's descriptors and instances.
    descriptors: Share,
    commands: Share,
    handlers: Share,
    /// Notified when an instance has started, become idle or ended, so that a waiting request may get one.
    pub instances_changed: Notify,
    /// Notified when idle instances must end, because their memory or descriptors are needed.
    pub reclaim: Notify,
    /// Cancelled when the container must end for lack of memory.
    killed: CancellationToken,
    kill_reason: OnceLock<String>,
    warn: WarningSink,
}

impl Account {
    /// Opens the account of a container.
    pub(crate) fn open(
        pod: &Arc<PodAccount>,
        config: &ContainerConfig,
        files: Option<Arc<MemoryFiles>>,
        threads: FileThreads,
        warn: WarningSink,
    ) -> Arc<Self> {
        let node = &pod.node;
        let cpu = CpuAccount::new(&node.scheduler, Some(&pod.cpu));
        threads.charge_to(&cpu);
        let account = Arc::new(Self {
            node: node.clone(),
            priority: config.priority,
            pod: pod.clone(),
            cpu,
            usage: Mutex::default(),
            heap: Heap::new(),
            connection_heap: Heap::new(),
            files,
            threads,
            is_measuring: AtomicBool::new(false),
            descriptors: node.descriptors.share(),
            commands: node.commands.share(),
            handlers: node.handlers.share(),
            instances_changed: Notify::new(),
            reclaim: Notify::new(),
            killed: CancellationToken::new(),
            kill_reason: OnceLock::new(),
            warn,
        });
        account.set_resources(&config.resources);
        node.register(&account);
        account
    }

    /// Changes limits and requests. Memory that is in use stays; further growth is refused.
    pub(crate) fn set_resources(&self, resources: &ContainerResources) {
        self.cpu.set(resources);
        let mut usage = self.usage.lock();
        usage.limit = resources.memory_limit_bytes.unwrap_or(u64::MAX);
        usage.request = resources.memory_request_bytes.unwrap_or(0);
    }

    /// The most bytes that it can have: its limit, or the node's budget.
    pub(crate) fn limit(&self) -> u64 {
        self.usage.lock().limit.min(self.node.budget())
    }

    /// The bytes in use now.
    pub(crate) fn used(&self) -> u64 {
        self.sync_with_node(&mut self.usage.lock())
    }

    /// The bytes that its limit leaves.
    pub(crate) fn free(&self) -> u64 {
        self.limit().saturating_sub(self.used())
    }

    /// The most bytes that were in use so far.
    pub(crate) fn peak(&self) -> u64 {
        self.usage.lock().peak
    }

    /// Who is charged for what the host allocates for its guests.
    #[inline]
    pub(crate) fn owner(&self) -> Owner {
        self.heap.owner()
    }

    /// The account of all guests.
    #[inline]
    pub(crate) fn node(&self) -> &NodeAccount {
        &self.node
    }

    /// Its share of the node's descriptors.
    pub(crate) fn descriptors(&self) -> &Share {
        &self.descriptors
    }

    /// Takes descriptors for the host's work on a guest's behalf.
    ///
    /// # Errors
    /// When the container is at its cap; that is reported.
    pub(crate) fn take_descriptors(&self, amount: u64) -> Result<Lease, Shortage> {
        self.descriptors.take(amount).ok_or_else(|| self.report(Shortage::Descriptors))
    }

    /// Takes the place of a running command.
    ///
    /// # Errors
    /// When the container is at its cap, or the node's address space or memory maps are used up.
    pub(crate) fn take_command(&self) -> Result<Lease, Shortage> {
        self.commands.take(1).ok_or(Shortage::Instances)
    }

    /// Records an event for a refusal, at most once a minute for each reason, and makes room for the next attempt. Returns
    /// its argument.
    pub(crate) fn report(&self, shortage: Shortage) -> Shortage {
        match shortage {
            Shortage::Descriptors => self.warn(&self.descriptors, "TooManyOpenFiles", &shortage),
            _ => self.warn(&self.handlers, "TooManyRequests", &shortage),
        }
        self.end_standbys(shortage)
    }

    /// Records an event about the container's sockets, at most once a minute.
    pub(crate) fn warn_about_sockets(&self, reason: &'static str, message: &dyn Display) {
        self.warn(&self.descriptors, reason, message);
    }

    /// Records an event, unless there was one about this share within the last minute.
    pub(crate) fn warn(&self, share: &Share, reason: &'static str, message: &dyn Display) {
        if share.is_report_due() {
            self.event(reason, message);
        }
    }

    /// Records a warning among the pod's events.
    pub(crate) fn event(&self, reason: &'static str, message: &dyn Display) {
        Owner::NODE.run(|| (self.warn)(reason, message.to_string()));
    }

    /// Succeeds if its handler could have `count` instances in all.
    ///
    /// # Errors
    /// What it would be short of.
    pub(crate) fn fits_instances(&self, count: u64) -> Result<(), Shortage> {
        let usage = self.usage.lock();
        let each = usage.expected.bytes();
        let total = count * each + self.heap.bytes();
        if each == 0 || total > self.admission_limit(&usage, Priority::Normal) {
            Err(self.end_standbys(Shortage::MemoryLimit))
        } else if total.saturating_sub(usage.request) > self.node.free() {
            Err(self.end_standbys(Shortage::NodeMemory))
        } else {
            Ok(())
        }
    }

    /// Counts a connection of its handler until the result is dropped.
    pub(crate) fn count_connection(self: &Arc<Self>) -> ConnectionAccount {
        let mut usage = self.usage.lock();
        usage.connections += 1;
        self.sync_with_node(&mut usage);
        ConnectionAccount(self.clone())
    }

    /// Whether its memory has room for another connection.
    pub(crate) fn has_room_for_connection(&self) -> bool {
        let usage = self.usage.lock();
        let bytes = self.connection_bytes(&usage);
        let is_first = usage.connections == 0;
        is_first || (bytes < self.connection_allowance(&usage) && bytes < self.node.free())
    }

    /// Returns the reason when the container must end for lack of memory.
    pub(crate) async fn killed(&self) -> String {
        self.killed.cancelled().await;
        self.kill_reason.get().cloned().unwrap_or_default()
    }

    /// Whether the container must end for lack of memory.
    pub(crate) fn is_killed(&self) -> bool {
        self.kill_reason.get().is_some()
    }

    /// Measures its pod's volumes in memory if they have changed, and ends the container if they have grown too large.
    fn check_files(&self) -> Result<(), OutOfMemory> {
        let Some(files) = &self.files else { return Ok(()) };
        files.check().inspect_err(|error| self.kill(error.to_string()))
    }

    /// Starts [`Self::check_files`] on the container's threads: it takes long for many files, and other guests need this one.
    fn start_checking_files(self: &Arc<Self>) {
        if self.is_memory_counted() {
            return;
        }
        let was_measuring = self.is_measuring.swap(true, Relaxed);
        if was_measuring {
            return;
        }
        let account = self.clone();
        drop(self.threads.start(move || {
            let checked = account.wrote_to_memory();
            account.is_measuring.store(false, Relaxed);
            checked
        }));
    }

    /// Returns the memory of the deleted files that were closed at its end to the node's account. Blocking.
    pub(crate) fn release_files(&self) {
        // The container has ended already.
        let _ = self.check_files();
    }

    fn kill(&self, reason: String) {
        // The reason is set first, so that a task which the cancellation wakes finds it.
        self.kill_reason.get_or_init(|| reason);
        self.killed.cancel();
    }

    /// The bytes up to which further instances are admitted. An eighth of the limit stays free for probes, and for the growth
    /// of the instances that run.
    fn admission_limit(&self, usage: &Usage, priority: Priority) -> u64 {
        let limit = usage.limit.min(self.pod.room_for(usage.charged_to_pod));
        match priority {
            Priority::Normal => limit - limit / 8,
            Priority::Urgent => limit,
        }
    }

    /// Asks the idle instances to end whose memory would relieve the shortage; returns whether there are any.
    fn reclaim_idle(&self, shortage: Shortage) -> bool {
        match shortage {
            Shortage::PodMemory => self.node.reclaim_idle_of(|other| Arc::ptr_eq(&other.pod, &self.pod)),
            Shortage::NodeMemory => self.node.reclaim_idle(),
            _ => false,
        }
    }

    /// Frees memory of others, for `wanted` bytes more.
    fn reclaim_memory(&self, shortage: Shortage, wanted: u64) -> ReclaimOutcome {
        match shortage {
            Shortage::PodMemory => self.pod.reclaim_memory(self, wanted),
            Shortage::NodeMemory => self.node.reclaim_memory(self, wanted),
            _ => ReclaimOutcome::Refused,
        }
    }

    /// The bytes that count against its limit.
    fn guest_bytes(&self, usage: &Usage) -> u64 {
        usage.instance_bytes + self.heap.bytes()
    }

    fn connection_bytes(&self, usage: &Usage) -> u64 {
        usage.connections * DESCRIPTOR_BYTES + self.connection_heap.bytes()
    }

    fn connection_allowance(&self, usage: &Usage) -> u64 {
        (usage.limit.min(self.node.budget()) / 4).max(MIN_CONNECTION_BYTES)
    }

    /// Brings the accounts of its pod and of the node up to date; returns the bytes in use.
    fn sync_with_node(&self, usage: &mut Usage) -> u64 {
        let connections = self.connection_bytes(usage);
        let guests = self.guest_bytes(usage);
        // The little that an ended container still holds must not count against its next run.
        let in_pod = if usage.instance_bytes > 0 { guests } else { 0 };
        self.pod.record(usage.charged_to_pod, in_pod);
        usage.charged_to_pod = in_pod;
        let used = guests + connections;
        self.node.record_connections(usage.charged_connections, connections);
        usage.charged_connections = connections;
        self.node.record(usage.charged, used);
        usage.charged = used;
        usage.peak = usage.peak.max(used);
        used
    }
}

impl Writer for Account {
    fn wrote_to_memory(&self) -> std::io::Result<()> {
        self.check_files().map_err(|_| rustix::io::Errno::NOSPC.into())
    }

    fn is_memory_counted(&self) -> bool {
        self.files.as_ref().is_none_or(|files| files.is_up_to_date())
    }

    fn report_full(&self, VolumeLimit { claim, bytes }: &VolumeLimit) {
        let size = ByteSize(*bytes);
        self.event(
            "ClaimFull",
            &format!("the claim \"{claim}\" is full at its size of {size}; delete files, or expand it"),
        );
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        let usage = self.usage.get_mut();
        self.node.record(usage.charged, 0);
        self.node.record_connections(usage.charged_connections, 0);
    }
}

/// A connection of a handler, in its container's account.
pub(crate) struct ConnectionAccount(Arc<Account>);

impl ConnectionAccount {
    /// Runs the connection in the container's turns, and counts its buffers. Ends it early if it makes them grow to twice the
    /// allowance.
    pub(crate) async fn run(&self, connection: impl Future<Output = ()>) {
        let account = &self.0;
        let mut connection = std::pin::pin!(connection);
        let mut task = CpuTask::new(&account.cpu, Priority::Normal);
        std::future::poll_fn(|cx| {
            let heap = &account.connection_heap;
            let before = heap.bytes();
            let polled = task.poll(cx, |cx, _| heap.owner().run(|| connection.as_mut().poll(cx)));
            if heap.bytes() > before + DESCRIPTOR_BYTES / 2 {
                let mut usage = account.usage.lock();
                account.sync_with_node(&mut usage);
                if account.connection_bytes(&usage) > 2 * account.connection_allowance(&usage) {
                    return std::task::Poll::Ready(());
                }
            }
            polled
        })
        .await;
    }
}

impl Drop for ConnectionAccount {
    fn drop(&mut self) {
        let mut usage = self.0.usage.lock();
        usage.connections -= 1;
        self.0.sync_with_node(&mut usage);
    }
}
