//! An informer: one watch of a kind keeps a cache that many read and one writes.
//!
//! Flow: list and watch → cache → handlers. Handlers run in the informer's task, one change at
//! a time and in the API's order, after the cache holds the change; they must not block (they
//! push keys to a [`crate::WorkQueue`]). A change that a broken watch hid is found by comparing
//! on the next list, so handlers see every object's latest state, though not every state between.
//!
//! An object that cannot be decoded keeps its last decodable state in the cache, if it had one, until it is
//! corrected or deleted: taking it out would stop a pod or a service that still exists.

use std::collections::HashMap;
use std::fmt;
use std::fmt::Debug;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Instant;

use kube::Api;
use parking_lot::RwLock;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::cache::{Cache, CachedObject, typed};
pub use crate::cache::{ObjectKey, Reader, WriteRevision};
use crate::list_watch::{Event, EventKind, Identity, Options, list_watch_with};

/// What happened to an object.
#[derive(Clone, Debug)]
pub enum Change<K> {
    /// It is new to the cache.
    Added(Arc<K>),
    /// It was replaced.
    Updated {
        /// What the cache held before.
        old: Arc<K>,
        /// What it holds now.
        new: Arc<K>,
    },
    /// It was deleted; this is the last state known.
    Deleted(Arc<K>),
}

impl<K: kube::Resource> Change<K> {
    /// The object, as new as known.
    pub fn object(&self) -> &Arc<K> {
        match self {
            Self::Added(object) | Self::Updated { new: object, .. } | Self::Deleted(object) => object,
        }
    }

    /// The object's key.
    pub fn key(&self) -> ObjectKey {
        ObjectKey::of(self.object().as_ref())
    }
}

type Handler<K> = Box<dyn Fn(&Change<K>) + Send + Sync>;
type Trim<K> = Box<dyn Fn(&mut K) + Send + Sync>;

/// What a list has found so far.
struct Listing {
    started: Instant,
    objects: HashMap<ObjectKey, CachedObject>,
}

impl Listing {
    fn add(&mut self, object: CachedObject) {
        self.objects.insert(ObjectKey::named_by(object.metadata()), object);
    }
}

impl Default for Listing {
    fn default() -> Self {
        Self { started: Instant::now(), objects: HashMap::new() }
    }
}

/// Watches one kind. Built, given its handlers, then run; only [`Informer::run`] writes the cache.
pub struct Informer<K> {
    api: Api<K>,
    options: Options,
    cache: Arc<RwLock<Cache>>,
    synced: watch::Sender<bool>,
    handlers: Vec<Handler<K>>,
    trim: Vec<Trim<K>>,
}

impl<K> Debug for Informer<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Informer").field("handlers", &self.handlers.len()).finish_non_exhaustive()
    }
}

impl<K> Informer<K>
where
    K: kube::Resource + Clone + DeserializeOwned + Debug + Send + Sync + 'static,
{
    /// An informer over the objects of `api` that a field selector picks (empty: all).
    pub fn new(api: Api<K>, fields: &str) -> Self {
        Self {
            api,
            options: Options { fields: fields.to_owned(), ..Options::default() },
            cache: Arc::default(),
            synced: watch::Sender::new(false),
            handlers: Vec::new(),
            trim: Vec::new(),
        }
    }

    /// Drops what no reader needs before an object enters the cache.
    #[must_use]
    pub fn trim(mut self, trim: impl Fn(&mut K) + Send + Sync + 'static) -> Self {
        self.add_trim(trim);
        self
    }

    /// The same for a shared informer. It applies after the earlier ones.
    pub fn add_trim(&mut self, trim: impl Fn(&mut K) + Send + Sync + 'static) {
        self.trim.push(Box::new(trim));
    }

    /// Adds a query parameter to the informer's requests.
    pub fn parameter(&mut self, name: &'static str, value: &str) {
        self.options.parameters.push((name, value.to_owned()));
    }

    /// Adds a handler; it also sees every object of the first list, as added.
    pub fn on_change(&mut self, handler: impl Fn(&Change<K>) + Send + Sync + 'static) {
        self.handlers.push(Box::new(handler));
    }

    /// A reader of the cache.
    pub fn reader(&self) -> Reader<K> {
        Reader { cache: self.cache.clone(), synced: self.synced.subscribe(), kind: PhantomData }
    }

    /// Lists and watches until `shutdown`. Failures are logged and retried with back-off.
    pub async fn run(self, shutdown: CancellationToken) {
        let mut listing = Listing::default();
        let events =
            list_watch_with(self.api.clone(), self.options.clone(), |event| self.apply(event, &mut listing));
        shutdown.run_until_cancelled(events).await;
    }

    fn apply(&self, event: Event<K>, listing: &mut Listing) {
        let trimmed = |mut object| -> CachedObject {
            self.trim.iter().for_each(|trim| trim(&mut object));
            Arc::new(object)
        };
        let notify = &|old: Option<&CachedObject>, new: Option<&CachedObject>| {
            let change = match (old.and_then(typed), new.and_then(typed)) {
                (Some(old), Some(new)) => Change::Updated { old, new },
                (None, Some(new)) => Change::Added(new),
                (Some(old), None) => Change::Deleted(old),
                (None, None) => return,
            };
            self.handlers.iter().for_each(|handler| handler(&change));
        };
        match event {
            Event::ListStarted => *listing = Listing::default(),
            Event::Listed(object) => listing.add(trimmed(object)),
            Event::ListEnded => {
                replace(&self.cache, std::mem::take(listing), notify);
                self.synced.send_replace(true);
            }
            Event::Put(object) => store(&self.cache, trimmed(object), notify),
            Event::Deleted(object) => remove(&self.cache, &trimmed(object), notify),
            Event::Undecodable(seen, identity) => skip(&self.cache, seen, &identity, listing, notify),
            Event::Failed => {}
        }
    }
}

