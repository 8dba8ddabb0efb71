//! Claims' folders have no enforced size limit: an event names each pod whose claim uses more than its capacity.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use sampan_client::EventType;
use tokio_util::sync::CancellationToken;

use crate::manager::{Manager, Slot};
use crate::volumes::claims::Place;
use crate::volumes::usage;

/// Measures every `period` until `shutdown`.
pub(crate) async fn run(manager: Arc<Manager>, period: Duration, shutdown: CancellationToken) {
    let mut reported = HashSet::new();
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(period) => {}
        }
        let mut over = HashSet::new();
        for slot in manager.all() {
            for (volume, place) in manager.context().volumes.claims().of_pod(&slot.uid) {
                if slot.is_ending() || !exceeds_capacity(&place).await {
                    continue;
                }
                let key = (slot.uid.clone(), volume);
                if !reported.contains(&key) {
                    record_event(&manager, &slot, &key.1, &place);
                }
                over.insert(key);
            }
        }
        // A new event is recorded if it exceeds the capacity again.
        reported = over;
    }
}

async fn exceeds_capacity(place: &Place) -> bool {
    let Some(capacity) = place.capacity else { return false };
    let path = std::path::PathBuf::from(&place.path);
    let used = tokio::task::spawn_blocking(move || usage::bytes(&path)).await;
    used.is_ok_and(|used| used > capacity)
}

fn record_event(manager: &Manager, slot: &Slot, volume: &str, place: &Place) {
    let capacity = place.capacity.unwrap_or_default();
    let message = format!(
        "Volume \"{volume}\" holds more than the {capacity} bytes that its claim requested, in {}",
        place.path
    );
    manager.context().record_event(&slot.pod(), None, EventType::Warning, "ClaimExceeded", message);
}
