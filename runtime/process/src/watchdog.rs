//! Feeds the init system's watchdog while no part of this process is stuck, and a server can write and be reached.
//!
//! It has a thread of its own, so that it still reports when all other threads hang.

use std::sync::mpsc::{self, RecvTimeoutError};

use tokio::runtime::Handle;

use crate::liveness::{INTERVAL, Liveness};
use crate::supervisor::Supervisor;

/// The watchdog's thread, which ends when this is dropped.
pub struct Watchdog {
    _stop: mpsc::Sender<()>,
}

impl Watchdog {
    /// Starts the thread, and watches the current runtime. The service runs even if this fails.
    pub fn start(liveness: &Liveness, supervisor: &Supervisor) -> Self {
        liveness.watch_blocking("the node's own threads", Handle::current(), || ());
        let (liveness, supervisor) = (liveness.clone(), supervisor.clone());
        let (stop, stopped) = mpsc::channel();
        let requested = supervisor.watchdog_interval();
        let interval = requested.map_or(INTERVAL, |requested| requested.min(INTERVAL));
        let started = std::thread::Builder::new().name("sampan-watchdog".to_owned()).spawn(move || {
            let mut reported = None;
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                liveness.probe(interval);
                let problem = liveness.problem();
                if problem.is_none() && requested.is_some() {
                    supervisor.alive();
                }
                if problem != reported {
                    report(&supervisor, problem.as_deref());
                    reported = problem;
                }
            }
        });
        if let Err(error) = started {
            tracing::warn!(%error, "failed to start the watchdog's thread");
        }
        Self { _stop: stop }
    }
}

fn report(supervisor: &Supervisor, problem: Option<&str>) {
    // The init system first: the log may be what is stuck.
    supervisor.status(problem.unwrap_or("running"));
    match problem {
        Some(problem) => tracing::error!("{problem}; restart it, unless the init system does"),
        None => tracing::info!("sampan is no longer stuck, and works again"),
    }
}
