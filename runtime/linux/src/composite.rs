//! Combines two runtimes: containers run in the WebAssembly runtime if their image is for it, otherwise on Linux.
//!
//! Every pod gets a sandbox of the WebAssembly runtime, which costs very little. A sandbox of the Linux runtime is
//! added when a container needs it. The pod's address then moves into that sandbox's network namespace, where its
//! WebAssembly containers open their sockets too. The kubelet knows one ID for both: that of the WebAssembly sandbox,
//! or that of the Linux sandbox if it has outlived a restart of the node.
//!
//! IDs show to which runtime a container belongs: the Linux runtime's have its scheme, `containerd://…`.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt as _;
use parking_lot::Mutex;
use sampan_cri::{
    CommandEnd, ContainerConfig, ContainerId, ContainerResources, ContainerRuntime, ContainerState,
    ContainerStats, ContainerStatus, EventStream, ImageService, RuntimeError, SandboxConfig, SandboxId,
    SandboxStatus, Streams,
};
use tokio::net::TcpStream;
use tokio::sync::OwnedMutexGuard;

use crate::LinuxRuntime;
use crate::convert::raw;
use crate::freezer::Freezer;
use crate::unseen::UnseenSandboxes;

/// The combined runtime. One per node.
pub struct CompositeRuntime {
    wasm: Arc<dyn ContainerRuntime>,
    wasm_images: Arc<dyn ImageService>,
    linux: LinuxRuntime,
    pods: Mutex<HashMap<SandboxId, Pod>>,
    unseen: UnseenSandboxes,
}

/// A pod's sandboxes.
#[derive(Clone, Debug)]
struct Pod {
    /// The configuration of its next sandbox.
    config: SandboxConfig,
    wasm: Option<SandboxId>,
    /// The Linux sandbox that has the pod's address.
    linux: Option<SandboxId>,
    /// Stopped Linux sandboxes, which still have the records of their containers.
    stopped: Vec<SandboxId>,
    /// Whether WebAssembly containers use the network of `linux`.
    shared: bool,
    /// The limits that the pod's control group is known to have.
    applied: Option<ContainerResources>,
    /// Held while a container is created: several containers of one pod may be created at the same time.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Pod {
    fn new(config: SandboxConfig) -> Self {
        Self {
            config,
            wasm: None,
            linux: None,
            stopped: Vec::new(),
            shared: false,
            applied: None,
            turn: Arc::default(),
        }
    }

    fn sandboxes(&self) -> impl Iterator<Item = &SandboxId> {
        self.wasm.iter().chain(&self.stopped).chain(&self.linux)
    }
}

/// Whether an ID belongs to the Linux runtime.
fn is_linux(id: &str) -> bool {
    id.contains("://")
}

impl std::fmt::Debug for CompositeRuntime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CompositeRuntime").finish_non_exhaustive()
    }
}

impl CompositeRuntime {
    /// Combines the WebAssembly runtime with its images, and the Linux runtime.
    #[must_use]
    pub fn new(
        wasm: Arc<dyn ContainerRuntime>,
        wasm_images: Arc<dyn ImageService>,
        linux: LinuxRuntime,
    ) -> Self {
        // An earlier process may have been killed during a backup.
        Freezer::of_machine().thaw_all();
        let unseen = UnseenSandboxes::new(&linux);
        Self { wasm, wasm_images, linux, pods: Mutex::default(), unseen }
    }

    fn of(&self, id: &str) -> &dyn ContainerRuntime {
        if is_linux(id) { &self.linux } else { &*self.wasm }
    }

    /// Reads or changes a pod's entry.
    fn with<T>(&self, id: &SandboxId, access: impl FnOnce(&mut Pod) -> T) -> Result<T, RuntimeError> {
        let found = self.pods.lock().get_mut(id).map(access);
        found.ok_or_else(|| RuntimeError::NotFound { what: format!("sandbox {}", id.0) })
    }

    /// All sandboxes behind the kubelet's ID.
    fn sandboxes(&self, id: &SandboxId) -> Vec<SandboxId> {
        self.with(id, |pod| pod.sandboxes().cloned().collect()).unwrap_or_else(|_| vec![id.clone()])
    }

    /// The pod's current sandbox in the Linux runtime, if it has one.
    fn linux_of(&self, id: &SandboxId) -> Option<SandboxId> {
        self.with(id, |pod| pod.linux.clone()).unwrap_or_else(|_| is_linux(&id.0).then(|| id.clone()))
    }

