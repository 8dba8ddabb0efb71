//! The one watch that feeds all caches.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use sampan_store::{RangeRequest, Revision, StorageError, WatchBatch, WatchEvent, WatchRequest, WatchStream};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::object::Object;
use super::sites::Outdated;
use super::state::{Cacher, Change};
use super::{CachersByPrefix, Caches, NewCacher};
use crate::stored::ROOT;

/// How long to wait before the store is asked again after it failed.
const RETRY: Duration = Duration::from_millis(500);

/// How long a start waits for a store that cannot be read yet.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// After so many events the watchers get a turn, so that a burst does not overflow their queues.
const BURST: usize = 128;
/// The caches keep past events for one to two of these periods.
const HISTORY_PERIOD: Duration = Duration::from_secs(60);

/// Loaded caches, and the events that follow.
pub(super) struct Feed {
    caches: Arc<Caches>,
    events: WatchStream,
    /// Caches that are added later.
    newcomers: mpsc::UnboundedReceiver<NewCacher>,
}

impl Feed {
    /// Loads every cache at one revision and opens the watch behind it.
    pub(super) async fn open(
        caches: Arc<Caches>,
        newcomers: mpsc::UnboundedReceiver<NewCacher>,
    ) -> Result<Self, StorageError> {
        let begun = Instant::now();
        let events = loop {
            match open(&caches).await {
                Ok(events) => break events,
                // After a restart the group may have no leader for a moment, or this member may still lack the keys
                // that are in memory only.
                Err(error @ (StorageError::Unavailable { .. } | StorageError::NoQuorum { .. }))
                    if begun.elapsed() < START_TIMEOUT =>
                {
                    tracing::info!(
                        error = &error as &dyn std::error::Error,
                        "failed to read the store for the watch cache; retrying"
                    );
                    tokio::time::sleep(RETRY).await;
                }
                Err(error) => return Err(error),
            }
        };
        Ok(Self { caches, events, newcomers })
    }

    /// Applies events until `shutdown`; when the watch breaks, everything is loaded anew.
    pub(super) async fn run(mut self, shutdown: CancellationToken) {
        let mut burst = 0;
        let mut periods = tokio::time::interval(HISTORY_PERIOD);
        periods.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut a_period_ago = 0;
        loop {
            let next = tokio::select! {
                next = self.events.next() => next,
                Some(joining) = self.newcomers.recv() => {
                    join(&self.caches, joining).await;
                    continue;
                }
                _ = periods.tick() => {
                    let old = std::mem::replace(&mut a_period_ago, self.caches.progress());
                    self.caches.cachers().values().for_each(|cacher| cacher.forget_history(old));
                    continue;
                }
                () = shutdown.cancelled() => return,
            };
            match next {
                Some(Ok(batch)) => {
                    burst += batch.events.len();
                    apply(&self.caches, batch);
                    if burst >= BURST {
                        burst = 0;
                        tokio::task::yield_now().await;
                    }
                }
                // The store has compacted the revision at which the watch should go on: load the objects anew.
                Some(Err(StorageError::Compacted { .. })) => self.reopen(&shutdown).await,
                Some(Err(error)) => {
                    tracing::warn!(
                        error = &error as &dyn std::error::Error,
                        "the watch on the store failed; reloading the watch cache"
                    );
                    self.reopen(&shutdown).await;
                }
                None => self.reopen(&shutdown).await,
            }
        }
    }

    async fn reopen(&mut self, shutdown: &CancellationToken) {
        while !shutdown.is_cancelled() {
            match open(&self.caches).await {
                Ok(events) => {
                    self.events = events;
                    return;
                }
                Err(error) => {
                    tracing::warn!(
                        error = &error as &dyn std::error::Error,
                        "failed to reload the watch cache from the store"
                    );
                    let _ = tokio::time::timeout(RETRY, shutdown.cancelled()).await;
                }
            }
        }
    }
}

async fn open(caches: &Caches) -> Result<WatchStream, StorageError> {
    loop {
        let revision = caches.storage.revision();
        match load(caches, revision).await {
            Ok(()) => {}
            // Compacted while we read: there is a newer revision to read.
            Err(StorageError::Compacted { .. }) => continue,
            Err(error) => return Err(error),
        }
        let RangeRequest { start, end, .. } = RangeRequest::prefix(ROOT);
        let request = WatchRequest { start, end, from: Revision(revision.0 + 1) };
        match caches.storage.watch(request).await {
            Ok(events) => {
                caches.progress.send_replace(revision.0);
                return Ok(events);
            }
            Err(StorageError::Compacted { .. }) => {}
            Err(error) => return Err(error),
        }
    }
}

async fn load(caches: &Caches, revision: Revision) -> Result<(), StorageError> {
    caches.sites.write().suspend();
    for (storage_prefix, cacher) in &*caches.cachers() {
        fill(caches, storage_prefix, cacher, revision).await?;
    }
    caches.sites.write().load(caches, revision.0);
    Ok(())
}

