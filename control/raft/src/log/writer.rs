//! The log's one writer: gathers what waits and writes it with one sync.
//!
//! A member that is alone puts off what no other member needs (volatile entries, purges) until the
//! next write that matters. Where its device is full, it takes the entries back that could not be
//! written: they become blank ones, which cost nothing, and their proposers get an error.
//! A member of many cannot: others may have them already. It waits for space.
//!
//! A write that the medium refuses is made again from memory, in another segment, while its callers wait.
//!
//! On a read-only device a member that is alone goes on in memory, and takes back every entry that a client would take
//! for stored. A member of many fails, so that it neither acknowledges nor votes.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use openraft::EntryPayload;
use openraft::storage::IOFlushed;
use sampan_store::wal::{LogId, Record, Wal};
use sampan_store::{Background, Command, Machine, WRITE_RETRY_LIMIT};
use sampan_util::backoff;
use sampan_util::kept::is_media_error;
use tokio::sync::oneshot;

use super::{Shared, codec, no_space};
use crate::types::{Entry, Proposal, RaftLogId, TypeConfig, to_wal};

/// A write is closed at this size, so that its first writer does not wait for too many others.
const BATCH_BYTES: usize = 1 << 20;
/// The most records that are put off.
const PUT_OFF: usize = 10_000;
/// How often a member that must wait for space tries a full device again.
const RETRY: Duration = Duration::from_millis(200);
/// The longest pause before a write that the medium has refused is tried again.
const MAX_RETRY: Duration = Duration::from_secs(2);

/// The caller that waits for a write.
pub(super) enum Completion {
    Raft(IOFlushed<TypeConfig>),
    Caller(oneshot::Sender<io::Result<()>>),
    Thread(std::sync::mpsc::Sender<io::Result<()>>),
}

impl Completion {
    fn complete(self, result: io::Result<()>) {
        match self {
            Self::Raft(flushed) => flushed.io_completed(result),
            // The caller may have stopped waiting.
            Self::Caller(caller) => drop(caller.send(result)),
            Self::Thread(caller) => drop(caller.send(result)),
        }
    }
}

/// What the writer is asked to do.
pub(super) enum Job {
    /// Write entries.
    Append { entries: Vec<Entry>, done: Completion },
    /// Write a vote or a truncation.
    Record { record: Record, done: Completion },
    /// Entries up to here are no longer needed.
    Purge { upto: LogId },
    /// Write what was put off. It fails unless the entries up to this one are durable afterwards.
    Flush { upto: LogId, done: Completion },
    /// End.
    Stop { flush: bool },
}

impl Job {
    fn bytes(&self) -> usize {
        match self {
            Self::Append { entries, .. } => entries.iter().map(codec::weight).sum(),
            _ => 0,
        }
    }

    /// Answers with an error, as the writer's thread has ended.
    pub(super) fn refuse(self) {
        match self {
            Self::Append { done, .. } | Self::Record { done, .. } | Self::Flush { done, .. } => {
                done.complete(Err(super::ended()));
            }
            Self::Purge { .. } | Self::Stop { .. } => {}
        }
    }
}

/// Whether to go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriterFlow {
    GoOn,
    End,
}

pub(super) struct Writer {
    wal: Wal,
    shared: Weak<Shared>,
    machine: Weak<Machine>,
    background: Background,
    /// Records that the next write begins with.
    put_off: Vec<Record>,
    /// The newest committed entry that the log records.
    committed: Option<RaftLogId>,
    failed: bool,
    /// Whether the machine has been told of a write that is tried again.
    has_error: bool,
}

/// What is written together.
#[derive(Default)]
struct Batch {
    records: Vec<Record>,
    dones: Vec<Completion>,
    must_sync: bool,
    /// Those who wait until the entries up to one are durable.
    flushes: Vec<(LogId, Completion)>,
    /// The entries that must not take effect unless they are written.
    durable: Vec<RaftLogId>,
    purge: Option<LogId>,
    then: Option<WriterFlow>,
}

/// The failed attempts at one write.
#[derive(Default)]
struct Failures {
    count: u32,
    since: Option<Instant>,
}

