//! The health of this process's server or agent, and the control socket on which `sampan health` and upgrades read it.
//! It is computed for each request; nothing runs in between.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use jiff::Timestamp;
use parking_lot::Mutex;
use sampan_agent::{LinkState, StandIn};
use sampan_apiserver::ApiServer;
use sampan_backup::{Existing, Location, SaveOptions};
use sampan_kubelet::disk::DiskState;
use sampan_kubelet::manager::{PodReadiness, Readiness};
use sampan_manifests::Applier;
use sampan_network::LocalPods;
use sampan_raft::RaftStore;
use sampan_store::Storage as _;
use sampan_upgrade::control::{self, Pod, PodState, Request, Response, Status};
use sampan_upgrade::{Directory, Service};
use sampan_util::error::chain;
use sampan_util::kept;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::liveness::Liveness;
use crate::supervisor::Supervisor;
use crate::{live, standalone};
use sampan_config::settings::NodeSettings;
use sampan_config::snapshot_text;

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The time limit for a read that needs a quorum.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);
const RELEASES: &str = "/apis/sampan.dev/v1/releases";
/// How many requests are served at the same time.
const MAX_CLIENTS: usize = 8;

/// Computes a warning or a problem, if there is reason for one.
pub type WarningSource = dyn Fn() -> BoxFuture<'static, Option<String>> + Send + Sync;

/// The parts whose health counts; each is set when it starts. Clones share them.
#[derive(Clone, Default)]
pub struct Health(Arc<Mutex<Parts>>);

impl std::fmt::Debug for Health {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Health").finish_non_exhaustive()
    }
}

#[derive(Clone, Default)]
struct Parts {
    store: Option<Weak<RaftStore>>,
    link: Option<watch::Receiver<LinkState>>,
    node: Option<Readiness>,
    stand_in: Option<Weak<StandIn>>,
    handlers: Option<Weak<dyn LocalPods>>,
    api: Weak<Applier>,
    liveness: Liveness,
    server: Weak<ApiServer>,
    pod_cidrs: Option<Weak<WarningSource>>,
    admin_access: Option<Weak<WarningSource>>,
}

impl Health {
    /// The parts that the watchdog probes.
    pub fn liveness(&self) -> Liveness {
        self.0.lock().liveness.clone()
    }

    /// Makes a quorum of the store, and the success of its last write, conditions of health.
    pub fn set_store(&self, store: &Arc<RaftStore>) {
        let store = Arc::downgrade(store);
        self.0.lock().store = Some(Weak::clone(&store));
        self.liveness().watch_condition("the database", move || store.upgrade()?.write_error());
    }

    /// Makes it a condition of health that the administrator can connect, for as long as `problem` is kept.
    pub fn set_admin_access(&self, problem: &Arc<WarningSource>) {
        self.0.lock().admin_access = Some(Arc::downgrade(problem));
    }

    /// Lets an agent report whether it is connected to a server.
    pub fn set_link(&self, link: watch::Receiver<LinkState>) {
        self.0.lock().link = Some(link);
    }

    /// Lets the node report its pods, and has the watchdog probe its kubelet.
    pub fn set_node(&self, node: Readiness) {
        let probed = node.clone();
        let runtime = tokio::runtime::Handle::current();
        self.liveness().watch_blocking("the kubelet", runtime, move || probed.wait_for_locks());
        self.0.lock().node = Some(node);
    }

    /// Lets the node report the pods that it should have and has not, for as long as `stand_in` is kept.
    pub fn set_stand_in(&self, stand_in: &Arc<StandIn>) {
        self.0.lock().stand_in = Some(Arc::downgrade(stand_in));
    }

    /// Sets the handlers that [`Self::has_handler`] looks at.
    pub fn set_handlers(&self, handlers: &Arc<dyn LocalPods>) {
        self.0.lock().handlers = Some(Arc::downgrade(handlers));
    }

    /// Whether the node itself listens at a pod's address, for a WebAssembly HTTP handler.
    pub fn has_handler(&self, address: SocketAddr) -> bool {
        let handlers = self.parts().handlers.as_ref().and_then(Weak::upgrade);
        handlers.is_some_and(|handlers| handlers.handler(address).is_some())
    }

    /// Lets a server report its Releases for as long as the result is kept. A client keeps the database open.
    pub fn set_api(&self, client: kube::Client) -> Arc<Applier> {
        let api = Arc::new(Applier::new(client, "sampan-health"));
        self.0.lock().api = Arc::downgrade(&api);
        api
    }

    /// Lets a server warn that the pod addresses run out, for as long as `source` is kept.
    pub fn set_pod_cidrs(&self, source: &Arc<WarningSource>) {
        self.0.lock().pod_cidrs = Some(Arc::downgrade(source));
    }

    /// Lets a server report on its quota for as long as the result is kept.
    pub fn set_server(&self, server: ApiServer) -> Arc<ApiServer> {
        let server = Arc::new(server);
        self.0.lock().server = Arc::downgrade(&server);
        server
    }

