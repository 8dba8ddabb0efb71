//! `update`: an object replaced as a whole, or one part of it.

use http::{Response, StatusCode};
use sampan_api::scheme::Verb;
use sampan_api::status::Status;
use serde_json::Value;

use crate::admission::Write;
use crate::body::Body;
use crate::call::{Call, Target, authz};
use crate::conversion;
use crate::registry::{Change, Updated};
use crate::request::RequestInfo;
use crate::request::decode;
use crate::request::options::WriteOptions;
use sampan_kinds::strategy::Part;

/// Replaces the object by the body's.
pub(super) async fn update(call: &Call, target: Target<'_>, part: Part) -> Result<Response<Body>, Status> {
    let renderer = call.renderer(target)?;
    let options = WriteOptions::parse(&call.query, "UpdateOptions")?;
    let decoded =
        decode::body(call.content_type(), &call.body, (&target.resource.kind, &target.resource.version))?;
    let mut object = decode::object(target.resource, decoded, options.field_validation, &call.warnings)?;
    decode::ensure_name(&object, &call.info.name)?;
    decode::ensure_namespace(&mut object, call.namespace(target.resource))?;
    conversion::to_stored(target.resource, &mut object);
    let write = call.write(target, part, options.dry_run, &options.object);
    let updated = update_or_create(call, target, &write, &|_| Ok(object.clone())).await?;
    let code = if updated.created { StatusCode::CREATED } else { StatusCode::OK };
    Ok(renderer.object(code, updated.object))
}

/// Updates an object. A missing one is created if the write allows that and the user may also `create`.
pub(super) async fn update_or_create(
    call: &Call,
    target: Target<'_>,
    write: &Write<'_>,
    wanted: Change<'_>,
) -> Result<Updated, Status> {
    let existing = |current: Option<&Value>| {
        current.ok_or_else(|| Status::not_found(target.resource, &call.info.name))?;
        wanted(current)
    };
    match target.registry.update(write, &call.info.name, &existing).await {
        Err(status) if status.code == 404 && target.registry.creates_on_update(write) => {
            let create = RequestInfo { verb: Verb::Create.as_str().to_owned(), ..call.info.clone() };
            authz::may(call, &create).await?;
            target.registry.update(write, &call.info.name, wanted).await
        }
        done => done,
    }
}
