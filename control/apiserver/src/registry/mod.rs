//! The registry: objects kept in the store by general rules, with a strategy for each kind.
//!
//! A [`Registry`] owns metadata, revisions, names, deletion and dry run of one resource; what is
//! particular to the kind is its [`Strategy`]. Endpoints call it with objects that are
//! decoded and in the stored shape; it never sees HTTP.

mod claims;
mod convert;
mod create;
mod delete;
mod deletion;
mod list;
mod managed;
mod quota;
mod update;

use std::sync::Arc;

use bytes::Bytes;
use sampan_api::codec::extent::{Extent, MAX_DEPTH};
use sampan_api::scheme::Resource;
use sampan_api::status::{Status, StatusCause};
use sampan_api::{meta, schema, strict};
use sampan_store::{Compare, Op, RangeRequest, Revision, Storage, Txn};
use serde_json::Value;

use crate::admission::Write;
use crate::cacher::{Cacher, Caches, Object, TypeMeta};
use crate::conversion;
use crate::encryption::EncryptedStorage;
use crate::errors::storage_status;
use crate::stored::{self, ROOT, relative_key};
use crate::webhook::WebhookClient;
use claims::Put;
use sampan_kinds::strategy::Strategy;
use sampan_kinds::strategy::claims::Allocator;

pub(crate) use delete::{DeleteOptions, Propagation, check_preconditions};
pub(crate) use list::{Consistency, ListRequest};
pub(crate) use update::{Change, Updated};

/// How often a write that names no resourceVersion is tried against newer states of its object.
const ATTEMPTS: u64 = 500;

/// A write of so many bytes is answered only when the watch cache has it. Otherwise such writes could pile up in front of
/// the cache, where the quota does not count them.
const LARGE_WRITE: usize = 32 << 10;

/// 409: the object of this name has another UID than the request's precondition. The cause tells clients that, unlike
/// after other conflicts, a retry cannot succeed.
fn uid_conflict(resource: &Resource, name: &str, why: &str) -> Status {
    let mut status = Status::conflict(resource, name, why);
    let cause = StatusCause {
        reason: "FieldValueInvalid".into(),
        field: "metadata.uid".into(),
        ..StatusCause::default()
    };
    status.details.get_or_insert_default().causes.push(cause);
    status
}

/// Waits before the next attempt, for longer after each: writers of one object then get their turns.
async fn back_off(attempt: u64) {
    if attempt < 2 {
        return tokio::task::yield_now().await;
    }
    tokio::time::sleep(std::time::Duration::from_millis(rand::random_range(0..2 * attempt.min(100)))).await;
}

/// One resource's objects.
pub(crate) struct Registry {
    resource: Arc<Resource>,
    strategy: Arc<dyn Strategy>,
    storage: Arc<EncryptedStorage>,
    caches: Arc<Caches>,
    cacher: Arc<Cacher>,
    prefix: String,
    /// The client for conversion webhooks.
    webhooks: WebhookClient,
    claim_turns: tokio::sync::Mutex<()>,
}

/// An object as it is in the store.
#[derive(Clone, Debug)]
pub(crate) struct Stored {
    /// The object, its resourceVersion included.
    pub(crate) value: Value,
    /// The revision of its last change.
    pub(crate) revision: u64,
}

impl Registry {
    /// The registry of a stored resource whose cache is there.
    pub(crate) fn new(
        resource: Arc<Resource>,
        strategy: Arc<dyn Strategy>,
        storage: &Arc<EncryptedStorage>,
        caches: &Arc<Caches>,
        webhooks: &WebhookClient,
    ) -> Option<Self> {
        let storage_prefix = resource.storage.as_ref()?;
        Some(Self {
            strategy,
            storage: Arc::clone(storage),
            caches: Arc::clone(caches),
            cacher: caches.cacher(storage_prefix)?,
            prefix: format!("{ROOT}{storage_prefix}/"),
            webhooks: webhooks.clone(),
            claim_turns: tokio::sync::Mutex::default(),
            resource,
        })
    }

    /// The strategy of the kind.
    pub(crate) fn strategy(&self) -> &dyn Strategy {
        &*self.strategy
    }

    /// The cache of the kind.
    pub(crate) fn cacher(&self) -> &Arc<Cacher> {
        &self.cacher
    }

    /// The resource in whose shape objects are stored.
    pub(crate) fn resource(&self) -> &Arc<Resource> {
        &self.resource
    }

    /// A cached object with its content, see [`Caches::load`].
    pub(crate) async fn load(&self, object: &Arc<Object>) -> Result<Arc<Object>, Status> {
        self.caches.load(&self.cacher, object).await
    }

    fn key(&self, namespace: &str, name: &str) -> Bytes {
        format!("{}{}", self.prefix, relative_key(namespace, name)).into()
    }

    /// An object as the store has it now, if it is there.
    pub(crate) async fn read(&self, namespace: &str, name: &str) -> Result<Option<Stored>, Status> {
        let request = RangeRequest::key(self.key(namespace, name));
        let found = self.storage.range(request).await.map_err(|e| storage_status(&e))?;
        let Some(kv) = found.kvs.into_iter().next() else { return Ok(None) };
        let mut value = stored::read(&*self.strategy, &kv.value)
            .map_err(|_| Status::internal(format!("failed to read the stored object {name:?}")))?;
        let revision = kv.mod_revision.0;
        meta::set_resource_version(&mut value, revision);
        Ok(Some(Stored { value, revision }))
    }

