//! `patch`: part of an object changed, by JSON patch, merge patch or strategic merge patch. Configurations that are
//! applied have a file of their own.

use http::{Response, StatusCode};
use sampan_api::codec;
use sampan_api::field::{FieldError, FieldPath};
use sampan_api::patch::{json_patch, merge_patch, strategic};
use sampan_api::schema::Message;
use sampan_api::scheme::Resource;
use sampan_api::status::Status;
use serde_json::Value;

use super::apply;
use crate::body::Body;
use crate::call::{Call, Target};
use crate::conversion;
use crate::request::decode::{self, Decoded, Duplicates};
use crate::request::options::{FieldValidation, WriteOptions, invalid_options};
use crate::warnings::Warnings;
use sampan_kinds::strategy::Part;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Json,
    Merge,
    Strategic,
}

impl Kind {
    fn parse(content_type: &str) -> Result<Self, Status> {
        match decode::media_type(content_type).as_str() {
            "application/json-patch+json" => Ok(Self::Json),
            "application/merge-patch+json" => Ok(Self::Merge),
            "application/strategic-merge-patch+json" => Ok(Self::Strategic),
            _ => Err(Status::unsupported_media_type(
                "the body of the request was in an unknown format - accepted media types include: \
                 application/json-patch+json, application/merge-patch+json, \
                 application/strategic-merge-patch+json, application/apply-patch+yaml",
            )),
        }
    }
}

/// A patch, read.
pub(super) struct Patch {
    kind: Kind,
    patch: Value,
    duplicates: Duplicates,
    message: &'static Message,
    validation: FieldValidation,
}

impl Patch {
    /// Reads the body's patch of an object of this type.
    pub(super) fn read(
        call: &Call,
        message: &'static Message,
        validation: FieldValidation,
    ) -> Result<Self, Status> {
        let kind = Kind::parse(call.content_type())?;
        if message.custom && kind == Kind::Strategic {
            return Err(Status::unsupported_media_type(
                "the body of the request was in an unknown format - accepted media types include: \
                 application/json-patch+json, application/merge-patch+json, application/apply-patch+yaml",
            ));
        }
        if call.query.get("force").is_some() {
            let why = "may not be specified for non-apply patch";
            let error = FieldError::forbidden(&FieldPath::new("force"), why);
            return Err(invalid_options("PatchOptions", &[error]));
        }
        let decoded = codec::json::decode(&call.body)
            .map_err(|e| Status::bad_request(format!("error decoding patch: {e}")))?;
        let decoded = Decoded::from(decoded);
        let duplicates = if kind == Kind::Json { Duplicates::default() } else { decoded.duplicates };
        Ok(Self { kind, patch: decoded.value, duplicates, message, validation })
    }

    /// The patched object.
    pub(super) fn apply(&self, mut object: Value, warnings: &Warnings) -> Result<Value, decode::Refusal> {
        match self.kind {
            Kind::Json => json_patch(&mut object, &self.patch)?,
            Kind::Merge => merge_patch(&mut object, &self.patch)?,
            Kind::Strategic => object = strategic::apply(self.message, object, self.patch.clone())?,
        }
        decode::conform(self.message, &mut object, &self.duplicates, self.validation, warnings)?;
        Ok(object)
    }
}

/// The patched object, in the stored shape as the current one.
fn patched(
    patch: &Patch,
    resource: &Resource,
    current: &Value,
    warnings: &Warnings,
) -> Result<Value, Status> {
    let mut object = current.clone();
    conversion::from_stored(resource, &mut object);
    let mut object = patch.apply(object, warnings).map_err(|why| match why {
        decode::Refusal::Fields(why) => Status::invalid(
            &Resource::default(),
            "",
            &[FieldError::invalid(&FieldPath::new("patch"), "", why)],
        ),
        decode::Refusal::Status(status) => *status,
    })?;
    sampan_kinds::complete(resource, &mut object);
    Ok(object)
}

/// Applies the body's patch.
pub(super) async fn patch(call: &Call, target: Target<'_>, part: Part) -> Result<Response<Body>, Status> {
    if apply::is_asked(call) {
        return apply::apply(call, target, part).await;
    }
    let renderer = call.renderer(target)?;
    let options = WriteOptions::parse(&call.query, "PatchOptions")?;
    let patch = Patch::read(call, decode::message(&target.resource.schema)?, options.field_validation)?;
    let (name, namespace) = (&call.info.name, call.namespace(target.resource));
    let change = |current: Option<&Value>| {
        let current = current.ok_or_else(|| Status::not_found(target.resource, name))?;
        let mut object = patched(&patch, target.resource, current, &call.warnings)?;
        decode::ensure_name(&object, name)?;
        decode::ensure_namespace(&mut object, namespace)?;
        conversion::to_stored(target.resource, &mut object);
        Ok(object)
    };
    let write = call.write(target, part, options.dry_run, &options.object);
    let updated = target.registry.update(&write, name, &change).await?;
    Ok(renderer.object(StatusCode::OK, updated.object))
}
