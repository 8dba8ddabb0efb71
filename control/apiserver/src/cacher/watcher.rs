//! Watchers, and the events that each of them gets. Watchers with equal selections share each event.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Instant;

use bytes::Bytes;
use sampan_resources::{Budget, Lease, Pool, Share};

use super::object::Object;
use super::queue::{self, Receiver, Sender};
use super::selection::Selection;
use super::sites::{Parsed, Scope};
use super::state::{Cacher, Event};
use sampan_kinds::strategy::Strategy;

/// The bytes of the events that wait for watchers, and how many of them are no cause for concern.
static QUEUED: LazyLock<(Share, u64)> =
    LazyLock::new(|| (Pool::new(0, 0).share(), Budget::default().capacity() / 4));

/// Where a watch begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    /// With the objects that are there, each as added.
    Now,
    /// With the first change after a revision.
    After(u64),
    /// With the next change.
    Latest,
}

/// What happened to an object, as a watcher with its selection sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeliveryKind {
    /// It came to be, or came into the selection.
    Added,
    /// It changed.
    Modified,
    /// It was deleted, or left the selection.
    Deleted,
}

impl DeliveryKind {
    /// As watch events spell it.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Added => "ADDED",
            Self::Modified => "MODIFIED",
            Self::Deleted => "DELETED",
        }
    }
}

/// One event for the watchers of one selection.
#[derive(Clone, Debug)]
pub(crate) struct Delivery {
    /// What happened.
    pub(crate) kind: DeliveryKind,
    /// The object; for deletions its last state that the watcher could see.
    pub(crate) object: Arc<Object>,
    /// The state before a modification, if the selection has fields that are known only after a conversion.
    pub(crate) before: Option<Arc<Object>>,
    /// The revision of the event.
    pub(crate) revision: u64,
    /// The event's line for clients that want the object as it is stored. The first of them writes it.
    pub(crate) line: OnceLock<Bytes>,
    /// Its part of [`QUEUED`].
    _queued: Option<Arc<Lease>>,
}

impl Delivery {
    fn new(kind: DeliveryKind, revision: u64, object: Arc<Object>) -> Self {
        Self { kind, object, before: None, revision, line: OnceLock::new(), _queued: None }
    }

    pub(super) fn added(object: Arc<Object>) -> Self {
        Self::new(DeliveryKind::Added, object.revision(), object)
    }

    /// The same event with its object loaded.
    pub(crate) fn with(&self, object: Arc<Object>) -> Self {
        Self::new(self.kind, self.revision, object)
    }

    /// The event as a selection sees it, if it concerns the selection.
    pub(super) fn of(selection: &Selection, strategy: &dyn Strategy, event: &Event) -> Option<Self> {
        Self::of_parsed(selection, strategy, event, &Default::default())
    }

    /// The same with what has been decoded of the event's two states for other selections.
    fn of_parsed(
        selection: &Selection,
        strategy: &dyn Strategy,
        event: &Event,
        [before, now]: &[Parsed; 2],
    ) -> Option<Self> {
        let show = |object: &Option<Arc<Object>>, parsed| selection.show(strategy, object.as_ref()?, parsed);
        Self::between(selection, show(&event.before, before), show(&event.now, now), event.revision)
    }

    /// The event that leads from one state that a watcher sees to the next.
    fn between(
        selection: &Selection,
        before: Option<Arc<Object>>,
        now: Option<Arc<Object>>,
        revision: u64,
    ) -> Option<Self> {
        match (before, now) {
            (None, Some(now)) => Some(Self::new(DeliveryKind::Added, revision, now)),
            (Some(before), Some(now)) if selection.differs(&before, &now) => {
                let before = (!selection.converted_fields.is_everything()).then_some(before);
                Some(Self { before, ..Self::new(DeliveryKind::Modified, revision, now) })
            }
            (Some(before), None) => Some(Self::new(DeliveryKind::Deleted, revision, before)),
            _ => None,
        }
    }

    /// The event as a selection sees it once its objects are converted.
    pub(crate) fn after_conversion(self, selection: &Selection, strategy: &dyn Strategy) -> Option<Self> {
        let wanted = |object: &Object| selection.matches_converted(strategy, object);
        let (kind, object) = match (self.before, wanted(&self.object)) {
            (Some(before), true) if !wanted(&before) => (DeliveryKind::Added, self.object),
            (Some(before), false) if wanted(&before) => (DeliveryKind::Deleted, before),
            (_, true) => (self.kind, self.object),
            (_, false) => return None,
        };
        Some(Self::new(kind, self.revision, object))
    }
}

/// The watchers of one cache. Those with equal selections share the matching of an event, and its delivery.
#[derive(Default)]
pub(super) struct Watchers {
    groups: Vec<(Selection, Vec<Slot>)>,
    next_id: u64,
}

struct Slot {
    id: u64,
    /// Events up to this revision are not for it.
    after: u64,
    queue: Sender<Arc<Delivery>>,
    /// The node that watches, if the selection depends on its site.
    node: Option<Box<str>>,
}

