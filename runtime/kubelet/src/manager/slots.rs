//! The node's pods by UID and by name, and their containers in the runtime when the agent started.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodStatus, ResourceRequirements};
use parking_lot::{Mutex, RwLock};
use sampan_cri::{ContainerId, ContainerState, ContainerStatus, SandboxId, SandboxStatus};
use tokio_util::sync::CancellationToken;

use crate::act::record::timestamp;
use crate::pod::resize::AppliedResources;
use crate::pod::restart::{Policy, container_policy};
use crate::pod::spec::{self, Role};
use crate::pod::state::{Exit, PodState, Record, Sandbox, SandboxInfo, Stage, VolumeStage};
use crate::server::counters::PodCounters;
use crate::volumes::MountedVolumes;

/// A pod on the node.
#[derive(Debug)]
pub struct Slot {
    /// Its UID.
    pub uid: String,
    /// Its metrics.
    pub(crate) counters: PodCounters,
    /// Until when a backup holds or has held its containers.
    pub(crate) held_until: Mutex<Option<std::time::Instant>>,
    pub(super) inner: Mutex<Inner>,
}

/// The part of a slot behind the pod's lock.
#[derive(Debug)]
pub(super) struct Inner {
    pub(super) pod: Arc<Pod>,
    pub(super) state: PodState,
    pub(super) volumes: Arc<MountedVolumes>,
    /// Cancels the start of a container, by container name.
    pub(super) cancels: HashMap<String, CancellationToken>,
    /// The `preStop` hooks that have begun. A token is cancelled when its hook has ended, and ends the hook in turn.
    pub(super) pre_stops: HashMap<ContainerId, CancellationToken>,
    /// The status that was last passed to the status manager.
    pub(super) reported: Option<PodStatus>,
    /// The containers that were running when the node's shutdown began.
    pub(super) interrupted: Vec<ContainerId>,
    /// The pull of the images of the pod's successor.
    pub(super) next_images: Option<super::next_images::Pull>,
}

impl Slot {
    /// The pod's object.
    pub fn pod(&self) -> Arc<Pod> {
        self.inner.lock().pod.clone()
    }

    /// A container's newest record, or the one before it.
    pub fn record(&self, container: &str, previous: bool) -> Option<Record> {
        let inner = self.inner.lock();
        let history = inner.state.containers.get(container)?;
        if previous { history.previous().cloned() } else { history.newest().cloned() }
    }

    /// All running containers, by name.
    pub fn running(&self) -> Vec<(String, Record)> {
        let inner = self.inner.lock();
        let newest =
            inner.state.containers.iter().filter_map(|(name, history)| Some((name, history.newest()?)));
        newest
            .filter(|(_, record)| record.is_running())
            .map(|(name, record)| (name.clone(), record.clone()))
            .collect()
    }

    /// The status that was last passed to the status manager, else the one in the pod's object.
    pub fn status(&self) -> Option<PodStatus> {
        let inner = self.inner.lock();
        inner.reported.clone().or_else(|| inner.pod.status.clone())
    }

    /// The pod's sandbox.
    pub fn sandbox(&self) -> Option<SandboxId> {
        self.inner.lock().state.sandbox.facts().map(|facts| facts.id.clone())
    }

    /// The pod's addresses.
    pub fn addresses(&self) -> Vec<IpAddr> {
        let inner = self.inner.lock();
        inner.state.sandbox.facts().map(|facts| facts.addresses.clone()).unwrap_or_default()
    }

    /// The pod's volumes.
    pub fn volumes(&self) -> Arc<MountedVolumes> {
        self.inner.lock().volumes.clone()
    }

    /// The containers whose exit code says nothing about their work: those that were running when the node's shutdown
    /// began, and the [`Self::forced_restarts`].
    pub fn interrupted(&self) -> Vec<ContainerId> {
        let mut ids = self.forced_restarts();
        ids.extend_from_slice(&self.inner.lock().interrupted);
        ids
    }

