//! The kubelet's [`ContainerRuntime`] with the CRI socket.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::StreamExt as _;
use sampan_cri::{
    CommandEnd, ContainerConfig, ContainerEvent, ContainerId, ContainerResources, ContainerRuntime,
    ContainerStats, ContainerStatus, EventStream, RuntimeError, SandboxConfig, SandboxId, SandboxStatus,
    Streams,
};
use sampan_store::journal::Journal;
use tokio::net::TcpStream;
use tokio::sync::{OnceCell, broadcast};
use tokio_stream::wrappers::BroadcastStream;

use crate::calls::{Inner, LONG_REQUEST_TIMEOUT, REQUEST_TIMEOUT};
use crate::cgroups::Cgroups;
use crate::client::{Client, call_with_timeout};
use crate::convert::{self, raw};
use crate::host_ports::{self, HostPortPolicy, HostPorts};
use crate::logs::{self, Rotation};
use crate::proto::cri;
use crate::volume_sync::{self, VolumeSyncs};
use crate::{events, exec, features, hosts, images, inside, users};

/// How many bytes of a command's output are kept.
const MAX_EXEC_OUTPUT_BYTES: usize = 64 << 10;

/// The configuration of the runtime.
#[derive(Clone, Debug)]
pub struct Config {
    /// A directory of its own for files of pods; its path also identifies this node's pods in the runtime.
    pub directory: PathBuf,
    /// Whether pods continue to run when the node's program ends.
    pub keeps_running: bool,
    /// The machine's addresses, for host ports.
    pub host_addresses: tokio::sync::watch::Receiver<Vec<IpAddr>>,
    /// Decides which clients may use them.
    pub host_port_policy: Arc<dyn HostPortPolicy>,
    /// When logs are rotated.
    pub rotation: Rotation,
    /// The node's journal, which records whose volumes are synced.
    pub journal: Arc<Journal>,
}

/// The Linux runtime. Clones share all state.
#[derive(Clone)]
pub struct LinuxRuntime {
    pub(crate) inner: Arc<Inner>,
}

impl std::fmt::Debug for LinuxRuntime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LinuxRuntime").field("client", &self.inner.client).finish_non_exhaustive()
    }
}

impl LinuxRuntime {
    /// A runtime with this client; it sends no request yet. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// When the directory cannot be created.
    pub fn new(client: Client, config: Config) -> std::io::Result<Self> {
        let directory = std::path::absolute(&config.directory)?;
        std::fs::create_dir_all(&directory)?;
        let owner = directory.to_string_lossy().into_owned();
        let config = Config { directory, ..config };
        let events = broadcast::channel(1024).0;
        let inner = Arc::new(Inner {
            client,
            config,
            owner,
            version_info: OnceCell::new(),
            has_cgroups: tokio::sync::OnceCell::new(),
            choosing_ids: tokio::sync::Mutex::default(),
            sandbox_locks: parking_lot::Mutex::default(),
            host_ports: HostPorts::default(),
            syncs: VolumeSyncs::new(),
            events,
        });
        sampan_util::spawn(events::watch(Arc::downgrade(&inner)));
        Ok(Self { inner })
    }

    /// The runtime's own configuration, as JSON.
    ///
    /// # Errors
    /// When the runtime does not respond.
    pub async fn configuration(&self) -> Result<serde_json::Value, RuntimeError> {
        Ok(self.inner.features().await?.configuration())
    }

    /// Kills a sandbox's containers of this name whose state the runtime does not know. The kubelet takes them for ended,
    /// but they may still run, and must not do so beside their replacement.
    async fn kill_unknown(&self, sandbox: &str, name: &str) -> Result<(), RuntimeError> {
        for found in self.inner.containers(sandbox).await? {
            let has_name = found.metadata.as_ref().is_some_and(|metadata| metadata.name == name);
            if has_name && found.state == i32::from(cri::ContainerState::ContainerUnknown) {
                let id = ContainerId(found.id);
                unless_missing(self.stop_container(&id, Duration::ZERO).await)?;
            }
        }
        Ok(())
    }
}

/// Treats "not found" as success.
fn unless_missing(result: Result<(), RuntimeError>) -> Result<(), RuntimeError> {
    match result {
        Err(RuntimeError::NotFound { .. }) => Ok(()),
        other => other,
    }
}

fn seconds(time: Duration) -> i64 {
    i64::try_from(time.as_millis().div_ceil(1000)).unwrap_or(i64::MAX)
}

