//! The node on a server's own machine. It starts when the control plane is ready; if that takes
//! long because the servers have no quorum, it starts from its mirror, with its last address ranges.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sampan_agent::NodeRouter;
use sampan_apiserver::LocalService;
use sampan_join::NODE_INDEX;
use sampan_util::kept;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::clock::NodeClock;
use crate::cluster_cidrs::ClusterCidrs;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::mode::Mode;
use sampan_base::text_file::replace;
use sampan_config::settings::{NodeSettings, Settings};
use sampan_node::node;
use sampan_node::ranges::NodeRanges;
use sampan_process::components::Components;
use sampan_process::running::RunningServices;

/// The file in the data directory with the node's last address ranges.
pub(super) const RANGES_FILE: &str = "agent/place.json";
/// How long the node waits for the control plane before it starts pods from the mirror.
const CONTROL_PLANE_TIMEOUT: Duration = Duration::from_secs(5);
/// The approximate size limit of the mirror's file, in bytes.
const MIRROR_LIMIT: usize = 32 << 20;
/// How much longer than the node's own time to stop its components may take.
const STOP_SLACK: Duration = Duration::from_secs(5);

/// See the module's description.
pub(super) struct OwnNode {
    pub(super) router: NodeRouter,
    /// The machine's clock, which reports whether it is wrong.
    pub(super) clock: NodeClock,
    /// `None` with `--disable-agent`.
    running: Option<Running>,
}

struct Running {
    components: Components,
    control_plane: Option<oneshot::Sender<(NodeRanges, LocalService)>>,
    started: Option<oneshot::Receiver<Result<(), CommandError>>>,
}

impl OwnNode {
    /// Starts waiting for the control plane.
    pub(super) fn start(
        settings: &Settings,
        process: &RunningServices,
        port: u16,
    ) -> Result<Self, CommandError> {
        let (router, clock) = (NodeRouter::new(&settings.node.name), NodeClock::default());
        if !settings.agent {
            return Ok(Self { router, clock, running: None });
        }
        let directory = settings.node.data_dir.join("agent");
        // `sampan dev` has no other servers, so it always has a quorum and needs no mirror.
        let copy = match settings.mode {
            Mode::Dev => None,
            Mode::Server | Mode::Agent => {
                let copy = sampan_agent::OwnNode::start(
                    &settings.node.name,
                    directory.clone(),
                    CONTROL_PLANE_TIMEOUT,
                    MIRROR_LIMIT,
                );
                Some(copy.with_context(|| "this node's copy of its pods cannot be used".to_owned())?)
            }
        };
        let (control_plane, attached) = oneshot::channel();
        let (started_sender, started) = oneshot::channel();
        let task = Task {
            settings: settings.node.clone(),
            process: process.clone(),
            port,
            router: router.clone(),
            clock: clock.clone(),
            ranges: settings.node.data_dir.join(RANGES_FILE),
            attached,
        };
        let mut components = Components::default();
        components.start("node", node::time_to_stop(&settings.node) + STOP_SLACK, |shutdown| {
            task.run(copy, started_sender, shutdown)
        });
        Ok(Self {
            router,
            clock,
            running: Some(Running { components, control_plane: Some(control_plane), started: Some(started) }),
        })
    }

    /// The control plane is ready: passes the node its address ranges and the API. Returns when the node
    /// has started.
    pub(super) async fn attach(
        &mut self,
        ranges: NodeRanges,
        service: LocalService,
    ) -> Result<(), CommandError> {
        let Some(running) = &mut self.running else { return Ok(()) };
        if let Some(control_plane) = running.control_plane.take() {
            // If the task has ended, the error is returned below.
            drop(control_plane.send((ranges, service)));
        }
        match &mut running.started {
            Some(started) => match started.await {
                Ok(outcome) => {
                    running.started = None;
                    outcome
                }
                Err(_) => Err(ended()),
            },
            None => Ok(()),
        }
    }

    /// Waits until the node fails; returns the error.
    pub(super) async fn failed(&mut self) -> CommandError {
        let Some(running) = &mut self.running else { return std::future::pending().await };
        running.components.failed().await;
        let outcome = running.started.take().and_then(|mut started| started.try_recv().ok());
        match outcome {
            Some(Err(error)) => error,
            _ => ended(),
        }
    }

    /// Stops the pods and writes the mirror.
    pub(super) async fn stop(self) {
        if let Some(running) = self.running {
            running.components.stop().await;
        }
    }
}

fn ended() -> CommandError {
    CommandError::new("the node ended unexpectedly; stopping")
}

/// The task that runs the node.
struct Task {
    settings: NodeSettings,
    process: RunningServices,
    port: u16,
    router: NodeRouter,
    clock: NodeClock,
    /// The file with the node's last address ranges.
    ranges: PathBuf,
    attached: oneshot::Receiver<(NodeRanges, LocalService)>,
}

