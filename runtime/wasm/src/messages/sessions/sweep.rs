//! Ages the sessions whose pods are gone, and forgets the empty ones that have expired. Stored messages never expire:
//! the broker has no copy, and a workload without a pod may only be scaled to zero.

use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use sampan_cri::ContainerEvent;

use super::Sessions;

const HOUR: Duration = Duration::from_secs(3600);
/// Every so many hours, an orphan's age is written to the disk.
const SAVE_INTERVAL: u32 = 6;
/// Every so many hours, an event recalls its messages.
const REMINDER_INTERVAL: u32 = 24;

impl Sessions {
    /// Sweeps once an hour, until the runtime is closed.
    pub(crate) async fn sweep_forever(sessions: Weak<Self>) {
        loop {
            tokio::time::sleep(HOUR).await;
            let Some(sessions) = sessions.upgrade() else { return };
            drop(tokio::task::spawn_blocking(move || sessions.sweep()).await);
        }
    }

    /// The directories of the orphans that have messages. Blocks.
    pub(crate) fn left_directories(&self) -> Vec<std::path::PathBuf> {
        let mut state = self.state.lock();
        state.forget_deleted(&self.root);
        let left = state.slots.iter().filter(|(_, slot)| slot.usage.messages > 0 && state.is_orphan(slot));
        left.map(|(name, _)| self.root.join(name)).collect()
    }

    /// Counts an hour for each orphan. Blocks.
    pub(super) fn sweep(self: &Arc<Self>) {
        self.state.lock().forget_deleted(&self.root);
        let names: Vec<_> = self.state.lock().slots.keys().cloned().collect();
        for name in names {
            let mut state = self.state.lock();
            if !state.slots.get(&name).is_some_and(|slot| state.is_orphan(slot)) {
                continue;
            }
            let Some(slot) = state.slots.get_mut(&name) else { continue };
            slot.record.idle_hours = slot.record.idle_hours.saturating_add(1);
            let record = slot.record.clone();
            let count = slot.usage.messages;
            // The first hour of each interval is saved, because a node that never runs for long must count too.
            if count > 0 || record.idle_hours % SAVE_INTERVAL == 1 {
                slot.is_saved = false;
            }
            let claim = self.hold(&name, slot);
            // The claim takes this lock itself.
            drop(state);
            let updated = if count == 0 && record.has_expired() { claim.end() } else { claim.save() };
            if let Err(error) = updated {
                tracing::warn!(session = name, %error, "failed to update an MQTT session without a pod");
            }
            if count > 0 && record.idle_hours % REMINDER_INTERVAL == 1 {
                self.remind(&record.family, count, &claim.directory);
            }
        }
    }

    fn remind(&self, family: &str, count: u64, directory: &Path) {
        let message = format!(
            "the stored MQTT messages of {family:?} ({count}) wait until it has a pod on this node again; to discard \
             them, delete {}",
            directory.display()
        );
        tracing::warn!("{message}");
        // This fails if no receiver exists.
        let _ = self.events.send(ContainerEvent::NodeWarning { reason: "MessagesLeft", message });
    }
}