#[async_trait]
impl ContainerRuntime for LinuxRuntime {
    fn version(&self) -> String {
        match self.inner.version_info.get() {
            Some(version_info) => format!("{}://{}", version_info.name, version_info.version),
            None => String::new(),
        }
    }

    async fn run_sandbox(&self, config: SandboxConfig) -> Result<SandboxId, RuntimeError> {
        let inner = &self.inner;
        let scheme = &inner.version_info().await?.name;
        let id = inner.create_sandbox(config).await?;
        Ok(SandboxId(format!("{scheme}://{id}")))
    }

    async fn stop_sandbox(&self, id: &SandboxId) -> Result<(), RuntimeError> {
        unless_missing(self.inner.stop(raw(&id.0)).await)
    }

    async fn remove_sandbox(&self, id: &SandboxId) -> Result<(), RuntimeError> {
        let id = raw(&id.0);
        let status = match self.inner.sandbox_status(id).await {
            Ok(status) => status,
            Err(RuntimeError::NotFound { .. }) => return Ok(()),
            Err(error) => return Err(error),
        };
        let config = convert::sandbox_config(&status.annotations);
        // The removal of a control group that still has processes can take systemd minutes.
        let is_stopped = status.state() == cri::PodSandboxState::SandboxNotready;
        // If the node stops in between, only the runtime's record leads to the control group, so the group goes first.
        // That fails with a runtime that keeps groups in it until the removal, and is then repeated below.
        if is_stopped && let Some(config) = &config {
            drop(self.inner.change_cgroup(config.clone(), Cgroups::remove).await);
        }
        unless_missing(self.inner.remove(id).await)?;
        crate::sub_paths::release_all(id);
        if let Some(config) = config {
            self.inner.clean_up(config).await;
        }
        Ok(())
    }

    async fn list_sandboxes(&self) -> Result<Vec<SandboxStatus>, RuntimeError> {
        let scheme = &self.inner.version_info().await?.name;
        let found = self.inner.sandboxes().await?;
        Ok(found.iter().map(|sandbox| convert::sandbox_status(scheme, sandbox)).collect())
    }

    async fn create_container(
        &self,
        sandbox: &SandboxId,
        mut config: ContainerConfig,
    ) -> Result<ContainerId, RuntimeError> {
        let inner = &self.inner;
        let scheme = &inner.version_info().await?.name;
        let id = raw(&sandbox.0);
        let _lock = inner.lock_sandbox(id).await;
        self.kill_unknown(id, &config.name).await?;
        let (made_from, driver) = tokio::try_join!(inner.sandbox_config(id), inner.driver())?;
        if config.resources.memory_limit_bytes.is_some()
            && let Some(cure) = crate::missing_memory_controller()
            && inner.has_cgroups().await
        {
            return Err(RuntimeError::Config {
                why: format!("the memory limit cannot hold, because {cure}"),
            });
        }
        let linux = &mut config.linux;
        features::require_apparmor(&linux.apparmor)?;
        if linux.strict_groups || !linux.recursive_read_only.is_empty() {
            inner.features().await?.adapt(&made_from.linux, linux)?;
        }
        let mut user_name = String::new();
        if linux.not_as_root || linux.group.is_some() {
            let image = images::image(&inner.client, &config.image_id).await?.unwrap_or_default();
            users::check(linux, &image)?;
            user_name = users::complete(linux, image);
        }
        let hosts = hosts::path(&inner.config.directory, &made_from);
        let port_mappings = host_ports::of(&made_from, &config)?;
        if let Some(folder) = made_from.log_directory.join(&config.log_path).parent() {
            std::fs::create_dir_all(folder).map_err(|source| RuntimeError::Io {
                operation: "creating the container's log directory".into(),
                source,
            })?;
        }
        let config = crate::sub_paths::pin(id, config)
            .await
            .map_err(|source| RuntimeError::Io { operation: "mounting a subPath".into(), source })?;
        let synced = inner.syncs.annotation(&config.synced_volumes)?;
        let mut config =
            convert::container(&inner.owner, (id, &made_from), &hosts, &port_mappings, user_name, config);
        config.annotations.extend(synced.map(|volumes| (volume_sync::ANNOTATION.to_owned(), volumes)));
        let request = cri::CreateContainerRequest {
            pod_sandbox_id: id.to_owned(),
            config: Some(config),
            sandbox_config: Some(convert::sandbox(&inner.owner, driver, &made_from)),
        };
        let mut client = inner.client.runtime();
        let made = Box::pin(call_with_timeout(
            LONG_REQUEST_TIMEOUT,
            "CreateContainer",
            client.create_container(request),
        ))
        .await?;
        Ok(ContainerId(format!("{scheme}://{}", made.container_id)))
    }

