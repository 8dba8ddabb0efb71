//! Combines two runtimes: containers run in the WebAssembly runtime if their image is for it, otherwise on Linux.
//!
//! Every pod gets a sandbox of the WebAssembly runtime, which costs very little. Its first Linux container
//! adds a sandbox of the Linux runtime with the same ID: only then it is known that the pod needs one.
//! The pod's address can belong to only one of the two at a time. So containers of both kinds cannot run at the same
//! time, but one after the other: an init container of either kind may prepare files for a container of the other kind.
//!
//! IDs show to which runtime a container belongs: the Linux runtime's have its scheme, `containerd://…`.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt as _;
use parking_lot::Mutex;
use sampan_api::images::WASM_HANDLERS;
use sampan_cri::{
    CommandEnd, ContainerConfig, ContainerId, ContainerResources, ContainerRuntime, ContainerState,
    ContainerStats, ContainerStatus, EventStream, ImageError, ImageInfo, ImageService, ImageVolumes,
    Progress, PullCredentials, RuntimeError, SandboxConfig, SandboxId, SandboxStatus, Streams,
};
use tokio::net::TcpStream;

/// The combined runtime. One per node.
pub struct Both {
    wasm: Arc<dyn ContainerRuntime>,
    wasm_images: Arc<dyn ImageService>,
    linux: Arc<dyn ContainerRuntime>,
    pods: Mutex<HashMap<SandboxId, Pod>>,
}

/// A pod's sandbox of this run.
#[derive(Clone, Debug)]
struct Pod {
    config: SandboxConfig,
    /// Its sandbox for Linux containers, once it has one.
    linux: Option<SandboxId>,
    /// Held while a container is created: several containers of one pod may be created at the same time.
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// Whether an ID belongs to the Linux runtime.
fn is_linux(id: &str) -> bool {
    id.contains("://")
}

impl std::fmt::Debug for Both {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Both").finish_non_exhaustive()
    }
}

impl Both {
    /// Combines the WebAssembly runtime with its images, and the Linux runtime.
    #[must_use]
    pub fn new(
        wasm: Arc<dyn ContainerRuntime>,
        wasm_images: Arc<dyn ImageService>,
        linux: Arc<dyn ContainerRuntime>,
    ) -> Self {
        Self { wasm, wasm_images, linux, pods: Mutex::default() }
    }

    fn of(&self, id: &str) -> &Arc<dyn ContainerRuntime> {
        if is_linux(id) { &self.linux } else { &self.wasm }
    }

    /// The pod's sandbox in the Linux runtime, if it has one.
    fn linux_of(&self, id: &SandboxId) -> Option<SandboxId> {
        if is_linux(&id.0) {
            return Some(id.clone());
        }
        self.pods.lock().get(id).and_then(|pod| pod.linux.clone())
    }

    /// Replaces the Linux runtime's sandbox ID in a container's status by the one that the kubelet knows.
    fn known(&self, mut status: ContainerStatus) -> ContainerStatus {
        let pods = self.pods.lock();
        let known = pods.iter().find(|(_, pod)| pod.linux.as_ref() == Some(&status.sandbox));
        if let Some((id, _)) = known {
            status.sandbox = id.clone();
        }
        status
    }

    /// Refuses a container while containers of the other kind are running in the pod.
    async fn check_alone(
        &self,
        other: &Arc<dyn ContainerRuntime>,
        sandbox: &SandboxId,
        config: &ContainerConfig,
    ) -> Result<(), RuntimeError> {
        let beside = other.list_containers(Some(sandbox)).await?;
        match beside.iter().find(|container| !matches!(container.state, ContainerState::Exited(_))) {
            None => Ok(()),
            Some(running) => Err(RuntimeError::Invalid {
                why: format!(
                    "containers for Linux and for WebAssembly cannot run side by side in one pod yet: image {:?} is of \
                     another kind than that of container {:?}",
                    config.image, running.name
                ),
            }),
        }
    }

