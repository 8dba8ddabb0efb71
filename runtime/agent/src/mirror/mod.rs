//! The node's copy of the objects that it needs to run its pods without a server: its Node, its pods, and the objects
//! that they refer to.
//!
//! It is filled from the responses to the kubelet's client ([`crate::offline`]), kept
//! in memory for local clients, and written to an encrypted file when something changed that a start
//! would need. If the file cannot be read, the node logs a warning and starts when
//! a server is connected.
//!
//! What the node has changed itself is an overlay with a file of its own. Reads give both as one.

mod contents;
mod events;
mod overlay;
mod own;
mod packed;
mod saving;
mod seal;
mod shelf;
mod store;
mod views;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use sampan_api::meta::ObjectMeta;
use sampan_api::scheme::{self, Resource};
use sampan_apiserver::stored;
use sampan_store::Storage;
use sampan_util::file;
use serde_json::Value;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::error::AgentError;
use contents::{Contents, JobPod, Row, SHELF, TokenRow};
pub(crate) use contents::{JOB_DELAY, VIEWS};
pub(crate) use events::EventState;
use overlay::Overlay;
pub(crate) use own::Unreported;
use seal::Seal;
use store::CopyStore;
pub(crate) use views::Snapshot;

/// How many missing objects are remembered; then the list is cleared.
const MAX_ABSENT: usize = 4096;

/// The configuration of a mirror.
#[derive(Clone, Debug)]
pub struct MirrorConfig {
    /// The directory for the file and its key; created with mode 0700 if it is missing.
    pub directory: PathBuf,
    /// The node's name.
    pub node: String,
    /// The approximate size limit of the file in bytes. Config maps and secrets that do not fit are
    /// left out, the largest first. A small machine has a lower limit.
    pub limit: usize,
}

/// The node's copy. Shared behind an `Arc`.
pub struct Mirror {
    node: String,
    limit: usize,
    path: PathBuf,
    seal: Seal,
    hasher: RandomState,
    cached: Mutex<Contents>,
    /// The node's own changes. It is locked after `cached`.
    own: Mutex<Overlay>,
    own_path: PathBuf,
    /// The hash of the overlay that was written last; locked during a write, as `writing` is for the other file.
    own_written: tokio::sync::Mutex<u64>,
    writing: tokio::sync::Mutex<()>,
    changes: watch::Sender<()>,
    pods_listed: watch::Sender<u64>,
    /// The kinds that a server has listed whole in this run; `None` if the file had them all.
    listed: Mutex<Option<BTreeSet<String>>>,
    /// The servers' versions of the Node and its Lease, if this node has changed them since.
    sent: Mutex<BTreeMap<Bytes, Bytes>>,
    /// Filled when an API server asks for it.
    store: OnceLock<Arc<CopyStore>>,
    /// Config maps and secrets that do not exist according to a server.
    absent: Mutex<BTreeSet<Bytes>>,
    /// For each kind that is being listed in pages: the token of the next page, and the objects that no page had yet.
    lists: Mutex<BTreeMap<String, (String, ObjectNames)>>,
    saving: Mutex<SaveSchedule>,
    wake: Notify,
    /// Increases when pods are added or removed.
    pods: watch::Sender<u64>,
}

/// Namespaces and names of objects.
type ObjectNames = BTreeSet<(String, String)>;

/// When the file is written next.
#[derive(Debug, Default)]
struct SaveSchedule {
    due: Option<Instant>,
    last: Option<Instant>,
    /// The hash of the content that was written last.
    written: u64,
    /// The UIDs of Jobs' pods that came after the last write.
    unsaved_jobs: BTreeSet<String>,
    /// Whether a Delegation has a Job that has not ended, and whether one had at the last write.
    has_open_jobs: bool,
    file_has_open_jobs: bool,
    /// When the overlay's file is written next.
    own_due: Option<Instant>,
}

impl std::fmt::Debug for Mirror {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Mirror").field("objects", &self.cached.lock().rows.len()).finish_non_exhaustive()
    }
}