    /// The UIDs of the pods that this process runs and has not seen ready; `None` until its node is ready.
    pub fn unready_pods(&self) -> Option<HashSet<String>> {
        let Some(node) = self.parts().node else { return Some(HashSet::new()) };
        let pods = node.pods().filter(|_| node.has_reported())?;
        Some(pods.into_iter().filter(|pod| !pod.is_ready).map(|pod| pod.uid).collect())
    }

    fn parts(&self) -> Parts {
        self.0.lock().clone()
    }
}

/// Serves the control socket until it is dropped.
pub struct ControlSocket {
    directory: Directory,
    task: JoinHandle<()>,
}

impl ControlSocket {
    /// Begins to serve, and records how the service was started. The service runs even if this fails.
    pub fn start(settings: &NodeSettings, health: &Health, supervisor: &Supervisor) -> Option<Self> {
        let directory = Directory::new(&settings.data_dir);
        let listener = match control::listen(&directory) {
            Ok(listener) => listener,
            // The error that follows names the other process.
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => return None,
            Err(error) => {
                tracing::warn!(%error, "failed to create the control socket; 'sampan health' and 'sampan upgrade' will not work");
                drop(directory.set_service(None));
                return None;
            }
        };
        let service = standalone::installed().map(|installed| {
            Service::of_this_process(installed.to_owned(), VERSION, settings.level.number())
        });
        if let Err(error) = directory.set_service(service.as_ref()) {
            tracing::warn!(%error, "failed to record how this service was started, which 'sampan upgrade' needs");
        }
        let state = SocketState {
            settings: settings.clone(),
            health: health.clone(),
            supervisor: supervisor.clone(),
        };
        let task = sampan_util::spawn(serve(listener, state));
        Some(Self { directory, task })
    }
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        self.task.abort();
        control::remove(&self.directory);
        // A machine that failed to join leaves its data directory empty.
        if !self.directory.data_dir().join("tls").exists() {
            self.directory.discard();
        }
    }
}

/// What the responses are computed from.
struct SocketState {
    settings: NodeSettings,
    health: Health,
    supervisor: Supervisor,
}

async fn serve(listener: UnixListener, state: SocketState) {
    let clients = futures::stream::poll_fn(|cx| listener.poll_accept(cx).map(Some));
    let state = &state;
    let serve = |accepted: std::io::Result<(UnixStream, _)>| async move {
        match accepted {
            Ok((stream, _)) => Box::pin(serve_client(stream, state)).await,
            // The process has no descriptors left.
            Err(_) => tokio::time::sleep(Duration::from_secs(1)).await,
        }
    };
    clients.for_each_concurrent(MAX_CLIENTS, serve).await;
}

async fn serve_client(mut stream: UnixStream, state: &SocketState) {
    let Ok(request) = control::receive(&mut stream).await else { return };
    let response = match request {
        Request::Status => Ok(status(state).await),
        Request::Images => images(state).await,
        Request::Snapshot => save_snapshot(state).await,
        Request::Restart if standalone::installed().is_some() => Ok(Status::default()),
        Request::Restart => Err("this process cannot be upgraded".to_owned()),
    };
    drop(control::respond(&mut stream, &response).await);
    if request == Request::Restart && response.is_ok() {
        standalone::restart();
    }
}

async fn status(SocketState { settings, health, supervisor }: &SocketState) -> Status {
    let Parts { store, link, node, api, .. } = health.parts();
    let mut status = Status { pid: std::process::id(), version: VERSION.to_owned(), ..Status::default() };
    status.warnings = kept::findings(&settings.data_dir, kept::Outcome::Lost);
    status.is_damaged = !status.warnings.is_empty();
    status.warnings.extend(kept::findings(&settings.data_dir, kept::Outcome::Repaired));
    let clock = sampan_kubelet::node::conditions::unset_clock(k8s_openapi::jiff::Timestamp::now());
    status.warnings.extend(clock.map(|condition| condition.message.into_owned()));
    if let Some(problem) = health.liveness().problem() {
        // The other checks might get stuck too.
        status.problems.push(problem);
        return status;
    }
    if let Some(link) = link {
        status.server_version = link.borrow().connected.as_ref().map(|server| server.version.clone());
        status.offline = status.server_version.is_none();
    }
    if !supervisor.is_ready() {
        status.problems.push("it is starting, waiting for other machines, or stopping".to_owned());
    }
    describe_disk(settings, node.as_ref().and_then(Readiness::disk_users), &mut status);
    if let Some(store) = store.as_ref().and_then(Weak::upgrade) {
        match tokio::time::timeout(QUORUM_TIMEOUT, store.current_revision()).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => status.problems.push(chain(&error)),
            Err(_) => status.problems.push("the database does not respond".to_owned()),
        }
        if store.is_rebuilding() {
            status.problems.push("its database is being rebuilt from the other servers".to_owned());
        }
    }
    if let Some(problem) = health.parts().admin_access.and_then(|problem| problem.upgrade()) {
        status.problems.extend(problem().await);
    }
    if let Some(node) = node {
        // Without a connection, the node has no server to report to.
        match node.pods().filter(|_| status.offline || node.has_reported()) {
            Some(pods) => describe_pods(pods, &mut status),
            None => status.problems.push("the node is not ready".to_owned()),
        }
    }
    if let Some(stand_in) = health.parts().stand_in.and_then(|stand_in| stand_in.upgrade()) {
        let missing =
            |name| Pod { uid: String::new(), name: format!("{name} (missing)"), state: PodState::NotReady };
        status.pods.extend(stand_in.missing_pods().into_iter().map(missing));
    }
    status.quota_warning = health.parts().server.upgrade().and_then(|server| server.quota_warning());
    let pod_cidrs = health.parts().pod_cidrs.and_then(|source| source.upgrade());
    if let Some(source) = pod_cidrs.filter(|_| status.problems.is_empty()) {
        status.warnings.extend(tokio::time::timeout(QUORUM_TIMEOUT, source()).await.ok().flatten());
    }
    if let Some(api) = api.upgrade().filter(|_| status.problems.is_empty()) {
        status.releases = unready_releases(&api).await;
    }
    status
}

