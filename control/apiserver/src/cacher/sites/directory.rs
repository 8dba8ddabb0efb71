//! The scopes of all sites, computed from the caches. Only the feed changes them, and only those that a change may concern.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use sampan_api::meta::ObjectMeta;
use sampan_api::selector::labels::LabelSelector;
use sampan_api::status::Status;
use serde_json::Value;

use super::filter::Kind;
use super::scope::{CENTRAL, Scope, Shared};
use super::{
    Access, Central, MIRROR_ANNOTATION, NAMESPACES, NODES, PODS, SERVICE_NAME, SERVICES, SLICES, is_shared,
    site_of,
};
use crate::cacher::state::Change;
use crate::cacher::{Cacher, Caches, Object, Page, Selection};

/// For how many nodes that were deleted or became central the revision of that change is kept.
const MAX_DEPARTED: usize = 64;

/// See the module.
#[derive(Default)]
pub(in crate::cacher) struct Directory {
    /// The site of each node that has one.
    nodes: HashMap<String, String>,
    /// By site, for the sites that have nodes.
    scopes: HashMap<String, Arc<Scope>>,
    central: Central,
    /// Kept current only while there are scopes.
    shared: Arc<Shared>,
    /// The revision at which a node's site last changed.
    moved: HashMap<String, u64>,
    /// The revision at which `moved` last lost the nodes without a site. Any such node may have had one before.
    pruned: u64,
    /// The revision at which the caches were loaded, if the cluster had sites then: earlier changes are unknown.
    loaded: u64,
    is_loading: bool,
}

/// What has to be computed again after the changes of a revision.
#[derive(Default)]
pub(in crate::cacher) struct Outdated {
    /// Nodes with their new sites.
    nodes: BTreeMap<String, Option<String>>,
    sites: BTreeSet<String>,
    shared: bool,
    central: bool,
}

impl Outdated {
    pub(in crate::cacher) fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.sites.is_empty() && !self.shared && !self.central
    }
}

impl Directory {
    pub(super) fn access(&self, node: &str) -> Result<Access, Status> {
        if self.is_loading {
            return Err(Status::unavailable("the server is reloading its watch cache"));
        }
        let scope = self.nodes.get(node).and_then(|site| self.scopes.get(site)).cloned();
        let moved = self.moved.get(node).copied().unwrap_or(self.pruned);
        let since = scope.as_ref().map_or(0, |scope| scope.since).max(moved).max(self.loaded);
        Ok(Access { scope, since, central: self.central.clone() })
    }

    /// Refuses the nodes of a cluster with sites until [`Directory::load`].
    pub(in crate::cacher) fn suspend(&mut self) {
        self.is_loading = !self.scopes.is_empty() || self.central.scope.is_some();
    }

    /// Computes everything from caches that were just filled.
    pub(in crate::cacher) fn load(&mut self, caches: &Caches, revision: u64) {
        let sited = |node: &Arc<Object>| Some((node.name().to_owned(), Some(site_of(node)?.to_owned())));
        let nodes: BTreeMap<_, _> = objects(caches, NODES, "").iter().filter_map(sited).collect();
        let has_sites =
            !nodes.is_empty() || objects(caches, NAMESPACES, "").iter().any(|one| site_of(one).is_some());
        *self = Self { loaded: if has_sites { revision } else { 0 }, ..Self::default() };
        self.update(caches, Outdated { nodes, central: has_sites, ..Outdated::default() }, revision);
    }

    /// Records what a change makes outdated. The cache must not have the change yet.
    pub(in crate::cacher) fn observe(&self, cacher: &Cacher, change: &Change, outdated: &mut Outdated) {
        let prefix = cacher.storage_prefix();
        let is_input = [PODS, SERVICES, SLICES].contains(&prefix) && !self.scopes.is_empty();
        if prefix != NODES && prefix != NAMESPACES && !is_input {
            return;
        }
        let (key, now) = match change {
            Change::Put(object) => (object.key(), Some(object)),
            Change::Delete(key, _) => (key.as_str(), None),
        };
        let before = cacher.get(key);
        let before = before.as_deref();
        let mut states = before.into_iter().chain(now);
        let (old_site, new_site) = (before.and_then(site_of), now.and_then(site_of));
        outdated.central |= prefix == NAMESPACES && old_site.is_some() != new_site.is_some();
        match prefix {
            NODES if old_site != new_site => {
                drop(outdated.nodes.insert(key.to_owned(), new_site.map(Into::into)))
            }
            // Any site may have pods of a namespace that is unbound now.
            NAMESPACES if old_site.is_some() && new_site.is_none() => {
                outdated.sites.extend(self.scopes.keys().cloned());
            }
            NAMESPACES if old_site != new_site => {
                outdated.sites.extend(old_site.into_iter().chain(new_site).map(str::to_owned));
                outdated.sites.extend(self.sites_with_fleet_pods(key));
            }
            PODS => {
                let node = |pod| node_of(cacher, pod);
                if before
                    .zip(now)
                    .is_none_or(|(old, new)| node(old) != node(new) || !old.labels().eq(new.labels()))
                {
                    let sites = states.filter_map(|pod| {
                        let scope = self.scopes.get(self.nodes.get(node(pod))?)?;
                        (!scope.owns(pod.namespace())).then(|| scope.site.clone())
                    });
                    outdated.sites.extend(sites);
                }
            }
            SERVICES => {
                outdated.shared |= states.any(is_shared);
                outdated.sites.extend(self.sites_with_fleet_pods(key.split('/').next().unwrap_or_default()));
            }
            SLICES => outdated.shared |= states.any(|slice| is_of_shared_service(&self.shared, slice)),
            _ => {}
        }
    }

