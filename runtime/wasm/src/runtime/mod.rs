//! [`WasmRuntime`]: the in-process container runtime for WebAssembly.

mod application;
mod attach;
mod ended;
mod error;
mod exec;
mod later_addresses;
mod linked;
mod node;
mod self_test;
mod short_logs;
mod start;
mod triggers;

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use futures::StreamExt as _;
use parking_lot::Mutex;
use sampan_cri::{
    ContainerConfig, ContainerEvent, ContainerId, ContainerResources, ContainerRuntime, ContainerState,
    ContainerStats, ContainerStatus, EventStream, RuntimeError, SandboxConfig, SandboxId, SandboxStatus,
    Streams, Succession, VolumeLimit,
};
use sampan_engine::engine::Engines;
use sampan_engine::layout::Layout;
pub use sampan_engine::{ArtifactSource, ArtifactSourceError};
use sampan_resources::limits;
use sampan_store::journal::Journal;
use tokio::sync::{broadcast, watch};
use tokio_stream::wrappers::BroadcastStream;
use tokio_util::sync::CancellationToken;

use self::ended::EndedContainer;
use self::linked::LinkedContainer;
pub use self::node::NodeFacts;
pub use self::self_test::{SelfTestError, self_test};
use crate::account::{AbandonedThreads, Budget, GuestThreads, MemoryFiles, NodeAccount, PodAccount};
use crate::container::{Container, Termination};
use crate::fs::Volumes;
use crate::handler::{HandlerAddresses, HandlerCall, HandlerSettings};
use crate::interfaces::custom::CustomInterfaces;
use crate::linker::Programs;
use crate::logs::{Collectors, Rotation};
use crate::messages::Sessions;
use crate::net::{HostNetwork, PodConnectivity, PodNet};
use crate::record::{Records, SandboxRecord};

/// The version of wasmtime, which requires exactly the same one of this crate.
const WASMTIME: &str = wasmtime_environ::VERSION;

/// The runtime's configuration.
#[derive(Clone)]
pub struct RuntimeConfig {
    /// Where containers' private files are kept.
    pub directory: PathBuf,
    /// Where records and the logs of short runs are kept.
    pub journal: Arc<Journal>,
    /// Where files and records go while the disk takes no new files.
    pub overflow: Option<crate::Overflow>,
    /// When logs are rotated.
    pub rotation: Rotation,
    /// How long the lines of a container that logs steadily may stay in memory before they are written to its file.
    pub log_flush_interval: Duration,
    /// The settings of HTTP handlers.
    pub handlers: HandlerSettings,
    /// Name resolution and connections of pods.
    pub network: Arc<dyn PodConnectivity>,
    /// The node's own addresses, on which host ports are served.
    pub host_addresses: watch::Receiver<Vec<IpAddr>>,
    /// The number of threads of each guest runtime.
    pub threads: usize,
    /// Whether limits of the machine (`vm.max_map_count`) may be raised.
    pub tune_host: bool,
    /// What all guests together may have.
    pub budget: Budget,
    /// How long an image must have run as baseline code before it is optimised.
    pub optimise_after: Duration,
    /// The interfaces of the program that embeds sampan.
    pub interfaces: CustomInterfaces,
    /// The settings for the spans of requests, if they are exported.
    pub tracing: Option<sampan_trace::Tracing>,
}

impl RuntimeConfig {
    /// The default configuration, with records in `directory`.
    #[must_use]
    pub fn new(directory: PathBuf) -> Self {
        Self {
            journal: Arc::new(Journal::new(directory.join("journal"))),
            directory,
            overflow: None,
            rotation: Rotation::default(),
            log_flush_interval: Duration::ZERO,
            handlers: HandlerSettings::default(),
            network: Arc::new(HostNetwork::default()),
            host_addresses: watch::channel(vec![IpAddr::V4(Ipv4Addr::LOCALHOST)]).1,
            threads: std::thread::available_parallelism().map_or(1, usize::from),
            tune_host: true,
            budget: Budget::default(),
            optimise_after: Duration::ZERO,
            interfaces: CustomInterfaces::default(),
            tracing: None,
        }
    }
}

/// A sandbox of this run of the node.
struct Sandbox {
    record: SandboxRecord,
    net: Arc<PodNet>,
    account: Arc<PodAccount>,
    ready: bool,
    /// Its volumes in memory, from the first container on that can write to them.
    files: Option<Arc<MemoryFiles>>,
}

