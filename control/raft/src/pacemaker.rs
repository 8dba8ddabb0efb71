//! Triggers a leader's heartbeats in the place of openraft's own timer: half as often while the log does not grow, and
//! none if the leader is the only member, as no member waits for them and no other can be elected.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, timeout_at};

use crate::config::Timing;
use crate::store::Core;

/// Triggers heartbeats whenever this member leads others, until Raft stops.
pub(crate) async fn run(core: Arc<Core>) {
    let mut metrics = core.raft.server_metrics();
    let mut next_heartbeat = Instant::now();
    let mut last_entry = None;
    loop {
        let leads_others = {
            let now = metrics.borrow_watched();
            let mut members = now.membership_config.membership().nodes();
            now.current_leader == Some(core.id) && members.any(|(id, _)| *id != core.id)
        };
        if !leads_others {
            if metrics.changed().await.is_err() {
                return;
            }
            continue;
        }
        if next_heartbeat <= Instant::now() {
            if core.raft.trigger().heartbeat().await.is_err() {
                return;
            }
            let newest = core.log.last();
            let idle = std::mem::replace(&mut last_entry, newest) == newest;
            next_heartbeat = Instant::now() + pace(core.timing, idle);
        }
        if let Ok(Err(_stopped)) = timeout_at(next_heartbeat, metrics.changed()).await {
            return;
        }
    }
}

/// The interval between a leader's heartbeats.
pub(crate) fn pace(timing: Timing, idle: bool) -> Duration {
    Duration::from_millis(if idle { 2 * timing.heartbeat } else { timing.heartbeat })
}
