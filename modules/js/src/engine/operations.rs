//! The operations that a script waits for, with its timers in the order of their times. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use super::{CallId, Operation};

#[derive(Default)]
pub struct Operations {
    all: BTreeMap<Operation, Pending>,
    timers: BTreeSet<(Instant, Operation)>,
}

pub struct Pending {
    pub owner: Option<CallId>,
    /// When it ends, if it is a timer.
    pub due: Option<Instant>,
    /// Whether a job goes on for its sake.
    pub is_held: bool,
}

impl Operations {
    pub fn insert(&mut self, operation: Operation, pending: Pending) {
        self.remove(operation);
        self.timers.extend(pending.due.map(|due| (due, operation)));
        self.all.insert(operation, pending);
    }

    pub fn remove(&mut self, operation: Operation) -> Option<Pending> {
        let pending = self.all.remove(&operation)?;
        if let Some(due) = pending.due {
            self.timers.remove(&(due, operation));
        }
        Some(pending)
    }

    pub fn owner(&self, operation: Operation) -> Option<CallId> {
        self.all.get(&operation)?.owner
    }

    pub fn hold(&mut self, operation: Operation, is_held: bool) {
        if let Some(pending) = self.all.get_mut(&operation) {
            pending.is_held = is_held;
        }
    }

    pub fn is_any_held(&self) -> bool {
        self.all.values().any(|pending| pending.is_held)
    }

    pub fn first_timer(&self) -> Option<(Instant, Operation)> {
        self.timers.first().copied()
    }
}