    /// The kubelet's ID for a sandbox of either runtime.
    fn known_id(&self, sandbox: &SandboxId) -> SandboxId {
        let pods = self.pods.lock();
        let has = |(_, pod): &(&SandboxId, &Pod)| pod.sandboxes().any(|own| own == sandbox);
        pods.get_key_value(sandbox).or_else(|| pods.iter().find(has)).map_or(sandbox, |(id, _)| id).clone()
    }

    fn known(&self, mut status: ContainerStatus) -> ContainerStatus {
        self.unseen.correct_exit(&mut status);
        ContainerStatus { sandbox: self.known_id(&status.sandbox), ..status }
    }

    /// Waits until no other call changes the pod's sandboxes. A Linux sandbox of an earlier run gets its entry here.
    async fn lock_pod(&self, id: &SandboxId) -> Result<OwnedMutexGuard<()>, RuntimeError> {
        if is_linux(&id.0) && !self.pods.lock().contains_key(id) {
            let config = self.linux.inner.sandbox_config(raw(&id.0)).await?;
            self.pods.lock().entry(id.clone()).or_insert(Pod { linux: Some(id.clone()), ..Pod::new(config) });
        }
        Ok(self.with(id, |pod| pod.turn.clone())?.lock_owned().await)
    }

    /// The containers of a sandbox that have not ended.
    async fn alive(&self, sandbox: Option<SandboxId>) -> Result<Vec<ContainerStatus>, RuntimeError> {
        let Some(sandbox) = sandbox else { return Ok(Vec::new()) };
        let mut all = self.of(&sandbox.0).list_containers(Some(&sandbox)).await?;
        all.retain(|container| !matches!(container.state, ContainerState::Exited(_)));
        Ok(all)
    }

    /// The pod's Linux sandbox; created if the pod has none, or if it has died.
    async fn linux_sandbox(&self, id: &SandboxId) -> Result<SandboxId, RuntimeError> {
        if let Some(linux) = self.linux_of(id)
            && self.linux.inner.is_ready(raw(&linux.0)).await?
        {
            return Ok(linux);
        }
        self.stop_linux_sandbox(id).await?;
        let (config, wasm) = self.with(id, |pod| (pod.config.clone(), pod.wasm.clone()))?;
        if let Some(running) = self.alive(wasm).await?.first().filter(|_| !config.host_network) {
            let why = format!(
                "a Linux container cannot be added to a pod that started with WebAssembly containers only: \
                 container {:?} would lose its address",
                running.name
            );
            return Err(RuntimeError::Invalid { why });
        }
        self.unseen.stop(&self.linux).await?;
        let applied = config.linux.cgroup.as_ref().map(|cgroup| cgroup.resources);
        let made = self.linux.run_sandbox(config).await.map_err(|error| match error {
            RuntimeError::Invalid { why } => {
                RuntimeError::Invalid { why: format!("Failed to create pod sandbox: {why}") }
            }
            other => other,
        })?;
        self.with(id, |pod| (pod.linux, pod.applied) = (Some(made.clone()), applied))?;
        Ok(made)
    }

    /// Stops the pod's Linux sandbox and all containers in its network. The address returns to the node.
    async fn stop_linux_sandbox(&self, id: &SandboxId) -> Result<(), RuntimeError> {
        let Some(linux) = self.linux_of(id) else { return Ok(()) };
        self.linux.stop_sandbox(&linux).await?;
        for container in self.alive(self.with(id, |pod| pod.wasm.clone().filter(|_| pod.shared))?).await? {
            self.wasm.stop_container(&container.id, Duration::ZERO).await?;
        }
        self.with(id, |pod| {
            pod.stopped.extend(pod.linux.take());
            pod.shared = false;
            pod.config.attempt += 1;
        })
    }

    /// Creates a WebAssembly container, in the network of the pod's Linux containers if there are or will be any.
    async fn create_wasm(
        &self,
        id: &SandboxId,
        mut config: ContainerConfig,
    ) -> Result<ContainerId, RuntimeError> {
        let pod = self.with(id, |pod| pod.clone())?;
        let mixed = config.linux.with_linux || pod.shared || !self.alive(pod.linux).await?.is_empty();
        if mixed && pod.config.linux.shares_processes {
            let why = format!(
                "spec.shareProcessNamespace: image {:?} is for WebAssembly, which cannot share processes with Linux containers",
                config.image
            );
            return Err(RuntimeError::Config { why });
        }
        if !mixed {
            // Only init containers have needed it.
            self.stop_linux_sandbox(id).await?;
        } else if !pod.config.host_network {
            let linux = self.linux_sandbox(id).await?;
            let namespace = self.linux.inner.network_namespace(raw(&linux.0)).await?;
            let why = "the container runtime does not report the pod's network namespace".to_owned();
            config.linux.network_namespace = Some(namespace.ok_or(RuntimeError::Unsupported { why })?);
            self.with(id, |pod| pod.shared = true)?;
        }
        let wasm = match pod.wasm {
            Some(wasm) => wasm,
            None => {
                let resources = pod.config.linux.cgroup.as_ref().map(|cgroup| cgroup.resources);
                let wasm = self.wasm.run_sandbox(pod.config).await?;
                self.wasm.update_sandbox_resources(&wasm, resources.unwrap_or_default()).await?;
                wasm
            }
        };
        self.with(id, |pod| pod.wasm = Some(wasm.clone()))?;
        self.wasm.create_container(&wasm, config).await
    }
}

