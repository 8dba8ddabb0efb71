//! `patch` with a configuration: server-side apply. The object becomes what the configuration says, or is made
//! of it; fields that others own are refused, or taken over if the request says so.

use http::{Response, StatusCode};
use sampan_api::apply::Owned;
use sampan_api::field::{FieldError, FieldPath};
use sampan_api::scheme::Resource;
use sampan_api::status::Status;
use sampan_api::{codec, meta};
use serde_json::{Value, json};

use crate::admission::{Manager, Write};
use crate::body::Body;
use crate::call::{Call, Target};
use crate::conversion;
use crate::registry::Updated;
use crate::request::decode::{self, Duplicates};
use crate::request::options::{WriteOptions, invalid_options};
use sampan_kinds::strategy::Part;
use sampan_kinds::validation::view::{member, set};

const MEDIA_TYPE: &str = "application/apply-patch+yaml";

/// Whether the body is a configuration to apply.
pub(super) fn is_asked(call: &Call) -> bool {
    decode::media_type(call.content_type()) == MEDIA_TYPE
}

/// A configuration, read.
pub(super) struct Configuration {
    pub(super) value: Value,
    duplicates: Duplicates,
    pub(super) options: WriteOptions,
    owned: Owned,
}

impl Configuration {
    /// Reads the body's.
    pub(super) fn read(call: &Call) -> Result<Self, Status> {
        let options = WriteOptions::parse(&call.query, "PatchOptions")?;
        if call.query.get("fieldManager").is_none() {
            let error = FieldError::required(&FieldPath::new("fieldManager"), "is required for apply patch");
            return Err(invalid_options("PatchOptions", &[error]));
        }
        // Most clients send JSON, which is quicker to read.
        let decoded = match codec::json::decode(&call.body) {
            Ok(decoded) => decode::Decoded::from(decoded),
            Err(_) => decode::body("application/yaml", &call.body, ("", ""))?,
        };
        let owned = if call.query.flag("force") { Owned::Take } else { Owned::Refuse };
        Ok(Self { value: decoded.value, duplicates: decoded.duplicates, options, owned })
    }

    /// Refuses a configuration of another version or kind, and one that has managed fields.
    pub(super) fn check(&self, api_version: &str, kind: &str) -> Result<(), Status> {
        let text = |name: &str| self.value.get(name).and_then(Value::as_str).unwrap_or_default();
        if text("apiVersion") != api_version {
            return Err(Status::bad_request(format!(
                "Incorrect version specified in apply patch. Specified patch version: {}, expected: {api_version}",
                text("apiVersion")
            )));
        }
        if text("kind") != kind {
            return Err(Status::bad_request(format!(
                "Incorrect kind specified in apply patch. Specified patch kind: {}, expected: {kind}",
                text("kind")
            )));
        }
        if meta::ObjectMeta::of(&self.value).get("managedFields").is_some() {
            return Err(Status::bad_request("metadata.managedFields must be nil"));
        }
        Ok(())
    }

    /// The configuration of an object that this one of its scale stands for; `place` is where the object has the
    /// number of replicas.
    pub(super) fn of_object(self, resource: &Resource, place: &[&str]) -> Self {
        let metadata = member(&self.value, "metadata").clone();
        let mut value =
            json!({"apiVersion": resource.api_version(), "kind": resource.kind, "metadata": metadata});
        if let Some(replicas) = self.value.pointer("/spec/replicas") {
            set(&mut value, place, replicas.clone());
        }
        Self { value, ..self }
    }
}

/// Applies the body's configuration.
pub(super) async fn apply(call: &Call, target: Target<'_>, part: Part) -> Result<Response<Body>, Status> {
    let renderer = call.renderer(target)?;
    let configuration = Configuration::read(call)?;
    configuration.check(&target.resource.api_version(), &target.resource.kind)?;
    let done = write(call, target, part, &configuration).await?;
    let code = if done.created { StatusCode::CREATED } else { StatusCode::OK };
    Ok(renderer.object(code, done.object))
}

/// Writes what a configuration of the object makes of it.
pub(super) async fn write(
    call: &Call,
    target: Target<'_>,
    part: Part,
    configuration: &Configuration,
) -> Result<Updated, Status> {
    let Configuration { options, .. } = configuration;
    let write = call.write(target, part, options.dry_run, &options.object);
    let write = Write { manager: Manager::Given, ..write };
    let wanted = |current: Option<&Value>| applied(call, target, &write, current, configuration);
    super::update::update_or_create(call, target, &write, &wanted).await
}

/// The object that the configuration makes of the current one, in the stored shape.
fn applied(
    call: &Call,
    target: Target<'_>,
    write: &Write<'_>,
    current: Option<&Value>,
    configuration: &Configuration,
) -> Result<Value, Status> {
    let resource: &Resource = target.resource;
    let (Manager::Named(manager) | Manager::Component(manager)) = call.manager() else {
        return Err(Status::internal("the request has no field manager"));
    };
    let Configuration { value, duplicates, options, owned } = configuration;
    let mut object = target.registry.apply(write, manager, current, value, *owned)?;
    let managed = meta::remove(&mut object, "managedFields");
    let validation = options.field_validation;
    let message = decode::message(&resource.schema)?;
    decode::conform(message, &mut object, duplicates, validation, &call.warnings)
        .map_err(|why| decode::undecodable(resource, why))?;
    sampan_kinds::complete(resource, &mut object);
    decode::ensure_name(&object, &call.info.name)?;
    decode::ensure_namespace(&mut object, call.namespace(resource))?;
    conversion::to_stored(resource, &mut object);
    if let Some(managed) = managed {
        meta::set(&mut object, "managedFields", managed);
    }
    Ok(object)
}