impl Failures {
    /// Counts another one. Returns the pause before the next attempt; `None` if it is time to give up.
    fn next_pause(&mut self) -> Option<Duration> {
        let since = *self.since.get_or_insert_with(Instant::now);
        let pause = backoff::exponential(RETRY, MAX_RETRY, self.count);
        self.count += 1;
        (since.elapsed() < WRITE_RETRY_LIMIT).then_some(pause)
    }
}

impl Writer {
    pub(super) fn new(wal: Wal, shared: &Arc<Shared>, machine: &Arc<Machine>) -> Self {
        Self {
            wal,
            shared: Arc::downgrade(shared),
            machine: Arc::downgrade(machine),
            background: machine.config().background,
            put_off: Vec::new(),
            committed: None,
            failed: false,
            has_error: false,
        }
    }

    /// Works until it is stopped.
    pub(super) fn run(mut self, jobs: &Receiver<Job>) {
        while let Ok(first) = jobs.recv() {
            let mut bytes = first.bytes();
            let mut batch = vec![first];
            while bytes < BATCH_BYTES {
                let Ok(job) = jobs.try_recv() else { break };
                bytes += job.bytes();
                batch.push(job);
            }
            if self.process(batch) == WriterFlow::End {
                break;
            }
        }
        // Later callers get an error at once.
        while let Ok(job) = jobs.try_recv() {
            job.refuse();
        }
    }

    /// Runs the jobs, with one sync at most unless they need several segments.
    pub(super) fn process(&mut self, jobs: Vec<Job>) -> WriterFlow {
        let Some(shared) = self.shared.upgrade() else {
            jobs.into_iter().for_each(Job::refuse);
            return WriterFlow::End;
        };
        let batch = match self.gather(&shared, jobs) {
            Ok(batch) => batch,
            Err((batch, error)) => {
                self.fail(&error);
                return complete_batch(batch, &Err(error));
            }
        };
        let Batch { records, dones, must_sync, flushes, durable, purge, then } = batch;
        if let Some(upto) = purge.filter(|_| !self.is_read_only()) {
            // Before the write: it may need the segments that this frees.
            self.wal.recycle(upto);
        }
        self.put_off.extend(records);
        let mut result = if self.failed {
            Err(super::ended())
        } else if self.is_read_only() {
            Err(io::ErrorKind::ReadOnlyFilesystem.into())
        } else if must_sync || self.put_off.len() > PUT_OFF {
            self.write(&shared, then == Some(WriterFlow::End))
        } else {
            Ok(())
        };
        self.report_log_size(&shared);
        for (upto, done) in flushes {
            done.complete(copy(&result).and_then(|()| self.check_written(upto)));
        }
        if let Err(error) = &result
            && !self.failed
            && self.is_read_only()
        {
            if shared.alone.load(Ordering::SeqCst) {
                self.put_off = Vec::new();
                durable.into_iter().for_each(|id| shared.memory.lock().take_back(id));
                result = Ok(());
            } else {
                self.fail(error);
            }
        }
        complete_batch(Batch { dones, then, ..Batch::default() }, &result)
    }

