//! Deletion of one object or many.

use std::sync::Arc;

use futures::StreamExt;
use sampan_api::meta::{self, ObjectMeta};
use sampan_api::scheme::Resource;
use sampan_api::status::Status;
use serde_json::Value;

use super::claims::Put;
use super::deletion::{Plan, plan};
use super::update::Modification;
use super::{ATTEMPTS, Registry, Stored, back_off};
use crate::admission::Write;
use crate::admission::{Operation, Review};
use crate::cacher::{Object, Page, Selection};
use sampan_kinds::strategy::claims::Allocator;

/// How many objects of a collection are deleted at a time.
const WORKERS: usize = 8;
/// A collection with an object beyond this size is deleted one at a time, to save memory.
const LARGE: usize = 32 << 10;

/// How the objects are handled that have the deleted one as their owner. The garbage collector does it;
/// a deletion only requests it by a finalizer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Propagation {
    /// They are deleted after it.
    Background,
    /// They are deleted first, and it stays until they are deleted.
    Foreground,
    /// They stay, without it as their owner.
    Orphan,
}

/// How to delete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeleteOptions {
    /// The requested grace period.
    pub(crate) grace_period_seconds: Option<i64>,
    /// How its dependents are handled; by default the kind decides.
    pub(crate) propagation: Option<Propagation>,
    /// Only the object with this identity.
    pub(crate) uid: Option<String>,
    /// Only the object in this version.
    pub(crate) resource_version: Option<String>,
}

/// What a deletion did.
#[derive(Debug)]
pub(crate) struct Deleted {
    /// The object's last or current state.
    pub(crate) object: Value,
    /// Whether it is deleted.
    pub(crate) gone: bool,
}

impl Registry {
    /// Deletes one object, or marks it as being deleted.
    pub(crate) async fn delete(
        &self,
        write: &Write<'_>,
        name: &str,
        options: &DeleteOptions,
    ) -> Result<Deleted, Status> {
        for attempt in 0..ATTEMPTS {
            let current = self.get(&write.cx.requested, write.namespace, name).await?;
            check_preconditions(write, name, &current.value, options)?;
            let review = Review::new(write, Operation::Delete, name, Some(&current.value));
            write.admission.deletion(&review).await?;
            if let Some(deleted) = self.try_delete(write, name, current, options).await? {
                return Ok(deleted);
            }
            back_off(attempt).await;
        }
        Err(Status::conflict(
            &write.cx.requested,
            name,
            "too many conflicts while deleting the object; please try again",
        ))
    }

    /// Deletes an object after a last change of it by rules of its own. The options' conditions are on the
    /// object before that.
    pub(crate) async fn delete_changed(
        &self,
        write: &Write<'_>,
        name: &str,
        options: &DeleteOptions,
        change: Modification<'_>,
    ) -> Result<Deleted, Status> {
        let change = |current: &Value| {
            check_preconditions(write, name, current, options)?;
            change(current)
        };
        let changed = self.modify(write, name, &change).await?;
        let version = ObjectMeta::of(&changed).resource_version();
        let resource_version = options.resource_version.as_ref().map(|_| version.to_owned());
        self.delete(write, name, &DeleteOptions { resource_version, ..options.clone() }).await
    }

    async fn try_delete(
        &self,
        write: &Write<'_>,
        name: &str,
        current: Stored,
        options: &DeleteOptions,
    ) -> Result<Option<Deleted>, Status> {
        let (mut object, gone) = match plan(&*self.strategy, &write.cx, &current.value, options) {
            Plan::Wait => return Ok(Some(Deleted { object: current.value, gone: false })),
            Plan::Mark(object) => (object, false),
            Plan::Remove => (current.value.clone(), true),
        };
        if write.dry_run {
            return Ok(Some(Deleted { object, gone }));
        }
        let revision = if gone {
            self.remove(write, name, &current).await?
        } else {
            match self.put(write, name, Some(&current), &object, &mut Allocator::default()).await? {
                Put::Written(revision) => Some(revision),
                Put::Changed | Put::Unlucky => None,
            }
        };
        Ok(revision.map(|revision| {
            meta::set_resource_version(&mut object, revision);
            Deleted { object, gone }
        }))
    }

    /// The objects that the deletion of a collection means.
    pub(crate) async fn to_delete(
        &self,
        requested: &Resource,
        selection: &Selection,
    ) -> Result<Vec<Arc<Object>>, Status> {
        self.caches.wait_current().await?;
        let objects = self.cacher.list(selection, Page::default()).objects;
        if selection.converted_fields.is_everything() {
            return Ok(objects);
        }
        self.selected(requested, selection, objects, 0).await
    }

    /// Deletes objects; returns those that were still there, but stubs only up to the size of a page.
    pub(crate) async fn delete_all(
        &self,
        write: &Write<'_>,
        objects: Vec<Arc<Object>>,
        options: &DeleteOptions,
    ) -> Result<Vec<Arc<Object>>, Status> {
        let workers = if objects.iter().any(|object| object.size() > LARGE) { 1 } else { WORKERS };
        let deletions = objects.into_iter().map(|object| async move {
            let one = Write { namespace: object.namespace(), ..write.clone() };
            match self.delete(&one, object.name(), options).await {
                Ok(_) => Ok(Some(Arc::clone(&object))),
                // Another request deleted it meanwhile.
                Err(status) if status.code == 404 => Ok(None),
                Err(status) => Err(status),
            }
        });
        let done: Vec<Result<Option<Arc<Object>>, Status>> =
            futures::stream::iter(deletions).buffered(workers).collect().await;
        let mut deleted = done.into_iter().filter_map(Result::transpose).collect::<Result<Vec<_>, _>>()?;
        // The response has to read stubs from the store, and a deletion must not fail for lack of memory.
        let (count, mut loaded) = (deleted.len(), 0);
        deleted.retain(|object| {
            let is_listed = !object.is_stub() || loaded + object.size() <= self.caches.limits.page;
            loaded += if is_listed && object.is_stub() { object.size() } else { 0 };
            is_listed
        });
        if let omitted @ 1.. = count - deleted.len() {
            write.warnings.add(format!("{omitted} more objects were deleted than the response lists"));
        }
        Ok(deleted)
    }
}

/// Whether an object is the one that a deletion means.
pub(crate) fn check_preconditions(
    write: &Write<'_>,
    name: &str,
    object: &Value,
    options: &DeleteOptions,
) -> Result<(), Status> {
    let meta = ObjectMeta::of(object);
    if let Some(uid) = options.uid.as_deref()
        && uid != meta.uid()
    {
        let why = format!(
            "the UID in the precondition ({uid}) does not match the UID in record ({}). The object might have been \
             deleted and then recreated",
            meta.uid()
        );
        return Err(super::uid_conflict(&write.cx.requested, name, &why));
    }
    if let Some(version) = options.resource_version.as_deref()
        && version != meta.resource_version()
    {
        let why = format!(
            "the ResourceVersion in the precondition ({version}) does not match the ResourceVersion in record ({}). \
             The object might have been modified",
            meta.resource_version()
        );
        return Err(Status::conflict(&write.cx.requested, name, &why));
    }
    Ok(())
}
