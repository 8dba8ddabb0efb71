//! Calls to the runtime with time limits, and the state that the modules of this crate share.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use sampan_cri::{ContainerEvent, ContainerId, RuntimeError};
use tokio::sync::{Mutex, OnceCell, OwnedMutexGuard, broadcast};

use crate::client::{Client, call_with_timeout};
use crate::convert::OWNER;
use crate::host_ports::HostPorts;
use crate::proto::cri;
use crate::runtime::Config;
use crate::volume_sync::VolumeSyncs;

/// The time limit for queries.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for creating, starting and removing, also on a busy machine.
pub(crate) const LONG_REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

/// The runtime's name and version.
#[derive(Clone, Debug)]
pub struct RuntimeVersion {
    /// The scheme of container IDs: `containerd`.
    pub name: String,
    /// Its version, without a `v`.
    pub version: String,
}

/// The shared state.
pub(crate) struct Inner {
    pub(crate) client: Client,
    pub(crate) config: Config,
    pub(crate) owner: String,
    pub(crate) version_info: OnceCell<RuntimeVersion>,
    /// The result of [`Inner::has_cgroups`].
    pub(crate) has_cgroups: OnceCell<bool>,
    /// Held from the choice of a user namespace's IDs until the runtime lists the sandbox with them.
    pub(crate) choosing_ids: Mutex<()>,
    /// The locks of [`Inner::lock_sandbox`] that are in use, by sandbox ID.
    pub(crate) sandbox_locks: parking_lot::Mutex<HashMap<String, Weak<Mutex<()>>>>,
    pub(crate) host_ports: HostPorts,
    pub(crate) syncs: VolumeSyncs,
    pub(crate) events: broadcast::Sender<ContainerEvent>,
}

impl Inner {
    pub(crate) async fn version_info(&self) -> Result<&RuntimeVersion, RuntimeError> {
        self.version_info.get_or_try_init(|| self.client.version()).await
    }

    /// Waits until no other container of a sandbox is being created or started.
    ///
    /// To create a container, containerd 1 asks the pod's shim for the sandbox's process. A shim that is starting another
    /// container does not respond; after two seconds containerd goes on with process ID 0, and the container cannot start.
    pub(crate) async fn lock_sandbox(&self, id: &str) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.sandbox_locks.lock();
            locks.retain(|_, lock| lock.strong_count() > 0);
            let lock: Arc<Mutex<()>> = locks.get(id).and_then(Weak::upgrade).unwrap_or_default();
            locks.insert(id.to_owned(), Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }

    fn own(&self) -> HashMap<String, String> {
        HashMap::from([(OWNER.to_owned(), self.owner.clone())])
    }

    /// This node's sandboxes.
    pub(crate) async fn sandboxes(&self) -> Result<Vec<cri::PodSandbox>, RuntimeError> {
        let filter = cri::PodSandboxFilter { label_selector: self.own(), ..Default::default() };
        let request = cri::ListPodSandboxRequest { filter: Some(filter) };
        let mut client = self.client.runtime();
        Ok(call_with_timeout(REQUEST_TIMEOUT, "ListPodSandbox", client.list_pod_sandbox(request))
            .await?
            .items)
    }

    /// This node's containers.
    pub(crate) async fn containers(&self, sandbox: &str) -> Result<Vec<cri::Container>, RuntimeError> {
        let filter = cri::ContainerFilter {
            pod_sandbox_id: sandbox.to_owned(),
            label_selector: self.own(),
            ..Default::default()
        };
        let request = cri::ListContainersRequest { filter: Some(filter) };
        let mut client = self.client.runtime();
        Ok(call_with_timeout(REQUEST_TIMEOUT, "ListContainers", client.list_containers(request))
            .await?
            .containers)
    }

    pub(crate) async fn status(&self, id: &str) -> Result<cri::ContainerStatus, RuntimeError> {
        let request = cri::ContainerStatusRequest { container_id: id.to_owned(), verbose: false };
        let mut client = self.client.runtime();
        let answer =
            call_with_timeout(REQUEST_TIMEOUT, "ContainerStatus", client.container_status(request)).await?;
        answer.status.ok_or_else(|| RuntimeError::NotFound { what: format!("container {id}") })
    }

    pub(crate) async fn sandbox_status(&self, id: &str) -> Result<cri::PodSandboxStatus, RuntimeError> {
        let request = cri::PodSandboxStatusRequest { pod_sandbox_id: id.to_owned(), verbose: false };
        let mut client = self.client.runtime();
        let answer =
            call_with_timeout(REQUEST_TIMEOUT, "PodSandboxStatus", client.pod_sandbox_status(request))
                .await?;
        answer.status.ok_or_else(|| RuntimeError::NotFound { what: format!("sandbox {id}") })
    }

    pub(crate) async fn stop(&self, id: &str) -> Result<(), RuntimeError> {
        let request = cri::StopPodSandboxRequest { pod_sandbox_id: id.to_owned() };
        let mut client = self.client.runtime();
        call_with_timeout(LONG_REQUEST_TIMEOUT, "StopPodSandbox", client.stop_pod_sandbox(request))
            .await
            .map(drop)
    }

    pub(crate) async fn remove(&self, id: &str) -> Result<(), RuntimeError> {
        let request = cri::RemovePodSandboxRequest { pod_sandbox_id: id.to_owned() };
        let mut client = self.client.runtime();
        call_with_timeout(LONG_REQUEST_TIMEOUT, "RemovePodSandbox", client.remove_pod_sandbox(request))
            .await
            .map(drop)
    }

    pub(crate) async fn stats(&self, id: &str) -> Result<cri::ContainerStats, RuntimeError> {
        let request = cri::ContainerStatsRequest { container_id: id.to_owned() };
        let mut client = self.client.runtime();
        let answer =
            call_with_timeout(REQUEST_TIMEOUT, "ContainerStats", client.container_stats(request)).await?;
        Ok(answer.stats.unwrap_or_default())
    }

    /// Sends an event to all subscribers, if there are any.
    pub(crate) fn send_event(&self, event: ContainerEvent) {
        drop(self.events.send(event));
    }

    /// A container's ID with the runtime's scheme, once the scheme is known.
    pub(crate) async fn container_id(&self, id: &str) -> Result<ContainerId, RuntimeError> {
        Ok(ContainerId(format!("{}://{id}", self.version_info().await?.name)))
    }
}