    /// Entries that were taken back count as appended, but they stay put off until the device has space for them.
    fn check_written(&self, upto: LogId) -> io::Result<()> {
        let is_needed =
            |record: &Record| matches!(record, Record::Entry { id, .. } if id.index <= upto.index);
        if self.put_off.iter().any(is_needed) { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn is_read_only(&self) -> bool {
        self.machine.upgrade().is_some_and(|machine| machine.is_read_only())
    }

    fn gather(&self, shared: &Shared, jobs: Vec<Job>) -> Result<Batch, (Batch, io::Error)> {
        let alone = shared.alone.load(Ordering::SeqCst);
        let mut batch = Batch::default();
        let mut failed = None;
        for job in jobs {
            match job {
                Job::Append { entries, done } => {
                    for entry in &entries {
                        batch.must_sync |= !alone || !codec::is_volatile(entry);
                        batch.durable.extend(must_be_durable(shared, entry).then_some(entry.log_id));
                        match codec::stored_payload_of(entry) {
                            Ok(payload) => {
                                batch.records.push(Record::Entry { id: to_wal(Some(entry.log_id)), payload })
                            }
                            Err(error) => failed = Some(error),
                        }
                    }
                    batch.dones.push(done);
                }
                Job::Record { record, done } => {
                    batch.records.push(record);
                    batch.dones.push(done);
                    batch.must_sync = true;
                }
                Job::Purge { upto } => {
                    batch.records.push(Record::Purge(upto));
                    batch.purge = batch.purge.max(Some(upto));
                }
                Job::Flush { upto, done } => {
                    batch.flushes.push((upto, done));
                    batch.must_sync |= !self.put_off.is_empty() || !batch.records.is_empty();
                }
                Job::Stop { flush } => {
                    batch.must_sync |= flush && !(self.put_off.is_empty() && batch.records.is_empty());
                    batch.then = Some(WriterFlow::End);
                }
            }
        }
        match failed {
            None => Ok(batch),
            Some(error) => Err((batch, error)),
        }
    }

    /// Writes everything that was put off, and what is new.
    fn write(&mut self, shared: &Shared, last_chance: bool) -> io::Result<()> {
        let committed = shared.memory.lock().committed;
        if committed > self.committed {
            // An earlier attempt on a full device has left its mark.
            self.put_off.retain(|record| !matches!(record, Record::Committed(_)));
            self.put_off.insert(0, Record::Committed(to_wal(committed)));
        }
        let mut failures = Failures::default();
        loop {
            let began = Instant::now();
            match self.append_chunks() {
                Ok(()) => {
                    shared.sync_times.lock().record(Instant::now(), began.elapsed());
                    if std::mem::take(&mut self.has_error) {
                        tracing::info!("the store's log can be written again");
                        self.record_error(None);
                    }
                    self.committed = self.committed.max(committed);
                    self.record_disk_full(shared, false);
                    return Ok(());
                }
                Err(error) if no_space(&error) => {
                    self.record_disk_full(shared, true);
                    if shared.alone.load(Ordering::SeqCst) && self.take_back(shared) {
                        return Ok(());
                    }
                    let ending = last_chance || shared.ending.load(Ordering::SeqCst);
                    if self.background == Background::Inline || ending {
                        return Err(error);
                    }
                    std::thread::sleep(RETRY);
                    if self.machine.upgrade().is_none_or(|machine| machine.check().is_err()) {
                        return Err(error);
                    }
                }
                Err(error)
                    if self.machine.upgrade().is_some_and(|machine| machine.failed_as_read_only(&error)) =>
                {
                    return Err(error);
                }
                Err(error) => {
                    let ending = last_chance || shared.ending.load(Ordering::SeqCst);
                    let may_retry =
                        is_media_error(&error) && self.background == Background::Threads && !ending;
                    match failures.next_pause() {
                        Some(pause) if may_retry => {
                            self.has_error = true;
                            self.record_error(Some(&error));
                            std::thread::sleep(pause);
                        }
                        _ => {
                            self.fail(&error);
                            return Err(error);
                        }
                    }
                }
            }
        }
    }

    /// Appends what was put off, as much at a time as fits into a segment.
    fn append_chunks(&mut self) -> io::Result<()> {
        let limit = self.wal.max_batch().saturating_sub(4 * Wal::RECORD_OVERHEAD).min(4 * BATCH_BYTES);
        while !self.put_off.is_empty() {
            let mut bytes = 0;
            let fits = self.put_off.iter().take_while(|record| {
                bytes += size(record);
                bytes <= limit
            });
            let count = fits.count().max(1);
            let chunk: Vec<Record> = self.put_off.drain(..count).collect();
            if let Err(error) = self.wal.append(&chunk) {
                let rest = std::mem::replace(&mut self.put_off, chunk);
                self.put_off.extend(rest);
                return Err(error);
            }
        }
        Ok(())
    }

    /// Takes back the entries that a full device did not take. Not a membership: it has a meaning
    /// beyond the caller that waits for it. A vote stays put off, which is safe: the member serves in
    /// that term only once a later entry is durable.
    fn take_back(&mut self, shared: &Shared) -> bool {
        let blank = match Command::Blank.to_bytes() {
            Ok(blank) => blank,
            Err(_) => return false,
        };
        let mut memory = shared.memory.lock();
        let entries = memory.read(&.., usize::MAX);
        let by_id = |id: &LogId| {
            let at = entries.partition_point(|entry| to_wal(Some(entry.log_id)).index < id.index);
            entries.get(at).filter(|entry| to_wal(Some(entry.log_id)) == *id)
        };
        let kept =
            |id: &LogId| by_id(id).is_none_or(|entry| matches!(entry.payload, EntryPayload::Membership(_)));
        if self.put_off.iter().any(|record| matches!(record, Record::Entry { id, .. } if kept(id))) {
            return false;
        }
        for record in &mut self.put_off {
            let Record::Entry { id, payload } = record else { continue };
            // Blank entries and volatile ones are no loss.
            let stands_for_another = |command: Command| command.placeholder().is_some();
            if *payload == blank || Command::from_bytes(payload).is_ok_and(stands_for_another) {
                continue;
            }
            if let Some(entry) = by_id(id) {
                memory.take_back(entry.log_id);
            }
            *payload = blank.clone();
        }
        true
    }

    fn record_disk_full(&self, shared: &Shared, full: bool) {
        shared.full.store(full, Ordering::SeqCst);
        if let Some(machine) = self.machine.upgrade() {
            machine.record_log_full(
                full || shared.headroom.load(Ordering::SeqCst) < machine.config().segment_bytes,
            );
        }
    }

    /// Reports the error of a write that is tried again, or that one has succeeded.
    fn record_error(&self, error: Option<&io::Error>) {
        let Some(machine) = self.machine.upgrade() else { return };
        let dir = machine.config().dir.display();
        let why = error.map(|error| format!("failed to write the log in {dir}: {error}"));
        if let Some(why) = &why {
            tracing::warn!("{why}; retrying");
        }
        machine.record_log_error(why);
    }

    fn fail(&mut self, error: &io::Error) {
        self.failed = true;
        if let Some(machine) = self.machine.upgrade() {
            machine.fail(&format!("failed to write the Raft log: {error}"));
        }
    }

    /// Renews the reserve, and reports to the machine how much log waits for a checkpoint.
    fn report_log_size(&mut self, shared: &Shared) {
        let Some(machine) = self.machine.upgrade() else { return };
        if machine.config().urgency.is_some() && !self.failed && !machine.is_read_only() {
            if let Err(error) = self.wal.keep_reserve() {
                tracing::debug!(%error, "failed to renew the reserve of the store's log");
            }
            shared.headroom.store(self.wal.headroom(), Ordering::SeqCst);
            self.record_disk_full(shared, shared.full.load(Ordering::SeqCst));
        }
        let tail = if shared.alone.load(Ordering::SeqCst) { 0 } else { crate::store::TAIL_BYTES };
        machine.record_log_bytes(self.wal.bytes_in_use().saturating_sub(tail as u64));
    }
}

/// Whether an entry changes what clients take for stored. An allowance to stay in memory is used up.
fn must_be_durable(shared: &Shared, entry: &Entry) -> bool {
    let EntryPayload::Normal(Proposal(command)) = &entry.payload else { return false };
    let mut allowed = shared.reproducible.lock();
    if let Some(at) = allowed.iter().position(|one| one.as_ptr() == Arc::as_ptr(command)) {
        allowed.swap_remove(at);
        return false;
    }
    matches!(**command, Command::Txn { .. } | Command::Compact { .. } | Command::Level { .. })
}

/// At most what a record takes.
fn size(record: &Record) -> usize {
    const SMALL: usize = 64;
    let payload = match record {
        Record::Entry { payload, .. } => payload.len(),
        _ => SMALL,
    };
    payload + Wal::RECORD_OVERHEAD
}

fn copy(result: &io::Result<()>) -> io::Result<()> {
    result.as_ref().copied().map_err(|error| io::Error::new(error.kind(), error.to_string()))
}

fn complete_batch(batch: Batch, result: &io::Result<()>) -> WriterFlow {
    for done in batch.flushes.into_iter().map(|(_, done)| done).chain(batch.dones) {
        done.complete(copy(result));
    }
    batch.then.unwrap_or(WriterFlow::GoOn)
}
