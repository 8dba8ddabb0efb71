//! Updates: read, change, check, compare and swap; all of it again where another write came first.

use sampan_api::field::{FieldError, FieldPath};
use sampan_api::meta::{self, ObjectMeta};
use sampan_api::status::Status;
use serde_json::Value;

use super::claims::Put;
use super::managed::unchanged;
use super::{ATTEMPTS, Registry, Stored, back_off, set_type};
use crate::admission::{Manager, Operation, Review, Write};
use crate::stored::relative_key;
use sampan_kinds::strategy::Part;
use sampan_kinds::strategy::claims::Allocator;

const MODIFIED: &str =
    "the object has been modified; please apply your changes to the latest version and try again";

/// What an update did.
#[derive(Debug)]
pub(crate) struct Updated {
    /// The object as it is stored now.
    pub(crate) object: Value,
    /// Whether the update created it.
    pub(crate) created: bool,
}

/// Makes the wanted object (in the stored shape) from the current one, if there is one. Called
/// again when the current one has changed meanwhile.
pub(crate) type Change<'a> = &'a (dyn Fn(Option<&Value>) -> Result<Value, Status> + Send + Sync);

/// Makes the wanted object from the current one.
pub(crate) type Modification<'a> = &'a (dyn Fn(&Value) -> Result<Value, Status> + Send + Sync);

impl Registry {
    /// Replaces an object by what `change` makes of it.
    pub(crate) async fn update(
        &self,
        write: &Write<'_>,
        name: &str,
        change: Change<'_>,
    ) -> Result<Updated, Status> {
        let mut draw = Allocator::default();
        for attempt in 0..ATTEMPTS {
            let Some(current) = self.read_as(&write.cx.requested, write.namespace, name).await? else {
                match self.create_by_update(write, name, change).await {
                    // Another request created it meanwhile.
                    Err(status) if status.reason == "AlreadyExists" => continue,
                    done => return done,
                }
            };
            let object = change(Some(&current.value))?;
            if let Some(object) = self.try_update(write, name, &current, object, &mut draw).await? {
                return Ok(Updated { object, created: false });
            }
            back_off(attempt).await;
        }
        Err(Status::conflict(&write.cx.requested, name, MODIFIED))
    }

    /// Changes an object by rules of its own (bindings): no strategy is asked, no metadata checked.
    pub(crate) async fn modify(
        &self,
        write: &Write<'_>,
        name: &str,
        change: Modification<'_>,
    ) -> Result<Value, Status> {
        for attempt in 0..ATTEMPTS {
            let current = self.get(&write.cx.requested, write.namespace, name).await?;
            let mut object = change(&current.value)?;
            self.normalize(write, &mut object)?;
            if object == current.value || write.dry_run {
                return Ok(object);
            }
            let mut draw = Allocator::default();
            if let Put::Written(revision) = self.put(write, name, Some(&current), &object, &mut draw).await? {
                meta::set_resource_version(&mut object, revision);
                return Ok(object);
            }
            back_off(attempt).await;
        }
        Err(Status::conflict(&write.cx.requested, name, MODIFIED))
    }

    /// Whether this update creates its object if that is missing.
    pub(crate) fn creates_on_update(&self, write: &Write<'_>) -> bool {
        write.subresource.is_empty()
            && (write.manager == Manager::Given || self.strategy.allow_create_on_update())
    }

    async fn create_by_update(
        &self,
        write: &Write<'_>,
        name: &str,
        change: Change<'_>,
    ) -> Result<Updated, Status> {
        let missing = || Status::not_found(&write.cx.requested, name);
        if !self.creates_on_update(write) {
            return Err(missing());
        }
        let object = change(None)?;
        let before = ObjectMeta::of(&object);
        // A client that names a version or an identity means an object that was deleted.
        if !before.uid().is_empty() || !matches!(before.resource_version(), "" | "0") {
            return Err(missing());
        }
        Ok(Updated { object: self.create(write, object).await?, created: true })
    }

