//! What the machine's handle, its checkpoint thread and its readers share, and the steps that
//! bring the overlay into the tables.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use tokio::sync::{Semaphore, watch};

use super::checkpointer::Job;
use super::config::{Background, DurableConfig};
use super::dir::DataDir;
use super::last_good::LastGood;
use crate::disk::{Disk, is_no_space, is_read_only};
use crate::machine::{Core, Frozen, Position};
use crate::storage::StorageError;
use crate::tables::Tables;
use crate::wal::LogId;
use sampan_util::error::chain;
use sampan_util::kept::is_media_error;

/// How often a full device is tried again.
const RETRY: Duration = Duration::from_secs(1);
/// For how long a write that the medium refuses is tried again, before the store fails.
pub const WRITE_RETRY_LIMIT: Duration = Duration::from_secs(30);
/// At least so many records of history are swept by a checkpoint or a transaction of its own.
const SWEEP: usize = 1_000;
/// The most reads from the tables at a time. Each needs a thread, which keeps a decompressor of 100 kB and the allocator's caches.
const MAX_READS: usize = 4;

/// The log under the machine, as far as the machine needs it.
pub trait DurableLog: Send + Sync + 'static {
    /// Makes the log durable up to an entry; blocks. The tables never hold an entry that the log
    /// could still lose.
    fn make_durable(&self, upto: LogId) -> Result<(), StorageError>;
}

/// See the module's description.
pub(super) struct Shared {
    pub(super) core: Arc<Core>,
    pub(super) dir: DataDir,
    pub(super) config: DurableConfig,
    pub(super) log_disk: Disk,
    pub(super) tables_disk: Disk,
    /// Held while the state is changed.
    pub(super) writer: Mutex<()>,
    /// Locked while they are written; `None` once the store is closed.
    pub(super) tables: Mutex<Option<Tables>>,
    /// A read from the tables holds a permit.
    reads: Arc<Semaphore>,
    pub(super) log_bytes: AtomicU64,
    /// What volatile entries since the last checkpoint take in the memory of the log.
    pub(super) passed: AtomicUsize,
    pub(super) log: OnceLock<Arc<dyn DurableLog>>,
    pub(super) last_good: Mutex<LastGood>,
    /// To the checkpoint thread, where there is one.
    pub(super) jobs: Mutex<Option<Sender<Job>>>,
    /// Once set it stays, and nothing is written any more: the state may then hold what the log does not.
    read_only: AtomicBool,
    progress: Mutex<Progress>,
    progressed: Condvar,
    /// The same for tasks, which wait without a thread.
    pub(super) moved: watch::Sender<()>,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").field("dir", &self.dir).field("progress", &*self.progress.lock()).finish()
    }
}

/// The progress of the checkpoint thread.
#[derive(Clone, Debug, Default)]
pub(super) struct Progress {
    /// Where the tables stand, durably.
    pub(super) position: Position,
    pub(super) checkpoints: u64,
    /// How many records the tables have,
    pub(super) records: u64,
    /// and how long their file is.
    pub(super) tables_bytes: u64,
    /// The tables' device is full.
    pub(super) tables_full: bool,
    /// The log's device is full.
    pub(super) log_full: bool,
    /// The errors of the last writes to the log and to the tables, while these are tried again.
    pub(super) log_error: Option<String>,
    pub(super) tables_error: Option<String>,
    /// The store is closing: nothing waits any longer.
    pub(super) stopping: bool,
    /// What ended the store, if something did.
    pub(super) failed: Option<String>,
}

/// Whether the tables are durable now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TablesDurability {
    Yes,
    /// Not now; the log still has everything.
    No,
}

impl Shared {
    pub(super) fn new(
        core: Arc<Core>,
        dir: DataDir,
        config: DurableConfig,
        disks: (Disk, Disk),
        tables: Tables,
    ) -> Self {
        let progress = Progress {
            position: tables.meta().position.clone(),
            records: tables.meta().records,
            tables_bytes: tables.file_len(),
            ..Progress::default()
        };
        let last_good = LastGood::new(&dir, config.last_good_interval);
        Self {
            core,
            dir,
            config,
            log_disk: disks.0,
            tables_disk: disks.1,
            writer: Mutex::new(()),
            tables: Mutex::new(Some(tables)),
            reads: Arc::new(Semaphore::new(MAX_READS)),
            log_bytes: AtomicU64::new(0),
            passed: AtomicUsize::new(0),
            log: OnceLock::new(),
            last_good: Mutex::new(last_good),
            jobs: Mutex::default(),
            read_only: AtomicBool::new(false),
            progress: Mutex::new(progress),
            progressed: Condvar::new(),
            moved: watch::channel(()).0,
        }
    }