/// Joins both runtimes' lists. An error of the Linux runtime is logged: it must not hide the WebAssembly
/// runtime's containers.
fn joined<T>(wasm: Vec<T>, linux: Result<Vec<T>, RuntimeError>) -> Vec<T> {
    match linux {
        Ok(linux) => wasm.into_iter().chain(linux).collect(),
        Err(error) => {
            tracing::warn!(error = sampan_util::error::chain(&error), "failed to list Linux containers");
            wasm
        }
    }
}

#[async_trait]
impl ContainerRuntime for CompositeRuntime {
    fn version(&self) -> String {
        let versions = [self.wasm.version(), self.linux.version()];
        versions.into_iter().filter(|version| !version.is_empty()).collect::<Vec<_>>().join(",")
    }

    async fn run_sandbox(&self, config: SandboxConfig) -> Result<SandboxId, RuntimeError> {
        let id = self.wasm.run_sandbox(config.clone()).await?;
        self.pods.lock().insert(id.clone(), Pod { wasm: Some(id.clone()), ..Pod::new(config) });
        Ok(id)
    }

    async fn stop_sandbox(&self, id: &SandboxId) -> Result<(), RuntimeError> {
        for sandbox in self.sandboxes(id) {
            self.of(&sandbox.0).stop_sandbox(&sandbox).await?;
        }
        Ok(())
    }

    async fn remove_sandbox(&self, id: &SandboxId) -> Result<(), RuntimeError> {
        // A Linux sandbox that is being created must be removed too.
        let turn = self.with(id, |pod| pod.turn.clone()).unwrap_or_default();
        let _turn = turn.lock().await;
        for sandbox in self.sandboxes(id) {
            self.of(&sandbox.0).remove_sandbox(&sandbox).await?;
        }
        self.pods.lock().remove(id);
        Ok(())
    }

    async fn list_sandboxes(&self) -> Result<Vec<SandboxStatus>, RuntimeError> {
        let wasm = self.wasm.list_sandboxes().await?;
        let linux = self.linux.list_sandboxes().await;
        self.unseen.listed(&self.linux, linux.is_ok()).await;
        let mut all = joined(wasm, linux);
        all.retain(|sandbox| self.known_id(&sandbox.id) == sandbox.id);
        Ok(all)
    }

    async fn create_container(
        &self,
        sandbox: &SandboxId,
        config: ContainerConfig,
    ) -> Result<ContainerId, RuntimeError> {
        let _turn = self.lock_pod(sandbox).await?;
        if let Ok(Some(_)) = self.wasm_images.status(&config.image_id).await {
            return self.create_wasm(sandbox, config).await;
        }
        let linux = self.linux_sandbox(sandbox).await?;
        self.linux.create_container(&linux, config).await
    }

    async fn update_sandbox_resources(
        &self,
        id: &SandboxId,
        resources: ContainerResources,
    ) -> Result<(), RuntimeError> {
        let _turn = self.lock_pod(id).await?;
        if let Some(wasm) = self.with(id, |pod| pod.wasm.clone())? {
            self.wasm.update_sandbox_resources(&wasm, resources).await?;
        }
        let outdated = self.with(id, |pod| {
            pod.config.linux.cgroup.as_mut()?.resources = resources;
            pod.applied.take_if(|applied| *applied != resources);
            pod.linux.clone().filter(|_| pod.applied.is_none())
        })?;
        let Some(linux) = outdated else { return Ok(()) };
        self.linux.update_sandbox_resources(&linux, resources).await?;
        self.with(id, |pod| pod.applied = Some(resources))
    }

    async fn check(&self) -> Result<(), RuntimeError> {
        self.linux.check().await
    }

    async fn start_container(&self, id: &ContainerId) -> Result<(), RuntimeError> {
        self.of(&id.0).start_container(id).await
    }

    async fn stop_container(&self, id: &ContainerId, grace: Duration) -> Result<(), RuntimeError> {
        self.of(&id.0).stop_container(id, grace).await
    }

