//! Reads the content of stubs from the store, for as long as a response needs it. It reads at the stub's revision.

use std::sync::Arc;

use sampan_api::status::Status;
use sampan_store::{RangeRequest, Revision, StorageError};

use super::{Cacher, Caches, Object};
use crate::errors::storage_status;
use crate::stored::ROOT;

impl Caches {
    /// The object with its content; 410 if it has changed and the store no longer has this state of it.
    pub(crate) async fn load(&self, cacher: &Cacher, object: &Arc<Object>) -> Result<Arc<Object>, Status> {
        if !object.is_stub() {
            return Ok(Arc::clone(object));
        }
        // In this order: the feed marks an object as superseded before it advances.
        let progress = self.progress().max(object.revision());
        let likely = object.valid_at().unwrap_or(progress);
        let key = format!("{ROOT}{}/{}", cacher.storage_prefix(), object.key());
        // The others help if that revision is compacted, or the cache was reloaded. None of them needs a quorum.
        for revision in [likely, self.storage.revision().0, object.revision()] {
            let found = match self.storage.range(RangeRequest::key(key.clone()).at(Revision(revision))).await
            {
                Ok(found) => found,
                Err(StorageError::Compacted { .. }) => continue,
                Err(error) => return Err(storage_status(&error)),
            };
            if let Some(kv) = found.kvs.iter().find(|kv| kv.mod_revision.0 == object.revision()) {
                let whole =
                    Object::from_stored(cacher.strategy(), object.key(), &kv.value, object.revision());
                return whole.map(Arc::new).map_err(|_| {
                    Status::internal(format!("failed to read the stored object {:?}", object.key()))
                });
            }
        }
        Err(Status::expired(format!("too old resource version: {} of {}", object.revision(), object.key())))
    }
}
