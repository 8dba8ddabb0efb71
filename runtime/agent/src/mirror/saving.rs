//! When the mirror's two files are written, and the writing of the one with the servers' objects.

use std::hash::BuildHasher as _;
use std::sync::Arc;
use std::time::Duration;

use sampan_util::file;
use serde_json::Value;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Mirror;
use super::contents::{Contents, JobPod, SHELF};
use crate::error::AgentError;

/// The least time between two writes of the file.
pub(super) const MIN_WRITE_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a failed write.
const RETRY: Duration = Duration::from_secs(60);

impl Mirror {
    /// Schedules a write of the file, as soon after `within` as the least interval allows.
    pub(crate) fn save_soon(&self, within: Duration) {
        let mut saving = self.saving.lock();
        let earliest = saving.last.map_or_else(Instant::now, |last| last + MIN_WRITE_INTERVAL);
        let due = (Instant::now() + within).max(earliest);
        if saving.due.is_none_or(|scheduled| scheduled > due) {
            saving.due = Some(due);
            self.wake.notify_one();
        }
    }

    /// Writes the file when necessary, until `shutdown`; then once more.
    pub async fn run(self: Arc<Self>, shutdown: CancellationToken) {
        loop {
            let (due, own_due) = {
                let saving = self.saving.lock();
                (saving.due, saving.own_due)
            };
            let wait = |due: Option<Instant>| async move {
                match due {
                    Some(due) => tokio::time::sleep_until(due).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = shutdown.cancelled() => break,
                () = self.wake.notified() => {}
                () = wait(due) => {
                    self.save_all().await;
                }
                () = wait(own_due) => {
                    self.save_overlay().await;
                }
            }
        }
        self.save_all().await;
    }

    /// Writes the overlay's file now, and returns whether that has succeeded. A failure is logged, and the write is repeated later.
    pub(crate) async fn save_overlay(self: &Arc<Self>) -> bool {
        let saved = self.save_own().await;
        if let Err(error) = &saved {
            tracing::warn!(
                error = error as &dyn std::error::Error,
                "failed to record what the node has done without a server: after a restart it might do that again"
            );
            self.saving.lock().own_due = Some(Instant::now() + RETRY);
        }
        saved.is_ok()
    }

    /// The same for both files. The overlay comes first, because it may hide pods of the other.
    pub(crate) async fn save_all(self: &Arc<Self>) -> bool {
        let has_overlay = self.save_overlay().await;
        if let Err(error) = self.save().await {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "failed to write the node's cache: a start without servers would miss recent changes"
            );
            let mut saving = self.saving.lock();
            saving.due = Some(Instant::now() + RETRY);
            return false;
        }
        has_overlay
    }

    /// Writes the file if its content would change.
    ///
    /// # Errors
    /// When it cannot be written; the old file is then unchanged.
    pub async fn save(self: &Arc<Self>) -> Result<(), AgentError> {
        let _writing = self.writing.lock().await;
        let contents = {
            let mut cached = self.cached.lock();
            let own_pods: Vec<Value> = self.own.lock().pods().collect();
            let mut saving = self.saving.lock();
            (saving.due, saving.last) = (None, Some(Instant::now()));
            saving.unsaved_jobs.clear();
            // The stand-in learns of a Job a moment after the mirror, so a Job's pod counts as well.
            let is_open =
                |pod: &Value| JobPod::of(pod.to_string().as_bytes()).is_some_and(|pod| !pod.has_ended);
            let has_shelf = cached.rows.keys().any(|key| key.starts_with(SHELF.as_bytes()));
            saving.file_has_open_jobs =
                saving.has_open_jobs || (has_shelf && cached.pods().any(|pod| is_open(&pod)));
            let unused = cached.forget_unused(&own_pods);
            if let Some(store) = self.store.get() {
                unused.iter().for_each(|key| store.remove(key));
            }
            cached.within(self.limit).without_leases()
        };
        let own = Arc::clone(self);
        let written = tokio::task::spawn_blocking(move || own.write(&contents)).await;
        written
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(|source| AgentError::File { path: self.path.clone(), source })
    }

    fn write(&self, contents: &Contents) -> std::io::Result<()> {
        let hash = self.hasher.hash_one(contents);
        if self.saving.lock().written == hash {
            return Ok(());
        }
        // A buffer that grows would leave its smaller forms behind.
        let mut plain = Vec::with_capacity(contents.size());
        postcard::to_extend(contents, &mut plain).map_err(std::io::Error::other)?;
        file::replace_private(&self.path, &self.seal.seal(plain).map_err(std::io::Error::other)?)?;
        if let Some(first) = contents.left_out.first() {
            tracing::warn!(
                objects = contents.left_out.len(),
                first = %String::from_utf8_lossy(first),
                limit = self.limit,
                "the node's cache is full: some config maps or secrets are left out"
            );
        }
        self.saving.lock().written = hash;
        Ok(())
    }
}
