//! [`Slices`]: the endpoints that this node uses, for its proxy, its ingress and its DNS alike. It holds what servers and
//! nodes say about each Service, and the result of [`merge`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use sampan_client::{Change, ObjectKey};

use super::merge::{Neighbours, StatedSlices, merge};
use super::{CachedEndpoint, CachedSlice};

/// Gets a Service and all its slices.
type Handler = Box<dyn Fn(&ObjectKey, &[Arc<CachedSlice>]) + Send>;

/// See the module's description. Cheap to clone.
#[derive(Clone)]
pub struct Slices(Arc<Inner>);

struct Inner {
    node: String,
    state: RwLock<State>,
    /// Locked during each change, so that handlers see the changes one at a time and in order.
    handlers: Mutex<Vec<Handler>>,
}

#[derive(Default)]
struct State {
    neighbours: Neighbours,
    services: BTreeMap<ObjectKey, Entry>,
}

#[derive(Default)]
struct Entry {
    /// From the watch of all Services' slices. On a metered node, it lacks most endpoints of other nodes.
    watched: Vec<Arc<CachedSlice>>,
    /// From a metered node's watch of this Service alone. They take the place of `watched`.
    fetched: Option<Vec<Arc<CachedSlice>>>,
    stated: StatedSlices,
    merged: Vec<Arc<CachedSlice>>,
}

impl Entry {
    fn servers_slices(&self) -> &[Arc<CachedSlice>] {
        self.fetched.as_ref().unwrap_or(&self.watched)
    }
}

impl std::fmt::Debug for Slices {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Slices").field("node", &self.0.node).finish_non_exhaustive()
    }
}

impl Slices {
    /// A way for one of its own handlers to get it. A clone would keep it for ever.
    pub(super) fn downgrade(&self) -> impl Fn() -> Option<Self> + Send + Sync + use<> {
        let inner = Arc::downgrade(&self.0);
        move || inner.upgrade().map(Self)
    }

    /// No slices yet, for this node.
    pub fn new(node: &str) -> Self {
        Self(Arc::new(Inner { node: node.to_owned(), state: RwLock::default(), handlers: Mutex::default() }))
    }

    /// The slices of a Service.
    pub fn of_service(&self, service: &ObjectKey) -> Vec<Arc<CachedSlice>> {
        self.0.state.read().services.get(service).map(|entry| entry.merged.clone()).unwrap_or_default()
    }

    /// The slices of a namespace.
    pub fn in_namespace(&self, namespace: &str) -> Vec<Arc<CachedSlice>> {
        let state = self.0.state.read();
        let from_first = state.services.range(ObjectKey::new(namespace, "")..);
        let entries = from_first.take_while(|(service, _)| service.namespace == namespace);
        entries.flat_map(|(_, entry)| &entry.merged).cloned().collect()
    }

    /// Whether a Service has an endpoint with this address on this node, ready or not. A loopback address never counts:
    /// what listens there relies on having no clients from other machines.
    pub fn has_own_endpoint(&self, address: SocketAddr) -> bool {
        if address.ip().to_canonical().is_loopback() {
            return false;
        }
        let is_here = |endpoint: &CachedEndpoint| {
            endpoint.node_name.as_deref() == Some(&self.0.node)
                && endpoint.addresses.first() == Some(&address.ip())
        };
        let has_it = |slice: &CachedSlice| {
            slice.ports.iter().any(|port| port.number == address.port())
                && slice.endpoints.iter().any(is_here)
        };
        !self.list_where(&has_it).is_empty()
    }

    /// The slices for which `wanted` returns true.
    pub(crate) fn list_where(&self, wanted: &dyn Fn(&CachedSlice) -> bool) -> Vec<Arc<CachedSlice>> {
        let state = self.0.state.read();
        let all = state.services.values().flat_map(|entry| &entry.merged);
        all.filter(|slice| wanted(slice)).cloned().collect()
    }

    /// Adds a handler for later changes. It may read the slices, but must neither change them nor block.
    pub(crate) fn on_change(&self, handler: impl Fn(&ObjectKey, &[Arc<CachedSlice>]) + Send + 'static) {
        self.0.handlers.lock().push(Box::new(handler));
    }

