//! What the guests of a container have declared about its readiness and about updates, and the end of its grace period.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use sampan_cri::ContainerEvent;
use tokio::sync::broadcast;
use tokio::time::Instant;

use crate::container::Container;

/// The least time between two reports of a container's readiness: each may cause a write to the API.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// A container's declared readiness and the end of its grace period.
pub(crate) struct Lifecycle {
    state: Mutex<State>,
    holds_updates: AtomicBool,
    events: broadcast::Sender<ContainerEvent>,
}

struct State {
    ready: bool,
    /// When the newest report was sent, or will be.
    report_at: Option<Instant>,
    killed_at: Option<Instant>,
}

impl State {
    /// Records a declaration; returns when to report it, unless no further report is needed.
    fn declare(&mut self, ready: bool, now: Instant) -> Option<Instant> {
        if self.ready == ready {
            return None;
        }
        self.ready = ready;
        // A report carries no value, so a pending one covers this change too.
        if self.report_at.is_some_and(|at| at > now) {
            return None;
        }
        self.report_at = Some(self.report_at.map_or(now, |last| now.max(last + REPORT_INTERVAL)));
        self.report_at
    }
}

impl Lifecycle {
    pub(super) fn new(ready: bool, events: broadcast::Sender<ContainerEvent>) -> Self {
        let state = Mutex::new(State { ready, report_at: None, killed_at: None });
        Self { state, holds_updates: AtomicBool::new(false), events }
    }

    /// Whether the guest has asked that updates of the site wait.
    pub(crate) fn holds_updates(&self) -> bool {
        self.holds_updates.load(Ordering::Relaxed)
    }

    /// Asks that updates of the site wait, or no longer.
    pub(crate) fn hold_updates(&self, held: bool) {
        self.holds_updates.store(held, Ordering::Relaxed);
    }

    /// What the guest has declared last.
    pub(crate) fn is_ready(&self) -> bool {
        self.state.lock().ready
    }

    /// Records a stop request; of several, the one that ends first counts.
    pub(crate) fn ends_within(&self, grace: Duration) {
        let Some(deadline) = Instant::now().checked_add(grace) else { return };
        let mut state = self.state.lock();
        if state.killed_at.is_none_or(|at| deadline < at) {
            state.killed_at = Some(deadline);
        }
    }

    /// The time until the container is killed, if it was asked to end.
    pub(crate) fn grace_left(&self) -> Option<Duration> {
        self.state.lock().killed_at.map(|at| at - Instant::now())
    }

    /// Changes the readiness, and tells the kubelet.
    pub(crate) fn declare(&self, ready: bool, container: &Container) {
        let Some(at) = self.state.lock().declare(ready, Instant::now()) else { return };
        let events = self.events.clone();
        let pod = container.record().pod().clone();
        sampan_util::spawn(async move {
            tokio::time::sleep_until(at).await;
            // This fails if no receiver exists.
            let _ = events.send(ContainerEvent::Readiness { pod });
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quick_changes_share_one_later_report() {
        let mut state = State { ready: false, report_at: None, killed_at: None };
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        for (ready, now, report) in [
            (false, 0, None),
            (true, 1, Some(1)),
            (false, 2, Some(251)),
            (true, 3, None),
            (false, 900, Some(900)),
        ] {
            assert_eq!(state.declare(ready, at(now)), report.map(at), "at {now}");
            assert_eq!(state.ready, ready);
        }
    }
}
