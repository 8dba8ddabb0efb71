//! Watchers, and the events that each of them gets.

use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Instant;

use bytes::Bytes;
use sampan_resources::{Budget, Lease, Pool, Share};

use super::object::Object;
use super::queue::{self, Receiver, Sender};
use super::selection::Selection;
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
        let wanted = |object: &Option<Arc<Object>>| {
            object.as_ref().filter(|o| selection.matches(strategy, o)).map(Arc::clone)
        };
        let (kind, object) = match (wanted(&event.before), wanted(&event.now)) {
            (None, Some(now)) => (DeliveryKind::Added, now),
            (Some(before), Some(now)) => {
                if selection.view.as_ref().is_some_and(|view| !view.differs(&before, &now)) {
                    return None;
                }
                (DeliveryKind::Modified, now)
            }
            (Some(before), None) => (DeliveryKind::Deleted, before),
            (None, None) => return None,
        };
        let needed = kind == DeliveryKind::Modified && !selection.converted_fields.is_everything();
        let before = event.before.as_ref().filter(|_| needed).cloned();
        Some(Self { before, ..Self::new(kind, event.revision, object) })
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
        let slot = Slot { id, after, queue };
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

    pub(super) fn clear(&mut self) {
        self.groups.clear();
    }

    pub(super) fn len(&self) -> usize {
        self.groups.iter().map(|(_, slots)| slots.len()).sum()
    }

    /// Delivers an event to those that want it, and removes those that cannot keep up.
    pub(super) fn offer(&mut self, strategy: &dyn Strategy, event: &Event) {
        for (selection, slots) in &mut self.groups {
            let Some(delivery) = Delivery::of(selection, strategy, event) else { continue };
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
                let is_served = event.revision <= slot.after || slot.queue.send(Arc::clone(&delivery), bytes);
                // Nothing would shed the queue of a watcher that has been removed.
                if !is_served && queued.held() > *most {
                    slot.queue.shed(Instant::now(), 0);
                }
                is_served
            });
        }
    }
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
