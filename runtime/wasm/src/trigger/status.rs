//! Tells the user how a container's triggers do: by its log, its events and its readiness.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sampan_cri::ProblemCause;

use crate::container::Container;
use crate::guest::{HostState, Instantiator};

/// The least time between two events with the same reason.
const EVENT_INTERVAL: Duration = Duration::from_secs(60);
/// The most characters of an event's message; guests choose a part of it.
const MAX_EVENT_CHARS: usize = 1024;
/// The reason of the problem with a broker that is away.
const ABSENT_BROKER: &str = "BrokerUnreachable";

/// See the module's description.
pub(crate) struct Status {
    container: Arc<Container>,
    host: Option<Arc<HostState>>,
    /// How many subscribers receive no messages now. `None` if the container serves HTTP, which must go on without a
    /// broker.
    outages: Option<Mutex<usize>>,
    last_events: Mutex<BTreeMap<&'static str, Instant>>,
}

/// Whether one subscriber receives messages. The container is ready when all do.
pub(crate) struct Availability {
    status: Arc<Status>,
    is_up: bool,
}

impl Availability {
    /// That of a subscriber that receives none yet.
    pub(crate) fn new(status: Arc<Status>) -> Self {
        status.change_outages(|outages| outages + 1);
        Self { status, is_up: false }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.is_up
    }

    pub(crate) fn set_up(&mut self) {
        if !self.is_up {
            self.is_up = true;
            self.status.change_outages(|outages| outages.saturating_sub(1));
        }
    }

    pub(crate) fn set_down(&mut self) {
        if self.is_up {
            self.is_up = false;
            self.status.change_outages(|outages| outages + 1);
        }
    }
}

impl Status {
    /// The status of the container whose first component this is.
    pub(crate) fn new(first: &Instantiator) -> Self {
        let outages = if first.program.serves_http() { None } else { Some(Mutex::default()) };
        Self {
            container: first.container.clone(),
            host: first.host.clone(),
            outages,
            last_events: Mutex::default(),
        }
    }

    /// Writes an error to the log.
    pub(crate) fn log(&self, message: &str) {
        self.container.log.line(&format!("error: {message}"));
    }

    /// The same, with an event unless there was one with this reason lately.
    pub(crate) fn report(&self, reason: &'static str, message: &str) {
        let is_due = self.last_events.lock().get(reason).is_none_or(|last| last.elapsed() >= EVENT_INTERVAL);
        if is_due { self.announce(reason, message) } else { self.log(message) }
    }

    /// The same, always with an event: for what happens once.
    pub(crate) fn announce(&self, reason: &'static str, message: &str) {
        self.log(message);
        self.last_events.lock().insert(reason, Instant::now());
        let summary: String = message.chars().take_while(|c| *c != '\n').take(MAX_EVENT_CHARS).collect();
        self.container.account.event(reason, &summary);
    }

    /// Reports a broker that is away as a problem of the container; `None` ends that problem.
    pub(crate) fn set_absent_broker(&self, message: Option<&str>) {
        match message {
            Some(message) => self.container.report_problem(ABSENT_BROKER, ProblemCause::Peer, message),
            None => self.container.clear_problem(ABSENT_BROKER),
        }
    }

    fn change_outages(&self, change: fn(usize) -> usize) {
        let Some(outages) = &self.outages else { return };
        let Some(host) = &self.host else { return };
        // The lock is held while the readiness is declared, so that the last declaration has the last count.
        let mut outages = outages.lock();
        *outages = change(*outages);
        host.lifecycle.declare(*outages == 0, &self.container);
    }
}