impl Watchers {
    /// Adds a watcher of the events after a revision; returns its id and its queue for `bytes`.
    pub(super) fn add(
        &mut self,
        selection: Selection,
        after: u64,
        bytes: usize,
    ) -> (u64, Receiver<Arc<Delivery>>) {
        let (id, (queue, receiver)) = (self.next_id, queue::new(bytes));
        self.next_id += 1;
        let slot = Slot { id, after, queue, node: None };
        match self.groups.iter_mut().find(|(known, _)| *known == selection) {
            Some((_, slots)) => slots.push(slot),
            None => self.groups.push((selection, vec![slot])),
        }
        (id, receiver)
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.groups.retain_mut(|(_, slots)| {
            slots.retain(|slot| slot.id != id);
            !slots.is_empty()
        });
    }

    pub(super) fn set_node(&mut self, id: u64, node: &str) {
        if let Some(slot) = self.groups.iter_mut().flat_map(|(_, slots)| slots).find(|slot| slot.id == id) {
            slot.node = Some(node.into());
        }
    }

    pub(super) fn clear(&mut self) {
        self.groups.clear();
    }

    pub(super) fn len(&self) -> usize {
        self.groups.iter().map(|(_, slots)| slots.len()).sum()
    }

    /// Delivers an event to those that want it, and removes those that cannot keep up.
    pub(super) fn offer(&mut self, strategy: &dyn Strategy, event: &Event) {
        let parsed = Default::default();
        for (selection, slots) in &mut self.groups {
            if let Some(delivery) = Delivery::of_parsed(selection, strategy, event, &parsed) {
                send(slots, delivery, event.revision);
            }
        }
    }

    /// Ends the watches of the nodes whose site has changed.
    pub(super) fn end_of_nodes(&mut self, has_moved: &dyn Fn(&str) -> bool) {
        for (_, slots) in &mut self.groups {
            slots.retain(|slot| !slot.node.as_deref().is_some_and(has_moved));
        }
    }

    /// Gives the watchers of sites their new scopes, and the events that lead from the old ones to these. The events have
    /// earlier revisions than the change, so a client that gets only some of them cannot resume its watch.
    pub(super) fn rescope(
        &mut self,
        strategy: &dyn Strategy,
        objects: &BTreeMap<Box<str>, Arc<Object>>,
        scopes: &HashMap<String, Arc<Scope>>,
        revision: u64,
    ) {
        for (selection, slots) in &mut self.groups {
            let Some(scope) = selection.site.as_ref().and_then(|site| scopes.get(&site.scope.site)) else {
                continue;
            };
            let old = selection.clone();
            let Some(site) = &mut selection.site else { continue };
            let prefixes = site.affected_keys(scope);
            site.scope = Arc::clone(scope);
            for prefix in prefixes {
                let range = objects.range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded));
                for (_, object) in range.take_while(|(key, _)| key.starts_with(&prefix)) {
                    let parsed = Parsed::default();
                    let (before, now) =
                        (old.show(strategy, object, &parsed), selection.show(strategy, object, &parsed));
                    let earlier = revision.saturating_sub(1);
                    let at = if before.is_none() { object.revision().min(earlier) } else { earlier };
                    if let Some(delivery) = Delivery::between(selection, before, now, at) {
                        send(slots, delivery, revision);
                    }
                }
            }
        }
    }
}

/// Queues what a change at `revision` means for the watchers of a selection, and removes those that cannot keep up.
fn send(slots: &mut Vec<Slot>, delivery: Delivery, revision: u64) {
    let (queued, most) = &*QUEUED;
    if queued.held() > *most {
        let (now, most) = (Instant::now(), usize::try_from(*most).unwrap_or(usize::MAX));
        slots.retain(|slot| slot.queue.shed(now, most));
    }
    let mut lease = queued.empty_lease();
    let bytes = delivery.object.memory();
    lease.set(bytes as u64);
    let delivery = Arc::new(Delivery { _queued: Some(Arc::new(lease)), ..delivery });
    slots.retain(|slot| {
        let is_served = revision <= slot.after || slot.queue.send(Arc::clone(&delivery), bytes);
        // Nothing would shed the queue of a watcher that has been removed.
        if !is_served && queued.held() > *most {
            slot.queue.shed(Instant::now(), 0);
        }
        is_served
    });
}

/// A watch that is under way; dropping it ends it.
pub(crate) struct Subscription {
    cacher: Arc<Cacher>,
    id: u64,
    /// What comes first.
    pub(crate) initial: Vec<Delivery>,
    /// The revision of `initial`.
    pub(crate) revision: u64,
    /// What comes after; ends when the watcher was too slow or the cache lost its thread.
    pub(crate) queue: Receiver<Arc<Delivery>>,
}

impl Subscription {
    pub(super) fn new(
        cacher: Arc<Cacher>,
        id: u64,
        initial: Vec<Delivery>,
        revision: u64,
        queue: Receiver<Arc<Delivery>>,
    ) -> Self {
        Self { cacher, id, initial, revision, queue }
    }

    /// Makes it end when the site of this node changes.
    pub(crate) fn set_node(&self, node: &str) {
        self.cacher.set_watching_node(self.id, node);
    }

    /// A revision up to which everything has been queued (though perhaps not yet taken out); `None` once the
    /// watcher is cut off, as it has missed events since.
    pub(crate) fn progress(&self) -> Option<u64> {
        // In this order: the cache cuts a watcher off before it advances.
        let reached = self.cacher.progress();
        (!self.queue.is_closed()).then_some(reached)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.cacher.unsubscribe(self.id);
    }
}