/// Tells the handlers of an object's state before and after a change.
type Notify<'a> = &'a dyn Fn(Option<&CachedObject>, Option<&CachedObject>);

/// Brings the cache to what a list found, in one step: readers never see half of a list.
fn replace(cache: &RwLock<Cache>, listing: Listing, notify: Notify<'_>) {
    let mut cache = cache.write();
    let vanished: Vec<ObjectKey> =
        cache.keys().filter(|key| !listing.objects.contains_key(key)).cloned().collect();
    let removed: Vec<CachedObject> = vanished.iter().filter_map(|key| cache.remove(key)).collect();
    let stored: Vec<_> = listing.objects.into_values().map(|new| (cache.insert(new.clone()), new)).collect();
    cache.listed(listing.started);
    drop(cache);
    removed.iter().for_each(|old| notify(Some(old), None));
    stored.iter().for_each(|(old, new)| compare(old.as_ref(), new, notify));
}

fn store(cache: &RwLock<Cache>, object: CachedObject, notify: Notify<'_>) {
    let old = cache.write().insert(object.clone());
    compare(old.as_ref(), &object, notify);
}

fn remove(cache: &RwLock<Cache>, last: &CachedObject, notify: Notify<'_>) {
    let held = {
        let mut cache = cache.write();
        cache.observe_revision(last.as_ref());
        cache.remove(&ObjectKey::named_by(last.metadata()))
    };
    if held.is_some() {
        notify(Some(last), None);
    }
}

/// Handles an object that cannot be decoded.
fn skip(
    cache: &RwLock<Cache>,
    seen: EventKind,
    object: &Identity,
    listing: &mut Listing,
    notify: Notify<'_>,
) {
    let key = ObjectKey::new(&object.namespace, &object.name);
    let held = cache.read().get(&key);
    // The name may have been used again.
    let kept =
        held.filter(|held| seen != EventKind::Deleted && held.metadata().uid.as_ref() == Some(&object.uid));
    if seen == EventKind::Listed {
        kept.into_iter().for_each(|held| listing.add(held));
        return;
    }
    let removed = {
        let mut cache = cache.write();
        cache.observe_resource_version(&object.resource_version);
        if kept.is_some() { None } else { cache.remove(&key) }
    };
    if let Some(old) = &removed {
        notify(Some(old), None);
    }
}

