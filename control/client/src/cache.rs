//! An informer's cache: each object once, found by name, namespace, controller or node. The informer
//! writes; everyone else has a [`Reader`].

use std::any::Any;
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::fmt::Debug;
use std::marker::PhantomData;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Instant;

use kube::api::{ListParams, ObjectMeta};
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
        Self::named_by(object.meta())
    }

    pub(crate) fn named_by(meta: &ObjectMeta) -> Self {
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

/// An object of any kind. With a cache for each type of object, this file would be compiled some forty times.
pub(crate) trait Object: Any + Send + Sync {
    fn metadata(&self) -> &ObjectMeta;
}

impl<K: kube::Resource + Send + Sync + 'static> Object for K {
    fn metadata(&self) -> &ObjectMeta {
        self.meta()
    }
}

/// A cached object.
pub(crate) type CachedObject = Arc<dyn Object>;

/// A cached object as what it is; `None` only for another type than its informer's.
pub(crate) fn typed<K: Any + Send + Sync>(object: &CachedObject) -> Option<Arc<K>> {
    (Arc::clone(object) as Arc<dyn Any + Send + Sync>).downcast().ok()
}

/// Objects that share something, by their address in memory: the cache holds each as long as it is here.
type Group = HashMap<usize, CachedObject>;

/// The objects of one kind, with indexes.
#[derive(Default)]
pub(crate) struct Cache {
    objects: BTreeMap<ObjectKey, CachedObject>,
    /// By the UID of the controller.
    controlled: HashMap<String, Group>,
    /// Those without a controller, by namespace.
    free: HashMap<String, Group>,
    /// By the node that a pod is bound to.
    on_node: HashMap<String, Group>,
    /// The newest revision that any change had.
    revision: u64,
    /// When the list was requested that the cache was last filled from.
    listed: Option<Instant>,
}

/// A write's place in the order of changes, to know when a cache shows it ([`Reader::reflects`]).
#[derive(Clone, Copy, Debug)]
pub struct WriteRevision {
    revision: u64,
    at: Instant,
}

impl WriteRevision {
    /// The write, just made, that was answered with `object`.
    pub fn of<K: kube::Resource>(object: &K) -> Self {
        Self { revision: revision_of(object.meta()), at: Instant::now() }
    }

    /// The newest write among the objects that `api` lists now; `None` if there are none. A client that got no
    /// answer to a write waits until its cache shows this one: then the cache also shows whether its own was made.
    ///
    /// # Errors
    /// The API does not list the objects.
    pub async fn newest<K: Watched>(api: &kube::Api<K>) -> Result<Option<Self>, kube::Error> {
        // Metadata is enough, and can be decoded even if the rest of an object cannot.
        let listed = api.list_metadata(&ListParams::default()).await?;
        let revision = listed.iter().map(|object| revision_of(&object.metadata)).max();
        Ok(revision.map(|revision| Self { revision, at: Instant::now() }))
    }

    /// The later of two writes.
    #[must_use]
    pub fn later(self, other: Self) -> Self {
        Self { revision: self.revision.max(other.revision), at: self.at.max(other.at) }
    }
}

