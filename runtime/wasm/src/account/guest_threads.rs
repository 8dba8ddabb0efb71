//! The threads that run guests: two tokio runtimes, one for commands and one for
//! HTTP handlers, with a lower priority than the node's own threads. Guest code never runs in the caller's
//! runtime.

use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};

/// The number of threads for logs and records of each runtime, at most. Guests' files have threads of their own.
const BLOCKING_THREADS: usize = 32;

/// Both runtimes. Dropping it abandons all running tasks.
pub(crate) struct GuestThreads {
    batch: Handle,
    http: Handle,
    runtimes: Vec<Runtime>,
}

impl GuestThreads {
    /// Starts `workers` threads for each runtime.
    ///
    /// # Errors
    /// When threads cannot be started.
    pub(crate) fn start(workers: usize) -> std::io::Result<Self> {
        let batch = runtime("sampan-batch", workers)?;
        let http = runtime("sampan-http", workers)?;
        Ok(Self { batch: batch.handle().clone(), http: http.handle().clone(), runtimes: vec![batch, http] })
    }

    /// The runtime for commands and for blocking work.
    #[must_use]
    pub(crate) fn batch(&self) -> &Handle {
        &self.batch
    }

    /// The runtime for HTTP handlers.
    #[must_use]
    pub(crate) fn http(&self) -> &Handle {
        &self.http
    }
}

impl Drop for GuestThreads {
    fn drop(&mut self) {
        // A simple drop would block, which tokio forbids in asynchronous code.
        for runtime in self.runtimes.drain(..) {
            runtime.shutdown_background();
        }
    }
}

fn runtime(name: &str, workers: usize) -> std::io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(workers.max(1))
        .max_blocking_threads(BLOCKING_THREADS)
        .thread_keep_alive(Duration::from_secs(5))
        .thread_name(name)
        .on_thread_start(lower_priority)
        .enable_all()
        .build()
}

/// Gives the calling thread the priority of guests.
pub(crate) fn lower_priority() {
    if let Err(error) = crate::system::lower_thread_priority() {
        tracing::debug!(%error, "failed to lower the priority of guest threads");
    }
}
