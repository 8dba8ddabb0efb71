//! An informer's cache: each object once, found by name, namespace, controller or node. The informer
//! writes; everyone else has a [`Reader`].

use std::any::Any;
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::fmt::Debug;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Instant;

use kube::api::ListParams;
use parking_lot::RwLock;
use tokio::sync::watch;

use crate::CachedPod;
use crate::shared::Watched;

/// Namespace (empty for cluster-scoped objects) and name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ObjectKey {
    /// Namespace; empty for cluster-scoped objects.
    pub namespace: String,
    /// Name.
    pub name: String,
}

impl ObjectKey {
    /// The key of the object `name` in `namespace`.
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self { namespace: namespace.into(), name: name.into() }
    }

    /// The key of `object`.
    pub fn of<K: kube::Resource>(object: &K) -> Self {
        let meta = object.meta();
        Self::new(meta.namespace.clone().unwrap_or_default(), meta.name.clone().unwrap_or_default())
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespace.is_empty() {
            f.write_str(&self.name)
        } else {
            write!(f, "{}/{}", self.namespace, self.name)
        }
    }
}

/// Objects that share something, by their address in memory: the cache holds each as long as it is here.
type Group<K> = HashMap<usize, Arc<K>>;

/// The objects of one kind, with indexes.
pub(crate) struct Cache<K> {
    objects: BTreeMap<ObjectKey, Arc<K>>,
    /// By the UID of the controller.
    controlled: HashMap<String, Group<K>>,
    /// Those without a controller, by namespace.
    free: HashMap<String, Group<K>>,
    /// By the node that a pod is bound to.
    on_node: HashMap<String, Group<K>>,
    /// The newest revision that any change had.
    revision: u64,
    /// When the list was requested that the cache was last filled from.
    listed: Option<Instant>,
}

/// A write's place in the order of changes, to know when a cache shows it ([`Reader::reflects`]).
#[derive(Clone, Copy, Debug)]
pub struct Written {
    revision: u64,
    at: Instant,
}

impl Written {
    /// The write, just made, that was answered with `object`.
    pub fn of<K: kube::Resource>(object: &K) -> Self {
        Self { revision: revision_of(object), at: Instant::now() }
    }

    /// The newest write among the objects that `api` lists now; `None` if there are none. A client that got no
    /// answer to a write waits until its cache shows this one: then the cache also shows whether its own was made.
    ///
    /// # Errors
    /// The API does not list the objects.
    pub async fn newest<K: Watched>(api: &kube::Api<K>) -> Result<Option<Self>, kube::Error> {
        let listed = api.list(&ListParams::default()).await?;
        Ok(listed.iter().map(Self::of).reduce(Self::later))
    }

    /// The later of two writes.
    #[must_use]
    pub fn later(self, other: Self) -> Self {
        Self { revision: self.revision.max(other.revision), at: self.at.max(other.at) }
    }
}

impl<K> Default for Cache<K> {
    fn default() -> Self {
        Self {
            objects: BTreeMap::new(),
            controlled: HashMap::new(),
            free: HashMap::new(),
            on_node: HashMap::new(),
            revision: 0,
            listed: None,
        }
    }
}

impl<K: kube::Resource + 'static> Cache<K> {
    /// Adds an object; returns the former one of the same name.
    pub(crate) fn insert(&mut self, object: Arc<K>) -> Option<Arc<K>> {
        self.saw(object.as_ref());
        let old = self.objects.insert(ObjectKey::of(object.as_ref()), object.clone());
        if let Some(old) = &old {
            self.unindex(old);
        }
        let address = Arc::as_ptr(&object) as usize;
        let group = match controller_of(object.as_ref()) {
            Some(uid) => self.controlled.entry(uid.to_owned()).or_default(),
            None => self.free.entry(namespace_of(object.as_ref()).to_owned()).or_default(),
        };
        group.insert(address, object.clone());
        if let Some(node) = node_of(object.as_ref()) {
            self.on_node.entry(node.to_owned()).or_default().insert(address, object.clone());
        }
        old
    }

    /// Removes an object.
    pub(crate) fn remove(&mut self, key: &ObjectKey) -> Option<Arc<K>> {
        let old = self.objects.remove(key)?;
        self.unindex(&old);
        Some(old)
    }

    fn unindex(&mut self, object: &Arc<K>) {
        let address = Arc::as_ptr(object) as usize;
        match controller_of(object.as_ref()) {
            Some(uid) => leave(&mut self.controlled, uid, address),
            None => leave(&mut self.free, namespace_of(object.as_ref()), address),
        }
        if let Some(node) = node_of(object.as_ref()) {
            leave(&mut self.on_node, node, address);
        }
    }

    /// Notes a change's revision.
    pub(crate) fn saw(&mut self, object: &K) {
        self.revision = self.revision.max(revision_of(object));
    }

    /// Notes that the cache agrees with a list that was requested at `started`.
    pub(crate) fn listed(&mut self, started: Instant) {
        self.listed = Some(started);
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &ObjectKey> {
        self.objects.keys()
    }
}