    async fn remove_container(&self, id: &ContainerId) -> Result<(), RuntimeError> {
        self.of(&id.0).remove_container(id).await
    }

    async fn container_status(&self, id: &ContainerId) -> Result<ContainerStatus, RuntimeError> {
        self.of(&id.0).container_status(id).await.map(|status| self.known(status))
    }

    async fn list_containers(
        &self,
        sandbox: Option<&SandboxId>,
    ) -> Result<Vec<ContainerStatus>, RuntimeError> {
        let Some(sandbox) = sandbox else {
            let wasm = self.wasm.list_containers(None).await?;
            let all = joined(wasm, self.linux.list_containers(None).await);
            return Ok(all.into_iter().map(|status| self.known(status)).collect());
        };
        let mut all = Vec::new();
        for sandbox in self.sandboxes(sandbox) {
            all.extend(self.of(&sandbox.0).list_containers(Some(&sandbox)).await?);
        }
        Ok(all.into_iter().map(|status| self.known(status)).collect())
    }

    async fn exec(
        &self,
        id: &ContainerId,
        command: Vec<String>,
        streams: Streams,
    ) -> Result<i32, RuntimeError> {
        self.of(&id.0).exec(id, command, streams).await
    }

    async fn attach(&self, id: &ContainerId, streams: Streams) -> Result<(), RuntimeError> {
        self.of(&id.0).attach(id, streams).await
    }

    async fn exec_sync(
        &self,
        id: &ContainerId,
        command: Vec<String>,
        limit: Duration,
    ) -> Result<CommandEnd, RuntimeError> {
        self.of(&id.0).exec_sync(id, command, limit).await
    }

    async fn update_resources(
        &self,
        id: &ContainerId,
        resources: ContainerResources,
    ) -> Result<(), RuntimeError> {
        self.of(&id.0).update_resources(id, resources).await
    }

    async fn container_counters(&self, id: &ContainerId) -> sampan_cri::ContainerCounters {
        self.of(&id.0).container_counters(id).await
    }

    async fn container_stats(&self, id: &ContainerId) -> Result<ContainerStats, RuntimeError> {
        self.of(&id.0).container_stats(id).await
    }

    fn declares_unready(&self, id: &ContainerId) -> bool {
        self.of(&id.0).declares_unready(id)
    }

    fn problems(&self, id: &ContainerId) -> Vec<sampan_cri::Problem> {
        self.of(&id.0).problems(id)
    }

    async fn stops_promptly(&self, id: &ContainerId) -> bool {
        self.of(&id.0).stops_promptly(id).await
    }

    fn has_sessions(&self, id: &ContainerId) -> bool {
        self.of(&id.0).has_sessions(id)
    }

    fn retire_container(&self, id: &ContainerId, succession: sampan_cri::Succession) {
        self.of(&id.0).retire_container(id, succession);
    }

    async fn flush_log(&self, id: &ContainerId) -> Option<std::path::PathBuf> {
        self.of(&id.0).flush_log(id).await
    }

    fn own_files(&self, id: &ContainerId) -> Option<std::path::PathBuf> {
        self.of(&id.0).own_files(id)
    }

    async fn own_files_usage(&self, id: &ContainerId) -> Option<(u64, u64)> {
        self.of(&id.0).own_files_usage(id).await
    }

    fn unlinked_usage(&self, directory: &std::path::Path) -> (u64, u64) {
        self.wasm.unlinked_usage(directory)
    }

    fn limit_volume(&self, directory: &std::path::Path, limit: Option<sampan_cri::VolumeLimit>) {
        self.wasm.limit_volume(directory, limit);
    }

    fn hold_writes(&self, directory: &std::path::Path) -> std::io::Result<Box<dyn Send>> {
        self.wasm.hold_writes(directory)
    }

    fn freeze(&self, pods: &[String]) -> Box<dyn Send> {
        Box::new(Freezer::of_machine().freeze(pods))
    }

    async fn free_spare_memory(&self) -> bool {
        self.wasm.free_spare_memory().await
    }

    fn left_messages(&self) -> Vec<std::path::PathBuf> {
        self.wasm.left_messages()
    }

    async fn connect(&self, sandbox: &SandboxId, port: u16) -> std::io::Result<Option<TcpStream>> {
        match self.linux_of(sandbox) {
            Some(linux) => self.linux.connect(&linux, port).await,
            None => self.wasm.connect(sandbox, port).await,
        }
    }

    fn runs_on(&self, sandbox: &SandboxId) -> bool {
        self.linux_of(sandbox).is_some_and(|linux| self.linux.runs_on(&linux))
    }

    fn events(&self) -> EventStream {
        futures::stream::select(self.wasm.events(), self.linux.events()).boxed()
    }
}
