//! An instance's states for the interfaces of the embedding program, and their end.
//!
//! Their `Drop` is that program's code, which typically puts a device into a safe state. So it runs after the work that the
//! instance has left on the container's threads, which could undo that, and on those threads, because it may block or panic.

use std::any::Any;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::account::FileThreads;

/// The states of an instance that has called such an interface.
pub(crate) struct CustomStates {
    /// One for each interface.
    pub states: Vec<Box<dyn Any + Send>>,
    remains: Arc<Remains>,
    /// Is cancelled when the instance ends.
    pub ended: CancellationToken,
}

/// Receives the states when their instance ends. Blocking work shares it, and the last owner has them dropped.
pub(crate) struct Remains {
    states: Mutex<Vec<Box<dyn Any + Send>>>,
    threads: FileThreads,
    /// Keeps the container's units taken until the states are dropped.
    token: Option<TaskTrackerToken>,
}

impl CustomStates {
    pub(crate) fn new(threads: FileThreads, token: TaskTrackerToken) -> Self {
        let remains = Remains { states: Mutex::default(), threads, token: Some(token) };
        Self { states: Vec::new(), remains: Arc::new(remains), ended: CancellationToken::new() }
    }

    /// A reference for a state's own use. A strong one would keep that state for ever.
    pub(crate) fn remains(&self) -> Weak<Remains> {
        Arc::downgrade(&self.remains)
    }
}

impl Drop for CustomStates {
    fn drop(&mut self) {
        self.ended.cancel();
        *self.remains.states.lock() = std::mem::take(&mut self.states);
    }
}

impl Drop for Remains {
    fn drop(&mut self) {
        let token = self.token.take();
        // Each is dropped by itself: a second panic while the first unwinds would abort the process.
        for state in self.states.get_mut().drain(..) {
            self.threads.close((state, token.clone()));
        }
    }
}
