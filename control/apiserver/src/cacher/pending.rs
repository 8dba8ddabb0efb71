//! Objects that this server is writing. When the store reports the write, the cache takes the object from here and
//! need not parse it again. So a write encodes its object once, for the store and the cache.

use std::collections::HashMap;

use bytes::Bytes;
use parking_lot::Mutex;

use super::Object;

/// The objects of one kind by their keys, each with the bytes that were sent to the store.
#[derive(Default)]
pub(crate) struct Pending(Mutex<HashMap<Box<str>, (Bytes, Object)>>);

/// Removes its object when it is dropped, unless the write has succeeded.
pub(crate) struct PendingWrite<'a> {
    all: &'a Pending,
    key: Option<Box<str>>,
}

impl Pending {
    /// Notes an object before it is written as `stored`.
    pub(crate) fn add(&self, object: Object, stored: Bytes) -> PendingWrite<'_> {
        let key = Box::<str>::from(object.key());
        self.0.lock().insert(key.clone(), (stored, object));
        PendingWrite { all: self, key: Some(key) }
    }

    /// The object that `stored` encodes; `None` if another write of this key reached the store.
    pub(super) fn take(&self, key: &str, stored: &[u8]) -> Option<Object> {
        let (sent, object) = self.0.lock().remove(key)?;
        (sent == stored).then_some(object)
    }
}

impl PendingWrite<'_> {
    /// Leaves the object for the cache.
    pub(crate) fn succeeded(mut self) {
        self.key = None;
    }
}

impl Drop for PendingWrite<'_> {
    fn drop(&mut self) {
        if let Some(key) = &self.key {
            self.all.0.lock().remove(key);
        }
    }
}