    async fn start_container(&self, id: &ContainerId) -> Result<(), RuntimeError> {
        let status = self.inner.status(raw(&id.0)).await?;
        let _lock = self.inner.lock_sandbox(convert::sandbox_id(&status)).await;
        let request = cri::StartContainerRequest { container_id: raw(&id.0).to_owned() };
        let mut client = self.inner.client.runtime();
        let started =
            call_with_timeout(LONG_REQUEST_TIMEOUT, "StartContainer", client.start_container(request)).await;
        // After a timeout the runtime may still mount them.
        if let (Ok(_), Some(metadata)) = (&started, &status.metadata) {
            crate::sub_paths::release(convert::sandbox_id(&status), &metadata.name);
        }
        match started {
            Ok(_) => Ok(()),
            Err(RuntimeError::Invalid { why }) => Err(RuntimeError::Start { why }),
            Err(error) => Err(error),
        }
    }

    async fn stop_container(&self, id: &ContainerId, grace: Duration) -> Result<(), RuntimeError> {
        let began_at = Instant::now();
        let left = Box::pin(self.inner.send_stop_signal(raw(&id.0), grace)).await?;
        let request =
            cri::StopContainerRequest { container_id: raw(&id.0).to_owned(), timeout: seconds(left) };
        let mut client = self.inner.client.runtime();
        call_with_timeout(left + LONG_REQUEST_TIMEOUT, "StopContainer", client.stop_container(request))
            .await?;
        match self.inner.status(raw(&id.0)).await {
            Ok(status) => self.inner.end_sync(&status, grace.saturating_sub(began_at.elapsed())).await,
            Err(RuntimeError::NotFound { .. }) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn remove_container(&self, id: &ContainerId) -> Result<(), RuntimeError> {
        let request = cri::RemoveContainerRequest { container_id: raw(&id.0).to_owned() };
        let mut client = self.inner.client.runtime();
        let removed =
            call_with_timeout(LONG_REQUEST_TIMEOUT, "RemoveContainer", client.remove_container(request))
                .await;
        unless_missing(removed.map(drop))
    }

    async fn container_status(&self, id: &ContainerId) -> Result<ContainerStatus, RuntimeError> {
        let scheme = &self.inner.version_info().await?.name;
        let status = self.inner.status(raw(&id.0)).await?;
        Ok(self.inner.synced_status(scheme, &status).await)
    }

    async fn list_containers(
        &self,
        sandbox: Option<&SandboxId>,
    ) -> Result<Vec<ContainerStatus>, RuntimeError> {
        let scheme = &self.inner.version_info().await?.name;
        let listed = self.inner.containers(sandbox.map_or("", |id| raw(&id.0))).await?;
        let mut all = Vec::with_capacity(listed.len());
        for container in listed {
            match self.inner.status(&container.id).await {
                Ok(status) => all.push(self.inner.synced_status(scheme, &status).await),
                // The container was removed meanwhile.
                Err(RuntimeError::NotFound { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(all)
    }

    async fn exec(
        &self,
        id: &ContainerId,
        command: Vec<String>,
        streams: Streams,
    ) -> Result<i32, RuntimeError> {
        let request = cri::ExecRequest {
            container_id: raw(&id.0).to_owned(),
            cmd: command,
            tty: streams.terminal.is_some(),
            stdin: streams.stdin.is_some(),
            stdout: true,
            stderr: streams.terminal.is_none(),
        };
        let mut client = self.inner.client.runtime();
        let answer = call_with_timeout(REQUEST_TIMEOUT, "Exec", client.exec(request)).await?;
        exec::run(&answer.url, streams).await
    }

    async fn attach(&self, id: &ContainerId, streams: Streams) -> Result<(), RuntimeError> {
        let request = cri::AttachRequest {
            container_id: raw(&id.0).to_owned(),
            stdin: streams.stdin.is_some(),
            tty: streams.terminal.is_some(),
            stdout: true,
            stderr: streams.terminal.is_none(),
        };
        let mut client = self.inner.client.runtime();
        let answer = call_with_timeout(REQUEST_TIMEOUT, "Attach", client.attach(request)).await?;
        exec::run(&answer.url, streams).await.map(drop)
    }

    async fn exec_sync(
        &self,
        id: &ContainerId,
        command: Vec<String>,
        limit: Duration,
    ) -> Result<CommandEnd, RuntimeError> {
        let what = command.join(" ");
        let request = cri::ExecSyncRequest {
            container_id: raw(&id.0).to_owned(),
            cmd: command,
            timeout: seconds(limit).max(1),
        };
        let mut client = self.inner.client.runtime();
        let ended = call_with_timeout(limit + REQUEST_TIMEOUT, &what, client.exec_sync(request))
            .await
            .map_err(|error| match error {
                RuntimeError::Invalid { why } => RuntimeError::Start { why },
                error => error,
            })?;
        let mut output = ended.stdout;
        output.extend_from_slice(&ended.stderr);
        output.truncate(MAX_EXEC_OUTPUT_BYTES);
        Ok(CommandEnd { code: ended.exit_code, output })
    }

    async fn update_resources(
        &self,
        id: &ContainerId,
        resources: ContainerResources,
    ) -> Result<(), RuntimeError> {
        let request = cri::UpdateContainerResourcesRequest {
            container_id: raw(&id.0).to_owned(),
            linux: Some(convert::resources(resources)),
        };
        let mut client = self.inner.client.runtime();
        call_with_timeout(
            LONG_REQUEST_TIMEOUT,
            "UpdateContainerResources",
            client.update_container_resources(request),
        )
        .await
        .map(drop)
    }

    async fn update_sandbox_resources(
        &self,
        id: &SandboxId,
        resources: ContainerResources,
    ) -> Result<(), RuntimeError> {
        let mut config = self.inner.sandbox_config(raw(&id.0)).await?;
        if let Some(cgroup) = &mut config.linux.cgroup {
            cgroup.resources = resources;
        }
        self.inner.change_cgroup(config, Cgroups::limit).await
    }

    async fn check(&self) -> Result<(), RuntimeError> {
        let (mut client, request) = (self.inner.client.runtime(), cri::StatusRequest { verbose: false });
        call_with_timeout(REQUEST_TIMEOUT, "Status", client.status(request)).await.map(drop)
    }

    async fn own_files_usage(&self, id: &ContainerId) -> Option<(u64, u64)> {
        let layer = self.inner.stats(raw(&id.0)).await.ok()?.writable_layer?;
        Some((layer.used_bytes?.value, layer.inodes_used.unwrap_or_default().value))
    }

    async fn container_counters(&self, id: &ContainerId) -> sampan_cri::ContainerCounters {
        crate::counters::read(&self.inner, raw(&id.0)).await.unwrap_or_default()
    }

    async fn container_stats(&self, id: &ContainerId) -> Result<ContainerStats, RuntimeError> {
        // The runtime would report the usage of the group in which it runs itself.
        if !self.inner.has_cgroups().await {
            return Err(RuntimeError::Unsupported {
                why: "the container has no cgroup that measures it".into(),
            });
        }
        let stats = self.inner.stats(raw(&id.0)).await?;
        let log = self.inner.status(raw(&id.0)).await?.log_path;
        let memory = stats.memory.unwrap_or_default();
        let in_use = memory.working_set_bytes.or(memory.usage_bytes).map_or(0, |bytes| bytes.value);
        Ok(ContainerStats {
            cpu_nanos: stats.cpu.and_then(|cpu| cpu.usage_core_nano_seconds).map_or(0, |nanos| nanos.value),
            memory_bytes: in_use,
            // The CRI does not report the maximum.
            memory_peak_bytes: in_use,
            log_bytes: logs::size(log.as_ref()),
            requests: None,
        })
    }

    async fn connect(&self, sandbox: &SandboxId, port: u16) -> std::io::Result<Option<TcpStream>> {
        match self.inner.network_namespace(raw(&sandbox.0)).await.map_err(std::io::Error::other)? {
            Some(namespace) => inside::connect(namespace, port).await.map(Some),
            None => Ok(None),
        }
    }

    fn runs_on(&self, _: &SandboxId) -> bool {
        self.inner.config.keeps_running
    }

    fn events(&self) -> EventStream {
        let stream = BroadcastStream::new(self.inner.events.subscribe());
        stream.map(|event| event.unwrap_or(ContainerEvent::Lagged)).boxed()
    }
}
