//! The threads on which a container's calls on files and devices block. Such a call may never return, as on a network
//! file system that hangs, so no container shares them with another or with the node.
//!
//! Each container has the blocking pool of a tokio runtime that runs nothing else. It has threads only during calls and
//! for a moment after them, and nothing waits for them when the container or the node ends. The container is charged for
//! their CPU time.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sampan_cri::ContainerConfig;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{oneshot, watch};
use tokio_util::task::TaskTracker;

use super::cpu::{CpuAccount, clock};
use super::heap::Owner;

/// The most threads of a container.
const MAX_THREADS: usize = 8;
/// How long a thread waits for another call. Starting one takes about as long as a few calls.
const KEEP_ALIVE: Duration = Duration::from_millis(250);
/// A thread that still exists this long after its container's end is blocked.
const BLOCKED_AFTER: Duration = Duration::from_secs(2);
/// A workload gets no further container while its ended ones have left so many blocked threads.
const MAX_BLOCKED: usize = 2 * MAX_THREADS;

/// See the module's description. Clones share the threads.
#[derive(Clone)]
pub(crate) struct FileThreads(Arc<Pool>);

struct Pool {
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
    handle: Handle,
    /// How many abandoned calls are in tokio's queue, which keeps them with their buffers and files. New calls wait while
    /// there are many. Calls that are not abandoned must not count: those of WASI 0.3 are not polled while their guest is
    /// in a synchronous call, which may need a thread itself.
    abandoned_calls: watch::Sender<usize>,
    threads: Arc<AtomicUsize>,
    cpu: Arc<OnceLock<Arc<CpuAccount>>>,
    visits: TaskTracker,
}

/// Charges what the calling thread has used since it last did so.
fn charge_thread(cpu: &OnceLock<Arc<CpuAccount>>) {
    let used = clock::take_uncharged();
    if let Some(cpu) = cpu.get() {
        cpu.charge(used);
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl FileThreads {
    /// A pool without threads.
    ///
    /// # Errors
    /// When tokio cannot create a runtime.
    pub(crate) fn new() -> io::Result<Self> {
        let threads = Arc::new(AtomicUsize::new(0));
        let started = threads.clone();
        let stopped = threads.clone();
        let cpu = Arc::new(OnceLock::new());
        let charged = cpu.clone();
        let runtime = Builder::new_current_thread()
            .max_blocking_threads(MAX_THREADS)
            .thread_keep_alive(KEEP_ALIVE)
            .thread_name("sampan-files")
            .on_thread_start(move || {
                started.fetch_add(1, Relaxed);
                super::guest_threads::lower_priority();
            })
            .on_thread_stop(move || {
                charge_thread(&charged);
                stopped.fetch_sub(1, Relaxed);
            })
            .build()?;
        let handle = runtime.handle().clone();
        let abandoned_calls = watch::Sender::new(0);
        let visits = TaskTracker::new();
        Ok(Self(Arc::new(Pool { runtime: Some(runtime), handle, abandoned_calls, threads, cpu, visits })))
    }

    /// Counts the guests that [visit](super::visit) these threads.
    pub(super) fn visits(&self) -> &TaskTracker {
        &self.0.visits
    }

    /// Charges this account for the threads' CPU time from now on.
    pub(super) fn charge_to(&self, cpu: &Arc<CpuAccount>) {
        self.0.cpu.get_or_init(|| cpu.clone());
    }

    /// Runs blocking work when a thread is free; the caller's owner is charged for what it allocates.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let pending = self.admit().await;
        let result = self.start(work).await;
        pending.complete();
        result
    }

    /// Queues work at once, which also happens if nobody waits for its result. The caller bounds how much it queues.
    pub(crate) fn start<T, W>(&self, work: W) -> impl Future<Output = io::Result<T>> + use<T, W>
    where
        T: Send + 'static,
        W: FnOnce() -> io::Result<T> + Send + 'static,
    {
        let (done, result) = oneshot::channel();
        let owner = Owner::current();
        self.spawn(Box::new(move || {
            drop(done.send(owner.run(work)));
            if owner == Owner::NODE {
                // The node's own work, such as unpacking the image's files, must not start a container in debt.
                clock::take_uncharged();
            }
        }));
        async { result.await.map_err(io::Error::other)? }
    }

    /// Drops a value whose `Drop` may block, such as a file.
    pub(crate) fn close(&self, value: impl Send + 'static) {
        self.spawn(Box::new(move || drop(value)));
    }

    /// The work is boxed, so that tokio's code for a task is compiled once for all callers.
    fn spawn(&self, work: Box<dyn FnOnce() + Send>) {
        // A runtime that is shut down would discard the work.
        let pool = self.0.clone();
        self.0.handle.spawn_blocking(move || {
            work();
            charge_thread(&pool.cpu);
            drop(pool);
        });
    }

    /// Waits until the queue has few abandoned calls.
    async fn admit(&self) -> PendingCall<'_> {
        let mut abandoned_calls = self.0.abandoned_calls.subscribe();
        // This cannot fail, since the pool has the sender.
        drop(abandoned_calls.wait_for(|count| *count < MAX_THREADS).await);
        PendingCall(Some(self))
    }
}

/// A call in progress. If it is dropped before it is complete, it counts as abandoned until its work has left the queue.
struct PendingCall<'a>(Option<&'a FileThreads>);

impl PendingCall<'_> {
    fn complete(mut self) {
        self.0.take();
    }
}

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        if let Some(threads) = self.0 {
            let abandoned_calls = threads.0.abandoned_calls.clone();
            abandoned_calls.send_modify(|count| *count += 1);
            // The queue is first in, first out, so this runs only after the abandoned work has left it.
            threads.spawn(Box::new(move || abandoned_calls.send_modify(|count| *count -= 1)));
        }
    }
}