    /// The containers that the node stops in order to restart them, and whose exit with 0 would otherwise be final.
    pub(super) fn forced_restarts(&self) -> Vec<ContainerId> {
        let inner = self.inner.lock();
        let containers = spec::main_containers(&inner.pod)
            .filter(|container| container_policy(&inner.pod, Role::Main, container) == Policy::OnFailure);
        let newest = containers.filter_map(|container| inner.state.newest(&container.name));
        newest.filter(|record| record.unhealthy).map(|record| record.id.clone()).collect()
    }

    /// Whether the pod has running containers or a sandbox.
    pub fn is_busy(&self) -> bool {
        let inner = self.inner.lock();
        let state = &inner.state;
        !state.is_idle()
            || matches!(state.sandbox, Sandbox::Ready(_) | Sandbox::Creating | Sandbox::Stopping(_))
    }

    /// Whether the node has volumes of the pod.
    pub fn has_volumes(&self) -> bool {
        !matches!(self.inner.lock().state.volumes.stage, VolumeStage::Pending | VolumeStage::Released)
    }

    /// Whether the pod has ended or is ending.
    pub fn is_ending(&self) -> bool {
        let inner = self.inner.lock();
        inner.state.is_ending() || inner.state.settled || spec::is_deleted(&inner.pod)
    }

    /// Ends and forgets the `preStop` hook of a container that has ended.
    pub(super) fn end_pre_stop(&self, id: &ContainerId) {
        if let Some(ended) = self.inner.lock().pre_stops.remove(id) {
            ended.cancel();
        }
    }

    /// The pod's containers and sandboxes in the runtime.
    pub(super) fn runtime_objects(&self) -> (Vec<Record>, Vec<SandboxId>) {
        let inner = self.inner.lock();
        let state = &inner.state;
        let records = state.containers.values().flat_map(|history| history.records.iter().cloned()).collect();
        let current = state.sandbox.facts().map(|facts| facts.id.clone());
        (records, state.former_sandboxes.iter().cloned().chain(current).collect())
    }
}

/// All slots.
#[derive(Debug, Default)]
pub(super) struct Slots {
    tables: RwLock<Tables>,
}

#[derive(Debug, Default)]
struct Tables {
    by_uid: HashMap<String, Arc<Slot>>,
    by_name: HashMap<(String, String), Arc<Slot>>,
}

impl Slots {
    pub(super) fn insert(&self, pod: Arc<Pod>, state: PodState) -> Arc<Slot> {
        let key = (spec::namespace(&pod).to_owned(), spec::name(&pod).to_owned());
        let slot = Arc::new(Slot {
            held_until: Mutex::default(),
            uid: spec::uid(&pod).to_owned(),
            counters: PodCounters::default(),
            inner: Mutex::new(Inner {
                pod,
                state,
                volumes: Arc::default(),
                cancels: HashMap::new(),
                pre_stops: HashMap::new(),
                reported: None,
                interrupted: Vec::new(),
                next_images: None,
            }),
        });
        let mut tables = self.tables.write();
        tables.by_name.insert(key, slot.clone());
        tables.by_uid.insert(slot.uid.clone(), slot.clone());
        slot
    }

    pub(super) fn get(&self, uid: &str) -> Option<Arc<Slot>> {
        self.tables.read().by_uid.get(uid).cloned()
    }

    pub(super) fn by_name(&self, namespace: &str, name: &str) -> Option<Arc<Slot>> {
        self.tables.read().by_name.get(&(namespace.to_owned(), name.to_owned())).cloned()
    }

    pub(super) fn all(&self) -> Vec<Arc<Slot>> {
        self.tables.read().by_uid.values().cloned().collect()
    }

    pub(super) fn uids(&self) -> HashSet<String> {
        self.tables.read().by_uid.keys().cloned().collect()
    }

    pub(super) fn remove(&self, slot: &Arc<Slot>) {
        let pod = slot.pod();
        let key = (spec::namespace(&pod).to_owned(), spec::name(&pod).to_owned());
        let mut tables = self.tables.write();
        tables.by_uid.remove(&slot.uid);
        // Another pod may have the name by now.
        if tables.by_name.get(&key).is_some_and(|holder| holder.uid == slot.uid) {
            tables.by_name.remove(&key);
        }
    }
}