/// Adds what is wrong with the disk. `users` names who fills it, under disk pressure.
fn describe_disk(settings: &NodeSettings, users: Option<String>, status: &mut Status) {
    let directory = &settings.data_dir;
    let users = users.map(|users| format!("; {users}"));
    match (crate::disk::state(directory), users) {
        (DiskState::ReadOnly, _) => {
            status.problems.push(sampan_kubelet::node::conditions::read_only_message(directory))
        }
        (DiskState::Full, users) => {
            status.problems.push(format!(
                "the disk of {} is full{}",
                directory.display(),
                users.unwrap_or_default()
            ));
        }
        (DiskState::Writable, Some(users)) => {
            status.warnings.push(format!("the node has disk pressure{users}"))
        }
        (DiskState::Writable, None) => {}
    }
}

async fn unready_releases(api: &Applier) -> Vec<control::Release> {
    let list = Box::pin(api.request(http::Method::GET, RELEASES, None));
    let unknown = |why: String| {
        vec![control::Release { summary: format!("the releases cannot be read: {why}"), is_down: true }]
    };
    match tokio::time::timeout(QUORUM_TIMEOUT, list).await {
        Ok(Ok(list)) => live::typed_items(list).iter().filter_map(unready_release).collect(),
        Ok(Err(error)) if error.code() == 404 => Vec::new(),
        Ok(Err(error)) => unknown(error.to_string()),
        Err(_) => unknown("the API does not respond".to_owned()),
    }
}

fn unready_release(release: &serde_json::Value) -> Option<control::Release> {
    let verdict = sampan_readiness::readiness(release, &[]);
    Some(control::Release {
        summary: format!(
            "release {} is not ready: {}",
            live::text(release, "/metadata/name"),
            verdict.cause()?
        ),
        // In other cases, such as after a rollback, it is only an update that does not work.
        is_down: release.pointer("/status/unready").is_some()
            || live::text(release, "/status/phase") == "Failed",
    })
}

fn describe_pods(pods: Vec<PodReadiness>, status: &mut Status) {
    for pod in pods {
        if let Some(problem) = &pod.problem {
            status.warnings.push(format!("pod {}: {problem}", pod.name));
        }
        if pod.has_invalid_settings {
            status.misconfigured_pods.push(pod.name.clone());
        }
        status.pods.push(describe(pod));
    }
}

fn describe(pod: PodReadiness) -> Pod {
    let state = match pod {
        PodReadiness { is_ready: true, .. } => PodState::Ready,
        PodReadiness { has_failed: true, .. } => PodState::Failed,
        PodReadiness { .. } => PodState::NotReady,
    };
    Pod { uid: pod.uid, name: pod.name, state }
}

async fn images(state: &SocketState) -> Response {
    let mut status = status(state).await;
    if let Some(node) = state.health.parts().node {
        status.images = node.images().await.map_err(|error| chain(&error))?;
    }
    Ok(status)
}

async fn save_snapshot(SocketState { settings, health, .. }: &SocketState) -> Response {
    let store = health.parts().store.as_ref().and_then(Weak::upgrade);
    let store = store.ok_or("the server is starting, or waits for a quorum")?;
    let options = SaveOptions {
        origin: snapshot_text::origin(store.cluster_id().to_string(), &settings.name),
        created: Timestamp::now(),
        seal: None,
        private: None,
        existing: Existing::Replace,
    };
    let location =
        Location::file(&Directory::new(&settings.data_dir).snapshot()).map_err(|error| chain(&error))?;
    sampan_backup::save(&*store, &location, &options).await.map_err(|error| chain(&error))?;
    Ok(Status::default())
}