    /// Reads from the tables when a permit is free.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        if self.config.background == Background::Inline {
            return work();
        }
        // A task of its own holds the permit: the caller may be the response to a client that has stopped reading.
        let reads = Arc::clone(&self.reads);
        let read = sampan_util::spawn(async move {
            let _permit = reads.acquire().await;
            Background::Threads.run(work).await
        });
        read.await.map_err(|error| StorageError::Unavailable {
            why: format!("reading the store failed: {error}"),
        })?
    }

    pub(super) fn progress(&self) -> Progress {
        self.progress.lock().clone()
    }

    /// Changes the progress and wakes the tasks that wait for it.
    pub(super) fn update(&self, change: impl FnOnce(&mut Progress)) {
        change(&mut self.progress.lock());
        self.progressed.notify_all();
        self.moved.send_replace(());
    }

    pub(super) fn is_read_only(&self) -> bool {
        self.read_only.load(Ordering::SeqCst)
    }

    pub(super) fn is_full(&self) -> bool {
        let progress = self.progress.lock();
        progress.log_full || progress.tables_full
    }

    pub(super) fn turn_read_only(&self) {
        if !self.read_only.swap(true, Ordering::SeqCst) {
            tracing::error!(path = %self.dir.path().display(), "the database's disk is read-only; writes are refused");
            self.update(|_| {});
        }
    }

    /// Whether a write failed because the device is read-only, which is then noted. The write during which a file
    /// system turns read-only gets the device's own error.
    pub(super) fn failed_as_read_only(&self, error: &std::io::Error) -> bool {
        if is_read_only(error) || self.dir.is_read_only() {
            self.turn_read_only();
        }
        self.is_read_only()
    }

    /// Notes what was durably brought into the tables.
    pub(super) fn record_checkpoint(&self, tables: &Tables) {
        self.update(|progress| {
            progress.position = tables.meta().position.clone();
            progress.records = tables.meta().records;
            progress.tables_bytes = tables.file_len();
        });
    }

    /// The error for writes once the machine has failed or closed.
    pub(super) fn check(&self) -> Result<(), StorageError> {
        let progress = self.progress.lock();
        if let Some(why) = &progress.failed {
            return Err(StorageError::Unavailable { why: why.clone() });
        }
        if progress.stopping {
            return Err(StorageError::Unavailable { why: "it was closed".into() });
        }
        Ok(())
    }

    /// Waits until `done`. Refuses where the tables' device is full.
    pub(super) async fn wait_until(&self, done: impl Fn(&Self) -> bool) -> Result<(), StorageError> {
        let mut moved = self.moved.subscribe();
        loop {
            if let Some(why) = self.progress.lock().failed.clone() {
                return Err(StorageError::Unavailable { why });
            }
            if self.is_read_only() {
                return Err(StorageError::ReadOnly);
            }
            if done(self) {
                return Ok(());
            }
            if self.config.background == Background::Inline {
                // No other thread does it.
                self.checkpoint_frozen();
                if done(self) {
                    return Ok(());
                }
            }
            if self.progress.lock().tables_full {
                // Writers that wait to retry may do so now.
                self.progressed.notify_all();
                return Err(StorageError::NoSpace);
            }
            if moved.changed().await.is_err() {
                return Err(StorageError::Unavailable { why: "it was closed".into() });
            }
        }
    }

    pub(super) fn has_frozen(&self) -> bool {
        self.core.state.read().frozen.is_some()
    }

    /// Whether there is a generation on its way and the next one is full as well.
    pub(super) fn is_crowded(&self) -> bool {
        let (overlay, frozen) = self.overlay();
        frozen && self.exceeds(overlay, 2)
    }

    fn overlay(&self) -> (usize, bool) {
        let state = self.core.state.read();
        (state.active.bytes(), state.frozen.is_some())
    }

    /// Whether overlay or log exceed their limit so many times over. Entries that leave nothing in the
    /// overlay fill the log, too.
    fn exceeds(&self, overlay: usize, times: usize) -> bool {
        let limit = self.config.checkpoint_bytes;
        let log = usize::try_from(self.log_bytes.load(Ordering::Relaxed)).unwrap_or(usize::MAX);
        overlay >= times * limit || log > times * (4 * limit + 3 * self.config.segment_bytes)
    }

    /// Begins a checkpoint where the overlay is full. The writer calls this.
    pub(super) fn freeze_if_full(&self) {
        if self.is_read_only() {
            // No checkpoint comes, and the log must drop its entries all the same.
            if self.passed.load(Ordering::Relaxed) >= self.config.checkpoint_bytes / 8 {
                self.passed.store(0, Ordering::Relaxed);
                self.update(|_| {});
            }
            return;
        }
        let (overlay, frozen) = self.overlay();
        // The log drops entries only after a checkpoint, also those that leave nothing in the tables.
        let passed = self.passed.load(Ordering::Relaxed) >= self.config.checkpoint_bytes;
        if !frozen && (passed || self.exceeds(overlay, 1)) {
            self.freeze();
        }
    }

    /// Hands the overlay on to be written into the tables, unless one is on its way already. The
    /// writer calls this.
    pub(super) fn freeze(&self) {
        let checkpointed = self.progress.lock().position.applied;
        let mut state = self.core.state.write();
        if state.frozen.is_some() || state.position.applied <= checkpointed && state.active.is_empty() {
            return;
        }
        let frozen = Frozen { layer: std::mem::take(&mut state.active), position: state.position.clone() };
        state.frozen = Some(Arc::new(frozen));
        drop(state);
        self.passed.store(0, Ordering::Relaxed);
        if self.config.background == Background::Inline {
            return self.checkpoint_frozen();
        }
        self.send_job(Job::Checkpoint);
    }

    /// See [`super::Machine::begin_checkpoint`].
    pub(super) fn begin_checkpoint(&self) {
        if self.config.background == Background::Threads && !self.is_read_only() && !self.is_full() {
            let _writer = self.writer.lock();
            self.freeze();
        }
    }

    /// Sends a job to the checkpoint thread, if there is one.
    pub(super) fn send_job(&self, job: Job) {
        if let Some(jobs) = &*self.jobs.lock() {
            // It is `None` only when the store closes.
            let _ = jobs.send(job);
        }
    }

    /// Writes the frozen generation into the tables.
    pub(super) fn checkpoint_frozen(&self) {
        let Some(frozen) = self.core.state.read().frozen.clone() else { return };
        match self.settle(|| self.log_is_durable(frozen.position.applied)) {
            Ok(TablesDurability::Yes) => {}
            Ok(TablesDurability::No) => return,
            Err(error) => return self.fail(&format!("the log cannot be written: {}", chain(&error))),
        }
        // The directory is marked first, so that no older program opens tables that it would misread.
        match self.settle(|| self.dir.mark(frozen.position.level).map_err(StorageError::Io)) {
            Ok(TablesDurability::Yes) => {}
            Ok(TablesDurability::No) => return,
            Err(error) => return self.fail(&format!("a checkpoint failed: {}", chain(&error))),
        }
        let mut tables = self.tables.lock();
        let Some(tables) = &mut *tables else { return };
        let current = self.core.state.read().frozen.clone();
        if !current.is_some_and(|current| Arc::ptr_eq(&current, &frozen)) {
            // The whole state was replaced meanwhile.
            return;
        }
        let budget = SWEEP.max(frozen.layer.len() * 2);
        let written = tables
            .checkpoint(&frozen, budget)
            .and_then(|()| self.settle(|| tables.settle().map_err(StorageError::Io)));
        match written {
            Ok(TablesDurability::Yes) => {}
            Ok(TablesDurability::No) => return,
            Err(error) => return self.fail(&format!("a checkpoint failed: {}", chain(&error))),
        }
        match tables.read() {
            Ok(read) => {
                let mut state = self.core.state.write();
                state.tables = Some(Arc::new(read));
                state.frozen = None;
            }
            Err(error) => return self.fail(&format!("the tables cannot be read: {}", chain(&error))),
        }
        self.record_checkpoint(tables);
        self.update(|progress| progress.checkpoints += 1);
    }

    fn log_is_durable(&self, upto: LogId) -> Result<(), StorageError> {
        self.log.get().map_or(Ok(()), |log| log.make_durable(upto))
    }

    /// Makes the log durable up to what is applied.
    pub(super) fn settle_log(&self) -> Result<(), StorageError> {
        let applied = self.core.state.read().position.applied;
        self.log_is_durable(applied)
    }

    /// Repeats a step as long as the device is full, and for a while if its medium fails; tries once where there is no
    /// thread that could wait.
    fn settle(&self, step: impl Fn() -> Result<(), StorageError>) -> Result<TablesDurability, StorageError> {
        let mut failing_since = None;
        loop {
            if self.is_read_only() {
                return Ok(TablesDurability::No);
            }
            match step() {
                Ok(()) => {
                    if failing_since.is_some() {
                        tracing::info!("the store's tables can be written again");
                        self.update(|progress| progress.tables_error = None);
                    }
                    if self.progress.lock().tables_full {
                        tracing::info!("space is available again; the store's tables are up to date");
                        self.update(|progress| progress.tables_full = false);
                    }
                    return Ok(TablesDurability::Yes);
                }
                Err(error) if no_space(&error) => {
                    if !self.progress.lock().tables_full {
                        tracing::warn!("no space left for the store's tables; new writes will be refused");
                        self.update(|progress| progress.tables_full = true);
                    }
                    if self.config.background == Background::Inline || self.pause(RETRY) {
                        return Ok(TablesDurability::No);
                    }
                }
                Err(StorageError::Io(error)) if self.failed_as_read_only(&error) => {}
                Err(StorageError::Io(error)) if is_media_error(&error) => {
                    let since = *failing_since.get_or_insert_with(Instant::now);
                    if self.config.background == Background::Inline || since.elapsed() > WRITE_RETRY_LIMIT {
                        return Err(error.into());
                    }
                    // The backend still has all blocks of the failed write, and writes each again.
                    let why = format!("failed to write {}: {error}", self.dir.tables().display());
                    tracing::warn!("{why}; retrying");
                    self.update(|progress| progress.tables_error = Some(why));
                    if self.pause(RETRY) {
                        return Ok(TablesDurability::No);
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Sweeps what compactions left in the tables, where it is much.
    pub(super) fn sweep(&self) {
        let compacted = self.core.state.read().position.compacted;
        let mut tables = self.tables.lock();
        let Some(tables) = &mut *tables else { return };
        if tables.unswept(compacted) < SWEEP as u64 || self.progress.lock().tables_full || self.is_read_only()
        {
            // The next checkpoint includes the sweep.
            return;
        }
        while tables.unswept(compacted) > 0 {
            let swept = tables
                .sweep(compacted, SWEEP)
                .and_then(|()| self.settle(|| tables.settle().map_err(StorageError::Io)));
            match swept {
                Ok(TablesDurability::Yes) => {}
                Ok(TablesDurability::No) => return,
                Err(error) => {
                    return self.fail(&format!("failed to remove compacted history: {}", chain(&error)));
                }
            }
        }
        match tables.read() {
            Ok(read) => {
                self.core.state.write().tables = Some(Arc::new(read));
                self.record_checkpoint(tables);
            }
            Err(error) => self.fail(&format!("the tables cannot be read: {}", chain(&error))),
        }
    }

    /// Waits until something changes, for `at_most`; returns whether the store is closing.
    fn pause(&self, at_most: Duration) -> bool {
        let mut progress = self.progress.lock();
        if !progress.stopping {
            self.progressed.wait_for(&mut progress, at_most);
        }
        progress.stopping
    }

    /// The store cannot go on: writes are refused from now on, watches end.
    pub(super) fn fail(&self, why: &str) {
        tracing::error!(why, "the store no longer accepts writes");
        self.update(|progress| {
            progress.failed.get_or_insert_with(|| why.to_owned());
        });
        self.core.hub.close(why);
    }

    /// Closes everything; nothing is read or written after this.
    pub(super) fn end(&self) {
        self.update(|progress| progress.stopping = true);
        self.core.hub.close("it was closed");
        {
            let mut state = self.core.state.write();
            state.closed = true;
            state.tables = None;
        }
        // The tables' file is closed before the directory is released.
        drop(self.tables.lock().take());
        self.dir.release();
    }
}

fn no_space(error: &StorageError) -> bool {
    match error {
        StorageError::NoSpace => true,
        StorageError::Io(error) => is_no_space(error),
        _ => false,
    }
}
