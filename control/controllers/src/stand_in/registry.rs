//! What the workload controllers must know about Delegations, and their turns with adoption.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use sampan_api::sites::{self, site_of};
use sampan_client::shared::Watched;
use sampan_client::{Change, ObjectKey, Reader, SharedInformers, WorkQueue};
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

use super::delegation::{self, Delegation};
use super::seats::is_cordoned;
use crate::node_lifecycle::plan::is_offline;
use crate::ownership::controller_of;

/// See the module. Cheap to clone.
#[derive(Clone)]
pub(crate) struct StandIns {
    delegations: Reader<Delegation>,
    nodes: Reader<Node>,
    /// The names of the Delegations by the UID of their workload.
    by_workload: Arc<Mutex<HashMap<String, BTreeSet<String>>>>,
    /// The locks of the namespaces in which a controller or an adoption is at work.
    turns: Arc<Mutex<HashMap<String, Arc<RwLock<()>>>>>,
}

impl StandIns {
    pub(crate) fn new(informers: &mut SharedInformers) -> Self {
        let by_workload = Arc::<Mutex<HashMap<String, BTreeSet<String>>>>::default();
        let index = Arc::clone(&by_workload);
        informers.informer::<Delegation>("").add_trim(|delegation| {
            // A fleet has thousands of them, and only an adoption needs these texts.
            delegation.spec.share = String::new();
            delegation.spec.references = Vec::new();
            delegation.spec.issued = Vec::new();
            delegation.status.report = String::new();
        });
        informers.on_change(move |change: &Change<Delegation>| {
            let (delegation, mut index) = (change.object(), index.lock());
            let workload = &delegation.spec.workload.uid;
            let names = index.entry(workload.clone()).or_default();
            match change {
                Change::Deleted(_) => names.remove(delegation.name()),
                _ => names.insert(delegation.name().to_owned()),
            };
            if names.is_empty() {
                index.remove(workload);
            }
        });
        Self {
            delegations: informers.reader(),
            nodes: informers.reader(),
            by_workload,
            turns: Arc::default(),
        }
    }

    /// Queues a workload of the kind `K` when one of its Delegations changes.
    pub(crate) fn follow<K: Watched>(informers: &mut SharedInformers, queue: &WorkQueue<ObjectKey>) {
        let queue = queue.clone();
        informers.on_change(move |change: &Change<Delegation>| {
            let workload = &change.object().spec.workload;
            if workload.kind == K::kind(&()) {
                queue.add(ObjectKey::new(workload.namespace.as_str(), workload.name.as_str()));
            }
        });
    }

    fn lock_of(&self, namespace: &str) -> Arc<RwLock<()>> {
        let mut turns = self.turns.lock();
        turns.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(turns.entry(namespace.to_owned()).or_default())
    }

    /// Waits until a controller may decide in a namespace. An adoption takes several writes, between which a controller
    /// would see too many pods or too few.
    pub(crate) async fn turn(&self, namespace: &str) -> OwnedRwLockReadGuard<()> {
        // These fail only when the informers have ended, and the controllers end with them.
        self.delegations.synced().await;
        self.nodes.synced().await;
        self.lock_of(namespace).read_owned().await
    }

    /// Waits until no controller is at work in a namespace, and keeps them out.
    pub(super) async fn exclusive_turn(&self, namespace: &str) -> OwnedRwLockWriteGuard<()> {
        self.lock_of(namespace).write_owned().await
    }

    /// The Delegations of a workload, without their texts.
    pub(super) fn of(&self, workload_uid: &str) -> Vec<Arc<Delegation>> {
        let names = self.by_workload.lock().get(workload_uid).cloned().unwrap_or_default();
        names.into_iter().filter_map(|name| self.delegations.get(&ObjectKey::new("", name))).collect()
    }

    /// The nodes that would create a workload's pods while they are cut off, with their Delegations.
    fn acting(&self, workload_uid: &str) -> impl Iterator<Item = (Arc<Node>, Arc<Delegation>)> {
        self.of(workload_uid).into_iter().filter_map(|delegation| {
            let node = self.nodes.get(&ObjectKey::new("", delegation.spec.node_name.as_str()))?;
            (!is_cordoned(&node)).then_some((node, delegation))
        })
    }

    /// The node that runs a CronJob or a Job, or the CronJob that controls that Job. No other node may get its pods: the
    /// servers cannot know whether that node has just started them itself.
    pub(crate) fn runner(&self, workload: &ObjectMeta) -> Option<Arc<Node>> {
        let parent = controller_of(workload).filter(|owner| owner.kind == "CronJob");
        let uid = parent.map(|owner| &owner.uid).or(workload.uid.as_ref())?;
        self.acting(uid).next().map(|(node, _)| node)
    }

    /// The same for the pod of a StatefulSet with this ordinal.
    pub(crate) fn holder(&self, set: &ObjectMeta, ordinal: u32) -> Option<Arc<Node>> {
        let mut acting = self.acting(set.uid.as_ref()?);
        acting.find(|(_, delegation)| delegation.spec.ordinals.contains(&ordinal)).map(|(node, _)| node)
    }

    /// Whether a node is about to report the pods of a rollback, so that the set with this metadata must not create others.
    pub(crate) fn awaits_rollback(&self, set: &ObjectMeta) -> bool {
        let parent = controller_of(set).filter(|owner| owner.kind == "Deployment");
        let Some(uid) = parent.map(|owner| &owner.uid).or(set.uid.as_ref()) else { return false };
        self.acting(uid).any(|(node, delegation)| {
            // A node goes back only in its site's own namespace, and a stolen one must hold up no other.
            let is_own = site_of(node.metadata.labels.as_ref()).map(sites::namespace) == set.namespace;
            delegation.status.has_gone_back && is_own && !is_offline(&node)
        })
    }

    /// Whether a node could not end a workload's update alone yet, if the link failed after its old pod was stopped.
    pub(crate) fn is_unprepared(&self, workload: &ObjectMeta, node: &str) -> bool {
        let name = delegation::name(workload.uid.as_deref().unwrap_or_default(), node);
        let Some(delegation) = self.delegations.get(&ObjectKey::new("", name)) else { return false };
        let given = delegation.spec.workload.generation;
        given < workload.generation.unwrap_or_default()
            || (delegation.spec.is_updating && delegation.status.held_generation < given)
    }
}