/// An entry of the runtime's table of containers.
enum ContainerEntry {
    /// It has not ended, has only just, or has sessions at a broker.
    Current(Arc<LinkedContainer>),
    /// It has ended, in this run of the node or in an earlier one.
    Ended(Box<EndedContainer>),
}

impl ContainerEntry {
    fn status(&self) -> ContainerStatus {
        match self {
            Self::Current(linked) => linked.container.status(),
            Self::Ended(ended) => ended.status.clone(),
        }
    }
}

#[derive(Default)]
struct Tables {
    sandboxes: HashMap<SandboxId, Sandbox>,
    containers: HashMap<ContainerId, ContainerEntry>,
}

struct Inner {
    config: RuntimeConfig,
    engines: Engines,
    programs: Programs,
    artifacts: Arc<dyn ArtifactSource>,
    records: Records,
    /// Logs are held only once this is set.
    collectors: OnceLock<Arc<Collectors>>,
    /// Ends the work in the background: see [`WasmRuntime::close`].
    closed: CancellationToken,
    threads: GuestThreads,
    abandoned: AbandonedThreads,
    volumes: Arc<Volumes>,
    sessions: Arc<Sessions>,
    handler_addresses: HandlerAddresses,
    account: Arc<NodeAccount>,
    recent: exec::RecentPrograms,
    loading: exec::LoadingPrograms,
    tables: Mutex<Tables>,
    events: broadcast::Sender<ContainerEvent>,
    facts: NodeFacts,
}

/// The runtime. Clones share it; dropping the last one ends all containers.
#[derive(Clone)]
pub struct WasmRuntime {
    inner: Arc<Inner>,
    _end: Arc<EndOnDrop>,
}

/// Ends all containers when the last clone is dropped. The running containers keep the rest
/// of the runtime alive until they have ended.
struct EndOnDrop(Arc<Inner>);

impl WasmRuntime {
    /// Starts the runtime and reads the records of earlier runs of the node.
    ///
    /// # Errors
    /// When the directory cannot be used or threads cannot be started.
    pub fn new(
        config: RuntimeConfig,
        engines: Engines,
        artifacts: Arc<dyn ArtifactSource>,
    ) -> Result<Self, RuntimeError> {
        let records =
            Records::open(config.directory.clone(), config.journal.clone(), config.overflow.clone())
                .map_err(io_error("opening the runtime's directory"))?;
        let (sandboxes, containers) = records.load().map_err(io_error("reading the runtime's records"))?;
        let network = config.network.clone();
        let events = broadcast::channel(1024).0;
        let earlier_pods = containers.iter().map(|record| record.pod().uid.clone()).collect();
        let sessions = Sessions::open(config.directory.join("messages"), earlier_pods, events.clone());
        let programs = Programs::new(&engines, config.interfaces.clone())
            .map_err(|error| RuntimeError::Start { why: format!("wasmtime: {error:#}") })?;
        let threads =
            GuestThreads::start(config.threads).map_err(io_error("starting the guests' threads"))?;
        let closed = CancellationToken::new();
        let sweeps = Sessions::sweep_forever(Arc::downgrade(&sessions));
        threads.batch().spawn(closed.clone().run_until_cancelled_owned(sweeps));
        if config.tune_host {
            limits::raise_memory_maps();
        }
        let layout = Layout::of_this_process();
        let maps = limits::memory_maps();
        let budget = config.budget.clone();
        let facts = node::facts(&layout, maps, budget.descriptors.capacity(), budget.memory);
        let commands = layout.commands.min(layout.commands_within(maps));
        let account = Arc::new(NodeAccount::new(budget, layout, commands, config.threads));
        let earlier = sandboxes.into_iter().map(|record| {
            let net = Arc::new(PodNet::new(&record.config, network.clone()));
            (
                record.id.clone(),
                Sandbox { record, net, account: PodAccount::new(&account), ready: false, files: None },
            )
        });
        let started_at = SystemTime::now();
        let past = containers.into_iter().map(|record| {
            let status = record.status(ContainerState::Exited(record.past_exit(started_at)));
            (record.id, ContainerEntry::Ended(Box::new(EndedContainer::recovered(status))))
        });
        let tables = Tables { sandboxes: earlier.collect(), containers: past.collect() };
        let inner = Inner {
            engines,
            programs,
            artifacts,
            records,
            collectors: OnceLock::new(),
            closed,
            threads,
            abandoned: AbandonedThreads::default(),
            volumes: Arc::default(),
            handler_addresses: HandlerAddresses::default(),
            account,
            recent: exec::RecentPrograms::default(),
            loading: exec::LoadingPrograms::default(),
            tables: Mutex::new(tables),
            events,
            sessions,
            facts,
            config,
        };
        let inner = Arc::new(inner);
        Ok(Self { _end: Arc::new(EndOnDrop(inner.clone())), inner })
    }

