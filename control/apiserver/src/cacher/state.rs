//! The cache of one resource. Written by the feed alone; read by all requests.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use parking_lot::Mutex;
use sampan_api::gateway;
use sampan_api::status::Status;
use tokio::sync::watch;

use super::limits::{Limits, Residence};
use super::object::Object;
use super::pending::Pending;
use super::selection::Selection;
use super::sites::{Parsed, Scope};
use super::watcher::{Delivery, Start, Subscription, Watchers};
use crate::quota::{Class, Quota};
use sampan_kinds::strategy::Strategy;

/// At most so many past events are kept; see also [`Limits::history`].
const HISTORY_EVENTS: usize = 1024;
/// So many past events are kept however old: after a long outage, a watch of a quiet resource then needs no new list.
const HISTORY_FLOOR: usize = 16;

/// One change of one object.
#[derive(Debug)]
pub(super) struct Event {
    pub(super) revision: u64,
    /// The state after the change; `None` once deleted.
    pub(super) now: Option<Arc<Object>>,
    /// The state before, if there was one.
    pub(super) before: Option<Arc<Object>>,
}

impl Event {
    fn size(&self) -> usize {
        self.before.as_ref().map_or(0, |o| o.memory()) + size_of::<Self>()
    }
}

/// The cache of one resource.
pub(crate) struct Cacher {
    /// Its storage prefix: `core/pods`.
    storage_prefix: String,
    class: Class,
    strategy: Arc<dyn Strategy>,
    state: Mutex<State>,
    pub(crate) pending: Pending,
    /// The bytes against which the next object is packed.
    base: Mutex<Arc<[u8]>>,
    common: CacheContext,
}

/// What all caches of a server have in common.
#[derive(Clone)]
pub(super) struct CacheContext {
    pub(super) progress: watch::Receiver<u64>,
    pub(super) limits: Arc<Limits>,
    pub(super) quota: Arc<Quota>,
}

#[derive(Default)]
struct State {
    objects: BTreeMap<Box<str>, Arc<Object>>,
    /// What the objects count, see [`Object::charge`].
    charged: u64,
    history: VecDeque<Event>,
    history_bytes: usize,
    /// Every event after this revision is in `history`.
    oldest: u64,
    /// The newest event applied.
    newest: u64,
    watchers: Watchers,
}

/// Part of a list.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Page<'a> {
    /// At most so many, and fewer if they exceed [`Limits::page`]; 0 is all.
    pub(crate) limit: usize,
    /// Only keys from this one on.
    pub(crate) from: Option<&'a str>,
}

/// The answer to a list.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    /// The revision that the list is of.
    pub(crate) revision: u64,
    /// The objects, by key.
    pub(crate) objects: Vec<Arc<Object>>,
    /// The first key that was left out, if the limit cut the list.
    pub(crate) next: Option<String>,
    /// How many more there are, if that is known.
    pub(crate) remaining: Option<u64>,
}

impl Cacher {
    pub(super) fn new(
        storage_prefix: &str,
        class: Class,
        strategy: Arc<dyn Strategy>,
        common: CacheContext,
    ) -> Self {
        Self {
            storage_prefix: storage_prefix.to_owned(),
            class,
            strategy,
            state: Mutex::default(),
            pending: Pending::default(),
            base: Mutex::default(),
            common,
        }
    }

    pub(super) fn storage_prefix(&self) -> &str {
        &self.storage_prefix
    }

    pub(crate) fn class(&self) -> Class {
        self.class
    }

    /// What its objects count, see [`Object::charge`].
    pub(crate) fn charged(&self) -> u64 {
        self.state.lock().charged
    }

    /// An object in the form in which it is kept: packed, or as a stub.
    pub(crate) fn shrink(&self, object: Object) -> Object {
        // The node authorizer reads the gateways' table for each request of a certificate.
        let may_leave = self.class == Class::Data && (object.namespace(), object.name()) != gateway::TABLE;
        let residence =
            if may_leave { self.common.limits.residence(object.size()) } else { Residence::Memory(None) };
        match residence {
            Residence::Memory(lease) => object.packed(&mut self.base.lock(), lease),
            Residence::Store => object.into_stub(),
        }
    }

    /// The strategy of the kind.
    pub(crate) fn strategy(&self) -> &dyn Strategy {
        &*self.strategy
    }

    /// How far the caches are.
    pub(crate) fn progress(&self) -> u64 {
        *self.common.progress.borrow()
    }