    /// The sandbox for a Linux container; created if the pod has none.
    async fn linux_sandbox(
        &self,
        id: &SandboxId,
        config: &ContainerConfig,
    ) -> Result<SandboxId, RuntimeError> {
        if is_linux(&id.0) {
            return Ok(id.clone());
        }
        let pod = self.pods.lock().get(id).cloned();
        let pod = pod.ok_or_else(|| RuntimeError::NotFound { what: format!("sandbox {}", id.0) })?;
        if !pod.config.host_network {
            self.check_alone(&self.wasm, id, config).await?;
        }
        if let Some(made) = pod.linux {
            return Ok(made);
        }
        let made = self.linux.run_sandbox(pod.config).await.map_err(|error| match error {
            RuntimeError::Invalid { why } => {
                RuntimeError::Invalid { why: format!("Failed to create pod sandbox: {why}") }
            }
            other => other,
        })?;
        if let Some(pod) = self.pods.lock().get_mut(id) {
            pod.linux = Some(made.clone());
            return Ok(made);
        }
        // The pod was removed meanwhile.
        drop(self.linux.stop_sandbox(&made).await);
        drop(self.linux.remove_sandbox(&made).await);
        Err(RuntimeError::NotFound { what: format!("sandbox {}", id.0) })
    }

    /// Releases a pod's address for WebAssembly if Linux containers had it.
    async fn stop_linux_sandbox(&self, id: &SandboxId, config: &ContainerConfig) -> Result<(), RuntimeError> {
        let Some(pod) = self.pods.lock().get(id).cloned() else { return Ok(()) };
        let Some(linux) = pod.linux.filter(|_| !pod.config.host_network) else { return Ok(()) };
        self.check_alone(&self.linux, &linux, config).await?;
        self.linux.stop_sandbox(&linux).await
    }
}

/// Joins both runtimes' lists. An error of the Linux runtime is logged: it must not hide the WebAssembly
/// runtime's containers.
fn joined<T>(wasm: Vec<T>, linux: Result<Vec<T>, RuntimeError>) -> Vec<T> {
    match linux {
        Ok(linux) => wasm.into_iter().chain(linux).collect(),
        Err(error) => {
            tracing::warn!(error = sampan_util::error::chain(&error), "Linux containers cannot be listed");
            wasm
        }
    }
}

#[async_trait]
impl ContainerRuntime for Both {
    fn version(&self) -> String {
        let versions = [self.wasm.version(), self.linux.version()];
        versions.into_iter().filter(|version| !version.is_empty()).collect::<Vec<_>>().join(",")
    }

    async fn run_sandbox(&self, config: SandboxConfig) -> Result<SandboxId, RuntimeError> {
        let id = self.wasm.run_sandbox(config.clone()).await?;
        self.pods.lock().insert(id.clone(), Pod { config, linux: None, turn: Arc::default() });
        Ok(id)
    }

    async fn stop_sandbox(&self, id: &SandboxId) -> Result<(), RuntimeError> {
        if let Some(linux) = self.linux_of(id) {
            self.linux.stop_sandbox(&linux).await?;
        }
        if is_linux(&id.0) { Ok(()) } else { self.wasm.stop_sandbox(id).await }
    }

    async fn remove_sandbox(&self, id: &SandboxId) -> Result<(), RuntimeError> {
        if let Some(linux) = self.linux_of(id) {
            self.linux.remove_sandbox(&linux).await?;
        }
        if is_linux(&id.0) {
            return Ok(());
        }
        self.wasm.remove_sandbox(id).await?;
        self.pods.lock().remove(id);
        Ok(())
    }

    async fn list_sandboxes(&self) -> Result<Vec<SandboxStatus>, RuntimeError> {
        let wasm = self.wasm.list_sandboxes().await?;
        let mut all = joined(wasm, self.linux.list_sandboxes().await);
        // The Linux sandboxes of this run's pods are in the other list already.
        let pods = self.pods.lock();
        all.retain(|sandbox| !pods.values().any(|pod| pod.linux.as_ref() == Some(&sandbox.id)));
        Ok(all)
    }

