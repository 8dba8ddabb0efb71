//! Observes this process, and passes that with the cluster's objects to `sampan_problems`, which judges them.

use std::sync::{Arc, Weak};
use std::time::Duration;

use jiff::Timestamp;
use sampan_apiserver::UserInfo;
use sampan_kubelet::disk::DiskState;
use sampan_kubelet::manager::{PodReadiness, Readiness};
use sampan_kubelet::node::conditions;
use sampan_problems::{Coverage, Inspection, Machine, Problem, Trouble};
use sampan_raft::RaftStore;
use sampan_store::Storage as _;
use sampan_upgrade::control::{Pod, PodState, Status};
use sampan_util::error::chain;
use sampan_util::kept;
use serde_json::json;
use tokio::time::{Instant, timeout};

use super::parts::{Health, Parts, Server};
use crate::supervisor::Supervisor;
use sampan_config::settings::NodeSettings;

pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The time limit for a read that needs a quorum.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);
/// The time limit for a list. Clients of the control socket and Prometheus wait for ten seconds.
const LIST_TIMEOUT: Duration = Duration::from_secs(8);
const STARTING: &str = "it is starting, waiting for other machines, or stopping";
/// The conditions of the kubelet that are observed anew for each request.
const OBSERVED_HERE: [&str; 3] = ["ClockUnset", "DataDamaged", "ReadonlyFilesystem"];

/// Reports the health of this process.
#[derive(Clone)]
pub struct Reporter {
    pub(super) settings: Arc<NodeSettings>,
    pub(super) health: Health,
    supervisor: Supervisor,
}

impl std::fmt::Debug for Reporter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reporter").finish_non_exhaustive()
    }
}

impl Reporter {
    /// A reporter for the process with these parts.
    #[must_use]
    pub fn new(settings: &NodeSettings, health: &Health, supervisor: &Supervisor) -> Self {
        Self { settings: Arc::new(settings.clone()), health: health.clone(), supervisor: supervisor.clone() }
    }

    /// The problems that a user of a server may see, of one namespace or of all. `None` while the server starts.
    pub async fn problems_for(&self, user: UserInfo, namespace: Option<&str>) -> Option<Vec<Problem>> {
        let server = self.health.parts().server.upgrade()?;
        let coverage = Coverage {
            kind: None,
            namespace,
            without_pods_of: None,
            deadline: Instant::now() + LIST_TIMEOUT,
        };
        let client = kube::Client::new(server.api.service(user), "default");
        let mut inspection = Inspection::new(Timestamp::now());
        let (status, machine) = Box::pin(self.observe()).await;
        // Whoever may list nodes may know of machines.
        if Box::pin(sampan_problems::collect(&client, coverage, &mut inspection)).await {
            Box::pin(self.add_machines(&mut inspection, machine, &status)).await;
        }
        Some(inspection.finish())
    }

    /// All problems that this process knows. It describes its own pods itself: the API may have an earlier process's statuses.
    pub async fn own_problems(&self) -> (Status, Vec<Problem>) {
        let deadline = Instant::now() + LIST_TIMEOUT;
        let Parts { store, node, server, .. } = self.health.parts();
        let server = server.upgrade();
        let (status, mut machine) = Box::pin(self.observe()).await;
        // A process that is stuck or lacks a quorum would only get stuck here too.
        let is_serving = status.problems.is_empty();
        if is_serving && store.is_some() && server.as_ref().is_none_or(|server| (server.is_restoring)()) {
            machine.report(Trouble::NotServing, STARTING);
        }
        let mut inspection = Inspection::new(Timestamp::now());
        Box::pin(self.add_machines(&mut inspection, machine, &status)).await;
        if let Some(node) = node.as_ref()
            && self.health.liveness().problem().is_none()
        {
            node.visit_pods(&mut |pod| inspection.add(pod));
        }
        if is_serving && let Some(server) = server {
            let client = own_client(&server);
            add_offers(&mut inspection, &server, &client).await;
            let without_pods_of = node.is_some().then_some(self.settings.name.as_str());
            let coverage = Coverage { kind: None, namespace: None, without_pods_of, deadline };
            Box::pin(sampan_problems::collect(&client, coverage, &mut inspection)).await;
        }
        (status, inspection.finish())
    }