    /// Ends the work that the runtime does on its directories by itself. They are then free for their owner to delete, or
    /// for the node's next start, while clones of this runtime may still exist.
    pub fn close(&self) {
        self.inner.closed.cancel();
    }

    /// The machine's limits for the runtime.
    #[must_use]
    pub fn facts(&self) -> &NodeFacts {
        &self.inner.facts
    }

    /// Passes a connection that was accepted for a service to the HTTP handler that listens at `to`.
    ///
    /// # Errors
    /// When no handler here listens there: the error returns the connection.
    pub fn hand_over(
        &self,
        to: SocketAddr,
        connection: TcpStream,
        client: SocketAddr,
    ) -> Result<(), TcpStream> {
        let Some(handler) = self.inner.handler_addresses.find(to) else { return Err(connection) };
        // A socket belongs to the tokio runtime in which it is registered.
        let _entered = self.inner.threads.http().enter();
        handler.take(connection, client, to.port())
    }

    /// The runtimes that all guests share, with their names, for a watchdog.
    #[must_use]
    pub fn threads(&self) -> [(&'static str, tokio::runtime::Handle); 2] {
        let threads = &self.inner.threads;
        [
            ("the threads of commands", threads.batch().clone()),
            ("the threads of handlers", threads.http().clone()),
        ]
    }

    /// The HTTP handler that listens at `to`, for one request without a connection.
    #[must_use]
    pub fn handler(&self, to: SocketAddr) -> Option<HandlerCall> {
        HandlerCall::new(self.inner.handler_addresses.find(to)?, self.inner.threads.http())
    }

    /// The threads of the HTTP handlers. A request that is sent from them changes no threads.
    #[must_use]
    pub fn handler_threads(&self) -> &tokio::runtime::Handle {
        self.inner.threads.http()
    }

    /// The pods with a running container that holds updates of the site, as `namespace/name`.
    #[must_use]
    pub fn update_holders(&self) -> Vec<String> {
        let tables = self.inner.tables.lock();
        let holder = |entry: &ContainerEntry| {
            let ContainerEntry::Current(linked) = entry else { return None };
            let holds = linked.host.as_ref()?.lifecycle.holds_updates()
                && matches!(linked.container.state(), ContainerState::Running { .. });
            if !holds {
                return None;
            }
            let record = linked.container.record();
            Some(format!("{}/{}", record.pod().namespace, record.pod().name))
        };
        tables.containers.values().filter_map(holder).collect()
    }

    /// The engines into which artifacts are loaded.
    #[must_use]
    pub fn engines(&self) -> &Engines {
        &self.inner.engines
    }
}

impl Inner {
    fn container(&self, id: &ContainerId) -> Result<Arc<Container>, RuntimeError> {
        Ok(self.linked(id)?.container.clone())
    }

    fn linked(&self, id: &ContainerId) -> Result<Arc<LinkedContainer>, RuntimeError> {
        match self.tables.lock().containers.get(id) {
            Some(ContainerEntry::Current(linked)) => Ok(linked.clone()),
            Some(ContainerEntry::Ended(_)) => {
                Err(RuntimeError::Start { why: "the container has ended".into() })
            }
            None => Err(not_found("container", &id.0)),
        }
    }

    fn containers_of(&self, sandbox: &SandboxId) -> Vec<(ContainerId, Option<Arc<LinkedContainer>>)> {
        let tables = self.tables.lock();
        let of = |entry: &ContainerEntry| match entry {
            ContainerEntry::Current(linked) => linked.container.record().sandbox == *sandbox,
            ContainerEntry::Ended(ended) => ended.status.sandbox == *sandbox,
        };
        let found = tables.containers.iter().filter(|(_, entry)| of(entry));
        found
            .map(|(id, entry)| match entry {
                ContainerEntry::Current(linked) => (id.clone(), Some(linked.clone())),
                ContainerEntry::Ended(_) => (id.clone(), None),
            })
            .collect()
    }