    async fn create_container(
        &self,
        sandbox: &SandboxId,
        config: ContainerConfig,
    ) -> Result<ContainerId, RuntimeError> {
        let turn = self.pods.lock().get(sandbox).map(|pod| pod.turn.clone()).unwrap_or_default();
        let _turn = turn.lock().await;
        let found = self.wasm_images.status(&config.image_id).await;
        if matches!(found, Ok(Some(_))) {
            if is_linux(&sandbox.0) {
                let why = format!(
                    "image {:?} is for WebAssembly, and the pod runs Linux containers since before this node was \
                     started again",
                    config.image
                );
                return Err(RuntimeError::Invalid { why });
            }
            self.stop_linux_sandbox(sandbox, &config).await?;
            return self.wasm.create_container(sandbox, config).await;
        }
        let linux = self.linux_sandbox(sandbox, &config).await?;
        self.linux.create_container(&linux, config).await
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
        let mut all =
            if is_linux(&sandbox.0) { Vec::new() } else { self.wasm.list_containers(Some(sandbox)).await? };
        if let Some(linux) = self.linux_of(sandbox) {
            all.extend(self.linux.list_containers(Some(&linux)).await?);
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

    async fn container_stats(&self, id: &ContainerId) -> Result<ContainerStats, RuntimeError> {
        self.of(&id.0).container_stats(id).await
    }

    fn declares_unready(&self, id: &ContainerId) -> bool {
        self.of(&id.0).declares_unready(id)
    }

    fn own_files(&self, id: &ContainerId) -> Option<std::path::PathBuf> {
        self.of(&id.0).own_files(id)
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

/// The images of both runtimes.
pub struct BothImages {
    wasm: Arc<dyn ImageService>,
    linux: Arc<dyn ImageService>,
}

impl std::fmt::Debug for BothImages {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BothImages").finish_non_exhaustive()
    }
}

impl BothImages {
    /// Combines the images of the WebAssembly runtime and the Linux runtime.
    #[must_use]
    pub fn new(wasm: Arc<dyn ImageService>, linux: Arc<dyn ImageService>) -> Self {
        Self { wasm, linux }
    }
}

#[async_trait]
impl ImageService for BothImages {
    async fn status(&self, reference: &str) -> Result<Option<ImageInfo>, ImageError> {
        match self.wasm.status(reference).await? {
            Some(found) => Ok(Some(found)),
            // If the Linux runtime does not respond, the pull returns the error. WebAssembly works without it.
            None => Ok(self.linux.status(reference).await.unwrap_or_default()),
        }
    }

    /// A registry's image for WebAssembly is preferred; if there is none, that costs one request.
    async fn pull(&self, reference: &str, credentials: &[PullCredentials]) -> Result<ImageInfo, ImageError> {
        let refused = match self.wasm.pull(reference, credentials).await {
            Err(error @ ImageError::InvalidName { .. }) => return Err(error),
            Err(error) => error,
            found => return found,
        };
        match (self.linux.pull(reference, credentials).await, refused) {
            // The Linux runtime may not respond, or may reach the registry only by a way that fails too.
            (Err(ImageError::Store(why)), ImageError::Unreachable { name, .. }) => {
                Err(ImageError::Unreachable { name, why })
            }
            (pulled, _) => pulled,
        }
    }

    async fn prepare(&self, id: &str) -> Result<(), ImageError> {
        match self.wasm.status(id).await {
            Ok(Some(_)) => self.wasm.prepare(id).await,
            _ => self.linux.prepare(id).await,
        }
    }

    fn progress(&self, image: &str) -> Option<Progress> {
        self.wasm.progress(image).or_else(|| self.linux.progress(image))
    }

    async fn list(&self) -> Result<Vec<ImageInfo>, ImageError> {
        let mut all = self.wasm.list().await?;
        // The WebAssembly images are listed even if the Linux runtime does not respond.
        all.extend(self.linux.list().await.unwrap_or_default());
        Ok(all)
    }

    async fn remove(&self, reference: &str) -> Result<(), ImageError> {
        match self.wasm.status(reference).await? {
            Some(_) => self.wasm.remove(reference).await,
            None => self.linux.remove(reference).await,
        }
    }

    fn has_linux(&self) -> bool {
        true
    }

    fn of_handler(&self, handler: &str) -> Option<Arc<dyn ImageService>> {
        Some(if WASM_HANDLERS.contains(&handler) { self.wasm.clone() } else { self.linux.clone() })
    }

    fn volumes(&self) -> Option<Arc<dyn ImageVolumes>> {
        self.wasm.volumes()
    }
}
