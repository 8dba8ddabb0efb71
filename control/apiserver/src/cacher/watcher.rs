//! Watchers, and the events that each of them gets.

use std::sync::Arc;

use tokio::sync::mpsc;

use super::object::Object;
use super::selection::Selection;
use super::state::{Cacher, Event};
use crate::strategy::Strategy;

/// A watcher that is so many events behind is cut off; its client lists again.
const QUEUE: usize = 1024;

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

/// One event for one watcher.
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
}

impl Delivery {
    pub(super) fn added(object: Arc<Object>) -> Self {
        Self { kind: DeliveryKind::Added, revision: object.revision(), object, before: None }
    }

    /// The event as a selection sees it, if it concerns the selection.
    pub(super) fn of(selection: &Selection, strategy: &dyn Strategy, event: &Event) -> Option<Self> {
        let wanted = |object: &Option<Arc<Object>>| {
            object.as_ref().filter(|o| selection.matches(strategy, o)).map(Arc::clone)
        };
        let (kind, object) = match (wanted(&event.before), wanted(&event.now)) {
            (None, Some(now)) => (DeliveryKind::Added, now),
            (Some(_), Some(now)) => (DeliveryKind::Modified, now),
            (Some(before), None) => (DeliveryKind::Deleted, before),
            (None, None) => return None,
        };
        let needed = kind == DeliveryKind::Modified && !selection.converted_fields.is_everything();
        let before = event.before.as_ref().filter(|_| needed).cloned();
        Some(Self { kind, object, before, revision: event.revision })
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
        Some(Self { kind, object, before: None, revision: self.revision })
    }
}

/// A watcher as the cache sees it.
pub(super) struct Slot {
    id: u64,
    selection: Selection,
    /// Events up to this revision are not for it.
    after: u64,
    queue: mpsc::Sender<Delivery>,
}

impl Slot {
    pub(super) fn new(id: u64, selection: Selection, after: u64) -> (Self, mpsc::Receiver<Delivery>) {
        let (queue, receiver) = mpsc::channel(QUEUE);
        (Self { id, selection, after, queue }, receiver)
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    /// Delivers an event, if it is wanted. Returns whether the watcher stays.
    pub(super) fn offer(&self, strategy: &dyn Strategy, event: &Event) -> bool {
        if event.revision <= self.after {
            return true;
        }
        match Delivery::of(&self.selection, strategy, event) {
            Some(delivery) => self.queue.try_send(delivery).is_ok(),
            None => true,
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
    pub(crate) queue: mpsc::Receiver<Delivery>,
}

impl Subscription {
    pub(super) fn new(
        cacher: Arc<Cacher>,
        id: u64,
        initial: Vec<Delivery>,
        revision: u64,
        queue: mpsc::Receiver<Delivery>,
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
