//! Instances on standby: idle ones that stay without a time limit, because a new one would be slow to start.
//!
//! Like all idle instances, they end before a container would. They also end whenever somebody would have to wait or be
//! refused for what they hold, and before the node's memory gets scarce.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::{Account, NodeAccount, Shortage};

/// The memory that guests must still be able to get while there are instances on standby. So a small machine has none.
const RESERVE_BYTES: u64 = 128 << 20;
/// How long their tasks get to drop them.
const DROP_TIME: Duration = Duration::from_millis(100);

/// Counts an instance as on standby until it is dropped.
pub(crate) struct Standby(Arc<Account>);

impl Standby {
    /// `None` if the node cannot spare the memory.
    pub(crate) fn new(account: &Arc<Account>) -> Option<Self> {
        if account.node.free() < RESERVE_BYTES {
            return None;
        }
        account.node.standbys.fetch_add(1, Relaxed);
        Some(Self(account.clone()))
    }

    /// Returns when the instance must end.
    pub(crate) async fn ended(&self) {
        tokio::select! {
            () = self.0.node.standby_ended.notified() => {}
            () = self.0.pod.standby_ended.notified() => {}
        }
    }
}

impl Drop for Standby {
    fn drop(&mut self) {
        self.0.node.standbys.fetch_sub(1, Relaxed);
    }
}

impl NodeAccount {
    /// Ends all instances on standby; returns whether that has ended any.
    pub(crate) async fn free_standbys(&self) -> bool {
        let before = self.standbys.load(Relaxed);
        if before == 0 {
            return false;
        }
        self.standby_ended.notify_waiters();
        tokio::time::sleep(DROP_TIME).await;
        self.standbys.load(Relaxed) < before
    }

    /// Asks them to end if guests have grown into the reserve.
    pub(super) fn check_reserve(&self) {
        if self.standbys.load(Relaxed) > 0 && self.free() < RESERVE_BYTES {
            self.standby_ended.notify_waiters();
        }
    }
}

impl Account {
    /// Asks the instances on standby to end that may contribute to a shortage. Returns its argument.
    pub(super) fn end_standbys(&self, shortage: Shortage) -> Shortage {
        if matches!(shortage, Shortage::MemoryLimit | Shortage::PodMemory) {
            self.pod.standby_ended.notify_waiters();
        } else {
            self.node.standby_ended.notify_waiters();
        }
        shortage
    }
}
