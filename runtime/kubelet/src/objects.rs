//! The config maps and secrets that the node's pods refer to; no others are read.
//!
//! A pod pins ([`Objects::pin`]) the objects that it refers to while it is on the node. Pinned objects are
//! watched one by one (a node may be allowed to read no others), up to a number. Those beyond it, and those whose
//! watch may have missed something, are read again once a minute. The pods that pinned an object are notified when
//! it changes. An immutable object is read once for each new pod: it may have been deleted and created again.

use std::collections::{HashMap, HashSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::api::Api;
use parking_lot::Mutex;
use sampan_client::list_watch::{Event, EventKind, Options, Recovery, list_watch_with};
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::api_error::{self, ApiError};
use crate::env::{ReferencedNames, ReferencedObjects};

/// How many objects of a kind are watched at most.
const MAX_WATCHES: usize = 512;
/// An object that was read this recently is not read again.
const CACHE_TIME: Duration = Duration::from_secs(1);

/// Called with the UIDs of pods whose references changed.
pub type OnChange = Arc<dyn Fn(&HashSet<String>) + Send + Sync>;

/// The objects that pods refer to.
pub struct Objects {
    config_maps: Cache<ConfigMap>,
    secrets: Cache<Secret>,
}

impl Debug for Objects {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Objects").finish_non_exhaustive()
    }
}

impl Objects {
    /// A cache without pinned objects.
    pub fn new(client: &kube::Client, on_change: OnChange) -> Self {
        Self {
            config_maps: Cache::new(client.clone(), on_change.clone()),
            secrets: Cache::new(client.clone(), on_change),
        }
    }

    /// Fetches the objects. The result lists missing ones as missing.
    pub async fn fetch(
        &self,
        namespace: &str,
        wanted: &ReferencedNames,
    ) -> Result<ReferencedObjects, ApiError> {
        let mut refs = ReferencedObjects::default();
        for name in &wanted.config_maps {
            refs.config_maps.insert(name.clone(), self.config_maps.get(namespace, name).await?);
        }
        for name in &wanted.secrets {
            refs.secrets.insert(name.clone(), self.secrets.get(namespace, name).await?);
        }
        Ok(refs)
    }

    /// Records that a pod refers to these objects.
    pub fn pin(&self, namespace: &str, wanted: &ReferencedNames, pod: &str) {
        for name in &wanted.config_maps {
            self.config_maps.pin(namespace, name, pod);
        }
        for name in &wanted.secrets {
            self.secrets.pin(namespace, name, pod);
        }
    }

    /// Makes the next fetch of these objects read them. A pod may arrive before the change for which it was created.
    pub fn invalidate(&self, namespace: &str, wanted: &ReferencedNames) {
        for name in &wanted.config_maps {
            self.config_maps.invalidate(namespace, name);
        }
        for name in &wanted.secrets {
            self.secrets.invalidate(namespace, name);
        }
    }

    /// Records that a pod no longer refers to these objects.
    pub fn unpin(&self, namespace: &str, wanted: &ReferencedNames, pod: &str) {
        for name in &wanted.config_maps {
            self.config_maps.unpin(namespace, name, pod);
        }
        for name in &wanted.secrets {
            self.secrets.unpin(namespace, name, pod);
        }
    }

    /// Reads objects without a watch again every `period`, until `shutdown`.
    pub async fn run(&self, period: Duration, shutdown: CancellationToken) {
        let mut interval = tokio::time::interval(period);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        interval.tick().await;
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return,
                _ = interval.tick() => {}
            }
            self.config_maps.refresh().await;
            self.secrets.refresh().await;
        }
    }
}

type Key = (String, String);

struct Entry<K> {
    value: Option<Arc<K>>,
    read_at: Option<Instant>,
    users: HashSet<String>,
    watch: Option<CancellationToken>,
    /// Whether the watch has delivered the object's state.
    live: bool,
    /// Whether the value may be older than a pod that uses it.
    is_suspect: bool,
}

