//! Reads of single objects for the server's own decisions: authentication, admission.

use std::sync::Arc;

use parking_lot::RwLock;
use sampan_api::scheme::Scheme;
use sampan_api::selector::labels::LabelSelector;
use sampan_api::status::Status;
use sampan_store::{RangeRequest, Storage};
use serde_json::Value;

use crate::cacher::sites::Access;
use crate::cacher::{Cacher, Caches, Page, Selection};
use crate::errors::storage_status;
use crate::stored::{self, ROOT, relative_key};

/// Looks up objects that decisions depend on: in the cache, and in the store where the cache knows
/// none (it may be a moment behind).
#[derive(Clone)]
pub(crate) struct ObjectReader {
    caches: Arc<Caches>,
    storage: Arc<dyn Storage>,
    /// The API resources that are served now, custom resources included.
    scheme: Arc<RwLock<Arc<Scheme>>>,
}

impl ObjectReader {
    pub(crate) fn new(caches: Arc<Caches>, storage: Arc<dyn Storage>) -> Self {
        Self { caches, storage, scheme: Arc::new(RwLock::new(Arc::new(Scheme::built_in().clone()))) }
    }

    /// The API resources that are served now, custom resources included.
    pub(crate) fn scheme(&self) -> Arc<Scheme> {
        Arc::clone(&self.scheme.read())
    }

    /// Replaces the API resources that are served.
    pub(crate) fn serve(&self, scheme: Scheme) {
        *self.scheme.write() = Arc::new(scheme);
    }

    /// The cache of a storage prefix.
    pub(crate) fn cacher(&self, storage_prefix: &str) -> Option<Arc<Cacher>> {
        self.caches.cacher(storage_prefix)
    }

    /// Waits until every write acknowledged before this call is in the cache.
    pub(crate) async fn wait_current(&self) -> Result<(), Status> {
        self.caches.wait_current().await
    }

    /// What a node may see.
    pub(crate) async fn access(&self, node: &str) -> Result<Access, Status> {
        self.caches.access(node).await
    }

    /// A core object, if it exists.
    pub(crate) async fn core(
        &self,
        plural: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, Status> {
        self.object(&format!("core/{plural}"), namespace, name).await
    }

    /// An object of a storage prefix, if it exists.
    pub(crate) async fn object(
        &self,
        storage_prefix: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, Status> {
        let key = relative_key(namespace, name);
        if let Some(object) =
            self.caches.cacher(storage_prefix).and_then(|c| c.get(&key)).filter(|o| !o.is_stub())
        {
            return Ok(Some(object.to_value(None, object.revision())));
        }
        self.stored(storage_prefix, namespace, name).await
    }

    /// An object as the store has it, if it exists.
    pub(crate) async fn stored(
        &self,
        storage_prefix: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, Status> {
        let key = relative_key(namespace, name);
        let request = RangeRequest::key(format!("{ROOT}{storage_prefix}/{key}"));
        let found = self.storage.range(request).await.map_err(|e| storage_status(&e))?;
        let Some(kv) = found.kvs.first() else { return Ok(None) };
        let mut object = stored::decode(&kv.value, kv.mod_revision.0).ok_or_else(|| {
            Status::internal(format!("failed to read the stored {storage_prefix} {name:?}"))
        })?;
        stored::normalize(&mut object);
        Ok(Some(object))
    }

    /// The objects of any kind that lie in a namespace (empty: in any or none) and have these labels.
    pub(crate) async fn labelled(
        &self,
        storage_prefix: &str,
        namespace: &str,
        labels: LabelSelector,
    ) -> Result<Vec<Value>, Status> {
        let Some(cacher) = self.caches.cacher(storage_prefix) else { return Ok(Vec::new()) };
        let selection = Selection { namespace: namespace.to_owned(), labels, ..Selection::default() };
        let found = cacher.list(&selection, Page { limit: usize::MAX, from: None });
        if found.next.is_some() {
            let limit = sampan_util::bounded::ByteSize(self.caches.limits.page as u64);
            return Err(Status::internal(format!(
                "the selected objects of {storage_prefix} exceed the limit of {limit}"
            )));
        }
        let mut values = Vec::new();
        for object in &found.objects {
            values.push(self.caches.load(&cacher, object).await?.to_value(None, object.revision()));
        }
        Ok(values)
    }

    /// All objects of a storage prefix that lie in a namespace (empty: in any or none), as the cache has
    /// them. Not for kinds that have stubs.
    pub(crate) fn in_namespace(&self, storage_prefix: &str, namespace: &str) -> Vec<Value> {
        let Some(cacher) = self.caches.cacher(storage_prefix) else { return Vec::new() };
        let selection = Selection { namespace: namespace.to_owned(), ..Selection::default() };
        let found = cacher.list(&selection, Page::default()).objects;
        found.iter().map(|object| object.to_value(None, object.revision())).collect()
    }
}