    fn sites_with_fleet_pods(&self, namespace: &str) -> impl Iterator<Item = String> {
        self.scopes
            .values()
            .filter(move |scope| scope.fleet.contains_key(namespace))
            .map(|scope| scope.site.clone())
    }

    /// Computes what is outdated, and brings the watchers up to date. The caches must have all changes of the revision.
    pub(in crate::cacher) fn update(&mut self, caches: &Caches, outdated: Outdated, revision: u64) {
        let Outdated { nodes, mut sites, shared, central } = outdated;
        for (node, site) in &nodes {
            let former = self.move_node(node, site.as_deref(), revision);
            sites.extend(former.into_iter().chain(site.clone()));
        }
        if !self.nodes.is_empty() && (shared || self.scopes.is_empty()) {
            let shared = shared_services(caches);
            if shared != *self.shared {
                self.shared = Arc::new(shared);
                sites.extend(self.scopes.keys().cloned());
            }
        }
        let (mut computed, mut changed) = (self.compute(caches, &sites), HashMap::new());
        for site in sites {
            let Some(scope) = computed.remove(site.as_str()) else {
                self.scopes.remove(&site);
                continue;
            };
            if self.scopes.get(&site).is_none_or(|known| **known != scope) {
                let scope = Arc::new(Scope { since: revision, ..scope });
                changed.insert(site.clone(), Arc::clone(&scope));
                self.scopes.insert(site, scope);
            }
        }
        if !nodes.is_empty() || !changed.is_empty() {
            for cacher in Kind::ALL.iter().filter_map(|(_, prefix)| caches.cacher(prefix)) {
                cacher.rescope(&|node| nodes.contains_key(node), &changed, revision);
            }
        }
        if central {
            self.update_central(caches, revision);
        }
    }

    /// Records a node's new site, and returns its former one.
    fn move_node(&mut self, node: &str, site: Option<&str>, revision: u64) -> Option<String> {
        let former = match site {
            Some(site) => self.nodes.insert(node.to_owned(), site.to_owned()),
            None => self.nodes.remove(node),
        };
        self.moved.insert(node.to_owned(), revision);
        if self.moved.len() > self.nodes.len() + MAX_DEPARTED {
            self.moved.retain(|node, _| self.nodes.contains_key(node));
            self.pruned = revision;
        }
        former
    }

    /// Computes the scope of central nodes, and brings their watchers up to date.
    fn update_central(&mut self, caches: &Caches, revision: u64) {
        let namespaces = objects(caches, NAMESPACES, "");
        let bound: BTreeSet<String> =
            namespaces.iter().filter(|one| site_of(one).is_some()).map(|one| one.name().to_owned()).collect();
        let scope = (!bound.is_empty()).then(|| {
            Arc::new(Scope { site: CENTRAL.to_owned(), since: revision, bound, ..Scope::default() })
        });
        // A watch cannot gain or lose its filter, so it ends when the first namespace is bound, or the last is unbound.
        let ends_watches = scope.is_some() != self.central.scope.is_some();
        let changed: HashMap<String, Arc<Scope>> =
            scope.iter().map(|scope| (CENTRAL.to_owned(), Arc::clone(scope))).collect();
        self.central = Central { scope, since: revision };
        let published = Kind::ALL.into_iter().filter(|(kind, _)| kind.is_published());
        for cacher in published.filter_map(|(_, prefix)| caches.cacher(prefix)) {
            cacher.rescope(&|node| ends_watches && !self.nodes.contains_key(node), &changed, revision);
        }
    }

