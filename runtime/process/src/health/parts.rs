//! The parts of a server or an agent whose health counts.

use std::collections::{BTreeSet, HashSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use sampan_agent::{LinkState, StandIn};
use sampan_apiserver::ApiServer;
use sampan_kubelet::manager::Readiness;
use sampan_network::LocalPods;
use sampan_raft::RaftStore;
use tokio::sync::watch;

use crate::liveness::Liveness;

/// Computes a warning or a problem, if there is reason for one.
pub type WarningSource = dyn Fn() -> BoxFuture<'static, Option<String>> + Send + Sync;

/// What only a server has.
pub struct Server {
    /// Its API.
    pub api: ApiServer,
    /// Names the Releases for which a bundle waits in its inbox.
    pub offered: Box<dyn Fn() -> Vec<String> + Send + Sync>,
    /// Whether it has yet to take over what a restored database has.
    pub is_restoring: Box<dyn Fn() -> bool + Send + Sync>,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server").finish_non_exhaustive()
    }
}

/// The parts whose health counts; each is set when it starts. Clones share them.
#[derive(Clone, Default)]
pub struct Health(Arc<Mutex<Parts>>);

impl std::fmt::Debug for Health {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Health").finish_non_exhaustive()
    }
}

#[derive(Clone, Default)]
pub(super) struct Parts {
    pub(super) store: Option<Weak<RaftStore>>,
    pub(super) link: Option<watch::Receiver<LinkState>>,
    pub(super) node: Option<Readiness>,
    pub(super) stand_in: Option<Weak<StandIn>>,
    handlers: Option<Weak<dyn LocalPods>>,
    liveness: Liveness,
    pub(super) server: Weak<Server>,
    pub(super) pod_cidrs: Option<Weak<WarningSource>>,
    pub(super) admin_access: Option<Weak<WarningSource>>,
    pub(super) failed_manifests: Option<watch::Receiver<BTreeSet<PathBuf>>>,
}

impl Health {
    /// The parts that the watchdog probes.
    pub fn liveness(&self) -> Liveness {
        self.0.lock().liveness.clone()
    }

    /// Lets go of the parts after their stop. Some of them refer to this.
    pub(crate) fn clear(&self) {
        let parts = std::mem::take(&mut *self.0.lock());
        parts.liveness.clear();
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

    /// Lets a server report the files in its directory of manifests that it cannot apply.
    pub fn set_failed_manifests(&self, files: watch::Receiver<BTreeSet<PathBuf>>) {
        self.0.lock().failed_manifests = Some(files);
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

    /// Lets a server warn that the pod addresses run out, for as long as `source` is kept.
    pub fn set_pod_cidrs(&self, source: &Arc<WarningSource>) {
        self.0.lock().pod_cidrs = Some(Arc::downgrade(source));
    }

    /// Lets a server report on its cluster for as long as the result is kept, which keeps the database open.
    pub fn set_server(&self, server: Server) -> Arc<Server> {
        let server = Arc::new(server);
        self.0.lock().server = Arc::downgrade(&server);
        server
    }

    /// The UIDs of the pods that this process runs and has not seen ready; `None` until its node is ready.
    pub fn unready_pods(&self) -> Option<HashSet<String>> {
        let Some(node) = self.parts().node else { return Some(HashSet::new()) };
        let pods = node.pods()?;
        if !node.has_reported() {
            return None;
        }
        Some(pods.into_iter().filter(|pod| !pod.is_ready).map(|pod| pod.uid).collect())
    }

    pub(super) fn parts(&self) -> Parts {
        self.0.lock().clone()
    }
}