/// What the containers of a pod that is restarted or replaced have in common.
#[derive(Clone)]
pub(crate) struct Workload {
    /// Namespace, container and image.
    names: [String; 3],
    mounts: Vec<PathBuf>,
}

impl Workload {
    pub(crate) fn of(namespace: &str, config: &ContainerConfig) -> Self {
        Self {
            names: [namespace.to_owned(), config.name.clone(), config.image.clone()],
            mounts: config.mounts.iter().map(|mount| mount.host_path.clone()).collect(),
        }
    }

    fn shares_a_mount(&self, other: &Self) -> bool {
        self.names == other.names && self.mounts.iter().any(|mount| other.mounts.contains(mount))
    }
}

/// The threads that ended containers have left in the kernel. Without a limit, each restart would add to them.
#[derive(Default)]
pub(crate) struct AbandonedThreads(Mutex<Vec<(Workload, Instant, Arc<AtomicUsize>)>>);

/// Earlier runs of a container have left too many threads in calls that do not return.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("a volume does not respond: {blocked} calls of this container's earlier runs have not returned")]
pub(crate) struct UnresponsiveVolume {
    blocked: usize,
}

impl AbandonedThreads {
    /// Records the threads of a container that has ended, or could not be created.
    pub(crate) fn add(&self, workload: Workload, threads: &FileThreads, now: Instant) {
        let mut all = self.0.lock();
        all.push((workload, now, threads.0.threads.clone()));
        all.retain(|(.., threads)| threads.load(Relaxed) > 0);
    }

    /// Succeeds if the workload may have another container.
    ///
    /// # Errors
    /// When [`MAX_BLOCKED`] threads of its earlier containers are still blocked.
    pub(crate) fn admit(&self, workload: &Workload, now: Instant) -> Result<(), UnresponsiveVolume> {
        let all = self.0.lock();
        let own = all
            .iter()
            .filter(|(other, ended, _)| *ended + BLOCKED_AFTER <= now && other.shares_a_mount(workload));
        match own.map(|(.., threads)| threads.load(Relaxed)).sum() {
            blocked @ MAX_BLOCKED.. => Err(UnresponsiveVolume { blocked }),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use parking_lot::RwLock;

    use super::*;

    async fn until_threads(pool: &FileThreads, count: usize) {
        while pool.0.threads.load(Relaxed) != count {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    #[tokio::test]
    async fn the_container_is_charged_for_its_calls_but_not_for_the_nodes() {
        let cpu = CpuAccount::new(&Arc::new(crate::account::cpu::Scheduler::new(1)), None);
        let pool = FileThreads::new().unwrap();
        pool.charge_to(&cpu);
        let work = || {
            clock::spin(Duration::from_millis(20));
            Ok(())
        };
        pool.run(work).await.unwrap();
        let heap = crate::account::heap::Heap::new();
        heap.owner().poll(pool.run(work)).await.unwrap();
        until_threads(&pool, 0).await;
        assert!((20_000_000..40_000_000).contains(&cpu.used()), "{}", cpu.used());
    }

    #[tokio::test]
    async fn calls_that_are_not_polled_keep_no_other_call_waiting() {
        let pool = FileThreads::new().unwrap();
        let mut suspended: Vec<_> = (0..2 * MAX_THREADS).map(|_| Box::pin(pool.run(|| Ok(())))).collect();
        for call in &mut suspended {
            drop(call.as_mut().now_or_never());
        }
        assert_eq!(pool.run(|| Ok(1)).await.unwrap(), 1);
    }

    #[tokio::test]
    #[allow(clippy::await_holding_lock, reason = "the lock stands for a file system that hangs")]
    async fn calls_that_hang_are_bounded_for_a_container_and_for_its_successors() {
        let mount = Arc::new(RwLock::new(()));
        let workload = |path: &str| Workload { names: Default::default(), mounts: vec![path.into()] };
        let hung = mount.write();
        let abandoned = AbandonedThreads::default();
        let now = Instant::now();
        let pools = [FileThreads::new().unwrap(), FileThreads::new().unwrap()];
        for pool in &pools {
            assert_eq!(abandoned.admit(&workload("/hung"), now + BLOCKED_AFTER), Ok(()));
            // Each call is abandoned once it has begun, as by a probe's timeout.
            for count in 1..=100 {
                let mount = mount.clone();
                let (begin, begun) = oneshot::channel();
                let block = move || {
                    drop((begin.send(()), mount.read()));
                    Ok(())
                };
                let mut call = Box::pin(pool.run(block));
                if count <= MAX_THREADS {
                    tokio::select! {
                        _ = &mut call => panic!("the call has returned"),
                        _ = begun => {}
                    }
                } else {
                    assert!(call.now_or_never().is_none());
                }
            }
            until_threads(pool, MAX_THREADS).await;
            abandoned.add(workload("/hung"), pool, now);
        }
        assert!(Arc::strong_count(&mount) <= 1 + 4 * MAX_THREADS, "abandoned calls do not pile up");
        assert!(abandoned.admit(&workload("/hung"), now + BLOCKED_AFTER).is_err());
        assert_eq!(abandoned.admit(&workload("/other"), now + BLOCKED_AFTER), Ok(()));
        assert_eq!(FileThreads::new().unwrap().run(|| Ok(1)).await.unwrap(), 1);
        drop(hung);
        for pool in &pools {
            until_threads(pool, 0).await;
        }
        assert_eq!(abandoned.admit(&workload("/hung"), now + BLOCKED_AFTER), Ok(()));
    }
}
