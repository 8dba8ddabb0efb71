//! Container logs: from the guest's output streams to files in the CRI format.
//!
//! [`Log`] is the bounded queue between a guest and its file; a guest waits when it is full.
//! There is no task and no open file per container: the thread that puts the first chunk into an empty
//! queue starts a writer, which writes in batches and ends when the queue stays empty. The lines of a
//! guest that logs steadily are buffered for longer: see [`pace`].
//!
//! The log of a run to completion can be *held*: it has no file until it is read, grows or gets old. If the run succeeds
//! before that, the log goes to the node's journal, which costs the device a tenth of what a file does.

mod collectors;
mod format;
mod pace;
mod rotate;
mod stream;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;

pub(crate) use self::collectors::Collectors;
use self::format::Formatter;
pub(crate) use self::format::Source;
use self::pace::{FlushPacer, FlushTime};
use self::rotate::LogFile;
pub use self::rotate::Rotation;
pub(crate) use self::stream::LogStream;

/// How many bytes may wait to be written; then the guest waits.
const CAPACITY: usize = 512 << 10;
/// How long the writer collects output after a batch, unless half of the queue fills. Waking a thread for each write of
/// a guest would cost more than writing.
const BATCH_TIME: Duration = Duration::from_millis(5);
/// From how many bytes on formatted lines are written to the file.
const WRITE_BYTES: usize = 64 << 10;

/// The most bytes of a held log, and how long it is held. Its lines are lost if the node is killed meanwhile.
const MAX_HELD_BYTES: usize = 8 << 10;
const MAX_HELD_TIME: Duration = Duration::from_secs(10);

/// The cost of a chunk in addition to its bytes, so that a guest that writes single bytes waits too.
const OVERHEAD: usize = 64;

/// Does a piece of the writer's work, and charges the container for its CPU time.
pub(crate) type Meter = Box<dyn Fn(&mut dyn FnMut()) + Send + Sync>;

struct Chunk {
    source: Source,
    time: SystemTime,
    bytes: Bytes,
}

#[derive(Default)]
struct Queue {
    chunks: VecDeque<Chunk>,
    bytes: usize,
    writing: bool,
    /// Whether the writer has yet to write the log's end.
    closed: bool,
    /// Whether the log takes no more lines.
    has_ended: bool,
    waiting: Vec<Waker>,
}

/// The writer's state between bursts. Only one writer runs at a time.
struct Writer {
    formatter: Formatter,
    file: LogFile,
    /// Formatted lines that are not in the file yet.
    buffer: Vec<u8>,
    pace: FlushPacer,
    /// Whether a timer is set to write the buffer.
    has_timer: bool,
    /// Whether all lines so far are kept from the file.
    is_held: bool,
}

struct Shared {
    queue: Mutex<Queue>,
    writer: Mutex<Writer>,
    /// Ends the pause between two batches.
    urgent: Notify,
    written: Notify,
    bytes_on_disk: AtomicU64,
    lost: AtomicBool,
    blocking: Handle,
    meter: Meter,
}

/// A container's log. Clones share it.
#[derive(Clone)]
pub(crate) struct Log(Arc<Shared>);

impl Log {
    /// A log at `path`, written on the blocking threads of `blocking`. The file is created with
    /// the first line. Lines are buffered for at most `flush_interval`.
    #[must_use]
    pub(crate) fn new(
        path: PathBuf,
        rotation: Rotation,
        flush_interval: Duration,
        blocking: Handle,
        meter: Meter,
    ) -> Self {
        Self(Arc::new(Shared {
            queue: Mutex::default(),
            writer: Mutex::new(Writer {
                formatter: Formatter::default(),
                file: LogFile::new(path, rotation),
                buffer: Vec::new(),
                pace: FlushPacer::new(flush_interval),
                has_timer: false,
                is_held: false,
            }),
            urgent: Notify::new(),
            written: Notify::new(),
            bytes_on_disk: AtomicU64::new(0),
            lost: AtomicBool::new(false),
            blocking,
            meter,
        }))
    }

    /// One of the guest's two output streams.
    #[must_use]
    pub(crate) fn stream(&self, source: Source) -> LogStream {
        LogStream::new(self.clone(), source)
    }

    /// Holds a log that has no lines yet, for at most `flush_interval`.
    pub(crate) fn hold(&self, flush_interval: Duration) {
        let mut writer = self.0.writer.lock();
        writer.is_held = true;
        self.write_later(&mut writer, flush_interval.min(MAX_HELD_TIME));
    }

