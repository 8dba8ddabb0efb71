//! The node's stand-in for the controllers. While the node has no server, it runs their plans over the mirror; when it has
//! one again, it hands back what it has done.
//!
//! ```text
//! Delegations (follow) ─▶ mirror ─▶ decide (act) ─▶ overlay ─▶ kubelet
//!                                                      └─▶ reports, statuses, events (hand_back) ─▶ servers
//! ```
//!
//! The decisions are those of `sampan_controllers::stand_in`. A [`Checkpoint`] lets a release go back without a server.

mod act;
mod checkpoint;
mod follow;
mod hand_back;
mod on_the_spot;
mod records;

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use parking_lot::Mutex;
use sampan_api::scheme::{self, Resource};
use sampan_client::{EventType, Recorder};
use serde_json::Value;
use tokio::sync::watch;

pub use self::checkpoint::{Checkpoint, ObjectName, WorkloadState};
pub(crate) use self::on_the_spot::Action;
use crate::mirror::Mirror;
use crate::offline::NodeApi;
pub use sampan_controllers::stand_in::ANNOTATION;

/// The annotation of a Node with the names of the checkpoints to which it has gone back. Its change wakes the leader, which
/// may not have noticed the outage.
pub const GONE_BACK: &str = "sampan.dev/gone-back";

/// The pods that the node may have to start without a server, in groups with a key each.
pub type Templates = BTreeMap<String, Arc<Vec<Pod>>>;

/// What the node holds for a group of [`Templates`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Supplies {
    /// The ConfigMaps, Secrets and claims, as far as they exist.
    Objects,
    /// These and the images.
    All,
}

/// See the module. Cheap to clone.
#[derive(Clone)]
pub struct StandIn(Arc<Shared>);

struct Shared {
    api: NodeApi,
    mirror: Arc<Mirror>,
    recorder: Recorder,
    templates: watch::Sender<Templates>,
    supplies: Mutex<BTreeMap<String, Supplies>>,
    /// Held from reading the overlay to changing it for a workload.
    deciding: Mutex<()>,
}

impl std::fmt::Debug for StandIn {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StandIn").finish_non_exhaustive()
    }
}

/// A built-in resource of the core group.
fn core(plural: &str) -> Option<&'static Resource> {
    scheme::by_gvr("", "v1", plural).map(|resource| &**resource)
}

impl StandIn {
    pub(crate) fn new(api: NodeApi, mirror: Arc<Mirror>) -> Self {
        let recorder = Recorder::new(api.client(), "stand-in", mirror.node());
        let (templates, supplies, deciding) = (watch::Sender::default(), Mutex::default(), Mutex::default());
        Self(Arc::new(Shared { api, mirror, recorder, templates, supplies, deciding }))
    }

    /// Does its work, for ever.
    pub(crate) async fn run(self) {
        tokio::join!(
            Box::pin(self.0.api.watch_presence()),
            Box::pin(follow::run(&self)),
            Box::pin(act::run(&self)),
            Box::pin(hand_back::run(&self)),
        );
    }

    /// The pods whose images and objects the kubelet is to keep at hand.
    pub fn templates(&self) -> watch::Receiver<Templates> {
        self.0.templates.subscribe()
    }

    /// Records what the kubelet has fetched for a group of them.
    pub fn set_supplies(&self, key: &str, supplies: Supplies) {
        self.0.supplies.lock().insert(key.to_owned(), supplies);
        self.0.mirror.announce();
    }

    /// Whether the node has no server, as far as it knows.
    pub fn is_alone(&self) -> bool {
        self.0.api.is_offline()
    }

    /// Whether it has one. During its first attempt to connect, it neither has one nor is alone.
    pub fn has_server(&self) -> bool {
        self.0.api.is_online()
    }

    /// Asks the server whether it is still there. If it does not answer, the node is alone some seconds later.
    pub fn doubt_server(&self) {
        self.0.api.doubt_presence();
    }

    /// Records a warning about the node as an event.
    pub fn warn(&self, reason: &str, message: String) {
        let name = Some(self.0.mirror.node().to_owned());
        let node = ObjectReference {
            kind: Some("Node".to_owned()),
            uid: name.clone(),
            name,
            ..ObjectReference::default()
        };
        self.0.recorder.event(&node, EventType::Warning, reason, message);
    }

    /// Whether the node is alone after asking the server, which may take some seconds.
    async fn confirm_alone(&self) -> bool {
        self.0.api.check_presence().await;
        self.is_alone()
    }

    /// Writes all that a start without a server needs. Returns whether that has succeeded; if not, the failure is logged, and
    /// the write is repeated later.
    pub async fn flush(&self) -> bool {
        self.0.mirror.save_all().await
    }

    /// The workloads that have fewer pods on the node than they should, as `NAMESPACE/NAME` for each pod that is missing.
    pub fn missing_pods(&self) -> Vec<String> {
        let (pods, mut missing) = (self.pods(), Vec::new());
        for delegation in records::delegations(&self.0.mirror) {
            let Some(share) = records::effective_share(&self.0.mirror, &delegation) else { continue };
            let workload = &delegation.spec.workload;
            let is_active = |pod: &&Pod| {
                let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
                pod.metadata.deletion_timestamp.is_none() && !matches!(phase, Some("Succeeded" | "Failed"))
            };
            let own = pods.get(&workload.namespace).into_iter().flatten();
            let active = own.filter(|pod| share.workload.controls(&pod.metadata)).filter(is_active).count();
            let lacking = share.workload.wanted_pods().saturating_sub(active);
            missing.extend(std::iter::repeat_n(format!("{}/{}", workload.namespace, workload.name), lacking));
        }
        missing
    }

    /// The node's pods by their namespaces.
    fn pods(&self) -> BTreeMap<String, Vec<Pod>> {
        let mut pods: BTreeMap<String, Vec<Pod>> = BTreeMap::new();
        let Some(resource) = core("pods") else { return pods };
        self.0.mirror.visit(resource, &mut |pod: Value| {
            if let Ok(pod) = sampan_client::pod_from_json(&pod) {
                pods.entry(pod.metadata.namespace.clone().unwrap_or_default()).or_default().push(pod);
            }
        });
        pods
    }
}
