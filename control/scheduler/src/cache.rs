//! Nodes and the pods on them, pods included whose binding is still under way ("assumed").
//! Fed by informers' changes; read by the scheduling cycle. No I/O.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Namespace, Node, Taint};
use sampan_client::CachedPod;

use crate::images::Images;
use crate::matcher::{Namespaces, PodMatcher};
use crate::platforms::{Platforms, RequiredPlatform, runs_linux, unsupported};
use crate::pod::{HostPort, PodInfo, host_ports};
use crate::resources::Amounts;
use crate::tallies::{PlacedTerm, Tallies};
use crate::topology::{PodsByNode, Topologies, Topology};

/// A pod on a node.
#[derive(Debug)]
pub struct PlacedPod {
    /// The pod.
    pub pod: Arc<CachedPod>,
    requests: Amounts,
    scoring: Amounts,
}

/// A node and what is taken of it.
#[derive(Clone, Debug)]
pub struct NodeInfo {
    /// The node.
    pub node: Arc<Node>,
    /// Its name.
    pub name: Arc<str>,
    /// Its index in [`Cache::nodes`]; it changes when another node is removed.
    pub position: usize,
    /// Whether it is cordoned. This and the next three fields repeat what every decision reads of hundreds of nodes,
    /// whose objects are scattered over memory.
    pub is_cordoned: bool,
    /// Its taints.
    pub taints: Box<[Taint]>,
    /// Its site.
    pub site: Option<Arc<str>>,
    /// How many pods it takes.
    pub max_pods: i64,
    /// What it offers.
    pub allocatable: Amounts,
    /// The sum of its pods' requests.
    pub requested: Amounts,
    /// The same with defaults for containers without requests.
    pub requested_for_scoring: Amounts,
    /// Ports taken.
    pub ports: Vec<HostPort>,
    /// Its pods.
    pub pods: Vec<Arc<PlacedPod>>,
}

impl NodeInfo {
    /// A node with nothing on it.
    pub fn new(node: Arc<Node>) -> Self {
        let status = node.status.as_ref();
        let offered = status.and_then(|s| s.allocatable.as_ref().or(s.capacity.as_ref()));
        let (spec, allocatable) = (node.spec.as_ref(), Amounts::of(offered));
        Self {
            position: 0,
            is_cordoned: spec.and_then(|spec| spec.unschedulable) == Some(true),
            taints: spec.and_then(|spec| spec.taints.as_deref()).unwrap_or_default().into(),
            site: sampan_api::sites::site_of(node.metadata.labels.as_ref()).map(Arc::from),
            max_pods: allocatable.get("pods"),
            allocatable,
            name: node.metadata.name.as_deref().unwrap_or_default().into(),
            node,
            requested: Amounts::default(),
            requested_for_scoring: Amounts::default(),
            ports: Vec::new(),
            pods: Vec::new(),
        }
    }

    /// The value of one of its labels.
    pub fn label(&self, key: &str) -> Option<&str> {
        self.node.metadata.labels.as_ref()?.get(key).map(String::as_str)
    }

    fn take(&mut self, placed: &Arc<PlacedPod>) {
        self.requested.add(&placed.requests);
        self.requested_for_scoring.add(&placed.scoring);
        self.ports.extend(host_ports(&placed.pod));
        self.pods.push(Arc::clone(placed));
    }

    fn release(&mut self, placed: &Arc<PlacedPod>) {
        let Some(at) = self.pods.iter().position(|held| Arc::ptr_eq(held, placed)) else { return };
        self.pods.swap_remove(at);
        self.requested.subtract(&placed.requests);
        self.requested_for_scoring.subtract(&placed.scoring);
        for port in host_ports(&placed.pod) {
            if let Some(at) = self.ports.iter().position(|held| *held == port) {
                self.ports.swap_remove(at);
            }
        }
    }
}

/// The scheduler's view of the cluster.
#[derive(Debug, Default)]
pub struct Cache {
    /// In no particular order.
    nodes: Vec<NodeInfo>,
    positions: HashMap<Arc<str>, usize>,
    /// By pod UID: the node, and what it takes there.
    placed: HashMap<Box<str>, (Arc<str>, Arc<PlacedPod>)>,
    /// Pods placed here whose binding the API has not shown yet.
    assumed: HashSet<Box<str>>,
    /// Of the pods on known nodes.
    tallies: Tallies,
    topologies: Topologies,
    namespaces: Namespaces,
    images: Images,
    platforms: Platforms,
}