    /// Creates an empty file if there is none and the log is not held, so that readers find it.
    pub(crate) fn touch(&self) {
        let mut writer = self.0.writer.lock();
        if !writer.is_held {
            writer.file.touch();
        }
    }

    /// Makes a closed log outlast a power cut. If it is held, `keep` gets its lines, and it gets a file only if that
    /// fails. Blocking.
    pub(crate) fn persist(&self, keep: impl FnOnce(Vec<u8>) -> std::io::Result<()>) {
        let mut writer = self.0.writer.lock();
        if writer.is_held && keep(writer.buffer.clone()).is_ok() {
            writer.is_held = false;
            writer.buffer = Vec::new();
            return;
        }
        self.write_buffer(&mut writer);
        if let Err(error) = writer.file.sync() {
            tracing::debug!(path = %writer.file.path().display(), %error, "failed to sync container log");
        }
    }

    /// Adds a complete line of the host (a trap's message) to the guest's error stream.
    pub(crate) fn line(&self, text: &str) {
        let mut bytes = Vec::with_capacity(text.len() + 1);
        bytes.extend_from_slice(text.trim_end().as_bytes());
        bytes.push(b'\n');
        self.push(Source::Stderr, bytes.into());
    }

    /// The size of the log's files on disk, in bytes.
    #[must_use]
    pub(crate) fn bytes_on_disk(&self) -> u64 {
        self.0.bytes_on_disk.load(Ordering::Relaxed)
    }

    /// Ends the log: writes the queue and incomplete lines, and closes the file. Later lines are dropped, since they would
    /// create the directory of a removed pod again.
    pub(crate) async fn close(&self) {
        {
            let mut queue = self.0.queue.lock();
            queue.closed = true;
            queue.has_ended = true;
            self.start_writer(&mut queue);
        }
        loop {
            // The future is created before the check, so that it does not miss a writer that ends in between.
            let written = self.0.written.notified();
            if !self.0.queue.lock().writing {
                return;
            }
            written.await;
        }
    }

    /// Writes the buffered lines to the file, those of a held log too.
    pub(crate) async fn flush(&self) {
        let log = self.clone();
        let written = self.0.blocking.spawn_blocking(move || log.write_buffer(&mut log.0.writer.lock()));
        // This fails only when the runtime stops, which closes the log.
        let _ = written.await;
    }

    /// How many bytes a guest may write without waiting.
    fn room(&self) -> usize {
        CAPACITY.saturating_sub(self.0.queue.lock().bytes)
    }