fn leave<K>(index: &mut HashMap<String, Group<K>>, key: &str, address: usize) {
    if let Some(group) = index.get_mut(key) {
        group.remove(&address);
        if group.is_empty() {
            index.remove(key);
        }
    }
}

/// Revisions are numbers that grow with every write of the cluster.
fn revision_of<K: kube::Resource>(object: &K) -> u64 {
    object.meta().resource_version.as_deref().and_then(|text| text.parse().ok()).unwrap_or_default()
}

fn controller_of<K: kube::Resource>(object: &K) -> Option<&str> {
    let owners = object.meta().owner_references.as_deref()?;
    owners.iter().find(|owner| owner.controller == Some(true)).map(|owner| owner.uid.as_str())
}

fn namespace_of<K: kube::Resource>(object: &K) -> &str {
    object.meta().namespace.as_deref().unwrap_or_default()
}

fn node_of(object: &dyn Any) -> Option<&str> {
    let pod = object.downcast_ref::<CachedPod>()?;
    pod.spec.as_ref()?.node_name.as_deref().filter(|node| !node.is_empty())
}

/// Reads an informer's cache. Cheap to clone.
pub struct Reader<K> {
    pub(crate) cache: Arc<RwLock<Cache<K>>>,
    pub(crate) synced: watch::Receiver<bool>,
}

impl<K> Clone for Reader<K> {
    fn clone(&self) -> Self {
        Self { cache: self.cache.clone(), synced: self.synced.clone() }
    }
}

impl<K> Debug for Reader<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader").field("len", &self.len()).finish_non_exhaustive()
    }
}

impl<K> Reader<K> {
    /// One object.
    pub fn get(&self, key: &ObjectKey) -> Option<Arc<K>> {
        self.cache.read().objects.get(key).cloned()
    }

    /// All objects, by namespace and name.
    pub fn list(&self) -> Vec<Arc<K>> {
        self.cache.read().objects.values().cloned().collect()
    }

    /// The objects that `wanted` picks, by namespace and name.
    pub fn list_where(&self, mut wanted: impl FnMut(&K) -> bool) -> Vec<Arc<K>> {
        self.cache.read().objects.values().filter(|k| wanted(k)).cloned().collect()
    }

    /// The objects of one namespace, by name.
    pub fn in_namespace(&self, namespace: &str) -> Vec<Arc<K>> {
        let first = Bound::Included(ObjectKey::new(namespace, ""));
        self.cache
            .read()
            .objects
            .range((first, Bound::Unbounded))
            .take_while(|(key, _)| key.namespace == namespace)
            .map(|(_, object)| object.clone())
            .collect()
    }

    /// The objects whose controller (the owner that is marked so) has this UID, in no order.
    pub fn owned_by(&self, uid: &str) -> Vec<Arc<K>> {
        members(&self.cache.read().controlled, uid)
    }

    /// The objects of a namespace that have no controller, in no order.
    pub fn without_controller(&self, namespace: &str) -> Vec<Arc<K>> {
        members(&self.cache.read().free, namespace)
    }

    /// The pods that are bound to a node, in no order; of other kinds nothing.
    pub fn on_node(&self, name: &str) -> Vec<Arc<K>> {
        members(&self.cache.read().on_node, name)
    }