    /// The revision at which an object last changed, as far as this cache knows.
    pub(crate) fn changed(&self) -> u64 {
        self.state.lock().newest
    }

    /// Returns when an object has changed after a revision, or the feed has stopped.
    pub(crate) async fn changed_after(&self, revision: u64) {
        // Not `wait_for`: it would hold the channel's lock while `changed` takes the state's.
        let mut progress = self.common.progress.clone();
        while self.changed() <= revision && progress.changed().await.is_ok() {}
    }

    /// One object as the cache has it.
    pub(crate) fn get(&self, key: &str) -> Option<Arc<Object>> {
        self.state.lock().objects.get(key).cloned()
    }

    /// Whether there is an object in a namespace that `wanted` picks.
    pub(crate) fn any_in(&self, namespace: &str, wanted: impl Fn(&Object) -> bool) -> bool {
        let from = format!("{namespace}/");
        let state = self.state.lock();
        let range = state.objects.range::<str, _>((Bound::Included(from.as_str()), Bound::Unbounded));
        range
            .map(|(_, object)| object)
            .take_while(|o| o.key().starts_with(&from))
            .any(|object| wanted(object))
    }

    /// How many objects and watchers there are.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let state = self.state.lock();
        (state.objects.len(), state.watchers.len())
    }

    /// The wanted objects as of now.
    pub(crate) fn list(&self, selection: &Selection, page: Page<'_>) -> Listing {
        let state = self.state.lock();
        let revision = state.newest.max(self.progress());
        let prefix = selection.key_prefix();
        let from = page.from.unwrap_or(&prefix);
        let range = state.objects.range::<str, _>((Bound::Included(from), Bound::Unbounded));
        let mut within = range.map(|(_, object)| object).take_while(|o| o.key().starts_with(&prefix));
        let mut listing = Listing { revision, ..Listing::default() };
        let mut bytes = 0;
        for object in within.by_ref() {
            if !selection.matches(&*self.strategy, object) {
                continue;
            }
            if page.limit > 0 && (listing.objects.len() == page.limit || bytes >= self.common.limits.page) {
                listing.next = Some(object.key().to_owned());
                break;
            }
            bytes += object.size();
            listing.objects.push(Arc::clone(object));
        }
        if listing.next.is_some() && !selection.is_filtered() {
            listing.remaining = u64::try_from(within.count()).ok().map(|rest| rest + 1);
        }
        listing
    }

    /// Follows the wanted objects. What is delivered first and what is delivered later fit together
    /// without gap or repeat.
    pub(crate) fn subscribe(
        self: &Arc<Self>,
        selection: Selection,
        start: Start,
    ) -> Result<Subscription, Status> {
        let mut state = self.state.lock();
        let now = state.newest.max(self.progress());
        let (initial, revision) = match start {
            Start::Now => {
                let prefix = selection.key_prefix();
                let range =
                    state.objects.range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded));
                let wanted = range
                    .map(|(_, object)| object)
                    .take_while(|o| o.key().starts_with(&prefix))
                    .filter_map(|o| selection.show(&*self.strategy, o, &Parsed::default()));
                (wanted.map(Delivery::added).collect(), now)
            }
            Start::Latest => (Vec::new(), now),
            Start::After(revision) => {
                if revision < state.oldest {
                    return Err(too_old(revision, state.oldest));
                }
                let past = state.history.iter().skip_while(|e| e.revision <= revision);
                let initial = past.filter_map(|e| Delivery::of(&selection, &*self.strategy, e)).collect();
                // A revision from the future: nothing up to it is delivered.
                (initial, now.max(revision))
            }
        };
        let (id, receiver) = state.watchers.add(selection, revision, self.common.limits.queue);
        Ok(Subscription::new(Arc::clone(self), id, initial, revision, receiver))
    }

    /// Ends a subscription.
    pub(super) fn unsubscribe(&self, id: u64) {
        self.state.lock().watchers.remove(id);
    }

    /// Records the node whose subscription this is.
    pub(super) fn set_watching_node(&self, id: u64, node: &str) {
        self.state.lock().watchers.set_node(id, node);
    }

    /// Tells the watchers that nodes have moved to other sites, and that sites have new scopes, at a revision.
    pub(super) fn rescope(
        &self,
        has_moved: &dyn Fn(&str) -> bool,
        scopes: &HashMap<String, Arc<Scope>>,
        revision: u64,
    ) {
        let State { objects, watchers, .. } = &mut *self.state.lock();
        watchers.end_of_nodes(has_moved);
        watchers.rescope(&*self.strategy, objects, scopes, revision);
    }

    /// Takes a whole new state; watchers end and history is dropped.
    pub(super) fn reset(&self, objects: Vec<Object>, revision: u64) {
        let mut state = self.state.lock();
        let charged = objects.iter().map(|object| object.charge(self.class)).sum();
        self.common.quota.record(self.class, std::mem::replace(&mut state.charged, charged), charged);
        state.objects = objects.into_iter().map(|o| (o.key().into(), Arc::new(o))).collect();
        state.history.clear();
        state.history_bytes = 0;
        state.oldest = revision;
        state.newest = revision;
        state.watchers.clear();
    }

    /// Drops the past events up to a revision, and frees their memory.
    pub(super) fn forget_history(&self, revision: u64) {
        let mut state = self.state.lock();
        while state.history.len() > HISTORY_FLOOR
            && state.history.front().is_some_and(|event| event.revision <= revision)
        {
            state.forget_oldest();
        }
        state.history.shrink_to_fit();
    }

    /// Applies changes in order, and hands them to the watchers that want them.
    pub(super) fn apply(&self, changes: impl IntoIterator<Item = Change>) {
        let mut state = self.state.lock();
        let before = state.charged;
        for change in changes {
            state.apply(self, change);
        }
        self.common.quota.record(self.class, before, state.charged);
    }
}

