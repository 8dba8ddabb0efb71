//! The threads on which proxy and ingress forward connections.
//!
//! Forwarding a request is four short system calls. A runtime that moves tasks between threads adds calls that
//! wake them, so each of these threads is an event loop of its own, and a connection stays on one. There is one for
//! each core, at most eight. Traffic and the control plane do not wait for each other's tasks either.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::runtime::{Builder, Handle};
use tokio_util::sync::{CancellationToken, DropGuard};

/// There are no more threads than this.
const MAX_THREADS: usize = 8;

/// See the module's description. Dropping it ends the threads and their tasks.
pub struct Threads {
    first: Handle,
    /// Each starts with its first connection; `None` if the kernel has refused it.
    others: Vec<OnceLock<Option<Handle>>>,
    turn: AtomicUsize,
    stop: DropGuard,
}

impl Threads {
    /// Starts the first thread.
    pub(crate) fn start() -> io::Result<Self> {
        Self::exactly(std::thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS))
    }

    fn exactly(count: usize) -> io::Result<Self> {
        let stop = CancellationToken::new().drop_guard();
        let others = (1..count).map(|_| OnceLock::new()).collect();
        Ok(Self { first: start(&stop)?, others, turn: AtomicUsize::new(0), stop })
    }

    /// The thread that accepts connections and forwards datagrams.
    pub fn first(&self) -> &Handle {
        &self.first
    }

    /// The thread for a new connection: each in turn.
    pub fn next(&self) -> &Handle {
        let start = || {
            let started = start(&self.stop);
            started
                .inspect_err(|error| tracing::warn!(%error, "failed to start a proxy thread: connections are forwarded on fewer threads"))
                .ok()
        };
        let turn = self.turn.fetch_add(1, Relaxed) % (self.others.len() + 1);
        let other = turn.checked_sub(1).and_then(|index| self.others.get(index));
        other.and_then(|other| other.get_or_init(start).as_ref()).unwrap_or(&self.first)
    }

    /// Ends the threads and their tasks, without waiting for that.
    pub(crate) fn stop(&self) {
        self.stop.token().cancel();
    }
}

/// Starts a thread that runs until `stop`.
fn start(stop: &DropGuard) -> io::Result<Handle> {
    let ((sender, started), stop) = (std::sync::mpsc::channel(), stop.token().clone());
    // The runtime is made on its thread, because it may not be dropped inside another one.
    std::thread::Builder::new().name("sampan-network".to_owned()).spawn(move || {
        match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                drop(sender.send(Ok(runtime.handle().clone())));
                runtime.block_on(stop.cancelled());
            }
            Err(error) => drop(sender.send(Err(error))),
        }
    })?;
    started.recv().map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::thread::current;

    use super::*;

    #[tokio::test]
    async fn connections_go_to_each_thread_in_turn_and_end_with_it() {
        for count in [1, 3] {
            let (threads, mut seen) = (Threads::exactly(count).unwrap(), HashSet::from([current().id()]));
            for _ in 0..2 * count {
                seen.insert(threads.next().spawn(async { current().id() }).await.unwrap());
            }
            assert_eq!(seen.len(), count + 1);
            let endless = threads.next().spawn(std::future::pending::<()>());
            drop(threads);
            assert!(endless.await.unwrap_err().is_cancelled());
        }
    }
}
