//! A node is the authority for the endpoints of its own pods, with or without a server, and so is each neighbour at its site
//! that it hears. This task computes those endpoints ([`plan`]), hands them to the node's [`Slices`], and states the node's
//! own pods to its neighbours. It never writes to the API.
//!
//! The kubelet publishes a summary of each pod from its own state. A neighbour's summaries go through the same plan, so
//! the neighbour needs no knowledge of a Service to serve it.

mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use sampan_agent::NodeRouter;
use sampan_client::{Change, ObjectKey, Reader, SharedInformers};
use sampan_kubelet::services::OwnPods;
use sampan_network::lan::Presence;
use sampan_network::service::{CachedService, Neighbours, PodSummary, Slices, StatedSlices};
use sampan_network::{Overlay, Policies};
use tokio::sync::Notify;

use self::plan::Statements;

/// The topic of the note with a node's pods.
const TOPIC: &str = "pods";

/// See the module's description.
pub(crate) struct Endpoints {
    pub(crate) router: NodeRouter,
    pub(crate) own_pods: OwnPods,
    pub(crate) overlay: Overlay,
    pub(crate) policies: Policies,
    pub(crate) slices: Slices,
}

/// The objects of the API that endpoints follow from.
struct Watched {
    services: Reader<CachedService>,
    own_node: Reader<Node>,
    /// The Services that must be planned again.
    outdated: Mutex<BTreeSet<ObjectKey>>,
    changed: Notify,
}

impl Watched {
    fn new(node: &str, informers: &mut SharedInformers) -> Arc<Self> {
        let only_own = format!("metadata.name={node}");
        let (services, own_node) = (informers.reader(), informers.informer(&only_own).reader());
        let watched =
            Arc::new(Self { services, own_node, outdated: Mutex::default(), changed: Notify::new() });
        let by_service = Arc::clone(&watched);
        informers.on_change(move |change: &Change<CachedService>| by_service.outdate([change.key()]));
        let by_node = Arc::clone(&watched);
        informers.informer::<Node>(&only_own).on_change(move |change| {
            // The labels have the zone.
            if !matches!(change, Change::Updated { old, new } if old.metadata.labels == new.metadata.labels) {
                by_node
                    .outdate(by_node.services.list().iter().map(|service| ObjectKey::of(service.as_ref())));
            }
        });
        watched
    }

    fn outdate(&self, services: impl IntoIterator<Item = ObjectKey>) {
        self.outdated.lock().extend(services);
        self.changed.notify_one();
    }

    /// Takes the Services that have changed, and adds those that select one of these pods.
    fn take_outdated(&self, pods: &[&PodSummary]) -> BTreeSet<ObjectKey> {
        let mut outdated = std::mem::take(&mut *self.outdated.lock());
        let namespaces: BTreeSet<&str> = pods.iter().map(|pod| pod.namespace.as_str()).collect();
        for service in namespaces.into_iter().flat_map(|namespace| self.services.in_namespace(namespace)) {
            if pods.iter().copied().any(plan::selection(&service)) {
                outdated.insert(ObjectKey::of(service.as_ref()));
            }
        }
        outdated
    }
}

impl Endpoints {
    /// Adds the handlers to `informers`; the future keeps the endpoints up to date, for ever.
    pub(crate) fn follow(self, informers: &mut SharedInformers) -> impl Future<Output = ()> + Send + use<> {
        let watched = Watched::new(self.router.node(), informers);
        async move {
            let mut own_pods = self.own_pods.subscribe();
            let (mut notes, mut presence) = (self.router.notes(TOPIC), self.router.neighbours());
            let mut before = Statements::new();
            loop {
                let own: Vec<_> = own_pods.borrow_and_update().values().cloned().collect();
                let (neighbours, mut statements) = self.read_neighbours();
                self.update_policies(&before, &statements);
                if !presence.borrow().is_empty() {
                    self.post(&own);
                }
                statements.insert(self.router.node().to_owned(), own);
                self.update_slices(&watched, neighbours, &before, &statements);
                before = statements;
                tokio::select! {
                    () = watched.changed.notified() => {}
                    Ok(()) = own_pods.changed() => {}
                    Ok(()) = notes.changed() => {}
                    Ok(()) = presence.changed() => {}
                }
            }
        }
    }

    fn post(&self, own: &[Arc<PodSummary>]) {
        let pods: Vec<&PodSummary> = own.iter().map(Arc::as_ref).collect();
        self.router.post_note(TOPIC, serde_json::to_vec(&pods).unwrap_or_default().into());
    }

    /// The neighbours whose word counts, and their pods. For one without a readable note, the servers' word holds.
    fn read_neighbours(&self) -> (Neighbours, Statements) {
        let notes = self.router.notes(TOPIC).borrow().clone();
        let presence = self.router.neighbours().borrow().clone();
        let nodes = self.overlay.nodes();
        let (mut silent, mut statements) = (BTreeSet::new(), BTreeMap::new());
        for (name, presence) in presence {
            match presence {
                Presence::Heard(address) => {
                    let note = notes.get(&name).zip(nodes.get(&name));
                    let pods = note.and_then(|(note, node)| plan::read_note(note, node, address));
                    statements.extend(pods.map(|pods| (name, pods)));
                }
                Presence::Silent => drop(silent.insert(name)),
                Presence::Unknown => {}
            }
        }
        (Neighbours { heard: statements.keys().cloned().collect(), silent }, statements)
    }

    /// Tells the network policies the neighbours' pods that have addresses of their own.
    fn update_policies(&self, before: &Statements, neighbours: &Statements) {
        if before.iter().filter(|(node, _)| *node != self.router.node()).eq(neighbours) {
            return;
        }
        let nodes = self.overlay.nodes();
        let mut pods = Vec::new();
        for (name, stated) in neighbours {
            let Some(node) = nodes.get(name) else { continue };
            let in_range =
                stated.iter().filter(|pod| pod.addresses.iter().all(|ip| node.range.contains(*ip)));
            pods.extend(in_range.map(|pod| (name.clone(), Arc::clone(pod))));
        }
        self.policies.set_neighbours_pods(pods);
    }

    fn update_slices(
        &self,
        watched: &Watched,
        neighbours: Neighbours,
        before: &Statements,
        now: &Statements,
    ) {
        let outdated = watched.take_outdated(&plan::changed_pods(before, now));
        // Static pods run before the node has an object.
        let own_node = watched.own_node.get(&ObjectKey::new("", self.router.node())).unwrap_or_default();
        let stated = outdated.into_iter().map(|key| match watched.services.get(&key) {
            Some(service) => (key, plan::slices(&service, now, &own_node)),
            None => (key, StatedSlices::default()),
        });
        self.slices.set_stated(neighbours, stated.collect());
    }
}