impl Mirror {
    /// Reads the file of an earlier run.
    ///
    /// # Errors
    /// When the directory or the key cannot be used. A damaged file is no error.
    pub fn open(config: MirrorConfig) -> Result<Arc<Self>, AgentError> {
        let directory = &config.directory;
        file::make_private_dir(directory)
            .map_err(|source| AgentError::File { path: directory.clone(), source })?;
        let seal = Seal::load_or_create(&directory.join("mirror.key"), &config.node)?;
        let path = directory.join("mirror");
        let cached = read(&path, &seal);
        let hasher = RandomState::new();
        let file_has_open_jobs = cached.rows.keys().any(|key| key.starts_with(SHELF.as_bytes()));
        let saving =
            SaveSchedule { written: hasher.hash_one(&cached), file_has_open_jobs, ..SaveSchedule::default() };
        let own_path = directory.join("mirror.own");
        let own = own::read(&own_path, &seal);
        let own_written = hasher.hash_one(postcard::to_vec(&own).unwrap_or_default());
        let listed = cached.rows.is_empty().then(BTreeSet::new);
        Ok(Arc::new(Self {
            node: config.node,
            // The next start must be able to read the file, also with its pods, which are never left out.
            limit: config.limit.min(usize::try_from(size_limit() / 2).unwrap_or(usize::MAX)),
            path,
            seal,
            hasher,
            cached: Mutex::new(cached),
            own: Mutex::new(own),
            own_path,
            own_written: tokio::sync::Mutex::new(own_written),
            writing: tokio::sync::Mutex::default(),
            changes: watch::Sender::default(),
            pods_listed: watch::Sender::default(),
            listed: Mutex::new(listed),
            sent: Mutex::default(),
            store: OnceLock::new(),
            absent: Mutex::default(),
            lists: Mutex::default(),
            saving: Mutex::new(saving),
            wake: Notify::new(),
            pods: watch::Sender::new(0),
        }))
    }

    /// The node's name.
    pub fn node(&self) -> &str {
        &self.node
    }

    /// Whether the node can start from it: it contains the node's object, so its pods
    /// are from a server.
    pub fn is_usable(&self) -> bool {
        scheme::by_gvr("", "v1", "nodes").is_some_and(|nodes| self.get(nodes, "", &self.node).is_some())
    }

    /// The objects as a store for an API server.
    pub fn storage(&self) -> Arc<dyn Storage> {
        // The lock is held until the store is set, so that it misses no change.
        let (cached, own) = (self.cached.lock(), self.own.lock());
        let store = self.store.get_or_init(|| {
            let store = CopyStore::new();
            fill(&store, &cached, &own);
            Arc::new(store)
        });
        store.clone()
    }

    /// One object; `namespace` is empty for cluster-scoped ones.
    pub fn get(&self, resource: &Resource, namespace: &str, name: &str) -> Option<Value> {
        let key = stored::key(resource, namespace, name)?;
        own::view(&self.cached.lock(), &self.own.lock(), &key)
    }

    /// All objects of a kind.
    pub fn list(&self, resource: &Resource) -> Vec<Value> {
        let mut objects = Vec::new();
        self.visit(resource, &mut |object| objects.push(object));
        objects
    }

    /// Passes each object of a kind to `visit`, which must not use the mirror.
    pub(crate) fn visit(&self, resource: &Resource, visit: &mut dyn FnMut(Value)) {
        let Some(prefix) = stored::prefix(resource, "") else { return };
        let (cached, own) = (self.cached.lock(), self.own.lock());
        let keys = cached.rows.keys().chain(own.rows.keys()).filter(|key| key.starts_with(prefix.as_bytes()));
        let keys: BTreeSet<&Bytes> = keys.collect();
        keys.into_iter().filter_map(|key| own::view(&cached, &own, key)).for_each(visit);
    }

    /// Whether it has all of the node's objects of a kind, as of some time.
    pub(crate) fn is_complete(&self, resource: &Resource) -> bool {
        self.listed.lock().as_ref().is_none_or(|listed| listed.contains(&resource.qualified()))
    }

    /// Whether an object was too large for the file: if it is missing here after a restart, it may still
    /// exist.
    pub fn was_left_out(&self, resource: &Resource, namespace: &str, name: &str) -> bool {
        stored::key(resource, namespace, name).is_some_and(|key| self.cached.lock().left_out.contains(&key))
    }

