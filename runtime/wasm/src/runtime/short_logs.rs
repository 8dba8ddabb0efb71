//! Decides which logs are held, and gives them their files for readers and collectors.

use std::path::PathBuf;
use std::sync::Arc;

use sampan_cri::ContainerId;

use super::{ContainerEntry, Inner, WasmRuntime};
use crate::container::Container;
use crate::logs::Collectors;

impl WasmRuntime {
    /// From now on, the logs of short runs get no files in the directory of all pods' logs while no collector lists it.
    /// The node itself must not list it any more.
    pub fn spare_log_files(&self, directory: PathBuf) {
        let inner = Arc::downgrade(&self.inner);
        let on_arrival = move || inner.upgrade().iter().for_each(Inner::flush_all_logs);
        let journal = self.inner.config.journal.clone();
        let threads = self.inner.threads.batch().clone();
        let closed = self.inner.closed.clone();
        let watch = || Collectors::watch(directory, journal, threads, closed, on_arrival);
        self.inner.collectors.get_or_init(watch);
    }

    /// Gives their files to the logs that an earlier run of the node has spared them.
    pub fn restore_log_files(&self) {
        self.inner.flush_all_logs();
    }
}

impl Inner {
    /// Holds the log of a container that has not started if that may be short, and nobody waits for its file. The container
    /// must be in the table, where an arriving collector finds it.
    pub(super) async fn hold_log(&self, container: &Container) {
        let Some(collectors) = self.collectors.get() else { return };
        let path = container.status().log_path;
        if !container.config.runs_to_completion
            || container.config.is_log_collected
            || collectors.wants_file(&path)
        {
            return;
        }
        container.log.hold(self.config.log_flush_interval);
        if collectors.has_arrived() {
            container.log.flush().await;
        }
    }

    fn flush_all_logs(self: &Arc<Self>) {
        let inner = self.clone();
        self.threads.batch().spawn(async move {
            let ids: Vec<ContainerId> = inner.tables.lock().containers.keys().cloned().collect();
            for id in ids {
                inner.flush_log(&id).await;
            }
        });
    }

    /// See [`sampan_cri::ContainerRuntime::flush_log`].
    pub(super) async fn flush_log(&self, id: &ContainerId) -> Option<PathBuf> {
        if let Ok(container) = self.container(id) {
            container.log.flush().await;
        }
        let status = self.tables.lock().containers.get(id).map(ContainerEntry::status)?;
        let records = self.records.clone();
        let restored =
            self.blocking("writing a log file", move || records.restore_log(&status.id, &status.log_path));
        restored.await.unwrap_or_else(|error| {
            tracing::warn!(
                container = id.0,
                error = sampan_util::error::chain(&error),
                "failed to give a log its file"
            );
            None
        })
    }
}
