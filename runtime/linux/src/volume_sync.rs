//! Keeps a container's exit code 0 from counting until its volumes are synced.
//!
//! The runtime records an exit on its disk before the node hears of it. So the node reports such a container as running
//! while it syncs, and then writes the outcome to its journal. An exit from an earlier boot without an outcome is a failure:
//! a power cut may have taken the container's work.
//!
//! The volumes and the boot are in an annotation of the container. Those without it, such as the containers of version 0.7,
//! are reported as the runtime has them.

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use sampan_cri::{ContainerEvent, ContainerState, ContainerStatus, RuntimeError, SYNC_FAILED};
use sampan_store::journal::Change;
use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::calls::Inner;
use crate::convert;
use crate::proto::cri;

/// The annotation that holds a container's [`Volumes`].
pub(crate) const ANNOTATION: &str = "sampan.dev/synced-volumes";
/// How the keys in the journal begin. A container's ID follows.
const OUTCOMES: &str = "linux-syncs/";
/// Statuses wait for a sync until it has taken this long. After that, they report the container as running.
const STATUS_WAIT: Duration = Duration::from_secs(1);
/// The least time that a stop leaves a sync, even if the grace period is over.
const MIN_STOP_WAIT: Duration = Duration::from_secs(2);

/// What must be synced after a container has succeeded.
#[derive(Serialize, Deserialize)]
struct Volumes {
    paths: Vec<PathBuf>,
    /// The boot in which the container was created. Only its page cache has what the container wrote.
    boot_id: String,
}

/// What has become of a container's writes. It is stored in the journal.
#[derive(Clone, Serialize, Deserialize)]
enum Outcome {
    Synced,
    /// With the error's message.
    Failed(String),
    /// The container was stopped, and its grace period ended before the sync.
    Abandoned,
    /// The machine has restarted before the sync.
    Unknown,
}

/// The sync of one container's volumes, in progress or done.
#[derive(Clone)]
struct Progress {
    outcome: watch::Receiver<Option<Outcome>>,
    abandon: CancellationToken,
    /// Until when statuses wait for the outcome.
    deadline: Instant,
}

/// The syncs of this run of the node, by container ID.
pub(crate) struct VolumeSyncs {
    boot_id: String,
    containers: Mutex<HashMap<String, Progress>>,
}

impl VolumeSyncs {
    pub(crate) fn new() -> Self {
        // Without the kernel's ID, each run of the node counts as another boot.
        let boot_id = sampan_util::bounded::read_small_string("/proc/sys/kernel/random/boot_id")
            .unwrap_or_else(|_| format!("{:?}", SystemTime::now()));
        Self { boot_id: boot_id.trim().to_owned(), containers: Mutex::default() }
    }

    /// The value of [`ANNOTATION`] for a new container with these volumes; `None` without any.
    pub(crate) fn annotation(&self, paths: &[PathBuf]) -> Result<Option<String>, RuntimeError> {
        if paths.is_empty() {
            return Ok(None);
        }
        let volumes = Volumes { paths: paths.to_vec(), boot_id: self.boot_id.clone() };
        let text = serde_json::to_string(&volumes).map_err(|error| RuntimeError::Io {
            operation: "recording the container's volumes".into(),
            source: error.into(),
        })?;
        Ok(Some(text))
    }

    /// Forgets the finished syncs of containers that the runtime no longer lists.
    pub(crate) fn retain(&self, listed: &[cri::Container]) {
        self.containers.lock().retain(|id, progress| {
            progress.outcome.borrow().is_none() || listed.iter().any(|container| container.id == *id)
        });
    }
}

impl Inner {
    /// A container's status for the kubelet. The first call after its success begins the sync.
    pub(crate) async fn synced_status(
        self: &Arc<Self>,
        scheme: &str,
        found: &cri::ContainerStatus,
    ) -> ContainerStatus {
        let mut status = convert::container_status(scheme, found);
        let Some(mut progress) = self.sync_of(found) else { return status };
        drop(tokio::time::timeout_at(progress.deadline, progress.outcome.wait_for(Option::is_some)).await);
        correct(&mut status.state, progress.outcome.borrow().clone());
        status
    }

    /// Waits for the sync of a container that was stopped, and abandons it after what is left of the grace period.
    pub(crate) async fn end_sync(self: &Arc<Self>, found: &cri::ContainerStatus, left: Duration) {
        let Some(mut progress) = self.sync_of(found) else { return };
        drop(tokio::time::timeout(left.max(MIN_STOP_WAIT), progress.outcome.wait_for(Option::is_some)).await);
        progress.abandon.cancel();
        drop(progress.outcome.wait_for(Option::is_some).await);
    }