impl Cache {
    /// The nodes.
    pub fn nodes(&self) -> &[NodeInfo] {
        &self.nodes
    }

    /// One node.
    pub fn node(&self, name: &str) -> Option<&NodeInfo> {
        self.nodes.get(*self.positions.get(name)?)
    }

    /// The labels of all namespaces.
    pub fn namespaces(&self) -> &Namespaces {
        &self.namespaces
    }

    /// Which nodes have which images.
    pub fn images(&self) -> &Images {
        &self.images
    }

    /// What a pod's images require of its node; [`RequiredPlatform::Any`] if all nodes run the same platforms.
    pub fn need(&self, pod: &PodInfo) -> RequiredPlatform {
        let is_linux = |name: &str| self.node(name).is_some_and(|info| runs_linux(&info.node));
        match pod.spec() {
            Some(spec) if self.platforms.is_mixed() => self.platforms.need(spec, &self.images, is_linux),
            _ => RequiredPlatform::Any,
        }
    }

    /// The pods that wait because their node cannot run an image, each with the node's name.
    pub fn unsupported(&self) -> Vec<(Arc<CachedPod>, String)> {
        let placed = self.placed.values().filter(|(_, placed)| unsupported(&placed.pod).is_some());
        placed.map(|(node, placed)| (Arc::clone(&placed.pod), node.to_string())).collect()
    }

    /// Whether this node cannot run Linux containers while others can.
    pub fn lacks_linux_runtime(&self, node: &str) -> bool {
        self.platforms.is_mixed() && self.node(node).is_some_and(|info| !runs_linux(&info.node))
    }

    /// The platforms of images and runtime classes, to update them.
    pub fn platforms_mut(&mut self) -> &mut Platforms {
        &mut self.platforms
    }

    /// How many pods that a matcher picks are on each node.
    pub fn matched(&self, matcher: &PodMatcher) -> Arc<PodsByNode> {
        let placed =
            self.nodes.iter().flat_map(|node| node.pods.iter().map(|placed| (node.position, &*placed.pod)));
        self.tallies.matched(matcher, &self.namespaces, placed)
    }

    /// The domains into which a label divides the nodes.
    pub fn topology(&self, key: &str) -> Arc<Topology> {
        self.topologies.get(key, &self.nodes)
    }

    /// The affinity terms of placed pods, and where these pods are.
    pub fn terms(&self) -> impl Iterator<Item = (&PlacedTerm, &PodsByNode)> {
        self.tallies.terms()
    }

    /// Adds or replaces a node.
    pub fn set_node(&mut self, node: Arc<Node>) {
        let mut info = NodeInfo::new(node);
        match self.positions.get(&info.name).and_then(|at| self.nodes.get_mut(*at)) {
            Some(old) => {
                self.images.replace(&info.name, Some(&old.node), Some(&info.node));
                self.platforms.replace(Some(&old.node), Some(&info.node));
                if old.node.metadata.labels != info.node.metadata.labels {
                    self.topologies.invalidate();
                }
                info.position = old.position;
                info.name = Arc::clone(&old.name);
                info.requested = std::mem::take(&mut old.requested);
                info.requested_for_scoring = std::mem::take(&mut old.requested_for_scoring);
                info.ports = std::mem::take(&mut old.ports);
                info.pods = std::mem::take(&mut old.pods);
                *old = info;
            }
            None => {
                self.images.replace(&info.name, None, Some(&info.node));
                self.platforms.replace(None, Some(&info.node));
                self.topologies.invalidate();
                info.position = self.nodes.len();
                for (on, placed) in self.placed.values() {
                    if *on == info.name {
                        info.take(placed);
                        self.tallies.count(&placed.pod, info.position, 1, &self.namespaces);
                    }
                }
                self.positions.insert(Arc::clone(&info.name), self.nodes.len());
                self.nodes.push(info);
            }
        }
    }

    /// Removes a node.
    pub fn remove_node(&mut self, name: &str) {
        let Some(at) = self.positions.remove(name) else { return };
        let removed = self.nodes.swap_remove(at);
        self.images.replace(&removed.name, Some(&removed.node), None);
        self.platforms.replace(Some(&removed.node), None);
        self.topologies.invalidate();
        for placed in &removed.pods {
            self.tallies.count(&placed.pod, at, -1, &self.namespaces);
        }
        if let Some(moved) = self.nodes.get_mut(at) {
            for placed in &moved.pods {
                self.tallies.count(&placed.pod, moved.position, -1, &self.namespaces);
                self.tallies.count(&placed.pod, at, 1, &self.namespaces);
            }
            moved.position = at;
            self.positions.insert(Arc::clone(&moved.name), at);
        }
    }