    /// Records a container's end, and keeps only what can still be asked about it. The caller sends the event.
    async fn finish(&self, linked: &LinkedContainer, termination: Termination) {
        linked.finish(termination, &self.records).await;
        // Its sessions at a broker outlast it, until the end of its pod says who takes them over.
        if linked.container.has_sessions.load(Relaxed) {
            return;
        }
        let ended = Box::new(EndedContainer::of(linked));
        // The container may have been removed meanwhile.
        if let Some(entry) = self.tables.lock().containers.get_mut(&ended.status.id) {
            *entry = ContainerEntry::Ended(ended);
        }
    }

    /// Ends a container: kills it after `grace`.
    async fn end(self: &Arc<Self>, linked: &LinkedContainer, grace: Duration) {
        let container = &linked.container;
        match container.state() {
            ContainerState::Exited(_) => return,
            ContainerState::Created => {
                // It has not been started.
                self.finish(linked, Termination::Stopped).await;
                return;
            }
            ContainerState::Running { .. } => {}
        }
        if !grace.is_zero() {
            if let Some(host) = &linked.host {
                host.lifecycle.ends_within(grace);
            }
            container.stop.cancel();
            if tokio::time::timeout(grace, container.ended.cancelled()).await.is_ok() {
                return;
            }
        }
        container.kill.cancel();
        container.ended.cancelled().await;
    }

    /// Runs a blocking operation on the node's own files, outside the caller's threads.
    async fn blocking<T: Send + 'static>(
        &self,
        operation: &str,
        work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, RuntimeError> {
        let done = self.threads.batch().spawn_blocking(work).await;
        done.map_err(std::io::Error::other).flatten().map_err(io_error(operation))
    }
}

#[async_trait]
impl ContainerRuntime for WasmRuntime {
    fn version(&self) -> String {
        format!("wasmtime://{WASMTIME}")
    }

    async fn run_sandbox(&self, config: SandboxConfig) -> Result<SandboxId, RuntimeError> {
        let id = SandboxId(random_id()?);
        let record = SandboxRecord { id: id.clone(), config, created_at: SystemTime::now().into() };
        let net = Arc::new(PodNet::new(&record.config, self.inner.config.network.clone()));
        let records = self.inner.records.clone();
        let saved = record.clone();
        self.inner.blocking("recording a sandbox", move || records.save_sandbox(&saved)).await?;
        self.inner.sessions.sandbox_started(&id, &record.config.pod);
        let sandbox =
            Sandbox { record, net, account: PodAccount::new(&self.inner.account), ready: true, files: None };
        self.inner.tables.lock().sandboxes.insert(id.clone(), sandbox);
        Ok(id)
    }

    async fn stop_sandbox(&self, id: &SandboxId) -> Result<(), RuntimeError> {
        {
            let mut tables = self.inner.tables.lock();
            let Some(sandbox) = tables.sandboxes.get_mut(id) else { return Ok(()) };
            sandbox.ready = false;
        }
        let here = self.inner.containers_of(id).into_iter().filter_map(|(_, container)| container);
        let ends = here.map(|container| {
            let inner = self.inner.clone();
            async move { inner.end(&container, Duration::ZERO).await }
        });
        futures::future::join_all(ends).await;
        self.inner.sessions.sandbox_stopped(id);
        Ok(())
    }

    async fn remove_sandbox(&self, id: &SandboxId) -> Result<(), RuntimeError> {
        self.stop_sandbox(id).await?;
        let gone: Vec<_> = self.inner.containers_of(id).into_iter().map(|(id, _)| id).collect();
        {
            let mut tables = self.inner.tables.lock();
            for container in &gone {
                tables.containers.remove(container);
            }
            if tables.sandboxes.remove(id).is_none() {
                return Ok(());
            }
        }
        let records = self.inner.records.clone();
        let id = id.clone();
        self.inner
            .blocking("removing a sandbox", move || {
                records.remove(&gone, Some(&id));
                Ok(())
            })
            .await
    }