impl Task {
    async fn run(
        mut self,
        copy: Option<sampan_agent::OwnNode>,
        started: oneshot::Sender<Result<(), CommandError>>,
        shutdown: CancellationToken,
    ) {
        let mut parts = Components::default();
        let work = self.serve(copy.as_ref(), &mut parts, started);
        shutdown.run_until_cancelled(work).await;
        parts.stop().await;
        if let Some(copy) = copy {
            copy.stop().await;
        }
    }

    /// Runs the node until it fails.
    async fn serve(
        &mut self,
        copy: Option<&sampan_agent::OwnNode>,
        parts: &mut Components,
        started: oneshot::Sender<Result<(), CommandError>>,
    ) {
        let alone = tokio::select! {
            biased;
            attached = &mut self.attached => match attached {
                Ok((ranges, service)) => Err((ranges, service)),
                // The sender is gone because the server stops.
                Err(_) => return std::future::pending().await,
            },
            ranges = offline_ranges(copy, &self.ranges, self.port) => Ok(ranges),
        };
        let is_alone = alone.is_ok();
        let (ranges, api) = match (alone, copy) {
            (Ok(ranges), Some(copy)) => (ranges, node::Api::own(copy, self.clock.skew())),
            (Err((ranges, service)), Some(copy)) => {
                self.attach_api(copy, &ranges, service);
                (ranges, node::Api::own(copy, self.clock.skew()))
            }
            (Err((ranges, service)), None) => {
                (ranges, node::Api::local(kube::Client::new(service, "default")))
            }
            // Without a mirror the node cannot start without its control plane.
            (Ok(_), None) => return,
        };
        let outcome = node::start(parts, &self.settings, &self.process, &ranges, api, &self.router).await;
        let failed = outcome.is_err();
        // The receiver may be gone because the server stops.
        drop(started.send(outcome));
        if failed {
            return;
        }
        let late = async {
            if is_alone && let (Ok((ranges, service)), Some(copy)) = ((&mut self.attached).await, copy) {
                self.attach_api(copy, &ranges, service);
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = late => {}
            name = parts.failed() => tracing::error!(component = name, "component ended unexpectedly"),
        }
    }

    /// The control plane is ready: stores the address ranges and connects the API.
    fn attach_api(&self, copy: &sampan_agent::OwnNode, ranges: &NodeRanges, service: LocalService) {
        if let Err(error) = store_ranges(&self.ranges, ranges) {
            tracing::warn!(%error, path = %self.ranges.display(), "the node's address ranges were not stored: it cannot start without a quorum next time");
        }
        copy.attach(service);
    }
}

/// Waits for the control plane. If it is not ready in time and the node can start without it, returns the stored
/// address ranges.
async fn offline_ranges(copy: Option<&sampan_agent::OwnNode>, file: &Path, port: u16) -> NodeRanges {
    tokio::time::sleep(CONTROL_PLANE_TIMEOUT).await;
    match copy.filter(|copy| copy.can_start_alone()).and_then(|_| stored_ranges(file, port)) {
        Some(ranges) => ranges,
        None => std::future::pending().await,
    }
}

fn store_ranges(file: &Path, ranges: &NodeRanges) -> std::io::Result<()> {
    let cidrs = ClusterCidrs {
        cluster_cidr: ranges.cluster_cidr,
        service_cidr: ranges.service_cidr,
        node_prefix: ranges.prefix,
    };
    let mut map = cidrs.to_map();
    map.insert(NODE_INDEX.to_owned(), ranges.index.to_string());
    replace(file, &String::from_utf8_lossy(&kept::to_json(&map)?), 0o600)
}

pub(super) fn stored_ranges(file: &Path, port: u16) -> Option<NodeRanges> {
    let map: BTreeMap<String, String> = kept::read_json(file)?;
    let cidrs = ClusterCidrs::from_map(&map)?;
    Some(NodeRanges {
        cluster_cidr: cidrs.cluster_cidr,
        service_cidr: cidrs.service_cidr,
        prefix: cidrs.node_prefix,
        index: map.get(NODE_INDEX)?.parse().ok()?,
        api_port: port,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_ranges_are_restored_and_a_damaged_file_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("place.json");
        assert!(stored_ranges(&file, 1).is_none());
        for prefix in [Some(22), None] {
            let ranges = NodeRanges {
                cluster_cidr: "10.42.0.0/16".parse().unwrap(),
                service_cidr: "10.43.0.0/16".parse().unwrap(),
                prefix,
                index: 7,
                api_port: 6443,
            };
            store_ranges(&file, &ranges).unwrap();
            assert_eq!(stored_ranges(&file, 6443), Some(ranges));
        }
        std::fs::write(&file, "{}").unwrap();
        assert!(stored_ranges(&file, 1).is_none());
    }
}