/// The runtime's sandboxes and containers when the agent started, by pod UID.
#[derive(Debug, Default)]
pub struct Inventory {
    sandboxes: HashMap<String, Vec<SandboxStatus>>,
    containers: HashMap<String, Vec<ContainerStatus>>,
}

impl Inventory {
    /// Groups the runtime's lists by pod.
    pub fn new(sandboxes: Vec<SandboxStatus>, containers: Vec<ContainerStatus>) -> Self {
        let mut found = Self::default();
        for sandbox in sandboxes {
            found.sandboxes.entry(sandbox.pod.uid.clone()).or_default().push(sandbox);
        }
        for container in containers {
            found.containers.entry(container.pod.uid.clone()).or_default().push(container);
        }
        found
    }

    /// Moves a pod's containers and sandboxes into its state. Returns whether there were any.
    pub(super) fn take(
        &mut self,
        uid: &str,
        state: &mut PodState,
        pod: &Pod,
        interrupted: &HashSet<ContainerId>,
    ) -> bool {
        let mut sandboxes = self.sandboxes.remove(uid).unwrap_or_default();
        let containers = self.containers.remove(uid).unwrap_or_default();
        let known = !sandboxes.is_empty() || !containers.is_empty();
        sandboxes.sort_by_key(|sandbox| sandbox.attempt);
        state.sandboxes_made = sandboxes.last().map_or(0, |last| last.attempt.saturating_add(1));
        for sandbox in sandboxes {
            let facts =
                SandboxInfo { id: sandbox.id, attempt: sandbox.attempt, addresses: sandbox.addresses };
            if sandbox.ready {
                state.sandbox = Sandbox::Ready(facts);
            } else {
                state.former_sandboxes.push(facts.id);
            }
        }
        for container in containers {
            let (name, record) = (container.name.clone(), plain_record(container, interrupted));
            let runs = record.is_running();
            let history = state.container_mut(&name);
            history.put(record);
            if runs {
                history.share = AppliedResources::new(resources(pod, &name));
            }
        }
        // If a main container was created, the init containers have completed.
        state.initialized = spec::main_containers(pod).any(|main| state.current(&main.name).is_some());
        known
    }

    /// The UIDs of the pods that were not taken, and have a running container.
    pub(super) fn running_pods(&self) -> HashSet<String> {
        let containers = self.containers.values().flatten();
        let running =
            containers.filter(|container| matches!(container.state, ContainerState::Running { .. }));
        running.map(|container| container.pod.uid.clone()).collect()
    }

    /// The sandboxes of pods that were not taken.
    pub(super) fn rest(&mut self) -> Vec<SandboxId> {
        self.containers.clear();
        std::mem::take(&mut self.sandboxes).into_values().flatten().map(|sandbox| sandbox.id).collect()
    }
}

/// The resources of a container that already ran when the agent started: from the pod's status, else from its specification.
fn resources(pod: &Pod, name: &str) -> Option<ResourceRequirements> {
    let status = pod.status.as_ref();
    let lists = status.map(|status| [&status.init_container_statuses, &status.container_statuses]);
    let mut reported = lists.into_iter().flatten().flatten().flatten();
    let reported = reported.find(|container| container.name == name);
    let reported = reported.and_then(|container| container.resources.clone());
    reported.or_else(|| spec::container(pod, name)?.1.resources.clone())
}

/// A record without the termination message: the earlier run has reported it.
fn plain_record(status: ContainerStatus, interrupted: &HashSet<ContainerId>) -> Record {
    Record {
        interrupted: interrupted.contains(&status.id),
        unhealthy: false,
        id: status.id,
        sandbox: status.sandbox,
        attempt: status.attempt,
        image: status.image,
        image_id: status.image_id,
        log_path: status.log_path,
        stage: match status.state {
            ContainerState::Created => Stage::Created,
            ContainerState::Running { started_at } => Stage::Running { started_at: timestamp(started_at) },
            ContainerState::Exited(exit) => Stage::Exited(Exit {
                code: exit.code,
                reason: exit.reason,
                message: exit.message,
                started_at: exit.started_at.map(timestamp),
                finished_at: timestamp(exit.finished_at),
            }),
        },
    }
}