    /// The scopes of those among `sites` that have nodes, each with the revision of its predecessor.
    fn compute(&self, caches: &Caches, sites: &BTreeSet<String>) -> HashMap<String, Scope> {
        let mut scopes: HashMap<String, Scope> = HashMap::new();
        for (node, site) in self.nodes.iter().filter(|(_, site)| sites.contains(*site)) {
            let since = self.scopes.get(site).map_or(0, |known| known.since);
            let empty =
                || Scope { site: site.clone(), since, shared: Arc::clone(&self.shared), ..Scope::default() };
            scopes.entry(site.clone()).or_insert_with(empty).nodes.insert(node.clone());
        }
        let Some(pods) = caches.cacher(PODS).filter(|_| !scopes.is_empty()) else { return scopes };
        let namespaces = objects(caches, NAMESPACES, "");
        let bound: HashMap<&str, &str> =
            namespaces.iter().filter_map(|one| Some((one.name(), site_of(one)?))).collect();
        for (namespace, site) in &bound {
            if let Some(scope) = scopes.get_mut(*site) {
                scope.bound.insert((*namespace).to_owned());
            }
        }
        let mut services: HashMap<String, Vec<(String, LabelSelector)>> = HashMap::new();
        for pod in objects(caches, PODS, "").iter().filter(|pod| !bound.contains_key(pod.namespace())) {
            let scope = self.nodes.get(node_of(&pods, pod)).and_then(|site| scopes.get_mut(site));
            // A node can create any mirror pod, so these open nothing to it.
            let Some(scope) = scope.filter(|_| !is_mirror(pod)) else { continue };
            let candidates = services.entry(pod.namespace().to_owned()).or_insert_with(|| {
                let all = objects(caches, SERVICES, pod.namespace());
                all.iter().map(|service| (service.name().to_owned(), selector(service))).collect()
            });
            let selecting =
                candidates.iter().filter(|(_, selector)| selector.matches_by(|name| pod.label(name)));
            scope
                .fleet
                .entry(pod.namespace().to_owned())
                .or_default()
                .extend(selecting.map(|(name, _)| name.clone()));
        }
        scopes
    }
}

/// The cached objects of a namespace; if that is empty, all.
fn objects(caches: &Caches, storage_prefix: &str, namespace: &str) -> Vec<Arc<Object>> {
    let selection = Selection { namespace: namespace.to_owned(), ..Selection::default() };
    caches.cacher(storage_prefix).map(|all| all.list(&selection, Page::default()).objects).unwrap_or_default()
}

fn shared_services(caches: &Caches) -> Shared {
    let mut shared = Shared::default();
    for service in objects(caches, SERVICES, "").iter().filter(|service| is_shared(service)) {
        let names = shared.services.entry(service.namespace().to_owned()).or_default();
        names.insert(service.name().to_owned(), selector(service));
    }
    let slices = shared.services.keys().flat_map(|namespace| objects(caches, SLICES, namespace));
    let slices: Vec<_> = slices.filter(|slice| is_of_shared_service(&shared, slice)).collect();
    shared.nodes = slices.iter().flat_map(|slice| slice.references("nodes")).map(str::to_owned).collect();
    shared
}

fn is_of_shared_service(shared: &Shared, slice: &Object) -> bool {
    slice.label(SERVICE_NAME).is_some_and(|service| shared.has(slice.namespace(), service))
}

fn selector(service: &Object) -> LabelSelector {
    let service = service.to_value(None, 0);
    match service.pointer("/spec/selector").and_then(Value::as_object).filter(|labels| !labels.is_empty()) {
        Some(labels) => LabelSelector::from_set(
            labels.iter().map(|(key, value)| (key.as_str(), value.as_str().unwrap_or_default())),
        ),
        None => LabelSelector::nothing(),
    }
}

fn node_of<'a>(pods: &Cacher, pod: &'a Object) -> &'a str {
    pod.field(pods.strategy(), "spec.nodeName").unwrap_or_default()
}

fn is_mirror(pod: &Object) -> bool {
    let mut text = Vec::new();
    pod.write_partial(&mut text, "v1", 0);
    let partial: Value = serde_json::from_slice(&text).unwrap_or_default();
    ObjectMeta::of(&partial).annotation(MIRROR_ANNOTATION).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_nodes_are_forgotten_and_still_list_again() {
        let mut directory = Directory::default();
        directory.move_node("stays", Some("a"), 1);
        for number in 1..200_u64 {
            directory.move_node(&number.to_string(), Some("b"), 2 * number);
            directory.move_node(&number.to_string(), None, 2 * number + 1);
        }
        assert!(directory.moved.len() <= 1 + MAX_DEPARTED);
        assert!(directory.access("1").unwrap().since >= 3);
        assert_eq!(directory.access("stays").unwrap().since, 1);
    }
}