    /// What upgrades judge.
    pub(super) async fn status(&self) -> Status {
        Box::pin(self.observe()).await.0
    }

    /// Adds the own machine with what its server knows, and the other servers.
    async fn add_machines(&self, inspection: &mut Inspection, mut own: Machine, status: &Status) {
        let Parts { store, server, pod_cidrs, failed_manifests, .. } = self.health.parts();
        // The errors may quote a Secret, and more users may read this list than the log.
        for file in failed_manifests.iter().flat_map(|files| files.borrow().clone()) {
            own.report(Trouble::ManifestNotApplied, &format!("{} cannot be applied", file.display()));
        }
        if let Some(warning) = server.upgrade().and_then(|server| server.api.quota_warning()) {
            own.report(Trouble::DatabaseNearQuota, &warning);
        }
        if status.problems.is_empty() {
            if let Some(source) = pod_cidrs.as_ref().and_then(Weak::upgrade)
                && let Ok(Some(warning)) = timeout(QUORUM_TIMEOUT, source()).await
            {
                own.report(Trouble::PodAddressesRunningOut, &warning);
            }
            if let Some(store) = store.as_ref().and_then(Weak::upgrade) {
                add_unreachable_servers(inspection, &store).await;
            }
        }
        inspection.add(&own.into_object());
    }

    async fn observe(&self) -> (Status, Machine) {
        let NodeSettings { name, data_dir, .. } = &*self.settings;
        let mut machine = Machine::own(name);
        let mut status = Status {
            pid: std::process::id(),
            version: VERSION.to_owned(),
            name: name.clone(),
            ..Status::default()
        };
        for (outcome, trouble) in
            [(kept::Outcome::Lost, Trouble::DataDamaged), (kept::Outcome::Repaired, Trouble::DataRepaired)]
        {
            for finding in kept::findings(data_dir, outcome) {
                machine.report(trouble, &finding);
            }
        }
        if let Some(unset) = conditions::unset_clock(Timestamp::now()) {
            machine.add_condition(json!({"type": unset.type_, "status": "True", "message": unset.message}));
        }
        match self.health.liveness().problem() {
            // The other checks might get stuck too.
            Some(problem) => status.problems.push(problem),
            None => {
                self.observe_service(&mut status).await;
                self.observe_node(&mut status, &mut machine);
            }
        }
        for problem in &status.problems {
            machine.report(Trouble::NotServing, problem);
        }
        if let Some(sync_time) = self.slow_sync_time() {
            let message = format!(
                "its disk takes {} ms for a sync, and each write of the API waits for that; beyond 2,000 ms, writes and elections may fail",
                sync_time.as_millis()
            );
            machine.report(Trouble::SlowDisk, &message);
        }
        for held in self.settings.interfaces.overdue() {
            machine.report(Trouble::InterfaceHeld, &held.to_string());
        }
        if status.offline {
            machine.report(Trouble::Disconnected, "the agent is not connected to a server");
        }
        (status, machine)
    }

    /// How long the database's syncs take, if that is too long.
    fn slow_sync_time(&self) -> Option<Duration> {
        /// An ordinary SD card takes about half as long.
        const SLOW_SYNC: Duration = Duration::from_millis(250);

        let store = self.health.parts().store?.upgrade()?;
        store.sync_time().filter(|time| *time >= SLOW_SYNC)
    }