    /// Waits until the guest may write.
    fn poll_room(&self, cx: &mut Context<'_>) -> Poll<usize> {
        let mut queue = self.0.queue.lock();
        match CAPACITY.saturating_sub(queue.bytes) {
            0 => {
                if !queue.waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
                    queue.waiting.push(cx.waker().clone());
                }
                Poll::Pending
            }
            room => Poll::Ready(room),
        }
    }

    fn push(&self, source: Source, bytes: Bytes) {
        if bytes.is_empty() {
            return;
        }
        let chunk = Chunk { source, time: SystemTime::now(), bytes };
        let mut queue = self.0.queue.lock();
        if queue.has_ended {
            return;
        }
        queue.bytes += chunk.bytes.len() + OVERHEAD;
        queue.chunks.push_back(chunk);
        self.start_writer(&mut queue);
    }

    fn start_writer(&self, queue: &mut Queue) {
        if queue.closed || queue.bytes >= CAPACITY / 2 {
            self.0.urgent.notify_one();
        }
        if !queue.writing {
            queue.writing = true;
            self.0.blocking.spawn(self.clone().write_batches());
        }
    }

    /// The writer: runs until a pause brings no output.
    async fn write_batches(self) {
        loop {
            let log = self.clone();
            let closed = tokio::task::spawn_blocking(move || {
                let mut closed = false;
                (log.0.meter)(&mut || closed = log.write_batch());
                closed
            })
            .await;
            if matches!(closed, Ok(false)) {
                let _ = tokio::time::timeout(BATCH_TIME, self.0.urgent.notified()).await;
            }
            let mut queue = self.0.queue.lock();
            if closed.is_err() || (queue.chunks.is_empty() && !queue.closed) {
                queue.writing = false;
                self.0.written.notify_waiters();
                return;
            }
        }
    }

    /// Writes what is in the queue; returns whether that was the log's end. Blocking.
    fn write_batch(&self) -> bool {
        let (chunks, closed) = {
            let mut queue = self.0.queue.lock();
            queue.bytes = 0;
            queue.waiting.drain(..).for_each(Waker::wake);
            // This batch answers the requests so far.
            self.0.urgent.notified().now_or_never();
            (std::mem::take(&mut queue.chunks), std::mem::take(&mut queue.closed))
        };
        let mut guard = self.0.writer.lock();
        let writer = &mut *guard;
        for chunk in chunks {
            for part in chunk.bytes.chunks(WRITE_BYTES / 4) {
                writer.formatter.chunk(chunk.source, chunk.time, part, &mut writer.buffer);
                if writer.buffer.len() >= WRITE_BYTES {
                    self.append(writer);
                }
            }
        }
        if closed {
            writer.formatter.finish(&mut writer.buffer);
        }
        if writer.is_held && writer.buffer.len() <= MAX_HELD_BYTES {
            return closed;
        }
        match writer.pace.batch(Instant::now(), SystemTime::now(), writer.buffer.len()) {
            FlushTime::After(delay) if !closed => self.write_later(writer, delay),
            FlushTime::After(_) | FlushTime::Now => self.write_buffer(writer),
        }
        closed
    }

    /// Sets the timer that writes the buffer, unless it is set.
    fn write_later(&self, writer: &mut Writer, delay: Duration) {
        if writer.has_timer {
            return;
        }
        writer.has_timer = true;
        let log = Arc::downgrade(&self.0);
        self.0.blocking.spawn(async move {
            tokio::time::sleep(delay).await;
            let Some(log) = log.upgrade().map(Self) else { return };
            tokio::task::spawn_blocking(move || {
                let mut writer = log.0.writer.lock();
                writer.has_timer = false;
                log.write_buffer(&mut writer);
            });
        });
    }

    /// Writes the buffer and frees it. Blocking.
    fn write_buffer(&self, writer: &mut Writer) {
        if !writer.buffer.is_empty() {
            self.append(writer);
        } else if std::mem::take(&mut writer.is_held) {
            writer.file.touch();
        }
        writer.buffer = Vec::new();
        writer.file.close_if_idle();
    }

    /// Moves the buffer to the file. If the disk is full, lines are lost and the guest continues; that is logged once until a
    /// write succeeds again.
    fn append(&self, writer: &mut Writer) {
        writer.is_held = false;
        match writer.file.append(&writer.buffer) {
            Ok(()) => self.0.lost.store(false, Ordering::Relaxed),
            Err(error) => {
                let was_reported = self.0.lost.swap(true, Ordering::Relaxed);
                if !was_reported {
                    tracing::warn!(path = %writer.file.path().display(), %error, "failed to write container log; lines are lost");
                }
            }
        }
        writer.buffer.clear();
        self.0.bytes_on_disk.store(writer.file.bytes_on_disk(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Logs lines one batch at a time; returns how many are then in the file.
    async fn log_lines(log: &Log, lines: usize) -> usize {
        for _ in 0..lines {
            log.line("text");
            while log.0.queue.lock().writing {
                tokio::time::sleep(BATCH_TIME).await;
            }
        }
        lines_in_file(log)
    }

    fn lines_in_file(log: &Log) -> usize {
        std::fs::read_to_string(log.0.writer.lock().file.path()).unwrap().lines().count()
    }

    #[tokio::test]
    async fn buffered_lines_are_written_for_a_reader_and_at_the_end() {
        let directory = tempfile::tempdir().unwrap();
        let never = Duration::from_secs(1 << 40);
        let log = Log::new(
            directory.path().join("0.log"),
            Rotation::default(),
            never,
            Handle::current(),
            Box::new(|work| work()),
        );
        assert!(log_lines(&log, 30).await < 30);
        log.flush().await;
        assert_eq!(log_lines(&log, 5).await, 30);
        log.close().await;
        assert_eq!(lines_in_file(&log), 35);
        log_lines(&log, 1).await;
        log.flush().await;
        assert_eq!(lines_in_file(&log), 35, "a closed log takes no lines");
    }

    #[tokio::test]
    async fn buffered_lines_are_written_after_the_interval() {
        let directory = tempfile::tempdir().unwrap();
        let interval = Duration::from_millis(500);
        let log = Log::new(
            directory.path().join("0.log"),
            Rotation::default(),
            interval,
            Handle::current(),
            Box::new(|work| work()),
        );
        log_lines(&log, 30).await;
        while log.0.writer.lock().has_timer {
            tokio::time::sleep(BATCH_TIME).await;
        }
        assert_eq!(lines_in_file(&log), 30);
    }
}