    /// Whether a server has said in this run that an object does not exist.
    pub fn is_absent(&self, resource: &Resource, namespace: &str, name: &str) -> bool {
        stored::key(resource, namespace, name).is_some_and(|key| self.absent.lock().contains(&key))
    }

    /// Stores an object from a server. Objects older than the stored one, and those of
    /// other nodes, are ignored.
    pub fn put(&self, resource: &Resource, mut object: Value) {
        if !self.is_ours(resource, &object) {
            // A pod that is bound to another node never was on this one; a pod that lost its node was deleted.
            return;
        }
        sampan_api::meta::remove(&mut object, "managedFields");
        let Some(mut new) = stored::encode(resource, object) else { return };
        // The encoder's buffer is up to twice as large as the key.
        new.key = Bytes::copy_from_slice(&new.key);
        let mut cached = self.cached.lock();
        let old = cached.rows.get(&new.key);
        // Responses may come out of order. A new object with the same name is not older, whatever its version.
        if old.is_some_and(|old| old.revision > new.revision && uid(&old.value.text()) == uid(&new.value)) {
            return;
        }
        let old = old.map(|old| old.value.clone());
        let (before, fresh) = (old.as_ref().map(packed::Packed::text), old.is_none());
        cached.left_out.remove(&new.key);
        self.sent.lock().remove(&new.key);
        self.absent.lock().remove(&new.key);
        cached.rows.insert(new.key.clone(), Row { value: new.value.clone().into(), revision: new.revision });
        let is_overlaid = self.follow(&cached, &new.key, old.as_ref());
        if !is_overlaid && let Some(store) = self.store.get() {
            store.put(new.key, new.value.clone(), Some(new.revision));
        }
        drop(cached);
        let due = self.urgency(resource, before.as_deref(), Some(&new.value));
        self.changed(resource, fresh, due);
    }

    /// An object was deleted.
    pub fn remove(&self, resource: &Resource, namespace: &str, name: &str) {
        let Some(key) = stored::key(resource, namespace, name) else { return };
        let mut cached = self.cached.lock();
        cached.left_out.remove(&key);
        self.sent.lock().remove(&key);
        self.record_absent(resource, &key);
        let Some(old) = cached.rows.remove(&key) else { return };
        let is_overlaid = self.follow(&cached, &key, Some(&old.value));
        if !is_overlaid && let Some(store) = self.store.get() {
            store.remove(&key);
        }
        drop(cached);
        self.changed(resource, true, self.urgency(resource, Some(&old.value.text()), None));
    }

    /// Passes a server's change of an object from `old` to the overlay. Returns whether the overlay has shown the result
    /// to local clients, or keeps it from them.
    fn follow(&self, cached: &Contents, key: &Bytes, old: Option<&packed::Packed>) -> bool {
        let mut own = self.own.lock();
        let has_changed = own.follow_pod(key, old, cached.rows.get(key).map(|row| &row.value));
        let is_overlaid = own.rows.contains_key(key);
        if has_changed {
            self.show(cached, &own, key);
            drop(own);
            // The row that hides a pod must be on the disk no later than the pod.
            self.save_own_soon(Duration::ZERO);
        }
        has_changed || is_overlaid
    }

    /// How long a server's change may wait. The file is written whole, so a CronJob's pods would cost the device that
    /// much at each run. They wait, unless the file has them as running: a start from it would run them again.
    fn urgency(&self, resource: &Resource, old: Option<&[u8]>, new: Option<&[u8]>) -> Option<Duration> {
        let due = contents::urgency(old, new)?;
        if resource.plural != "pods" {
            return Some(due);
        }
        let (before, after) = (old.map(JobPod::of), new.map(JobPod::of));
        let mut saving = self.saving.lock();
        if saving.file_has_open_jobs {
            return Some(due);
        }
        let unsaved = &mut saving.unsaved_jobs;
        let may_wait = match (before, after) {
            (None, Some(Some(pod))) => {
                unsaved.insert(pod.uid);
                true
            }
            (Some(Some(pod)), None | Some(Some(_))) => pod.has_ended || unsaved.contains(&pod.uid),
            _ => false,
        };
        Some(if may_wait { JOB_DELAY } else { due })
    }