    async fn list_sandboxes(&self) -> Result<Vec<SandboxStatus>, RuntimeError> {
        let tables = self.inner.tables.lock();
        Ok(tables.sandboxes.values().map(|sandbox| sandbox.record.status(sandbox.ready)).collect())
    }

    async fn create_container(
        &self,
        sandbox: &SandboxId,
        config: ContainerConfig,
    ) -> Result<ContainerId, RuntimeError> {
        self.inner.create(sandbox, config).await
    }

    async fn start_container(&self, id: &ContainerId) -> Result<(), RuntimeError> {
        self.inner.start(id).await
    }

    async fn stop_container(&self, id: &ContainerId, grace: Duration) -> Result<(), RuntimeError> {
        if let Ok(linked) = self.inner.linked(id) {
            self.inner.end(&linked, grace).await;
        }
        Ok(())
    }

    async fn remove_container(&self, id: &ContainerId) -> Result<(), RuntimeError> {
        let entry = match self.inner.tables.lock().containers.get(id) {
            None => return Ok(()),
            Some(ContainerEntry::Current(linked)) => Some(linked.clone()),
            Some(ContainerEntry::Ended(_)) => None,
        };
        if let Some(container) = entry {
            self.inner.end(&container, Duration::ZERO).await;
        }
        self.inner.tables.lock().containers.remove(id);
        let records = self.inner.records.clone();
        let id = id.clone();
        self.inner
            .blocking("removing a container", move || {
                records.remove(&[id], None);
                Ok(())
            })
            .await
    }

    async fn container_status(&self, id: &ContainerId) -> Result<ContainerStatus, RuntimeError> {
        let tables = self.inner.tables.lock();
        let entry = tables.containers.get(id).ok_or_else(|| not_found("container", &id.0))?;
        Ok(entry.status())
    }

    async fn list_containers(
        &self,
        sandbox: Option<&SandboxId>,
    ) -> Result<Vec<ContainerStatus>, RuntimeError> {
        let tables = self.inner.tables.lock();
        let all = tables.containers.values().map(ContainerEntry::status);
        Ok(all.filter(|status| sandbox.is_none_or(|sandbox| status.sandbox == *sandbox)).collect())
    }

    async fn exec(
        &self,
        id: &ContainerId,
        command: Vec<String>,
        streams: Streams,
    ) -> Result<i32, RuntimeError> {
        self.inner.exec(id, command, streams).await
    }

    async fn attach(&self, id: &ContainerId, streams: Streams) -> Result<(), RuntimeError> {
        self.inner.attach(id, streams).await
    }

    async fn update_resources(
        &self,
        id: &ContainerId,
        resources: ContainerResources,
    ) -> Result<(), RuntimeError> {
        match self.inner.tables.lock().containers.get(id) {
            Some(ContainerEntry::Current(linked)) => linked.container.account.set_resources(&resources),
            Some(ContainerEntry::Ended(_)) => {}
            None => return Err(not_found("container", &id.0)),
        }
        Ok(())
    }

    async fn update_sandbox_resources(
        &self,
        id: &SandboxId,
        resources: ContainerResources,
    ) -> Result<(), RuntimeError> {
        let tables = self.inner.tables.lock();
        let sandbox = tables.sandboxes.get(id).ok_or_else(|| not_found("sandbox", &id.0))?;
        sandbox
            .account
            .set_resources(&resources)
            .map_err(|error| RuntimeError::Invalid { why: error.to_string() })
    }

    async fn container_counters(&self, id: &ContainerId) -> sampan_cri::ContainerCounters {
        match self.inner.tables.lock().containers.get(id) {
            Some(ContainerEntry::Current(linked)) => linked.counters(),
            Some(ContainerEntry::Ended(ended)) => ended.counters.clone(),
            None => sampan_cri::ContainerCounters::default(),
        }
    }

    async fn container_stats(&self, id: &ContainerId) -> Result<ContainerStats, RuntimeError> {
        match self.inner.tables.lock().containers.get(id) {
            Some(ContainerEntry::Current(linked)) => Ok(linked.stats()),
            Some(ContainerEntry::Ended(ended)) => Ok(ended.stats()),
            None => Err(not_found("container", &id.0)),
        }
    }