/// A change as the store reports it.
pub(super) enum Change {
    /// The object is now this.
    Put(Object),
    /// The object with this key was deleted, at this revision.
    Delete(String, u64),
}

impl Change {
    pub(super) fn revision(&self) -> u64 {
        match self {
            Self::Put(object) => object.revision(),
            Self::Delete(_, revision) => *revision,
        }
    }
}

impl State {
    fn apply(&mut self, cacher: &Cacher, change: Change) {
        if change.revision() <= self.oldest {
            // It is in what was loaded.
            return;
        }
        let event = match change {
            Change::Put(object) => {
                let (revision, now) = (object.revision(), Arc::new(object));
                let before = self.objects.insert(now.key().into(), Arc::clone(&now));
                Event { revision, now: Some(now), before }
            }
            Change::Delete(key, revision) => {
                let Some(before) = self.objects.remove(key.as_str()) else { return };
                Event { revision, now: None, before: Some(before) }
            }
        };
        self.newest = self.newest.max(event.revision);
        if let Some(now) = &event.now {
            self.charged += now.charge(cacher.class);
        }
        if let Some(before) = &event.before {
            self.charged -= before.charge(cacher.class);
            before.set_valid_at(event.revision - 1);
        }
        self.watchers.offer(cacher.strategy(), &event);
        self.remember(event, cacher.common.limits.history);
    }

    fn remember(&mut self, event: Event, most_bytes: usize) {
        self.history_bytes += event.size();
        self.history.push_back(event);
        while self.history.len() > HISTORY_EVENTS || self.history_bytes > most_bytes {
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        if let Some(gone) = self.history.pop_front() {
            self.history_bytes -= gone.size();
            self.oldest = gone.revision;
        }
    }
}

/// 410: what happened since is no longer known.
fn too_old(requested: u64, oldest: u64) -> Status {
    Status::expired(format!("too old resource version: {requested} ({oldest})"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use sampan_kinds::Settings;

    #[test]
    fn old_history_is_dropped_except_for_the_newest_events() {
        let mut kinds = sampan_kinds::all(&Settings::default()).into_iter();
        let (_, strategy) = kinds.find(|(resource, _)| resource.plural == "configmaps").unwrap();
        let limits = Arc::new(Limits::new(sampan_resources::MemoryPlan::new(0)));
        let common = CacheContext { progress: watch::channel(100).1, limits, quota: Arc::new(Quota::new(0)) };
        let cacher = Arc::new(Cacher::new("core/configmaps", Class::Data, strategy, common));
        let object =
            || Object::new(cacher.strategy(), "default/a", &serde_json::json!({"metadata": {"name": "a"}}));
        cacher.apply((1..=100).map(|revision| Change::Put(object().at(revision))));
        let resumes = |revision| cacher.subscribe(Selection::default(), Start::After(revision)).is_ok();
        for (forgotten, oldest) in [(50, 50), (100, 84)] {
            assert!(resumes(oldest - 1));
            cacher.forget_history(forgotten);
            assert!(resumes(oldest) && !resumes(oldest - 1), "{forgotten}");
        }
        assert!(cacher.state.lock().history.capacity() < 2 * HISTORY_FLOOR);
    }
}