    /// A slice was added, changed or deleted at the servers.
    pub(crate) fn watched_changed(&self, change: &Change<CachedSlice>) {
        let (old, new) = match change {
            Change::Added(new) => (new, Some(new)),
            Change::Updated { old, new } => (old, Some(new)),
            Change::Deleted(old) => (old, None),
        };
        self.change(|state| {
            let mut changed = BTreeSet::new();
            if let Some(service) = old.service_key() {
                let watched = &mut state.services.entry(service.clone()).or_default().watched;
                watched.retain(|held| held.metadata.name != old.metadata.name);
                changed.insert(service);
            }
            if let Some(new) = new
                && let Some(service) = new.service_key()
            {
                let watched = &mut state.services.entry(service.clone()).or_default().watched;
                // Most Services have one slice.
                watched.reserve_exact(1);
                watched.push(Arc::clone(new));
                changed.insert(service);
            }
            changed
        });
    }

    /// Sets the slices from the watch of one Service; `None` when that watch has ended.
    pub(crate) fn set_fetched(&self, service: &ObjectKey, slices: Option<Vec<Arc<CachedSlice>>>) {
        self.change(|state| {
            state.services.entry(service.clone()).or_default().fetched = slices;
            BTreeSet::from([service.clone()])
        });
    }

    /// Sets whose statements count, and replaces the stated slices of some Services, in one step.
    pub fn set_stated(&self, neighbours: Neighbours, stated: Vec<(ObjectKey, StatedSlices)>) {
        self.change(|state| {
            let mut changed = BTreeSet::new();
            if state.neighbours != neighbours {
                state.neighbours = neighbours;
                changed.extend(state.services.keys().cloned());
            }
            for (service, slices) in stated {
                let held = state.services.get(&service).is_some_and(|entry| !entry.stated.slices.is_empty());
                if held || !slices.slices.is_empty() {
                    state.services.entry(service.clone()).or_default().stated = slices;
                    changed.insert(service);
                }
            }
            changed
        });
    }

    /// Applies `edit`, which returns the Services that it has changed, and tells the handlers.
    fn change(&self, edit: impl FnOnce(&mut State) -> BTreeSet<ObjectKey>) {
        let handlers = self.0.handlers.lock();
        let changed = {
            let mut state = self.0.state.write();
            let changed = edit(&mut state);
            changed.iter().for_each(|service| state.merge(&self.0.node, service));
            changed
        };
        for service in changed {
            let slices = self.of_service(&service);
            handlers.iter().for_each(|handler| handler(&service, &slices));
        }
    }
}

impl State {
    fn merge(&mut self, node: &str, service: &ObjectKey) {
        let Some(entry) = self.services.get_mut(service) else { return };
        entry.merged = merge(node, &self.neighbours, entry.servers_slices(), &entry.stated);
        if entry.merged.is_empty() && entry.fetched.is_none() {
            self.services.remove(service);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn slice(service: &str, address: &str) -> Arc<CachedSlice> {
        let object = json!({
            "metadata": {"namespace": "shop", "name": "one", "labels": {"kubernetes.io/service-name": service}},
            "addressType": "IPv4", "endpoints": [{"addresses": [address]}],
        });
        Arc::new(serde_json::from_value(object).unwrap())
    }

    #[test]
    fn handlers_get_all_slices_of_each_changed_service_and_nothing_is_left_behind() {
        let (slices, seen) = (Slices::new("own"), Arc::new(Mutex::new(Vec::new())));
        let log = Arc::clone(&seen);
        slices.on_change(move |service, slices| {
            let addresses: Vec<_> = slices.iter().map(|slice| slice.endpoints[0].addresses[0]).collect();
            log.lock().push(format!("{} {addresses:?}", service.name));
        });
        let (till, moved) = (slice("till", "10.0.0.1"), slice("web", "10.0.0.1"));
        let web = ObjectKey::new("shop", "web");
        let stated = |slices| vec![(web.clone(), StatedSlices { slices, is_shared: false })];
        slices.watched_changed(&Change::Added(Arc::clone(&till)));
        slices.watched_changed(&Change::Updated { old: till, new: Arc::clone(&moved) });
        slices.set_stated(Neighbours::default(), stated(vec![slice("web", "10.0.0.2")]));
        slices.set_fetched(&web, Some(vec![slice("web", "10.0.0.3")]));
        assert_eq!((slices.in_namespace("shop").len(), slices.in_namespace("sho").len()), (2, 0));
        slices.set_fetched(&web, None);
        slices.watched_changed(&Change::Deleted(moved));
        slices.set_stated(Neighbours::default(), stated(Vec::new()));
        let expected = [
            "till [10.0.0.1]",
            "till []",
            "web [10.0.0.1]",
            "web [10.0.0.1, 10.0.0.2]",
            "web [10.0.0.3, 10.0.0.2]",
            "web [10.0.0.1, 10.0.0.2]",
            "web [10.0.0.2]",
            "web []",
        ];
        assert_eq!(*seen.lock(), expected);
        assert!(slices.0.state.read().services.is_empty());
    }
}