    fn declares_unready(&self, id: &ContainerId) -> bool {
        match self.inner.tables.lock().containers.get(id) {
            Some(ContainerEntry::Current(linked)) => linked.declares_unready(),
            Some(ContainerEntry::Ended(ended)) => ended.declares_unready,
            None => false,
        }
    }

    fn problems(&self, id: &ContainerId) -> Vec<sampan_cri::Problem> {
        let problems = match self.inner.tables.lock().containers.get(id) {
            Some(ContainerEntry::Current(linked)) => Some(linked.container.problems.clone()),
            Some(ContainerEntry::Ended(ended)) => ended.problems.clone(),
            None => None,
        };
        problems.map(|problems| problems.published()).unwrap_or_default()
    }

    async fn stops_promptly(&self, id: &ContainerId) -> bool {
        let Ok(linked) = self.inner.linked(id) else { return true };
        linked.stops_promptly().await
    }

    fn has_sessions(&self, id: &ContainerId) -> bool {
        self.inner.container(id).is_ok_and(|container| container.has_sessions.load(Relaxed))
    }

    fn retire_container(&self, id: &ContainerId, succession: Succession) {
        if let Ok(container) = self.inner.container(id) {
            container.succession.get_or_init(|| succession);
        }
    }

    async fn flush_log(&self, id: &ContainerId) -> Option<PathBuf> {
        self.inner.flush_log(id).await
    }

    fn own_files(&self, id: &ContainerId) -> Option<PathBuf> {
        let scratch = self.inner.container(id).ok().and_then(|container| container.scratch_directory());
        Some(scratch.unwrap_or_else(|| self.inner.records.files_of(id)))
    }

    fn unlinked_usage(&self, directory: &Path) -> (u64, u64) {
        self.inner.volumes.unlinked(directory)
    }

    fn limit_volume(&self, directory: &Path, limit: Option<VolumeLimit>) {
        self.inner.volumes.limit(directory, limit);
    }

    async fn free_spare_memory(&self) -> bool {
        self.inner.account.free_standbys().await
    }

    fn left_messages(&self) -> Vec<std::path::PathBuf> {
        self.inner.sessions.left_directories()
    }

    async fn connect(&self, id: &SandboxId, port: u16) -> std::io::Result<Option<tokio::net::TcpStream>> {
        let net = self.inner.tables.lock().sandboxes.get(id).map(|sandbox| sandbox.net.clone());
        let Some(net) = net else { return Ok(None) };
        let stream = match net.connect_loopback((Ipv4Addr::LOCALHOST, port).into()).await {
            Ok(Some(stream)) => Some(stream),
            Ok(None) | Err(_) => net.connect_loopback((Ipv6Addr::LOCALHOST, port).into()).await?,
        };
        Ok(stream.inspect(sampan_http::buffers::socket::limit_backend))
    }

    fn hold_writes(&self, directory: &Path) -> std::io::Result<Box<dyn Send>> {
        Ok(Box::new(self.inner.volumes.gates.hold(directory)?))
    }

    fn events(&self) -> EventStream {
        let events = BroadcastStream::new(self.inner.events.subscribe());
        let events = events.map(|event| event.unwrap_or(ContainerEvent::Lagged));
        Box::pin(events) as Pin<Box<dyn futures::Stream<Item = ContainerEvent> + Send>>
    }
}

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        for entry in self.0.tables.lock().containers.values() {
            if let ContainerEntry::Current(linked) = entry {
                linked.container.kill.cancel();
            }
        }
    }
}

fn io_error(operation: &str) -> impl FnOnce(std::io::Error) -> RuntimeError + use<> {
    let operation = operation.to_owned();
    move |source| RuntimeError::Io { operation, source }
}

fn not_found(kind: &str, id: &str) -> RuntimeError {
    RuntimeError::NotFound { what: format!("{kind} {id:?}") }
}

/// 32 random bytes as hexadecimal digits.
fn random_id() -> Result<String, RuntimeError> {
    let mut bytes = [0_u8; 32];
    getrandom::fill(&mut bytes).map_err(|error| RuntimeError::Exhausted { why: error.to_string() })?;
    Ok(sampan_util::hex::encode(&bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_reported_is_the_one_linked_in() {
        let lock = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../Cargo.lock")).unwrap();
        assert!(lock.contains(&format!("name = \"wasmtime\"\nversion = \"{WASMTIME}\"")));
    }
}