    async fn observe_service(&self, status: &mut Status) {
        let Parts { store, link, node, admin_access, .. } = self.health.parts();
        if let Some(link) = link {
            status.server_version = link.borrow().connected.as_ref().map(|server| server.version.clone());
            status.offline = status.server_version.is_none();
        }
        if !self.supervisor.is_ready() {
            status.problems.push(STARTING.to_owned());
        }
        let directory = &self.settings.data_dir;
        match crate::disk::state(directory) {
            DiskState::ReadOnly => status.problems.push(conditions::read_only_message(directory)),
            DiskState::Full => {
                let users = node.as_ref().and_then(Readiness::disk_users).map(|users| format!("; {users}"));
                status.problems.push(format!(
                    "the disk of {} is full{}",
                    directory.display(),
                    users.unwrap_or_default()
                ));
            }
            DiskState::Writable => {}
        }
        if let Some(store) = store.as_ref().and_then(Weak::upgrade) {
            match timeout(QUORUM_TIMEOUT, store.current_revision()).await {
                Ok(Ok(_)) => {}
                Ok(Err(error)) => status.problems.push(chain(&error)),
                Err(_) => status.problems.push("the database does not respond".to_owned()),
            }
            if store.is_rebuilding() {
                status.problems.push("its database is being rebuilt from the other servers".to_owned());
            }
        }
        if let Some(problem) = admin_access.as_ref().and_then(Weak::upgrade) {
            status.problems.extend(problem().await);
        }
    }

    fn observe_node(&self, status: &mut Status, machine: &mut Machine) {
        let Parts { node, stand_in, .. } = self.health.parts();
        let Some(node) = node else { return };
        // Without a connection, the node has no server to report to.
        match node.pods().filter(|_| status.offline || node.has_reported()) {
            Some(pods) => status.pods = pods.into_iter().map(describe).collect(),
            None => status.problems.push("the node is not ready".to_owned()),
        }
        for condition in node.conditions().iter().filter(|one| !OBSERVED_HERE.contains(&one.type_.as_str())) {
            machine.add_condition(json!(condition));
        }
        let missing = stand_in.as_ref().and_then(Weak::upgrade).map(|stand_in| stand_in.missing_pods());
        for workload in missing.unwrap_or_default() {
            machine.report(Trouble::PodsMissing, &format!("a pod of {workload} is missing"));
            status.pods.push(Pod {
                uid: String::new(),
                name: format!("{workload} (missing)"),
                state: PodState::NotReady,
            });
        }
    }
}

fn own_client(server: &Server) -> kube::Client {
    kube::Client::new(server.api.service(UserInfo::admin(sampan_apiserver::HEALTH_USER)), "default")
}

fn describe(pod: PodReadiness) -> Pod {
    let state = match pod {
        PodReadiness { is_ready: true, .. } => PodState::Ready,
        PodReadiness { has_failed: true, .. } => PodState::Failed,
        PodReadiness { .. } => PodState::NotReady,
    };
    Pod { uid: pod.uid, name: pod.name, state }
}

/// Adds the Releases that a bundle from the factory is about to create. A first boot would be healthy for a moment otherwise.
async fn add_offers(inspection: &mut Inspection, server: &Server, client: &kube::Client) {
    for name in (server.offered)() {
        let Ok(request) = http::Request::get(format!("/apis/sampan.dev/v1/releases/{name}")).body(Vec::new())
        else {
            continue;
        };
        let response = timeout(QUORUM_TIMEOUT, Box::pin(client.request_text(request))).await;
        if !matches!(response, Ok(Ok(_))) {
            let status = json!({"message": "its bundle waits for the server"});
            inspection.add(&json!({"apiVersion": "sampan.dev/v1", "kind": "Release", "metadata": {"name": name}, "status": status}));
        }
    }
}

async fn add_unreachable_servers(inspection: &mut Inspection, store: &RaftStore) {
    if store.members().len() < 2 {
        return;
    }
    // Only the leader knows who responds.
    let Ok(Ok(members)) = timeout(QUORUM_TIMEOUT, store.member_statuses()).await else { return };
    let (away, present): (Vec<_>, Vec<_>) =
        members.iter().partition(|one| one.reachable == Some(false) && !one.leader);
    let voters = members.iter().filter(|one| one.voter).count();
    let left = present.iter().filter(|one| one.voter).count();
    for status in away {
        let mut peer = Machine::peer(&status.member.name);
        let majority = voters / 2 + 1;
        let message = format!(
            "this server does not respond; {left} of {voters} are left, and the cluster needs {majority}"
        );
        peer.report(Trouble::ServerUnreachable, &message);
        inspection.add(&peer.into_object());
    }
}