    /// The site to which a namespace is bound.
    pub fn site_of_namespace(&self, name: &str) -> Option<&str> {
        sampan_api::sites::site_of(self.namespaces.get(name))
    }

    /// Adds or replaces a namespace.
    pub fn set_namespace(&mut self, namespace: &Namespace) {
        let name = namespace.metadata.name.clone().unwrap_or_default();
        let labels: BTreeMap<String, String> = namespace.metadata.labels.clone().unwrap_or_default();
        if self.namespaces.get(&name) != Some(&labels) {
            self.namespaces.insert(name, labels);
            self.tallies.forget_selected_namespaces();
        }
    }

    /// Removes a namespace.
    pub fn remove_namespace(&mut self, name: &str) {
        self.namespaces.remove(name);
    }

    /// Places a pod on the node that the API shows.
    pub fn set_pod(&mut self, pod: &Arc<CachedPod>, node: &str) {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let info = PodInfo::new(Arc::clone(pod));
        let placed = Arc::new(PlacedPod { pod: info.pod, requests: info.requests, scoring: info.scoring });
        self.remove_pod(uid);
        self.put(uid, node, placed);
    }

    /// Places a pod that is about to be bound to a node.
    pub fn assume(&mut self, pod: &Arc<CachedPod>, node: &str) {
        self.set_pod(pod, node);
        self.assumed.insert(pod.metadata.uid.as_deref().unwrap_or_default().into());
    }

    /// Removes a pod whose binding failed. Does nothing if the API has shown the pod bound meanwhile.
    pub fn forget(&mut self, uid: &str) {
        if self.assumed.contains(uid) {
            self.remove_pod(uid);
        }
    }

    /// Whether a pod is on a node or about to be bound to one.
    pub fn is_placed(&self, uid: &str) -> bool {
        self.placed.contains_key(uid)
    }

    /// Removes a pod that was deleted or has ended. Returns whether it was on a node.
    pub fn remove_pod(&mut self, uid: &str) -> bool {
        self.assumed.remove(uid);
        self.take(uid).is_some()
    }

    /// What `look` finds if these pods were not there.
    pub(crate) fn without<T>(&mut self, uids: &[Box<str>], look: impl FnOnce(&mut Self) -> T) -> T {
        let taken: Vec<_> = uids.iter().filter_map(|uid| Some((uid, self.take(uid)?))).collect();
        let found = look(self);
        for (uid, (node, placed)) in taken {
            self.put(uid, &node, placed);
        }
        found
    }

    /// What `look` finds if these pods stood on these nodes.
    pub(crate) fn with<T>(
        &mut self,
        pods: &[(Arc<CachedPod>, String)],
        look: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let uid = |pod: &CachedPod| Box::<str>::from(pod.metadata.uid.as_deref().unwrap_or_default());
        let added: Vec<_> = pods.iter().filter(|(pod, _)| !self.is_placed(&uid(pod))).cloned().collect();
        added.iter().for_each(|(pod, node)| self.set_pod(pod, node));
        let found = look(self);
        for (pod, _) in added {
            self.take(&uid(&pod));
        }
        found
    }

    fn put(&mut self, uid: &str, node: &str, placed: Arc<PlacedPod>) {
        let info = self.positions.get(node).and_then(|at| self.nodes.get_mut(*at));
        let name = info.as_ref().map_or_else(|| node.into(), |info| Arc::clone(&info.name));
        if let Some(info) = info {
            info.take(&placed);
            self.tallies.count(&placed.pod, info.position, 1, &self.namespaces);
        }
        self.placed.insert(uid.into(), (name, placed));
    }

