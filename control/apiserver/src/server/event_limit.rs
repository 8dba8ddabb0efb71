//! Limits the number and size of events. They are in memory for an hour (`event_ttl`), in which a busy cluster records more than
//! a small machine can hold; beyond the limit, those that were seen longest ago are deleted.

use std::sync::Arc;
use std::time::Duration;

use sampan_store::{Revision, Storage, StorageError};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::event_ttl::{PREFIX, removal};
use crate::cacher::{Cacher, Caches, Page, Selection};

/// The number of events that every cluster may have.
const BASE: usize = 1000;
/// The number that each pod adds: it gets four events when it starts.
const PER_POD: usize = 5;
/// The least time between two checks.
const PAUSE: Duration = Duration::from_secs(1);

/// Checks the limit after each change of the events, until `shutdown`. Of several servers, the leading one does.
pub(super) async fn run(
    storage: Arc<dyn Storage>,
    caches: Arc<Caches>,
    leading: Option<watch::Receiver<bool>>,
    shutdown: CancellationToken,
) {
    let (Some(events), Some(pods)) = (caches.cacher("core/events"), caches.cacher("core/pods")) else {
        return;
    };
    let work = async {
        loop {
            let checked = events.changed();
            if leading.as_ref().is_none_or(|leading| *leading.borrow())
                && let Err(error) =
                    delete_oldest(&*storage, &events, BASE + PER_POD * pods.counts().0, caches.limits.events)
                        .await
            {
                tracing::debug!(%error, "failed to delete the oldest events");
            }
            tokio::time::sleep(PAUSE).await;
            events.changed_after(checked).await;
        }
    };
    shutdown.run_until_cancelled(work).await;
}

async fn delete_oldest(
    storage: &dyn Storage,
    events: &Cacher,
    limit: usize,
    bytes: u64,
) -> Result<(), StorageError> {
    if events.counts().0 <= limit && events.charged() <= bytes {
        return Ok(());
    }
    let mut all = events.list(&Selection::default(), Page::default()).objects;
    all.sort_unstable_by_key(|event| event.revision());
    let mut taken = 0;
    let kept = all.iter().rev().take(limit).take_while(|event| {
        taken += event.charge(events.class());
        taken <= bytes
    });
    let surplus = all.len() - kept.count();
    all.truncate(surplus);
    // Concurrent transactions are proposed together, so that deletions keep up with many writers.
    for batch in all.chunks(64) {
        let keys = batch.iter().map(|event| ([PREFIX, event.key().as_bytes()].concat(), event.revision()));
        let deletions = keys.map(|(key, revision)| storage.txn(removal(key.into(), Revision(revision))));
        futures::future::try_join_all(deletions).await?;
    }
    Ok(())
}