    /// Whether the cache shows a write, or what came after it. A controller that waits for its own
    /// writes never does a thing twice.
    pub fn reflects(&self, write: &Written) -> bool {
        let cache = self.cache.read();
        cache.revision >= write.revision || cache.listed.is_some_and(|listed| listed >= write.at)
    }

    /// How many objects there are.
    pub fn len(&self) -> usize {
        self.cache.read().objects.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the first list is complete.
    pub fn is_synced(&self) -> bool {
        *self.synced.borrow()
    }

    /// Waits for the first list. Returns false if the informer ended before.
    pub async fn synced(&self) -> bool {
        self.synced.clone().wait_for(|done| *done).await.is_ok()
    }
}

fn members<K>(index: &HashMap<String, Group<K>>, key: &str) -> Vec<Arc<K>> {
    index.get(key).map(|group| group.values().cloned().collect()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(name: &str, controller: Option<&str>, node: Option<&str>) -> Arc<CachedPod> {
        let owners: Vec<_> = controller
            .map(|uid| json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": uid, "uid": uid, "controller": true}))
            .into_iter()
            .chain([json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "x", "uid": "x"})])
            .collect();
        let pod = json!({
            "metadata": {"namespace": "ns", "name": name, "ownerReferences": owners},
            "spec": {"containers": [], "nodeName": node},
        });
        Arc::new(serde_json::from_value(pod).unwrap())
    }

    fn reader() -> Reader<CachedPod> {
        Reader { cache: Arc::default(), synced: watch::Sender::new(false).subscribe() }
    }

    fn names(mut pods: Vec<Arc<CachedPod>>) -> Vec<String> {
        pods.sort_by_key(|pod| pod.metadata.name.clone());
        pods.iter().filter_map(|pod| pod.metadata.name.clone()).collect()
    }

    #[test]
    fn objects_are_found_by_controller_and_node_as_these_change() {
        let reader = reader();
        for object in [pod("a", Some("r"), None), pod("b", Some("r"), Some("n")), pod("c", None, Some("n"))] {
            reader.cache.write().insert(object);
        }
        assert_eq!(names(reader.owned_by("r")), ["a", "b"]);
        assert_eq!(names(reader.without_controller("ns")), ["c"]);
        assert_eq!(names(reader.on_node("n")), ["b", "c"]);
        reader.cache.write().insert(pod("a", None, Some("n")));
        reader.cache.write().insert(pod("c", Some("r"), Some("m")));
        reader.cache.write().remove(&ObjectKey::new("ns", "b"));
        assert_eq!(names(reader.owned_by("r")), ["c"]);
        assert_eq!(names(reader.without_controller("ns")), ["a"]);
        assert_eq!(names(reader.on_node("n")), ["a"]);
        assert_eq!(reader.cache.read().on_node.len(), 2, "empty groups are dropped");
    }

    #[test]
    fn a_write_shows_once_a_later_change_or_list_is_in() {
        let reader = reader();
        let at = |revision: &str| {
            let mut object = CachedPod::default();
            object.metadata.resource_version = Some(revision.to_owned());
            object
        };
        let before = Instant::now();
        let write = Written::of(&at("100"));
        assert!(!reader.reflects(&write));
        reader.cache.write().insert(Arc::new(at("99")));
        reader.cache.write().listed(before);
        assert!(!reader.reflects(&write), "neither is as new");
        reader.cache.write().insert(Arc::new(at("100")));
        assert!(reader.reflects(&write));
        let write = Written::of(&at("200"));
        reader.cache.write().listed(Instant::now());
        assert!(reader.reflects(&write), "the object may have been deleted again");
    }

    #[test]
    fn a_namespace_is_listed_alone() {
        let reader = reader();
        for (namespace, name) in [("a", "z"), ("b", "1"), ("b", "2"), ("b-c", "3"), ("c", "0")] {
            let mut object = CachedPod::default();
            object.metadata.namespace = Some(namespace.to_owned());
            object.metadata.name = Some(name.to_owned());
            reader.cache.write().insert(Arc::new(object));
        }
        assert_eq!(names(reader.in_namespace("b")), ["1", "2"]);
        assert_eq!(names(reader.in_namespace("")), Vec::<String>::new());
    }
}