    fn record_absent(&self, resource: &Resource, key: &Bytes) {
        if !matches!(resource.plural.as_str(), "configmaps" | "secrets") {
            return;
        }
        let mut absent = self.absent.lock();
        if absent.len() >= MAX_ABSENT {
            absent.clear();
        }
        absent.insert(key.clone());
    }

    /// Stores a page of a list of all objects of a kind. `from` is the continue token that asked for it and `next` the
    /// one that it carries; they are empty for the first and the last page. Objects that no page has were deleted.
    pub fn put_page(&self, resource: &Resource, objects: Vec<Value>, from: &str, next: &str) {
        let mut lists = self.lists.lock();
        let unseen = match lists.entry(resource.qualified()) {
            _ if from.is_empty() => Some(self.object_names(resource)),
            Entry::Occupied(list) if list.get().0 == from => Some(list.remove().1),
            // Another list of the kind has begun since.
            _ => None,
        };
        if let Some(mut unseen) = unseen {
            for object in &objects {
                unseen.remove(&namespace_and_name(object));
            }
            if next.is_empty() {
                lists.remove(&resource.qualified());
                unseen.iter().for_each(|(namespace, name)| self.remove(resource, namespace, name));
                if let Some(listed) = self.listed.lock().as_mut() {
                    listed.insert(resource.qualified());
                }
            } else {
                lists.insert(resource.qualified(), (next.to_owned(), unseen));
            }
        }
        for object in objects {
            self.put(resource, object);
        }
    }

    /// Whether a list of a kind has pages to come.
    pub(crate) fn is_being_listed(&self, resource: &Resource) -> bool {
        self.lists.lock().contains_key(&resource.qualified())
    }

    fn object_names(&self, resource: &Resource) -> ObjectNames {
        let Some(prefix) = stored::prefix(resource, "") else { return ObjectNames::new() };
        let cached = self.cached.lock();
        let keys = cached.rows.keys().filter_map(|key| std::str::from_utf8(key).ok()?.strip_prefix(&prefix));
        let places = keys.map(|key| key.split_once('/').unwrap_or(("", key)));
        places.map(|(namespace, name)| (namespace.to_owned(), name.to_owned())).collect()
    }

    /// Applies a change of the Node or its Lease that could not be sent: the resourceVersion
    /// stays the server's. Returns the changed object.
    pub fn amend(
        &self,
        resource: &Resource,
        namespace: &str,
        name: &str,
        change: impl FnOnce(&mut Value),
    ) -> Option<Value> {
        let key = stored::key(resource, namespace, name)?;
        let mut cached = self.cached.lock();
        let row = cached.rows.get_mut(&key)?;
        let (before, revision) = (row.value.text(), row.revision);
        let mut object = stored::decode(&before, revision)?;
        change(&mut object);
        sampan_api::meta::set_resource_version(&mut object, revision);
        let new = stored::encode(resource, object.clone()).filter(|new| new.key == key)?;
        let due = contents::urgency(Some(&before), Some(&new.value));
        if before != new.value {
            row.value = new.value.clone().into();
            self.sent.lock().entry(key.clone()).or_insert(before);
            drop(cached);
            if let Some(store) = self.store.get() {
                store.put(key, new.value, None);
            }
            self.changed(resource, false, due);
        }
        Some(object)
    }

    /// An object without this node's own changes: the version that the servers presumably have.
    pub fn as_sent(&self, resource: &Resource, namespace: &str, name: &str) -> Option<Value> {
        let key = stored::key(resource, namespace, name)?;
        let row = self.cached.lock().rows.get(&key).cloned()?;
        let sent = self.sent.lock().get(&key).cloned();
        stored::decode(&sent.unwrap_or_else(|| row.value.text()), row.revision)
    }

    /// Ends the watches of local clients, so that they list the objects again: they may have seen changes that only
    /// this node has. Called when a server can be reached again.
    pub fn refresh_readers(&self) {
        if let Some(store) = self.store.get() {
            fill(store, &self.cached.lock(), &self.own.lock());
        }
    }

    /// The newest response to a token request, if there is one, even if the token has expired.
    pub fn token(&self, asked: &str) -> Option<Bytes> {
        self.cached.lock().tokens.get(asked).map(|token| token.answer.clone())
    }