impl<K> Default for Entry<K> {
    fn default() -> Self {
        Self {
            value: None,
            read_at: None,
            users: HashSet::new(),
            watch: None,
            live: false,
            is_suspect: false,
        }
    }
}

impl<K: Object> Entry<K> {
    /// Whether the object never changes again.
    fn is_settled(&self) -> bool {
        self.value.as_ref().is_some_and(|value| value.is_immutable())
    }

    fn has_version_of(&self, other: Option<&Arc<K>>) -> bool {
        let version = |value: &Arc<K>| (value.meta().uid.clone(), value.meta().resource_version.clone());
        self.value.as_ref().map(version) == other.map(version)
    }
}

struct Inner<K> {
    client: kube::Client,
    entries: Mutex<HashMap<Key, Entry<K>>>,
    on_change: OnChange,
}

struct Cache<K> {
    inner: Arc<Inner<K>>,
}

/// Objects with an `immutable` field.
trait MaybeImmutable {
    fn is_immutable(&self) -> bool;
}

impl MaybeImmutable for ConfigMap {
    fn is_immutable(&self) -> bool {
        self.immutable == Some(true)
    }
}

impl MaybeImmutable for Secret {
    fn is_immutable(&self) -> bool {
        self.immutable == Some(true)
    }
}

trait Object:
    kube::Resource<Scope = NamespaceResourceScope, DynamicType = ()>
    + MaybeImmutable
    + Clone
    + Debug
    + DeserializeOwned
    + Send
    + Sync
    + 'static
{
}

impl Object for ConfigMap {}
impl Object for Secret {}

impl<K: Object> Cache<K> {
    fn new(client: kube::Client, on_change: OnChange) -> Self {
        Self { inner: Arc::new(Inner { client, entries: Mutex::default(), on_change }) }
    }

    async fn get(&self, namespace: &str, name: &str) -> Result<Option<Arc<K>>, ApiError> {
        let key = (namespace.to_owned(), name.to_owned());
        let mut cached = None;
        if let Some(entry) = self.inner.entries.lock().get(&key) {
            let fresh = entry.read_at.is_some_and(|at| at.elapsed() < CACHE_TIME);
            if entry.live || fresh || entry.is_settled() {
                if !entry.is_suspect {
                    return Ok(entry.value.clone());
                }
                cached = Some(entry.value.clone());
            }
        }
        let api: Api<K> = Api::namespaced(self.inner.client.clone(), namespace);
        let value = match api.get_opt(name).await {
            Ok(value) => value.map(Arc::new),
            // Without a server, a suspicion must not keep a pod from starting.
            Err(error) => return cached.ok_or_else(|| error.into()),
        };
        self.store(key, value.clone());
        Ok(value)
    }

    /// Keeps the result of a read, if the object is pinned.
    fn store(&self, key: Key, value: Option<Arc<K>>) {
        let mut entries = self.inner.entries.lock();
        let Some(entry) = entries.get_mut(&key) else { return };
        let was_suspect = std::mem::take(&mut entry.is_suspect);
        if was_suspect && !entry.has_version_of(value.as_ref()) {
            // Its watch is late, or has ended with an immutable object.
            let stop = entry.watch.as_mut().map(|stop| {
                std::mem::take(stop).cancel();
                stop.clone()
            });
            drop(entries);
            self.inner.put(&key, value, None);
            if let Some(stop) = stop {
                sampan_util::spawn(watch(self.inner.clone(), key, stop));
            }
        } else if !entry.live {
            entry.value = value;
            entry.read_at = Some(Instant::now());
        }
    }

    fn invalidate(&self, namespace: &str, name: &str) {
        if let Some(entry) = self.inner.entries.lock().get_mut(&(namespace.to_owned(), name.to_owned())) {
            entry.is_suspect = true;
        }
    }