    /// Whether an object is encrypted with a former key. An update then writes it even if it changes nothing, which
    /// is how keys are rotated.
    async fn is_stale(&self, namespace: &str, name: &str) -> Result<bool, Status> {
        self.storage.is_stale(self.key(namespace, name)).await.map_err(|e| storage_status(&e))
    }

    /// An object, or 404.
    pub(crate) async fn get(
        &self,
        requested: &Resource,
        namespace: &str,
        name: &str,
    ) -> Result<Stored, Status> {
        let found = self.read_as(requested, namespace, name).await?;
        found.ok_or_else(|| Status::not_found(requested, name))
    }

    /// Gives an object the form in which it is stored. Admission, validation and the comparison with the current
    /// object get it in that form.
    fn normalize(&self, write: &Write<'_>, object: &mut Value) -> Result<(), Status> {
        let Some(message) = schema::message(&self.resource.schema) else { return Ok(()) };
        // A conversion can make fields out of annotations, whose content was not checked when the request was decoded.
        if !message.custom && conversion::differs(&write.cx.requested) {
            strict::conform(message, object).map_err(|error| Status::bad_request(error.to_string()))?;
        }
        strict::normalize(message, object);
        Ok(())
    }

    /// Writes an object if the one before it is still there (`None`: does not exist), together with its
    /// claims to unique values; refuses it where another object has one of these.
    async fn put(
        &self,
        write: &Write<'_>,
        name: &str,
        old: Option<&Stored>,
        value: &Value,
        draw: &mut Allocator,
    ) -> Result<Put, Status> {
        let key = self.key(write.namespace, name);
        let within = relative_key(write.namespace, name);
        let (object, bytes) = if self.converts() {
            let mut value = value.clone();
            self.convert(&self.resource, std::slice::from_mut(&mut value)).await?;
            self.encode(&within, &value)?
        } else {
            self.encode(&within, value)?
        };
        let reservation = self.reserve(write, old, value, &object)?;
        let is_large = bytes.len() >= LARGE_WRITE;
        // A custom resource gets the defaults of its newest schema when it enters the cache.
        let pending = self.resource.custom.is_none().then(|| self.cacher.pending.add(object, bytes.clone()));
        let _turn = self.claim_turn(value).await;
        let mut claims = Box::pin(self.claims_between(write, old.map(|old| &old.value), Some(value))).await?;
        let revision = Revision(old.map_or(0, |old| old.revision));
        let mut compares = vec![Compare::ModRevision { key: key.clone(), revision }];
        compares.append(&mut claims.compares);
        let mut success = vec![Op::Put { key, value: bytes }];
        success.append(&mut claims.success);
        let txn = Txn { compares, success, failure: std::mem::take(&mut claims.failure) };
        let done = self.storage.txn(txn).await.map_err(|e| storage_status(&e))?;
        if done.succeeded {
            pending.into_iter().for_each(|write| write.succeeded());
            if is_large {
                // The write has succeeded even if the cache is late.
                let _ = self.caches.wait_for(done.revision.0).await;
            }
            reservation.into_iter().for_each(|reservation| reservation.succeeded());
            return Ok(Put::Written(done.revision.0));
        }
        self.check_claim_failure(write, name, claims, &done.results, draw).await
    }

    /// Removes an object if it is still as it was, and gives back what it alone had; the revision of
    /// that.
    async fn remove(&self, write: &Write<'_>, name: &str, old: &Stored) -> Result<Option<u64>, Status> {
        let key = self.key(write.namespace, name);
        let _turn = self.claim_turn(&old.value).await;
        let claims = Box::pin(self.claims_between(write, Some(&old.value), None)).await?;
        let mut compares = vec![Compare::ModRevision { key: key.clone(), revision: Revision(old.revision) }];
        compares.extend(claims.compares);
        let mut success = vec![Op::Delete { key, end: None }];
        success.extend(claims.success);
        let txn = Txn { compares, success, failure: Vec::new() };
        let done = self.storage.txn(txn).await.map_err(|e| storage_status(&e))?;
        Ok(done.succeeded.then_some(done.revision.0))
    }

    /// An object as the cache keeps it, and as the store does.
    fn encode(&self, key: &str, value: &Value) -> Result<(Object, Bytes), Status> {
        if Extent::of(value).depth > MAX_DEPTH {
            return Err(Status::bad_request(format!(
                "the object is nested more than {MAX_DEPTH} levels deep"
            )));
        }
        let object = Object::new(&*self.strategy, key, value);
        let bytes = object
            .to_stored(TypeMeta { api_version: &self.resource.api_version(), kind: &self.resource.kind });
        Ok((object, bytes.into()))
    }
}

/// Sets `apiVersion` and `kind` of an object.
fn set_type(value: &mut Value, resource: &Resource) {
    if let Some(members) = value.as_object_mut() {
        members.insert("apiVersion".into(), resource.api_version().into());
        members.insert("kind".into(), resource.kind.as_str().into());
    }
}
