//! Whether a guest with its own listening socket is in the middle of an exchange with a client. A guest that cannot notice the
//! request to stop is ended only when it is not.
//!
//! The protocol is unknown. A connection counts as idle once the guest has responded, waits for the client again, and nothing
//! has come for a while. wasmtime does not show the data of WASI 0.3, so there a connection is never idle.

use std::mem::replace;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use wasmtime_wasi::p2::pipe::{ClosedInputStream, ClosedOutputStream};
use wasmtime_wasi::p2::{DynInputStream, DynOutputStream, InputStream, OutputStream, Pollable, StreamResult};

/// How long a guest must have waited for its client before their connection is idle.
const IDLE_AFTER: Duration = Duration::from_secs(2);
/// How often [`Exchanges::finished`] checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The connections that a container's guests have accepted.
#[derive(Default)]
pub(crate) struct Exchanges(Mutex<Vec<Weak<Mutex<Phase>>>>);

/// One of these connections. It counts until all its clones are dropped.
#[derive(Clone)]
pub(crate) struct Exchange(Arc<Mutex<Phase>>);

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// The guest has received data and has not written since.
    ResponseDue,
    /// The guest has written, and the client has not taken all of it yet.
    Blocked,
    /// The guest has accepted the connection or has written, and may write more.
    Responding,
    /// The guest has waited for the client since then.
    Waiting(Instant),
}

/// A stream that records the phase of its connection.
struct WatchedStream<T> {
    inner: T,
    exchange: Exchange,
}

impl Exchanges {
    /// Records an accepted connection.
    pub(crate) fn begin(&self) -> Exchange {
        let phase = Arc::new(Mutex::new(Phase::Responding));
        let mut all = self.0.lock();
        // Closed connections are dropped only when the vector would grow.
        if all.len() == all.capacity() {
            all.retain(|phase| phase.strong_count() > 0);
        }
        all.push(Arc::downgrade(&phase));
        Exchange(phase)
    }

    /// Whether a connection is open and not idle.
    pub(crate) fn are_under_way(&self, now: Instant) -> bool {
        let is_idle = |phase: Phase| matches!(phase, Phase::Waiting(since) if since + IDLE_AFTER <= now);
        self.0.lock().iter().filter_map(Weak::upgrade).any(|phase| !is_idle(*phase.lock()))
    }

    /// Returns when no exchange is under way.
    pub(crate) async fn finished(&self) {
        while self.are_under_way(Instant::now()) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

impl Exchange {
    /// Makes the connection's input stream report to it.
    pub(crate) fn watch_input(&self, stream: &mut DynInputStream) {
        let inner = replace(stream, Box::new(ClosedInputStream));
        *stream = Box::new(WatchedStream { inner, exchange: self.clone() });
    }

    /// The same for its output stream.
    pub(crate) fn watch_output(&self, stream: &mut DynOutputStream) {
        let inner = replace(stream, Box::new(ClosedOutputStream));
        *stream = Box::new(WatchedStream { inner, exchange: self.clone() });
    }

    fn set(&self, phase: Phase) {
        *self.0.lock() = phase;
    }

    fn record_wait(&self) {
        let mut phase = self.0.lock();
        if matches!(*phase, Phase::Responding) {
            *phase = Phase::Waiting(Instant::now());
        }
    }
}

#[async_trait::async_trait]
impl Pollable for WatchedStream<DynInputStream> {
    async fn ready(&mut self) {
        self.exchange.record_wait();
        self.inner.ready().await;
    }
}

#[async_trait::async_trait]
impl InputStream for WatchedStream<DynInputStream> {
    fn read(&mut self, size: usize) -> StreamResult<Bytes> {
        let read = self.inner.read(size);
        match &read {
            Ok(bytes) if !bytes.is_empty() => self.exchange.set(Phase::ResponseDue),
            _ => self.exchange.record_wait(),
        }
        read
    }

    async fn cancel(&mut self) {
        self.inner.cancel().await;
    }
}

#[async_trait::async_trait]
impl Pollable for WatchedStream<DynOutputStream> {
    async fn ready(&mut self) {
        self.inner.ready().await;
    }
}

#[async_trait::async_trait]
impl OutputStream for WatchedStream<DynOutputStream> {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        self.exchange.set(Phase::Responding);
        self.inner.write(bytes)
    }

    fn flush(&mut self) -> StreamResult<()> {
        self.inner.flush()
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        let room = self.inner.check_write()?;
        let mut phase = self.exchange.0.lock();
        match *phase {
            Phase::Responding | Phase::Waiting(_) if room == 0 => *phase = Phase::Blocked,
            Phase::Blocked if room > 0 => *phase = Phase::Responding,
            _ => {}
        }
        Ok(room)
    }

    async fn cancel(&mut self) {
        self.inner.cancel().await;
    }
}

#[cfg(test)]
mod tests {
    use wasmtime_wasi::p2::pipe::{MemoryInputPipe, SinkOutputStream};

    use super::*;

    #[tokio::test]
    async fn a_connection_is_idle_only_when_its_guest_has_responded_and_waited_for_a_while() {
        for (steps, becomes_idle) in [
            ("wait", true),
            ("wait read", false),
            ("read wait", false),
            ("read write", false),
            ("read write wait", true),
            ("read write block wait", false),
            ("read write block check wait", true),
            ("read write wait write", false),
        ] {
            let start = Instant::now();
            let exchanges = Exchanges::default();
            let mut input: DynInputStream = Box::new(MemoryInputPipe::new("request"));
            let mut output: DynOutputStream = Box::new(SinkOutputStream);
            let exchange = exchanges.begin();
            exchange.watch_input(&mut input);
            exchange.watch_output(&mut output);
            for step in steps.split(' ') {
                match step {
                    "read" => drop(input.read(1).unwrap()),
                    "write" => output.write("response".into()).unwrap(),
                    "block" => exchange.set(Phase::Blocked),
                    "check" => assert!(output.check_write().unwrap() > 0),
                    _ => input.ready().await,
                }
            }
            assert!(exchanges.are_under_way(start), "{steps}");
            assert_eq!(exchanges.are_under_way(Instant::now() + IDLE_AFTER), !becomes_idle, "{steps}");
            drop((exchange, input, output));
            assert!(!exchanges.are_under_way(start), "{steps}");
        }
    }
}