    /// Stores the response to a request for a token that is bound to the pod with this UID.
    pub fn put_token(&self, asked: String, pod: &str, answer: Bytes) {
        let token = TokenRow { pod: pod.to_owned(), answer };
        let known = self.cached.lock().tokens.insert(asked, token).is_some();
        let may_wait = self.saving.lock().unsaved_jobs.contains(pod);
        self.save_soon(if may_wait { JOB_DELAY } else { contents::token_urgency(known) });
    }

    /// Namespaces and service accounts of pods that are missing here, as `(resource,
    /// namespace, name)`.
    pub fn missing_companions(&self) -> Vec<(&'static Resource, String, String)> {
        let wanted = self.cached.lock().references(&[]);
        let missing = wanted.into_iter().filter_map(|(plural, namespace, name)| {
            let resource = scheme::by_gvr("", "v1", plural)?;
            let companion = matches!(plural, "namespaces" | "serviceaccounts");
            let missing = companion && self.get(resource, &namespace, &name).is_none();
            missing.then_some((&**resource, namespace, name))
        });
        missing.collect()
    }

    /// Changes when pods are added or removed.
    pub fn pods_changed(&self) -> watch::Receiver<u64> {
        self.pods.subscribe()
    }

    /// Whether an object belongs to this node. Objects of other kinds come only if the node has
    /// requested them.
    fn is_ours(&self, resource: &Resource, object: &Value) -> bool {
        match resource.plural.as_str() {
            "pods" => object.pointer("/spec/nodeName").and_then(Value::as_str) == Some(&self.node),
            "nodes" => ObjectMeta::of(object).name() == self.node,
            _ => true,
        }
    }

    fn changed(&self, resource: &Resource, came_or_went: bool, due: Option<Duration>) {
        if came_or_went && resource.plural == "pods" {
            self.pods.send_modify(|count| *count += 1);
        }
        if matches!(resource.plural.as_str(), "pods" | "nodes") {
            self.announce();
        }
        // Leases are only valid for a short time, so they are not written.
        if let Some(due) = due.filter(|_| resource.plural != "leases") {
            self.save_soon(due.max(contents::save_delay(&resource.plural)));
        }
    }
}

fn fill(store: &CopyStore, cached: &Contents, own: &Overlay) {
    let is_shown = |key: &Bytes| !key.starts_with(VIEWS.as_bytes()) && !own.rows.contains_key(key);
    let served = cached.rows.iter().filter(|(key, _)| is_shown(key));
    let served = served.map(|(key, row)| (key.clone(), row.value.text(), row.revision));
    let changed = own.rows.keys().filter_map(|key| Some((key.clone(), own.view(key, None)?.text(), 1)));
    let events = own.events.iter().map(|row| (row.key.clone(), row.event.text(), 1));
    store.reset(served.chain(changed).chain(events));
}

/// The most bytes of the mirror's file, and of a response that fills it: a quarter of the machine's memory. Decoding
/// more would take all of it. The node's own loops take no lease, so that clients cannot starve them.
pub(crate) fn size_limit() -> u64 {
    2 * sampan_resources::Budget::default().capacity()
}

/// Reads the file; if it cannot be used, logs a warning and returns nothing.
fn read(path: &std::path::Path, seal: &Seal) -> Contents {
    let why = match sampan_util::bounded::read_file(path, size_limit()) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Contents::default(),
        Err(error) => error.to_string(),
        Ok(sealed) => match seal.open(&sealed) {
            Err(error) => error.to_string(),
            Ok(plain) => match postcard::from_bytes(&plain) {
                Ok(contents) => return contents,
                Err(error) => error.to_string(),
            },
        },
    };
    sampan_util::kept::repaired(path, why);
    Contents::default()
}

fn uid(value: &[u8]) -> Option<String> {
    let object: Value = serde_json::from_slice(value).ok()?;
    Some(ObjectMeta::of(&object).uid().to_owned())
}

fn namespace_and_name(object: &Value) -> (String, String) {
    let about = ObjectMeta::of(object);
    (about.namespace().to_owned(), about.name().to_owned())
}

#[cfg(test)]
mod tests;