impl Cache {
    /// Adds an object; returns the former one of the same name.
    pub(crate) fn insert(&mut self, object: CachedObject) -> Option<CachedObject> {
        self.observe_revision(object.as_ref());
        let old = self.objects.insert(ObjectKey::named_by(object.metadata()), object.clone());
        if let Some(old) = &old {
            self.unindex(old);
        }
        let address = Arc::as_ptr(&object).addr();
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

    /// One object.
    pub(crate) fn get(&self, key: &ObjectKey) -> Option<CachedObject> {
        self.objects.get(key).cloned()
    }

    /// Removes an object.
    pub(crate) fn remove(&mut self, key: &ObjectKey) -> Option<CachedObject> {
        let old = self.objects.remove(key)?;
        self.unindex(&old);
        Some(old)
    }

    fn unindex(&mut self, object: &CachedObject) {
        let address = Arc::as_ptr(object).addr();
        match controller_of(object.as_ref()) {
            Some(uid) => remove_from_index(&mut self.controlled, uid, address),
            None => remove_from_index(&mut self.free, namespace_of(object.as_ref()), address),
        }
        if let Some(node) = node_of(object.as_ref()) {
            remove_from_index(&mut self.on_node, node, address);
        }
    }

    /// Notes a change's revision.
    pub(crate) fn observe_revision(&mut self, object: &dyn Object) {
        self.observe_resource_version(object.metadata().resource_version.as_deref().unwrap_or_default());
    }

    /// Notes a change's revision, given as a resource version.
    pub(crate) fn observe_resource_version(&mut self, version: &str) {
        self.revision = self.revision.max(version.parse().unwrap_or_default());
    }

    /// Notes that the cache agrees with a list that was requested at `started`.
    pub(crate) fn listed(&mut self, started: Instant) {
        self.listed = Some(started);
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &ObjectKey> {
        self.objects.keys()
    }
}

fn remove_from_index(index: &mut HashMap<String, Group>, key: &str, address: usize) {
    if let Some(group) = index.get_mut(key) {
        group.remove(&address);
        if group.is_empty() {
            index.remove(key);
        }
    }
}

/// Revisions are numbers that grow with every write of the cluster.
fn revision_of(meta: &ObjectMeta) -> u64 {
    meta.resource_version.as_deref().and_then(|text| text.parse().ok()).unwrap_or_default()
}

fn controller_of(object: &dyn Object) -> Option<&str> {
    let owners = object.metadata().owner_references.as_deref()?;
    owners.iter().find(|owner| owner.controller == Some(true)).map(|owner| owner.uid.as_str())
}

fn namespace_of(object: &dyn Object) -> &str {
    object.metadata().namespace.as_deref().unwrap_or_default()
}

fn node_of(object: &dyn Any) -> Option<&str> {
    let pod = object.downcast_ref::<CachedPod>()?;
    pod.spec.as_ref()?.node_name.as_deref().filter(|node| !node.is_empty())
}

/// Reads an informer's cache. Cheap to clone.
pub struct Reader<K> {
    pub(crate) cache: Arc<RwLock<Cache>>,
    pub(crate) synced: watch::Receiver<bool>,
    pub(crate) kind: PhantomData<fn() -> K>,
}

impl<K> Clone for Reader<K> {
    fn clone(&self) -> Self {
        Self { cache: self.cache.clone(), synced: self.synced.clone(), kind: PhantomData }
    }
}

impl<K> Debug for Reader<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader").field("len", &self.len()).finish_non_exhaustive()
    }
}

impl<K: Any + Send + Sync> Reader<K> {
    /// One object.
    pub fn get(&self, key: &ObjectKey) -> Option<Arc<K>> {
        self.cache.read().objects.get(key).and_then(typed)
    }

    /// All objects, by namespace and name.
    pub fn list(&self) -> Vec<Arc<K>> {
        self.cache.read().objects.values().filter_map(typed).collect()
    }

    /// The objects that `wanted` picks, by namespace and name.
    pub fn list_where(&self, mut wanted: impl FnMut(&K) -> bool) -> Vec<Arc<K>> {
        let is_wanted =
            |object: &&CachedObject| (&***object as &dyn Any).downcast_ref().is_some_and(&mut wanted);
        self.cache.read().objects.values().filter(is_wanted).filter_map(typed).collect()
    }

    /// The objects of one namespace, by name.
    pub fn in_namespace(&self, namespace: &str) -> Vec<Arc<K>> {
        let first = Bound::Included(ObjectKey::new(namespace, ""));
        self.cache
            .read()
            .objects
            .range((first, Bound::Unbounded))
            .take_while(|(key, _)| key.namespace == namespace)
            .filter_map(|(_, object)| typed(object))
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
}

impl<K> Reader<K> {
    /// Whether the cache shows a write, or what came after it. A controller that waits for its own
    /// writes never does a thing twice.
    pub fn reflects(&self, write: &WriteRevision) -> bool {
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
        self.synced_when(|| true).await
    }

    /// The same for the first list at whose end a condition holds.
    pub async fn synced_when(&self, condition: impl Fn() -> bool) -> bool {
        self.synced.clone().wait_for(|done| *done && condition()).await.is_ok()
    }
}

fn members<K: Any + Send + Sync>(index: &HashMap<String, Group>, key: &str) -> Vec<Arc<K>> {
    index.get(key).map(|group| group.values().filter_map(typed).collect()).unwrap_or_default()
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
        Reader { cache: Arc::default(), synced: watch::Sender::new(false).subscribe(), kind: PhantomData }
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
        let write = WriteRevision::of(&at("100"));
        assert!(!reader.reflects(&write));
        reader.cache.write().insert(Arc::new(at("99")));
        reader.cache.write().listed(before);
        assert!(!reader.reflects(&write), "neither is as new");
        reader.cache.write().insert(Arc::new(at("100")));
        assert!(reader.reflects(&write));
        let write = WriteRevision::of(&at("200"));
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