    fn pin(&self, namespace: &str, name: &str, pod: &str) {
        let key = (namespace.to_owned(), name.to_owned());
        let mut entries = self.inner.entries.lock();
        let watches = entries.values().filter(|entry| entry.watch.is_some()).count();
        let entry = entries.entry(key.clone()).or_default();
        entry.users.insert(pod.to_owned());
        entry.is_suspect |= entry.is_settled();
        if entry.watch.is_none() && watches < MAX_WATCHES {
            let stop = CancellationToken::new();
            entry.watch = Some(stop.clone());
            sampan_util::spawn(watch(self.inner.clone(), key, stop));
        }
    }

    fn unpin(&self, namespace: &str, name: &str, pod: &str) {
        let key = (namespace.to_owned(), name.to_owned());
        let mut entries = self.inner.entries.lock();
        let Some(entry) = entries.get_mut(&key) else { return };
        entry.users.remove(pod);
        if entry.users.is_empty() {
            if let Some(stop) = &entry.watch {
                stop.cancel();
            }
            entries.remove(&key);
        }
    }

    async fn refresh(&self) {
        let unwatched: Vec<Key> = {
            let entries = self.inner.entries.lock();
            entries.iter().filter(|(_, entry)| !entry.live).map(|(key, _)| key.clone()).collect()
        };
        for key in unwatched {
            let api: Api<K> = Api::namespaced(self.inner.client.clone(), &key.0);
            match api.get_opt(&key.1).await {
                Ok(value) => self.inner.put(&key, value.map(Arc::new), None),
                Err(error) => tracing::debug!(
                    name = key.1,
                    error = api_error::message(&error),
                    "failed to refresh a cached object"
                ),
            }
        }
    }
}

impl<K: Object> Inner<K> {
    /// Stores an object's new state and notifies the pods that refer to it if it changed. The result of a watch that
    /// has been ended is ignored.
    fn put(&self, key: &Key, value: Option<Arc<K>>, from: Option<&CancellationToken>) {
        let changed = {
            let mut entries = self.entries.lock();
            let Some(entry) = entries.get_mut(key) else { return };
            if from.is_some_and(CancellationToken::is_cancelled) {
                return;
            }
            let known = entry.read_at.is_some();
            let changed = !entry.has_version_of(value.as_ref());
            entry.live = from.is_some();
            entry.read_at = Some(Instant::now());
            entry.value = value;
            (known && changed).then(|| entry.users.clone())
        };
        if let Some(users) = changed {
            (self.on_change)(&users);
        }
    }

    /// An object's watch has failed: until it works again, the object is read like one without a watch.
    fn not_live(&self, key: &Key) {
        if let Some(entry) = self.entries.lock().get_mut(key) {
            entry.live = false;
        }
    }

    /// Whether the watch of an object can end because the object never changes again.
    fn is_settled(&self, key: &Key) -> bool {
        self.entries.lock().get(key).is_some_and(Entry::is_settled)
    }
}

/// Watches one object.
async fn watch<K: Object>(inner: Arc<Inner<K>>, key: Key, stop: CancellationToken) {
    let api: Api<K> = Api::namespaced(inner.client.clone(), &key.0);
    let (mut listed, settled) = (None, stop.child_token());
    // After a failure, only a list ends the periodic reads.
    let fields = format!("metadata.name={}", key.1);
    let options = Options { fields, recovery: Recovery::List, ..Options::default() };
    let events = list_watch_with(api, options, |event| {
        match event {
            Event::ListStarted => listed = None,
            Event::Listed(object) => listed = Some(Arc::new(object)),
            Event::ListEnded => inner.put(&key, listed.take(), Some(&stop)),
            Event::Put(object) => inner.put(&key, Some(Arc::new(object)), Some(&stop)),
            Event::Deleted(_) | Event::Undecodable(EventKind::Deleted, _) => {
                inner.put(&key, None, Some(&stop))
            }
            Event::Undecodable(..) => {}
            Event::Failed => inner.not_live(&key),
        }
        if inner.is_settled(&key) {
            settled.cancel();
        }
    });
    settled.run_until_cancelled(events).await;
}