/// Tells what happened when `new` took the place of `old`.
fn compare(old: Option<&CachedObject>, new: &CachedObject, notify: Notify<'_>) {
    match old.map(|old| old.metadata()) {
        Some(was) if was.resource_version == new.metadata().resource_version => {}
        // A name used again between two lists: two changes, not one.
        Some(was) if was.uid != new.metadata().uid => {
            notify(old, None);
            notify(None, Some(new));
        }
        _ => notify(old, Some(new)),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::ConfigMap;
    use parking_lot::Mutex;

    fn config_map(name: &str, uid: &str, version: &str) -> ConfigMap {
        ConfigMap {
            metadata: kube::api::ObjectMeta {
                name: Some(name.into()),
                namespace: Some("ns".into()),
                uid: Some(uid.into()),
                resource_version: Some(version.into()),
                ..Default::default()
            },
            ..Default::default()
        }
    }

    fn informer() -> (Informer<ConfigMap>, Arc<Mutex<Vec<String>>>) {
        let mut informer = Informer::new(Api::all(unused_client()), "");
        let seen = Arc::new(Mutex::new(Vec::new()));
        let log = seen.clone();
        informer.on_change(move |change| {
            let verb = match change {
                Change::Added(_) => "added",
                Change::Updated { .. } => "updated",
                Change::Deleted(_) => "deleted",
            };
            log.lock().push(format!("{verb} {}", change.key()));
        });
        (informer, seen)
    }

    /// A client that is never called: these tests feed events by hand.
    pub(crate) fn unused_client() -> kube::Client {
        let service = tower::service_fn(|_: http::Request<kube::client::Body>| async {
            Ok::<_, std::convert::Infallible>(http::Response::new(kube::client::Body::empty()))
        });
        kube::Client::new(service, "default")
    }

    #[tokio::test]
    async fn a_second_list_reports_what_the_watch_missed() {
        let (informer, seen) = informer();
        let mut listing = Listing::default();
        for event in [
            Event::ListStarted,
            Event::Listed(config_map("kept", "1", "1")),
            Event::Listed(config_map("gone", "2", "1")),
            Event::ListEnded,
        ] {
            informer.apply(event, &mut listing);
        }
        assert!(informer.reader().is_synced());
        seen.lock().clear();
        for event in [
            Event::ListStarted,
            Event::Listed(config_map("kept", "1", "1")),
            Event::Listed(config_map("new", "3", "5")),
            Event::ListEnded,
        ] {
            informer.apply(event, &mut listing);
        }
        assert_eq!(*seen.lock(), ["deleted ns/gone", "added ns/new"]);
        assert_eq!(informer.reader().len(), 2);
    }

    #[tokio::test]
    async fn an_undecodable_object_keeps_its_last_state_until_it_is_deleted() {
        let (informer, seen) = informer();
        let odd = |event, name: &str, uid: &str, version: &str| {
            let identity = Identity {
                namespace: "ns".into(),
                name: name.into(),
                uid: uid.into(),
                resource_version: version.into(),
            };
            Event::Undecodable(event, identity)
        };
        let mut listing = Listing::default();
        for event in [
            Event::Put(config_map("a", "1", "1")),
            Event::Put(config_map("b", "2", "2")),
            odd(EventKind::Put, "a", "1", "3"),
            Event::ListStarted,
            odd(EventKind::Listed, "a", "1", "3"),
            odd(EventKind::Listed, "b", "another", "4"),
            Event::Listed(config_map("c", "3", "5")),
            Event::ListEnded,
        ] {
            informer.apply(event, &mut listing);
        }
        assert!(informer.reader().is_synced());
        assert_eq!(
            std::mem::take(&mut *seen.lock()),
            ["added ns/a", "added ns/b", "deleted ns/b", "added ns/c"]
        );
        let write = WriteRevision::of(&config_map("a", "1", "6"));
        informer.apply(odd(EventKind::Deleted, "a", "1", "6"), &mut listing);
        assert_eq!(*seen.lock(), ["deleted ns/a"]);
        assert_eq!(informer.reader().len(), 1);
        assert!(informer.reader().reflects(&write));
    }

    #[tokio::test]
    async fn a_reused_name_is_a_deletion_and_an_addition() {
        let (informer, seen) = informer();
        let mut listing = Listing::default();
        informer.apply(Event::Put(config_map("a", "1", "1")), &mut listing);
        informer.apply(Event::Put(config_map("a", "1", "2")), &mut listing);
        informer.apply(Event::Put(config_map("a", "9", "3")), &mut listing);
        informer.apply(Event::Deleted(config_map("a", "9", "4")), &mut listing);
        assert_eq!(
            *seen.lock(),
            ["added ns/a", "updated ns/a", "deleted ns/a", "added ns/a", "deleted ns/a"]
        );
    }
}