async fn fill(
    caches: &Caches,
    storage_prefix: &str,
    cacher: &Cacher,
    revision: Revision,
) -> Result<(), StorageError> {
    let prefix = format!("{ROOT}{storage_prefix}/");
    let mut objects = Vec::new();
    let mut next = Some(RangeRequest::prefix(prefix.clone()).at(revision));
    while let Some(request) = next {
        let page = caches.storage.range_within(request.clone(), caches.limits.page).await?;
        objects.extend(page.kvs.iter().filter_map(|kv| {
            let key = std::str::from_utf8(&kv.key).ok()?.strip_prefix(&prefix)?;
            object(cacher, key, &kv.value, kv.mod_revision.0)
        }));
        next = request.after(&page);
    }
    cacher.reset(objects, revision.0);
    caches.log_quota();
    Ok(())
}

/// Fills a new cache and counts it among the others. It may be ahead of the feed, whose older events it
/// then leaves aside.
async fn join(caches: &Caches, joining: NewCacher) {
    let NewCacher { storage_prefix, cacher, done } = joining;
    let filled = loop {
        match fill(caches, &storage_prefix, &cacher, caches.storage.revision()).await {
            Err(StorageError::Compacted { .. }) => {}
            other => break other,
        }
    };
    if filled.is_ok() {
        let mut cachers_by_prefix = caches.cachers_by_prefix.write();
        let mut all = CachersByPrefix::clone(&cachers_by_prefix);
        all.insert(storage_prefix, cacher);
        *cachers_by_prefix = Arc::new(all);
    }
    // The caller may have stopped waiting.
    let _ = done.send(filled);
}

/// An object from the store; one that cannot be read is reported and left out, so that it does not
/// take the whole server down.
fn object(cacher: &Cacher, key: &str, value: &[u8], revision: u64) -> Option<Object> {
    let written_here = cacher.pending.take(key, value).map(|object| Ok(object.at(revision)));
    match written_here.unwrap_or_else(|| Object::from_stored(cacher.strategy(), key, value, revision)) {
        Ok(object) => Some(cacher.shrink(object)),
        Err(error) => {
            tracing::error!(
                key,
                error = &error as &dyn std::error::Error,
                "failed to decode an object in the store"
            );
            None
        }
    }
}

fn apply(caches: &Caches, batch: WatchBatch) {
    let by_prefix = caches.cachers();
    let mut changes: Vec<(&Cacher, Change)> = Vec::new();
    for event in &batch.events {
        let (WatchEvent::Put { kv: sampan_store::KeyValue { key, .. }, .. } | WatchEvent::Delete { key, .. }) =
            event;
        let Some((_, cacher, key)) = locate(&by_prefix, key) else { continue };
        let change = match event {
            WatchEvent::Put { kv, .. } => object(cacher, key, &kv.value, kv.mod_revision.0).map(Change::Put),
            WatchEvent::Delete { revision, .. } => Some(Change::Delete(key.to_owned(), revision.0)),
        };
        let Some(change) = change else { continue };
        if changes.last().is_some_and(|(_, last)| last.revision() != change.revision()) {
            apply_revision(caches, &mut changes);
        }
        changes.push((cacher, change));
    }
    apply_revision(caches, &mut changes);
    caches.log_quota();
    caches.progress.send_if_modified(|progress| {
        let newer = batch.revision.0 > *progress;
        *progress = batch.revision.0.max(*progress);
        newer
    });
}

/// Takes the changes of one revision. What sites see is brought up to date before the next, which they may no longer get.
fn apply_revision(caches: &Caches, changes: &mut Vec<(&Cacher, Change)>) {
    let Some(revision) = changes.first().map(|(_, change)| change.revision()) else { return };
    let mut outdated = Outdated::default();
    for (cacher, change) in &*changes {
        caches.sites.read().observe(cacher, change, &mut outdated);
    }
    let directory = (!outdated.is_empty()).then(|| caches.sites.write());
    for (cacher, change) in changes.drain(..) {
        cacher.apply([change]);
    }
    if let Some(mut directory) = directory {
        directory.update(caches, outdated, revision);
    }
}

/// The storage prefix that a key lies in, the cache of it, and the key within it.
pub(super) fn locate<'a>(
    by_prefix: &'a CachersByPrefix,
    key: &'a [u8],
) -> Option<(&'a str, &'a Arc<Cacher>, &'a str)> {
    let path = std::str::from_utf8(key).ok()?.strip_prefix(ROOT)?;
    let (end, _) = path.match_indices('/').nth(1)?;
    let (storage_prefix, rest) = path.split_at(end);
    Some((storage_prefix, by_prefix.get(storage_prefix)?, rest.strip_prefix('/')?))
}