    /// The sync of a container that has succeeded and needs one; it is begun if necessary.
    fn sync_of(self: &Arc<Self>, found: &cri::ContainerStatus) -> Option<Progress> {
        if found.state() != cri::ContainerState::ContainerExited || found.exit_code != 0 {
            return None;
        }
        let volumes: Volumes = serde_json::from_str(found.annotations.get(ANNOTATION)?).ok()?;
        let begin = || {
            let (sender, outcome) = watch::channel(None);
            let abandon = CancellationToken::new();
            let deadline = Instant::now() + STATUS_WAIT;
            let inner = self.clone();
            let id = found.id.clone();
            let pod = convert::pod_of(&found.labels);
            let abandoned = abandon.clone();
            sampan_util::spawn(async move {
                sender.send_replace(Some(inner.outcome(&id, volumes, &abandoned).await));
                // After the deadline, the container may have been reported as running.
                if Instant::now() >= deadline
                    && let Ok(container) = inner.container_id(&id).await
                {
                    inner.send_event(ContainerEvent::Exited { pod, container });
                }
            });
            Progress { outcome, abandon, deadline }
        };
        Some(self.syncs.containers.lock().entry(found.id.clone()).or_insert_with(begin).clone())
    }

    /// The outcome in the journal, or else that of a new sync.
    async fn outcome(&self, id: &str, volumes: Volumes, abandoned: &CancellationToken) -> Outcome {
        let journal = self.config.journal.clone();
        let stored = blocking(move || journal.list(OUTCOMES)).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read which containers' volumes are synced");
            Vec::new()
        });
        let own = stored.iter().find(|(other, _)| other == id);
        if let Some(outcome) = own.and_then(|(_, value)| serde_json::from_slice(value).ok()) {
            return outcome;
        }
        if volumes.boot_id != self.syncs.boot_id {
            return Outcome::Unknown;
        }
        let outcome = match abandoned.run_until_cancelled(sync(volumes.paths)).await {
            Some(Ok(())) => Outcome::Synced,
            Some(Err(error)) => Outcome::Failed(error.to_string()),
            None => Outcome::Abandoned,
        };
        let others = stored.into_iter().map(|(other, _)| other).collect();
        if let Err(error) = self.save_outcome(id, &outcome, others).await {
            tracing::warn!(container = id, %error, "failed to record the sync of a container's volumes");
        }
        outcome
    }

    /// Writes an outcome. Those of `others` whose containers are gone are removed in the same write, which spares the flash.
    async fn save_outcome(&self, id: &str, outcome: &Outcome, others: Vec<String>) -> io::Result<()> {
        let mut changes = Vec::new();
        if let Ok(listed) = self.containers("").await {
            let gone = others.iter().filter(|other| listed.iter().all(|container| container.id != **other));
            changes.extend(gone.map(|other| Change::remove(format!("{OUTCOMES}{other}"))));
        }
        changes.push(Change::set(format!("{OUTCOMES}{id}"), serde_json::to_vec(outcome)?));
        let journal = self.config.journal.clone();
        blocking(move || journal.write(changes)).await
    }
}

/// Adapts the state of a container that has exited with 0 to the outcome of its sync.
fn correct(state: &mut ContainerState, outcome: Option<Outcome>) {
    let ContainerState::Exited(exit) = state else { return };
    let (code, reason, message) = match outcome {
        None => {
            *state = ContainerState::Running { started_at: exit.started_at.unwrap_or(exit.finished_at) };
            return;
        }
        Some(Outcome::Synced) => return,
        Some(Outcome::Failed(message)) => (SYNC_FAILED, "Error", message),
        Some(Outcome::Abandoned) => (SYNC_FAILED, "Error", sampan_cri::SYNC_ABANDONED.to_owned()),
        Some(Outcome::Unknown) => {
            (255, "Unknown", "the machine restarted before the container's volumes were synced".to_owned())
        }
    };
    exit.code = code;
    exit.reason = reason.to_owned();
    exit.message = message;
}

/// Syncs on a thread of its own, because a volume may hang.
async fn sync(paths: Vec<PathBuf>) -> io::Result<()> {
    let (done, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name("sampan-sync".to_owned());
    thread.spawn(move || drop(done.send(sampan_archive::sync_volumes(&paths))))?;
    result.await.map_err(io::Error::other)?
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_runs_until_its_sync_ends_or_is_abandoned() {
        let exited = cri::ContainerState::ContainerExited.into();
        let found = cri::ContainerStatus { state: exited, ..Default::default() };
        let corrected = |outcome| {
            let mut state = convert::container_status("containerd", &found).state;
            correct(&mut state, outcome);
            state
        };
        assert!(matches!(corrected(None), ContainerState::Running { .. }));
        let abandoned = corrected(Some(Outcome::Abandoned));
        assert!(matches!(abandoned, ContainerState::Exited(exit) if exit.code == SYNC_FAILED));
    }
}