    fn take(&mut self, uid: &str) -> Option<(Arc<str>, Arc<PlacedPod>)> {
        let (node, placed) = self.placed.remove(uid)?;
        if let Some(info) = self.positions.get(&node).and_then(|at| self.nodes.get_mut(*at)) {
            info.release(&placed);
            self.tallies.count(&placed.pod, info.position, -1, &self.namespaces);
        }
        Some((node, placed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn node(name: &str) -> Arc<Node> {
        let node = json!({"metadata": {"name": name}, "status": {"allocatable": {"cpu": "2", "pods": "10"}}});
        Arc::new(serde_json::from_value(node).unwrap())
    }

    fn pod(uid: &str) -> Arc<CachedPod> {
        let pod = json!({
            "metadata": {"name": uid, "uid": uid, "labels": {"app": "web"}},
            "spec": {"containers": [{
                "name": "c",
                "ports": [{"containerPort": 80, "hostPort": 8080}],
                "resources": {"requests": {"cpu": "500m"}},
            }]},
        });
        Arc::new(serde_json::from_value(pod).unwrap())
    }

    fn taken(cache: &Cache) -> (i64, usize, usize) {
        let info = cache.node("n").unwrap();
        (info.requested.get("cpu"), info.pods.len(), info.ports.len())
    }

    #[test]
    fn what_a_pod_takes_comes_back_when_it_goes() {
        let mut cache = Cache::default();
        cache.set_node(node("n"));
        cache.set_pod(&pod("a"), "n");
        cache.set_pod(&pod("a"), "n");
        assert_eq!(taken(&cache), (500, 1, 1));
        assert!(cache.remove_pod("a"));
        assert_eq!(taken(&cache), (0, 0, 0));
    }

    #[test]
    fn pods_seen_before_their_node_count_once_it_comes() {
        let mut cache = Cache::default();
        cache.set_pod(&pod("a"), "n");
        cache.set_node(node("m"));
        cache.set_node(node("n"));
        assert_eq!(taken(&cache), (500, 1, 1));
        cache.set_node(node("n"));
        cache.remove_node("m");
        assert_eq!(taken(&cache), (500, 1, 1));
    }

    #[test]
    fn a_failed_binding_is_undone_unless_the_api_showed_it_bound() {
        let mut cache = Cache::default();
        cache.set_node(node("n"));
        cache.assume(&pod("a"), "n");
        cache.forget("a");
        assert!(!cache.is_placed("a"));
        cache.assume(&pod("a"), "n");
        cache.set_pod(&pod("a"), "n");
        cache.forget("a");
        assert!(cache.is_placed("a"));
    }

    #[test]
    fn pods_are_counted_by_zone_while_nodes_come_change_and_go() {
        let in_zone = |name: &str, zone: &str| {
            Arc::new(
                serde_json::from_value(json!({"metadata": {"name": name, "labels": {"zone": zone}}}))
                    .unwrap(),
            )
        };
        let selector = serde_json::from_value(json!({"matchLabels": {"app": "web"}})).unwrap();
        let matcher = PodMatcher::of_spread(&pod("x"), Some(&selector), &[]);
        let counts = |cache: &Cache| {
            let pods = cache.topology("zone").count(cache.matched(&matcher).iter());
            ["l", "m", "n"].map(|name| pods.in_domain_of(cache.node(name)?))
        };
        let mut cache = Cache::default();
        for (uid, node) in [("a", "l"), ("b", "n"), ("c", "n")] {
            cache.set_pod(&pod(uid), node);
        }
        cache.set_node(in_zone("l", "east"));
        cache.set_node(in_zone("m", "east"));
        assert_eq!(counts(&cache), [Some(1), Some(1), None]);
        cache.set_node(in_zone("n", "west"));
        assert_eq!(counts(&cache), [Some(1), Some(1), Some(2)]);
        cache.remove_node("l");
        assert_eq!(counts(&cache), [None, Some(0), Some(2)]);
        cache.set_node(in_zone("m", "west"));
        cache.remove_pod("b");
        assert_eq!(counts(&cache), [None, Some(1), Some(1)]);
    }

    #[test]
    fn pods_of_a_kind_are_counted_as_they_come_and_go() {
        let mut cache = Cache::default();
        cache.set_node(node("n"));
        cache.set_pod(&pod("a"), "n");
        let selector = serde_json::from_value(json!({"matchLabels": {"app": "web"}})).unwrap();
        let matcher = PodMatcher::of_spread(&pod("x"), Some(&selector), &[]);
        let count = |cache: &Cache| cache.matched(&matcher).iter().next().map(|(_, count)| count);
        assert_eq!(count(&cache), Some(1));
        cache.set_pod(&pod("b"), "n");
        assert_eq!(count(&cache), Some(2));
        let (without, with) = (
            cache.without(&["a".into(), "b".into()], |cache| count(cache)),
            cache.with(&[(pod("c"), "n".to_owned())], |cache| count(cache)),
        );
        assert_eq!((without, with, count(&cache)), (None, Some(3), Some(2)));
        cache.remove_pod("a");
        cache.remove_pod("b");
        assert_eq!(count(&cache), None);
    }
}
