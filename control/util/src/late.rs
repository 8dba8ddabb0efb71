//! References between parts that need each other, and so are set after both exist.
//!
//! Such a reference closes a cycle, which would keep all parts for ever after a program has stopped its cluster. So it ends with
//! the async runtime in which it was set.

use std::sync::{Arc, Weak};

use parking_lot::RwLock;

type Slot<T> = RwLock<Option<Arc<T>>>;

/// A value that is set once. Clones share it.
#[derive(Debug)]
pub struct Late<T>(Arc<Slot<T>>);

/// Empties a slot when the runtime drops its tasks.
struct Release<T>(Weak<Slot<T>>);

impl<T> Default for Late<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T> Clone for Late<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T: Send + Sync + 'static> Late<T> {
    /// Sets the value, unless there is one. Returns whether it has.
    pub fn set(&self, value: T) -> bool {
        {
            let mut slot = self.0.write();
            if slot.is_some() {
                return false;
            }
            *slot = Some(Arc::new(value));
        }
        if tokio::runtime::Handle::try_current().is_ok() {
            let release = Release(Arc::downgrade(&self.0));
            crate::spawn(async move {
                let _release = release;
                std::future::pending::<()>().await;
            });
        }
        true
    }

    /// The value, from its setting to the runtime's end.
    #[must_use]
    pub fn get(&self) -> Option<Arc<T>> {
        self.0.read().clone()
    }
}

impl<T> Drop for Release<T> {
    fn drop(&mut self) {
        let Some(slot) = self.0.upgrade() else { return };
        // The value's own `Drop` must not run under the lock.
        let value = slot.write().take();
        drop(value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_value_lasts_as_long_as_its_runtime() {
        let (late, runtime) =
            (Late::default(), tokio::runtime::Builder::new_current_thread().build().unwrap());
        runtime.block_on(async { assert!(late.set(1) && !late.set(2)) });
        assert_eq!(late.get().as_deref(), Some(&1));
        drop(runtime);
        assert_eq!(late.get(), None);
    }
}
