//! Ages the sessions whose pods are gone, and removes those that no pod has taken in time.

use std::sync::{Arc, Weak};
use std::time::Duration;

use sampan_cri::ContainerEvent;

use super::{Claim, Sessions};

const HOUR: Duration = Duration::from_secs(3600);
/// Every so many hours, an orphan's age is written to the disk.
const SAVE_INTERVAL: u32 = 6;
/// Every so many hours, an event recalls its messages.
const REMINDER_INTERVAL: u32 = 24;

impl Sessions {
    /// Sweeps once an hour, as long as the runtime exists.
    pub(crate) async fn sweep_forever(sessions: Weak<Self>) {
        loop {
            tokio::time::sleep(HOUR).await;
            let Some(sessions) = sessions.upgrade() else { return };
            drop(tokio::task::spawn_blocking(move || sessions.sweep()).await);
        }
    }

    /// Counts an hour for each orphan. Blocks.
    pub(super) fn sweep(self: &Arc<Self>) {
        let names: Vec<_> = self.state.lock().slots.keys().cloned().collect();
        for name in names {
            let mut state = self.state.lock();
            let (node, is_orphan) =
                (state.usage(), state.slots.get(&name).is_some_and(|slot| state.is_orphan(slot)));
            let Some(slot) = state.slots.get_mut(&name).filter(|_| is_orphan) else { continue };
            slot.record.idle_hours = slot.record.idle_hours.saturating_add(1);
            let (record, count) = (slot.record.clone(), slot.usage.messages);
            let has_expired = record.has_expired(slot.usage, node);
            // A node that never runs for long must count too.
            slot.is_saved &= count == 0 && record.idle_hours % SAVE_INTERVAL != 1;
            let claim: Arc<Claim> = self.hold(&name, slot);
            drop(state);
            let what = format!("{count} stored MQTT messages of {:?}", record.family);
            let result = if has_expired { claim.remove() } else { claim.save() };
            match result {
                Err(error) => {
                    tracing::warn!(session = name, %error, "failed to update an MQTT session without a pod")
                }
                Ok(()) if count == 0 => {}
                Ok(()) if has_expired => {
                    let hours = record.idle_hours;
                    self.warn(
                        "MessageDiscarded",
                        format!("{what} are discarded: it has had no pod here for {hours} hours"),
                    );
                }
                Ok(()) if record.idle_hours % REMINDER_INTERVAL == 1 => {
                    let path = claim.directory.display();
                    self.warn(
                        "MessagesLeft",
                        format!("{what} wait in {path} until it has a pod on this node again"),
                    );
                }
                Ok(()) => {}
            }
        }
    }

    fn warn(&self, reason: &'static str, message: String) {
        tracing::warn!(reason, "{message}");
        // This fails if no receiver exists.
        let _ = self.events.send(ContainerEvent::NodeWarning { reason, message });
    }
}
