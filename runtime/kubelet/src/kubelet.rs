//! The node agent as a whole: created, run until shutdown, stopped in order.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::StreamExt;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::Api;
use parking_lot::{Mutex, RwLock};
use sampan_client::{ApiLink, Change, Informer, Pace, Recorder};
use sampan_cri::{ContainerEvent, ContainerState, ContainerStatus, EventStream, SandboxStatus};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::claim_data::ClaimData;
use crate::config::Config;
use crate::context::Context;
use crate::devices::{Devices, registration};
use crate::eviction::manager::EvictionManager;
use crate::eviction::storage;
use crate::manager::{Inventory, Manager, Slot};
use crate::node::{NodeController, data_plan, describe, extended, lease};
use crate::objects::Objects;
use crate::orphans::Leftovers;
use crate::paths::Paths;
use crate::pod::admission::NodeView;
use crate::pod::{ledger, resources, spec};
use crate::runs::RunRecords;
use crate::static_pods::controller::StaticPodController;
use crate::status::StatusManager;
use crate::volumes::Volumes;
use crate::volumes::claim_directories::ClaimDirectories;
use crate::volumes::claims::Claims;
use crate::volumes::tokens::Tokens;
use crate::{claim_usage, image_collection, server};

/// The time limit for reporting to the API server that the node stops.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Why the agent could not start or run.
#[derive(Debug, thiserror::Error)]
pub enum KubeletError {
    /// The runtime cannot list its containers.
    #[error("failed to list the container runtime's sandboxes and containers")]
    Runtime(#[from] sampan_cri::RuntimeError),
    /// A directory cannot be created.
    #[error("cannot create the directory {path}")]
    Directory {
        /// The directory.
        path: std::path::PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
}

/// The node agent.
#[derive(Debug)]
pub struct Kubelet {
    manager: Arc<Manager>,
    claim_data: Arc<ClaimData>,
    ready: watch::Sender<bool>,
    /// Found at its creation, after which it does not list the directory of logs.
    leftovers: Mutex<Leftovers>,
}

impl Kubelet {
    /// Creates the agent: lists the runtime's containers of an earlier run, but changes nothing yet.
    /// Must be called inside a tokio runtime.
    pub async fn new(config: Config) -> Result<Self, KubeletError> {
        let paths =
            Paths::new(&config.data_dir).with_logs(config.log_storage).with_overflow(config.overflow.clone());
        for path in [paths.pods(), paths.logs()] {
            // In a tmpfs, no private data directory keeps other users from the logs.
            sampan_util::file::make_private_dir(&path)
                .map_err(|source| KubeletError::Directory { path, source })?;
        }
        let sandboxes = config.runtime.list_sandboxes().await?;
        let containers = config.runtime.list_containers(None).await?;
        let mut interrupted = crate::interrupted::read(&paths);
        interrupted.retain(|id| containers.iter().any(|container| container.id == *id));
        let former = reserve_former_addresses(&config, &sandboxes);
        // The manager needs the objects, and the objects notify the manager: this reference is set last.
        let closed: Arc<OnceLock<std::sync::Weak<Manager>>> = Arc::default();
        let later = closed.clone();
        let objects = Arc::new(Objects::new(
            &config.client,
            Arc::new(move |uids: &HashSet<String>| {
                if let Some(manager) = later.get().and_then(std::sync::Weak::upgrade) {
                    manager.references_changed(uids);
                }
            }),
        ));
        let allocatable =
            resources::amounts(Some(&describe::allocatable(&config, &describe::capacity(&config))));
        let directories = ClaimDirectories::new(&config.storage_dir, paths.used_volumes());
        let (tokens, pace) = if config.metered {
            (Tokens::metered(config.client.clone()), Pace::Batched)
        } else {
            (Tokens::new(config.client.clone()), Pace::Immediate)
        };
        let asked = (tokens, Claims::new(config.client.clone(), directories, config.runtime.clone()));
        let context = Context {
            recorder: Recorder::with_pace(config.client.clone(), "kubelet", &config.node_name, pace),
            statuses: StatusManager::with_pace(config.client.clone(), pace),
            volumes: Volumes::new(paths.clone(), objects.clone(), asked, allocatable.clone()),
            objects,
            devices: Devices::open(paths.devices(), &config.devices),
            node: RwLock::new(NodeView {
                name: config.node_name.clone(),
                labels: describe::labels(&config),
                taints: config.node_taints.clone(),
                allocatable: allocatable.clone(),
                ..NodeView::default()
            }),
            allocatable,
            status_unknown: Notify::new(),
            status_unready: Notify::new(),
            site_node_deleted: Notify::new(),
            report: Notify::new(),
            runtime_recovered: Notify::new(),
            data_plan: Mutex::default(),
            ledger: Mutex::default(),
            interrupted,
            runs: Arc::new(RunRecords::open(config.journal.clone())),
            former_addresses: Mutex::new(former),
            next_images: Mutex::default(),
            paths,
            config,
        };
        let leftovers = Mutex::new(Leftovers::find(&context.paths));
        let manager = Manager::new(Arc::new(context), Inventory::new(sandboxes, containers));
        closed.set(Arc::downgrade(&manager)).ok();
        Ok(Self {
            claim_data: ClaimData::new(manager.clone()),
            manager,
            ready: watch::Sender::new(false),
            leftovers,
        })
    }

    /// The agent's HTTP server as a router, to be served in process or over the network.
    pub fn server(&self) -> axum::Router {
        server::router(self.manager.clone()).merge(self.claim_data.router())
    }

    /// Copies and replaces the data of the node's claims.
    pub fn claim_data(&self) -> Arc<ClaimData> {
        self.claim_data.clone()
    }

    /// Tells whether an address and port belong to a pod of this node, so that other nodes may connect to it. A pod
    /// in the host's network has the ports that it declares.
    pub fn is_pod(&self) -> Arc<dyn Fn(SocketAddr) -> bool + Send + Sync> {
        let manager = Arc::clone(&self.manager);
        Arc::new(move |address| {
            let network = &manager.context().config.network;
            let has_port = |slot: &Arc<Slot>| {
                let pod = slot.pod();
                spec::host_network(&pod)
                    && ledger::host_ports(&pod).iter().any(|port| port.port == i32::from(address.port()))
            };
            network.is_in_use(address.ip())
                || network.node_addresses().contains(&address.ip()) && manager.all().iter().any(has_port)
        })
    }

    /// Reads the readiness of the node and its pods.
    pub fn readiness(&self) -> crate::manager::Readiness {
        crate::manager::Readiness::new(&self.manager, self.ready())
    }

    /// Becomes true when the node is registered and has reported itself ready.
    pub fn ready(&self) -> watch::Receiver<bool> {
        self.ready.subscribe()
    }

    /// Runs until `shutdown`; then stops all pods within the configured time and returns. The pods' objects
    /// stay in the API: the next run continues them.
    pub async fn run(&self, shutdown: CancellationToken) -> Result<(), KubeletError> {
        let context = self.manager.context().clone();
        let background = CancellationToken::new();
        let _stop_background = background.clone().drop_guard();
        let leftovers = std::mem::take(&mut *self.leftovers.lock());
        self.start_local_tasks(&background).await;
        let nodes = NodeController::new(context.clone(), self.server());
        // Static pods run meanwhile.
        let Some(node) = nodes.register(&shutdown).await else {
            self.manager
                .halt(context.config.shutdown_grace, context.config.shutdown_grace_critical, async {})
                .await;
            return Ok(());
        };
        update_node_view(&context, &node);
        self.manager.notify_static_pods();
        self.start_api_tasks(&node, leftovers, &background);
        let ready = self.ready.clone();
        let report_ready = move || {
            ready.send_replace(true);
        };
        nodes.run(&node, report_ready, shutdown).await;
        self.stop(&nodes).await;
        Ok(())
    }

    /// Starts everything that works without the API server, and the static pods.
    async fn start_local_tasks(&self, background: &CancellationToken) {
        let (manager, config) = (&self.manager, &self.manager.context().config);
        let events = config.runtime.events();
        sampan_util::spawn(watch_runtime_events(manager.clone(), events, background.clone()));
        sampan_util::spawn(background.clone().run_until_cancelled_owned(manager.clone().run_timers()));
        sampan_util::spawn(background.clone().run_until_cancelled_owned(manager.clone().run_probes()));
        sampan_util::spawn(storage::run(manager.clone(), config.periods.volume_usage, background.clone()));
        sampan_util::spawn(claim_usage::run(
            manager.clone(),
            config.periods.volume_usage,
            background.clone(),
        ));
        let addresses = crate::status::follow_addresses(manager.clone());
        sampan_util::spawn(background.clone().run_until_cancelled_owned(addresses));
        let images = image_collection::run(manager.context().clone());
        sampan_util::spawn(background.clone().run_until_cancelled_owned(images));
        if let Some(folder) = config.device_plugin_dir.clone() {
            sampan_util::spawn(registration::serve(manager.context().clone(), folder, background.clone()));
        }
        let mut eviction = EvictionManager::new(manager.clone());
        // The admission of the first pods and the node's first status need these measurements.
        eviction.measure();
        sampan_util::spawn(eviction.run(config.periods.node_check, background.clone()));
        if let Some(source) = config.static_pods.clone() {
            let mut keeper = StaticPodController::new(manager.clone(), source);
            keeper.step().await;
            sampan_util::spawn(background.clone().run_until_cancelled_owned(keeper.run()));
        }
    }

    /// Starts the tasks that synchronise the node and its pods with the API server.
    fn start_api_tasks(&self, node: &Node, leftovers: Leftovers, background: &CancellationToken) {
        let context = self.manager.context().clone();
        let config = &context.config;
        let (client, period) = (config.client.clone(), config.periods.lease);
        let (manager, delegate) = (self.manager.clone(), config.lease_delegate.clone());
        let is_delegated = move || {
            // This blocks if the table of pods is deadlocked; then the lease expires.
            drop(manager.all());
            delegate.as_ref().is_some_and(|delegate| delegate(period))
        };
        let shared = context.clone();
        let uid = move || shared.node.read().uid.clone();
        sampan_util::spawn(lease::run(client, node.clone(), uid, period, is_delegated, background.clone()));
        sampan_util::spawn(self.node_informer().run(background.clone()));
        sampan_util::spawn(background.clone().run_until_cancelled_owned(data_plan::run(context.clone())));
        if let Some(link) = config.link.clone() {
            let follow = watch_api_link(self.manager.clone(), link);
            sampan_util::spawn(background.clone().run_until_cancelled_owned(follow));
        }
        if let Some(standby) = config.standby.clone() {
            sampan_util::spawn(
                background.clone().run_until_cancelled_owned(crate::standby::run(context.clone(), standby)),
            );
        }
        let objects = context.objects.clone();
        let (period, token) = (config.periods.objects, background.clone());
        sampan_util::spawn(async move { objects.run(period, token).await });
        let pods = self.pod_informer();
        let reader = pods.reader();
        sampan_util::spawn(pods.run(background.clone()));
        let manager = self.manager.clone();
        sampan_util::spawn(background.clone().run_until_cancelled_owned(async move {
            if reader.synced().await {
                manager.mirrors_complete();
                manager.release_unknown_pods();
            }
            // The node's own copy may lack its newest pods. Without their records, it would start them a second time.
            let link = manager.context().config.link.as_ref();
            if reader.synced_when(|| link.is_none_or(|link| link.borrow().has_listed_pods)).await {
                manager.remove_orphans(leftovers);
            }
        }));
    }

    fn node_informer(&self) -> Informer<Node> {
        let context = self.manager.context().clone();
        let only = &format!("metadata.name={}", context.config.node_name);
        let mut informer = Informer::new(Api::all(context.config.client.clone()), only);
        informer.on_change(move |change| {
            let node = change.object();
            if !matches!(change, Change::Deleted(_)) {
                update_node_view(&context, node);
            } else if sampan_api::sites::site_of(node.metadata.labels.as_ref()).is_some() {
                // Nobody may be at a site to restart it. A central node stays away, as scripts that retire machines expect.
                context.site_node_deleted.notify_one();
            }
        });
        informer
    }

    fn pod_informer(&self) -> Informer<Pod> {
        let config = &self.manager.context().config;
        let ours = &format!("spec.nodeName={}", config.node_name);
        let manager = self.manager.clone();
        let mut informer = Informer::new(Api::<Pod>::all(config.client.clone()), ours).trim(|pod| {
            // Not read here, and it would be stored for each pod.
            pod.metadata.managed_fields = None;
            // A pod from the API is not a static one, whatever its annotation says.
            if spec::mirrored(pod).is_none()
                && let Some(annotations) = &mut pod.metadata.annotations
            {
                annotations.remove(spec::SOURCE_ANNOTATION);
            }
        });
        informer.on_change(move |change| match change {
            Change::Added(pod) | Change::Updated { new: pod, .. } => manager.upsert(pod.clone()),
            Change::Deleted(pod) => manager.gone(pod),
        });
        informer
    }

    /// Stops all pods within the configured time.
    async fn stop(&self, nodes: &NodeController) {
        let context = self.manager.context();
        let config = &context.config;
        // A node that reports its shutdown gets no more requests for any of its pods.
        let report = async {
            if tokio::time::timeout(REPORT_TIMEOUT, nodes.report_stop()).await.is_err() {
                tracing::debug!("timed out reporting the node's shutdown to the API server");
            }
        };
        self.manager.halt(config.shutdown_grace, config.shutdown_grace_critical, report).await;
    }
}

/// Updates the node's data for admission from its object.
fn update_node_view(context: &Context, node: &Node) {
    extended::observe(context, node);
    data_plan::observe(context, node);
    let mut view = context.node.write();
    view.uid = node.metadata.uid.clone().unwrap_or_default();
    view.labels = node.metadata.labels.clone().unwrap_or_default();
    view.taints = node.spec.as_ref().and_then(|spec| spec.taints.clone()).unwrap_or_default();
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    match conditions.find(|condition| condition.type_ == "Ready").map(|ready| ready.status.as_str()) {
        Some("Unknown") => context.status_unknown.notify_one(),
        Some("False") => context.status_unready.notify_one(),
        _ => {}
    }
}

/// Reserves the addresses of earlier sandboxes for their pods.
fn reserve_former_addresses(config: &Config, sandboxes: &[SandboxStatus]) -> HashMap<String, Vec<IpAddr>> {
    let mut kept = HashMap::new();
    for sandbox in sandboxes {
        if let Some(addresses) = config.network.claim(&sandbox.addresses).filter(|_| !sandbox.ready) {
            kept.insert(sandbox.pod.uid.clone(), addresses);
        }
    }
    kept
}

/// Passes the runtime's events to the pods.
async fn watch_runtime_events(manager: Arc<Manager>, mut events: EventStream, shutdown: CancellationToken) {
    loop {
        let event = tokio::select! {
            () = shutdown.cancelled() => return,
            event = events.next() => event,
        };
        match event {
            None => return,
            // The task that started the container reports that.
            Some(ContainerEvent::Started { .. }) => {}
            Some(ContainerEvent::Exited { container, .. }) => manager.read_exit(container),
            Some(ContainerEvent::Readiness { pod }) => manager.readiness_changed(&pod.uid),
            Some(ContainerEvent::Warning { pod, container, reason, message }) => {
                manager.warn(&pod.uid, &container, reason, message);
            }
            Some(ContainerEvent::NodeWarning { reason, message }) => {
                manager.context().record_node_event(sampan_client::EventType::Warning, reason, message);
            }
            Some(ContainerEvent::Recovered) => {
                // The ends must be known first, or a container that has completed meanwhile would be started again.
                let listed = list_containers(&manager).await;
                for status in listed.into_iter().filter(|one| matches!(one.state, ContainerState::Exited(_)))
                {
                    manager.container_changed(status).await;
                }
                manager.runtime_recovered();
            }
            Some(ContainerEvent::Lagged) => {
                for status in list_containers(&manager).await {
                    manager.container_changed(status).await;
                }
            }
        }
    }
}

/// All containers, or none if they cannot be listed.
async fn list_containers(manager: &Manager) -> Vec<ContainerStatus> {
    let listed = manager.context().config.runtime.list_containers(None).await;
    listed.unwrap_or_else(|error| {
        tracing::warn!(error = sampan_util::error::chain(&error), "failed to list containers");
        Vec::new()
    })
}

/// Retries failed writes whenever the connection to the API server is restored.
async fn watch_api_link(manager: Arc<Manager>, mut link: watch::Receiver<ApiLink>) {
    let context = manager.context();
    let mut seen = *link.borrow_and_update();
    while link.changed().await.is_ok() {
        let now = *link.borrow_and_update();
        if now.generation > seen.generation {
            if now.cached_before > seen.generation {
                context.statuses.resend();
            } else {
                context.statuses.retry();
            }
            manager.notify_static_pods();
        }
        seen = now;
    }
}
