//! Stops the sandboxes of an earlier run that the kubelet has not seen.
//!
//! The kubelet lists sandboxes once, when it starts. If the Linux runtime does not respond then, it takes their pods for
//! ended, and their addresses for free. The sandboxes must not run on: another pod could not use such an address.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use sampan_cri::{
    ContainerId, ContainerRuntime as _, ContainerState, ContainerStatus, RuntimeError, SandboxId,
};
use sampan_util::error::chain;
use sampan_util::kept;
use tokio::sync::Mutex;

use crate::LinuxRuntime;
use crate::events::is_running;

/// The pause before a runtime that does not respond is asked again.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// The pause after a sandbox could not be stopped.
const STOP_PAUSE: Duration = Duration::from_secs(15);
/// How long their containers may take to end. This is the default of a pod, whose own period the runtime does not know.
const GRACE_PERIOD: Duration = Duration::from_secs(30);
/// The exit code of a container that SIGTERM has ended.
const TERMINATED: i32 = 143;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    /// The sandboxes have not been listed yet.
    #[default]
    Unlisted,
    /// The first list has failed, and the runtime may have sandboxes.
    Pending,
    /// The kubelet knows all sandboxes that run.
    Settled,
}

/// Whether there may be such sandboxes. Cheap to clone.
#[derive(Clone)]
pub(crate) struct UnseenSandboxes {
    state: Arc<Mutex<State>>,
    /// Their containers that were told to stop, also in an earlier run.
    interrupted: Arc<parking_lot::Mutex<HashSet<ContainerId>>>,
}

impl UnseenSandboxes {
    pub(crate) fn new(linux: &LinuxRuntime) -> Self {
        let interrupted = kept::read_json(&interrupted_path(linux)).unwrap_or_default();
        Self { state: Arc::default(), interrupted: Arc::new(parking_lot::Mutex::new(interrupted)) }
    }

    /// Records the outcome of a list. If the first one has failed, the sandboxes are stopped once the runtime responds.
    pub(crate) async fn listed(&self, linux: &LinuxRuntime, has_succeeded: bool) {
        let mut state = self.state.lock().await;
        if *state != State::Unlisted {
            return;
        }
        if has_succeeded {
            *state = State::Settled;
            return;
        }
        *state = State::Pending;
        let (unseen, linux) = (self.clone(), linux.clone());
        sampan_util::spawn(async move {
            while unseen.stop(&linux).await.is_err() {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        });
    }

    /// Stops them, if there may be any. It must succeed before a sandbox is created, which would be taken for one of them.
    pub(crate) async fn stop(&self, linux: &LinuxRuntime) -> Result<(), RuntimeError> {
        let mut state = self.state.lock().await;
        if *state == State::Pending {
            self.stop_containers(linux).await?;
            for sandbox in linux.list_sandboxes().await? {
                if let Err(error) = linux.stop_sandbox(&sandbox.id).await {
                    let error = chain(&error);
                    tracing::warn!(
                        sandbox = sandbox.id.0,
                        error,
                        "failed to stop a pod sandbox of an earlier run; retrying"
                    );
                    // One sandbox that cannot be stopped must not keep all pods from starting.
                    sampan_util::spawn(retry_stop(linux.clone(), sandbox.id));
                }
            }
        }
        *state = State::Settled;
        Ok(())
    }

    /// Stops all running containers gracefully, because the stop of a sandbox would kill them.
    async fn stop_containers(&self, linux: &LinuxRuntime) -> Result<(), RuntimeError> {
        let (mut existing, mut running) = (HashSet::new(), Vec::new());
        for container in linux.inner.containers("").await? {
            let id = linux.inner.container_id(&container.id).await?;
            if is_running(&container) {
                running.push(id.clone());
            }
            existing.insert(id);
        }
        if running.is_empty() {
            return Ok(());
        }

        // The node may restart before the kubelet has seen the exits, so the file is written before the first signal.
        let interrupted = {
            let mut interrupted = self.interrupted.lock();
            interrupted.retain(|id| existing.contains(id));
            interrupted.extend(running.iter().cloned());
            interrupted.clone()
        };
        let path = interrupted_path(linux);
        let written = tokio::task::spawn_blocking(move || kept::write_json(&path, &interrupted)).await;
        if let Err(error) = written.map_err(std::io::Error::other).flatten() {
            tracing::warn!(%error, "failed to write the list of interrupted Linux containers");
        }

        let stops = running.iter().map(async |id| {
            if let Err(error) = linux.stop_container(id, GRACE_PERIOD).await {
                tracing::warn!(
                    container = id.0,
                    error = chain(&error),
                    "failed to stop a container of an earlier run; it is killed with its sandbox"
                );
            }
        });
        futures::future::join_all(stops).await;
        Ok(())
    }

    /// Reports a container that was stopped here as failed: a Job that exits with 0 on SIGTERM has not done its work.
    pub(crate) fn correct_exit(&self, status: &mut ContainerStatus) {
        let ContainerState::Exited(exit) = &mut status.state else { return };
        if exit.code == 0 && self.interrupted.lock().contains(&status.id) {
            exit.code = TERMINATED;
            "Error".clone_into(&mut exit.reason);
        }
    }
}

fn interrupted_path(linux: &LinuxRuntime) -> PathBuf {
    linux.inner.config.directory.join("interrupted.json")
}

async fn retry_stop(linux: LinuxRuntime, id: SandboxId) {
    loop {
        tokio::time::sleep(STOP_PAUSE).await;
        if linux.stop_sandbox(&id).await.is_ok() {
            return;
        }
    }
}