    /// One attempt: `None` where the object changed meanwhile.
    async fn try_update(
        &self,
        write: &Write<'_>,
        name: &str,
        current: &Stored,
        mut object: Value,
        draw: &mut Allocator,
    ) -> Result<Option<Value>, Status> {
        self.check_preconditions(write, name, current, &object)?;
        meta::set_resource_version(&mut object, current.revision);
        self.normalize(write, &mut object)?;
        let managed = self.managed_fields(write, Some(&current.value), &mut object);
        meta::remove(&mut object, "selfLink");
        meta::inherit_system_fields(&mut object, &current.value);
        inherit_generation(&mut object, &current.value);

        let review = Review::new(write, Operation::Update, name, Some(&current.value));
        write.admission.admit(&review, &mut object).await?;
        self.strategy.prepare_for_update(&write.cx, &mut object, &current.value);
        if write.cx.part == Part::Main {
            self.choose(&mut object, Some(&current.value), draw)?;
        }
        set_type(&mut object, self.working_version(&write.cx.requested));
        self.normalize(write, &mut object)?;
        if self.counts(write, &object, &current.value) {
            meta::set_generation(&mut object, ObjectMeta::of(&current.value).generation() + 1);
        }
        meta::remove(&mut object, "managedFields");
        if let Some(managed) = managed {
            meta::set(&mut object, "managedFields", managed);
        }
        self.check_changed(write, &object, &current.value)?;
        write.admission.validate(&review, Some(&object)).await?;
        let finalizers = meta::finalizer_warnings(&self.resource, &object, Some(&current.value));
        let mut warnings = self.strategy.warnings_on_update(&write.cx, &object, &current.value);
        warnings.extend(finalizers);
        write.admission.warn(write, &object, warnings).await;
        self.warn_about_newer_fields(write, &object, Some(&current.value));
        if unchanged(&object, &current.value) && !self.is_stale(write.namespace, name).await? {
            // First, so that a large object does not exist once more.
            drop(object);
            return Ok(Some(current.value.clone()));
        }
        if write.dry_run {
            self.try_claims(write, name, Some(&current.value), &object, draw).await?;
            return Ok(Some(object));
        }
        self.commit(write, name, current, object, draw).await
    }

    /// Writes the change, or removes an object that nothing holds any more.
    async fn commit(
        &self,
        write: &Write<'_>,
        name: &str,
        current: &Stored,
        mut object: Value,
        draw: &mut Allocator,
    ) -> Result<Option<Value>, Status> {
        let revision = if self.is_finished(&object) {
            self.remove(write, name, current).await?
        } else {
            match self.put(write, name, Some(current), &object, draw).await? {
                Put::Written(revision) => Some(revision),
                Put::Changed | Put::Unlucky => None,
            }
        };
        Ok(revision.map(|revision| {
            meta::set_resource_version(&mut object, revision);
            object
        }))
    }

    /// Whether an object waited only for what has now happened.
    fn is_finished(&self, object: &Value) -> bool {
        let meta = ObjectMeta::of(object);
        meta.is_deleting()
            && meta.finalizers().is_empty()
            && meta.deletion_grace_period_seconds().unwrap_or_default() == 0
            && self.strategy.may_be_removed(object)
    }

    fn counts(&self, write: &Write<'_>, object: &Value, current: &Value) -> bool {
        matches!(write.cx.part, Part::Main | Part::Resize | Part::EphemeralContainers)
            && self.strategy.has_generation()
            && self.strategy.generation_changed(object, current)
    }

    fn check_preconditions(
        &self,
        write: &Write<'_>,
        name: &str,
        current: &Stored,
        object: &Value,
    ) -> Result<(), Status> {
        let (wanted, is) = (ObjectMeta::of(object), ObjectMeta::of(&current.value));
        if !wanted.uid().is_empty() && wanted.uid() != is.uid() {
            let why = format!(
                "StorageError: invalid object, Code: 4, Key: {}{}, ResourceVersion: 0, AdditionalErrorMsg: \
                 Precondition failed: UID in precondition: {}, UID in object meta: {}",
                self.prefix,
                relative_key(write.namespace, name),
                wanted.uid(),
                is.uid()
            );
            return Err(super::uid_conflict(&write.cx.requested, name, &why));
        }
        match wanted.resource_version() {
            "" | "0" if self.strategy.allow_unconditional_update() => Ok(()),
            "" | "0" => {
                let path = FieldPath::new("metadata").child("resourceVersion");
                let error = FieldError::invalid(&path, 0, "must be specified for an update");
                Err(Status::invalid(&write.cx.requested, name, &[error]))
            }
            version if version == current.revision.to_string() => Ok(()),
            version if version.parse::<u64>().is_ok() => {
                Err(Status::conflict(&write.cx.requested, name, MODIFIED))
            }
            version => {
                let path = FieldPath::new("metadata").child("resourceVersion");
                let error =
                    FieldError::invalid(&path, version, "must be a resource version returned by the server");
                Err(Status::invalid(&write.cx.requested, name, &[error]))
            }
        }
    }

    fn check_changed(&self, write: &Write<'_>, object: &Value, current: &Value) -> Result<(), Status> {
        let mut errors = meta::validate_object_meta_update(object, current);
        errors.extend(meta::validate_finalizer_names(&self.resource, object));
        errors.extend(self.strategy.validate_update(&write.cx, object, current));
        if write.cx.part == Part::Main {
            self.check_fields(object, Some(current), &mut errors);
        }
        self.refuse_invalid(write, object, &errors)
    }
}

/// The generation is the server's to count.
fn inherit_generation(object: &mut Value, current: &Value) {
    match ObjectMeta::of(current).generation() {
        0 => {
            meta::remove(object, "generation");
        }
        generation => meta::set_generation(object, generation),
    }
}
