//! The node's shutdown: its pods end, critical ones after all others. Pods whose runtime runs independently of the
//! node are not stopped.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;

use super::{Manager, Slot};
use crate::pod::backoff::later;
use crate::pod::event::Event;
use crate::pod::spec;

/// How much longer than its grace period a pod's end may take: killed containers must still be recorded.
const SLACK: Duration = Duration::from_secs(5);

impl Manager {
    /// Asks all pods to end, and waits until they have. All together take `grace` at most, of which `critical`
    /// is reserved for the critical pods.
    pub async fn halt(self: &Arc<Self>, grace: Duration, critical: Duration) {
        let end = later(Timestamp::now(), grace);
        // A pod that is added now starts when the node starts again.
        *self.halting.lock() = Some(end);
        let runtime = &self.context.config.runtime;
        let runs_on = |slot: &Arc<Slot>| slot.sandbox().is_some_and(|sandbox| runtime.runs_on(&sandbox));
        let (last, first): (Vec<_>, Vec<_>) = self
            .slots
            .all()
            .into_iter()
            .filter(|slot| !runs_on(slot))
            .partition(|slot| spec::is_critical(&slot.pod()));
        let kept = if last.is_empty() { Duration::ZERO } else { critical.min(grace) };
        self.end_group(first, later(Timestamp::now(), grace.saturating_sub(kept))).await;
        self.end_group(last, end).await;
    }

    async fn end_group(self: &Arc<Self>, group: Vec<Arc<Slot>>, deadline: Timestamp) {
        for slot in &group {
            self.handle_event(slot, Event::Halt { deadline });
        }
        let mut busy = self.busy.subscribe();
        let ended =
            async { while group.iter().any(|slot| slot.is_busy()) && busy.changed().await.is_ok() {} };
        let left = Duration::try_from(deadline.duration_since(Timestamp::now())).unwrap_or_default();
        if tokio::time::timeout(left + SLACK, ended).await.is_err() {
            tracing::warn!("timed out waiting for pods to terminate at shutdown");
        }
    }
}
