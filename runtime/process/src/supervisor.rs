//! What starts and stops a server or an agent, and is notified of its state: ready, alive (watchdog), or waiting.
//!
//! The init system is notified by systemd's protocol: datagrams to the socket that `NOTIFY_SOCKET` names. Without
//! that variable nothing is sent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use sampan_network::Proxy;
use tokio_util::sync::CancellationToken;

use crate::components::Components;
use crate::liveness::Liveness;
use crate::stop::Stop;
use crate::{idle_memory, standalone, start_record};
use sampan_base::error::CommandError;

/// Whether the server or agent that is this whole process has started, and does not stop.
static IS_READY: AtomicBool = AtomicBool::new(false);

/// What runs this server or agent.
#[derive(Clone, Debug)]
pub enum Supervisor {
    /// The init system or a user's shell: sampan is the whole process.
    System,
    /// The program that embeds sampan.
    Program {
        /// Cancelled by sampan when it is ready.
        ready: CancellationToken,
        /// Cancelled by the program to request the stop.
        stop: CancellationToken,
        /// Gets the node's service proxy while that runs, so that the program can call services.
        proxy: ProxySlot,
    },
}

/// The service proxy of a node, while it runs. Clones share it.
#[derive(Clone, Default)]
pub struct ProxySlot(Arc<Mutex<Option<Proxy>>>);

impl ProxySlot {
    /// The proxy, if it runs.
    pub fn get(&self) -> Option<Proxy> {
        self.0.lock().clone()
    }
}

impl std::fmt::Debug for ProxySlot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ProxySlot").finish_non_exhaustive()
    }
}

impl Supervisor {
    /// Gives the program the node's service proxy, or takes it back.
    pub fn share_proxy(&self, running: Option<Proxy>) {
        if let Self::Program { proxy, .. } = self {
            *proxy.0.lock() = running;
        }
    }

    /// Whether logging, signals and standard output are sampan's.
    pub fn owns_process(&self) -> bool {
        matches!(self, Self::System)
    }

    /// Whether systemd or OpenRC runs this process as a service, and so starts it again when it ends.
    pub fn is_service(&self) -> bool {
        self.owns_process()
            && ["NOTIFY_SOCKET", "RC_SVCNAME"].iter().any(|name| std::env::var_os(name).is_some())
    }

    /// Starts the components that concern the process as a whole.
    pub fn start_components(&self, components: &mut Components, liveness: Liveness) {
        if self.owns_process() {
            idle_memory::start(components, liveness);
        }
    }

    /// How often the init system wants to hear that the process is [alive](Self::alive), if at all.
    pub(crate) fn watchdog_interval(&self) -> Option<Duration> {
        let variable = |name| std::env::var(name).ok().filter(|_| self.owns_process());
        interval(variable("WATCHDOG_USEC"), variable("WATCHDOG_PID"), std::process::id())
    }

    /// Reports that nothing is stuck. Without these reports, the init system restarts the process.
    pub(crate) fn alive(&self) {
        if self.owns_process() {
            notify("WATCHDOG=1");
        }
    }

    /// Sets the line that the init system shows as the service's status.
    pub(crate) fn status(&self, line: &str) {
        if self.owns_process() {
            notify(&format!("STATUS={line}"));
        }
    }

    /// Listens for requests to stop.
    pub fn stop_requests(&self) -> Result<Stop, CommandError> {
        match self {
            Self::System => Stop::new(),
            Self::Program { stop, .. } => Ok(Stop::Token(Some(stop.clone()))),
        }
    }

    /// Reports that the server or agent is ready.
    pub fn ready(&self) {
        match self {
            Self::System => {
                IS_READY.store(true, Ordering::Relaxed);
                start_record::ready();
                notify("READY=1\nSTATUS=ready");
            }
            Self::Program { ready, .. } => ready.cancel(),
        }
    }

    /// Whether it was reported ready, and does not stop.
    pub(crate) fn is_ready(&self) -> bool {
        match self {
            Self::System => IS_READY.load(Ordering::Relaxed),
            Self::Program { ready, stop, .. } => ready.is_cancelled() && !stop.is_cancelled(),
        }
    }

    /// Reports that it has started and waits for other machines. To the init system that counts as ready, so that
    /// the machine's boot does not wait for them.
    pub fn waiting(&self, what: &str) {
        if self.owns_process() {
            if !self.is_ready() {
                start_record::waiting(what);
            }
            notify(&format!("READY=1\nSTATUS={}", what.replace('\n', " ")));
        }
    }

    /// Reports that it is stopping.
    pub fn stopping(&self) {
        if self.owns_process() {
            IS_READY.store(false, Ordering::Relaxed);
            // After `STOPPING=1` systemd expects the process to end.
            notify(if standalone::is_restarting() {
                "STATUS=restarting"
            } else {
                "STOPPING=1\nSTATUS=stopping"
            });
        }
    }
}

/// The interval of the watchdog notifications: half the time after which the init system restarts the process.
fn interval(microseconds: Option<String>, wanted_of: Option<String>, own: u32) -> Option<Duration> {
    let ours = wanted_of.is_none_or(|id| id.parse() == Ok(own));
    let limit = Duration::from_micros(microseconds?.parse().ok().filter(|limit| *limit > 0)?);
    ours.then_some(limit / 2)
}

fn notify(state: &str) {
    if let Err(error) = sampan_upgrade::notify(state) {
        tracing::warn!(%error, "the init system cannot be notified: {state:?}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signs_are_given_twice_in_the_time_allowed_and_only_by_the_process_that_is_meant() {
        let text = |text: &str| Some(text.to_owned());
        assert_eq!(interval(text("30000000"), text("7"), 7), Some(Duration::from_secs(15)));
        assert_eq!(interval(text("30000000"), None, 7), Some(Duration::from_secs(15)));
        assert_eq!(interval(text("30000000"), text("8"), 7), None);
        assert_eq!(interval(None, None, 7), None);
        assert_eq!((interval(text("0"), None, 7), interval(text("x"), None, 7)), (None, None));
    }
}
