//! Creation: names, system fields, checks, and the first write.

use sampan_api::field::{FieldError, FieldPath};
use sampan_api::meta::{self, ObjectMeta};
use sampan_api::status::Status;
use sampan_api::{rules, schema, time};
use serde_json::Value;

use super::claims::Put;
use super::{Registry, set_type};
use crate::admission::Write;
use crate::admission::{Operation, Review};
use crate::delegations;
use sampan_kinds::strategy::claims::Allocator;

/// How often a generated name is tried anew when it is taken.
const NAME_ATTEMPTS: usize = 8;

/// How often something is drawn for an object while others draw the same.
const DRAWS: usize = 32;

/// The error for the client when that did not help.
pub(super) const UNLUCKY: &str =
    "failed to allocate a cluster IP or node port: too many conflicts; please try again";

/// The result of inserting a new object.
enum Inserted {
    /// It is there, or would be.
    Yes,
    /// Something that was drawn for it is taken.
    Unlucky,
}

impl Registry {
    /// Creates an object; the answer is the object as it is stored.
    pub(crate) async fn create(&self, write: &Write<'_>, mut object: Value) -> Result<Value, Status> {
        if !matches!(ObjectMeta::of(&object).resource_version(), "" | "0") {
            return Err(Status::failure(
                500,
                "",
                "resourceVersion should not be set on objects to be created",
            ));
        }
        self.normalize(write, &mut object)?;
        let managed = self.managed_fields(write, None, &mut object);
        let name = ObjectMeta::of(&object).name().to_owned();
        let review = Review::new(write, Operation::Create, &name, None);
        write.admission.admit(&review, &mut object).await?;

        let base = ObjectMeta::of(&object).generate_name().to_owned();
        let generated = name.is_empty() && !base.is_empty();
        let mut attempt = 1;
        let mut draw = Allocator::default();
        // Only a generated name and a Service's addresses are tried again; a copy of a large object takes megabytes.
        let may_repeat = generated || self.resource.is_core("services");
        let mut object = loop {
            let mut object = if may_repeat { object.clone() } else { object.take() };
            if generated {
                // Before anything is derived from the name.
                meta::set(&mut object, "name", meta::generate_name(&base));
            }
            self.prepare(write, &mut object);
            self.choose(&mut object, None, &mut draw)?;
            self.normalize(write, &mut object)?;
            if let Some(managed) = &managed {
                meta::set(&mut object, "managedFields", managed.clone());
            }
            self.check_new(write, &object)?;
            if attempt == 1 {
                let name = ObjectMeta::of(&object).name().to_owned();
                let review = Review::new(write, Operation::Create, &name, None);
                write.admission.validate(&review, Some(&object)).await?;
            }
            match self.insert(write, &mut object, &mut draw).await {
                Err(status) if generated && attempt < NAME_ATTEMPTS && status.reason == "AlreadyExists" => {}
                Err(status) => return Err(status),
                Ok(Inserted::Yes) => break object,
                Ok(Inserted::Unlucky) if may_repeat && attempt < DRAWS => {}
                Ok(Inserted::Unlucky) => return Err(Status::internal(UNLUCKY)),
            }
            attempt += 1;
        };
        let finalizers = meta::finalizer_warnings(&self.resource, &object, None);
        let mut warnings = self.strategy.warnings(&write.cx, &object);
        warnings.extend(finalizers);
        write.admission.warn(write, &object, warnings).await;
        self.warn_about_newer_fields(write, &object, None);
        self.default_as_read(&write.cx.requested, &mut object);
        Ok(object)
    }

    /// Sets what the server sets.
    fn prepare(&self, write: &Write<'_>, object: &mut Value) {
        for field in [
            "resourceVersion",
            "deletionTimestamp",
            "deletionGracePeriodSeconds",
            "managedFields",
            "selfLink",
            "generation",
        ] {
            meta::remove(object, field);
        }
        let mut created = write.cx.now;
        if delegations::is_adoption(write.user, &self.resource, object) {
            let given = ObjectMeta::of(object).creation_timestamp().and_then(time::parse);
            created = given.map_or(created, |given| given.min(created));
        } else {
            meta::set(object, "uid", uuid::Uuid::new_v4().to_string());
        }
        meta::set(object, "creationTimestamp", time::format_seconds(created));
        if self.strategy.has_generation() {
            meta::set_generation(object, 1);
        }
        self.strategy.prepare_for_create(&write.cx, object);
        set_type(object, self.working_version(&write.cx.requested));
    }

    fn check_new(&self, write: &Write<'_>, object: &Value) -> Result<(), Status> {
        let path = FieldPath::new("metadata");
        let rule = |name: &str| self.strategy.validate_name(name);
        let mut errors = meta::validate_object_meta(object, &path, rule, self.resource().namespaced);
        errors.extend(meta::validate_finalizer_names(&self.resource, object));
        errors.extend(self.strategy.validate(&write.cx, object));
        self.check_fields(object, None, &mut errors);
        self.refuse_invalid(write, object, &errors)
    }

    /// Adds what is wrong by the rules of the fields themselves, where the kind's own validation has not
    /// complained already.
    pub(super) fn check_fields(&self, object: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
        // A custom resource's own validation knows all of its schema.
        let message = schema::message(&self.resource.schema).filter(|message| !message.custom);
        let Some(message) = message else { return };
        for error in rules::check(message, object, old) {
            if !errors.iter().any(|known| known.path.overlaps(&error.path)) {
                errors.push(error);
            }
        }
    }

    /// Names the fields that are stored, but that no component reads.
    pub(super) fn warn_about_newer_fields(&self, write: &Write<'_>, object: &Value, old: Option<&Value>) {
        let Some(message) = schema::message(&self.resource.schema) else { return };
        for warning in sampan_kinds::newer_fields::warnings(message, object, old) {
            write.warnings.add(warning);
        }
    }

    /// 422 where there are complaints.
    pub(super) fn refuse_invalid(
        &self,
        write: &Write<'_>,
        object: &Value,
        errors: &[FieldError],
    ) -> Result<(), Status> {
        if errors.is_empty() {
            return Ok(());
        }
        Err(Status::invalid(&write.cx.requested, ObjectMeta::of(object).name(), errors))
    }

    async fn insert(
        &self,
        write: &Write<'_>,
        object: &mut Value,
        draw: &mut Allocator,
    ) -> Result<Inserted, Status> {
        let name = ObjectMeta::of(object).name().to_owned();
        let taken = || Status::already_exists(&write.cx.requested, &name);
        if write.dry_run {
            if self.read(write.namespace, &name).await?.is_some() {
                return Err(taken());
            }
            self.try_claims(write, &name, None, object, draw).await?;
            return Ok(Inserted::Yes);
        }
        match self.put(write, &name, None, object, draw).await? {
            Put::Written(revision) => meta::set_resource_version(object, revision),
            Put::Changed => return Err(taken()),
            Put::Unlucky => return Ok(Inserted::Unlucky),
        }
        Ok(Inserted::Yes)
    }

    /// Fills in what has to be unique in the cluster and was left open.
    pub(super) fn choose(
        &self,
        object: &mut Value,
        old: Option<&Value>,
        draw: &mut Allocator,
    ) -> Result<(), Status> {
        draw.begin_attempt();
        self.strategy.allocate(object, old, draw).map_err(|error| Status::internal(error.to_string()))
    }
}
