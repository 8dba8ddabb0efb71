//! `delete` and `deletecollection`.

use std::sync::Arc;

use http::{Response, StatusCode};
use sampan_api::codec::footprint::Footprint;
use sampan_api::field::{FieldError, FieldPath};
use sampan_api::meta::ObjectMeta;
use sampan_api::status::{Status, StatusDetails};
use serde_json::{Value, json};

use super::list::selection;
use crate::body::Body;
use crate::cacher::Listing;
use crate::call::{Call, Target};
use crate::memory::{Urgency, cost};
use crate::nodes::PodDeletion;
use crate::registry::{DeleteOptions, Propagation};
use crate::request::decode::{self, Decoded};
use crate::request::options::{FieldValidation, ListOptions, invalid_options};
use crate::respond::{self, ListWriter};
use sampan_kinds::strategy::Part;

const KIND: &str = "DeleteOptions";
const SCHEMA: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions";
const POLICIES: [&str; 3] = ["Foreground", "Background", "Orphan"];

/// Kinds whose deletion is answered with the object even when it is deleted at once.
const RETURNED: [&str; 12] = [
    "csidrivers",
    "csinodes",
    "persistentvolumeclaims",
    "persistentvolumes",
    "pods",
    "podtemplates",
    "resourcequotas",
    "serviceaccounts",
    "services",
    "storageclasses",
    "volumeattachments",
    "volumeattributesclasses",
];

/// Deletes one object.
pub(super) async fn delete(call: &Call, target: Target<'_>) -> Result<Response<Body>, Status> {
    let renderer = call.renderer(target)?;
    let Options { deletion, dry_run, object } = options(call)?;
    if target.resource.is_core("pods")
        && let Some(deleter) = &call.state.pod_deleter
    {
        let deleted = deleter.delete(PodDeletion {
            namespace: &call.info.namespace,
            name: &call.info.name,
            uid: deletion.uid.as_deref(),
            grace_seconds: deletion.grace_period_seconds,
            is_dry_run: dry_run,
        });
        return Ok(renderer.object(StatusCode::OK, deleted.await?));
    }
    let write = call.write(target, Part::Main, dry_run, &object);
    let deleted = target.registry.delete(&write, &call.info.name, &deletion).await?;
    let returned = target.resource.custom.is_none() && RETURNED.contains(&target.resource.plural.as_str());
    if deleted.gone && !returned {
        return Ok(respond::status(&Status::success(StatusDetails {
            name: call.info.name.clone(),
            group: target.resource.group.clone(),
            kind: target.resource.plural.clone(),
            uid: ObjectMeta::of(&deleted.object).uid().into(),
            ..StatusDetails::default()
        })));
    }
    // Kubernetes answers 202 only to clients that use the old field `orphanDependents`.
    let waits = !deleted.gone && object.get("orphanDependents").and_then(Value::as_bool) == Some(false);
    let code = if waits { StatusCode::ACCEPTED } else { StatusCode::OK };
    Ok(renderer.object(code, deleted.object))
}

/// Deletes the selected objects; the answer lists them as they were.
pub(super) async fn delete_collection(
    call: &Arc<Call>,
    target: Target<'_>,
) -> Result<Response<Body>, Status> {
    let renderer = call.renderer(target)?;
    let Options { deletion, dry_run, object } = options(call)?;
    let selection = selection(call, target, &ListOptions::parse(&call.query)?)?;
    let write = call.write(target, Part::Main, dry_run, &object);
    let objects = target.registry.to_delete(target.resource, &selection).await?;
    let largest = objects.iter().max_by_key(|object| object.size()).map(|object| cost::of_object(object));
    call.account
        .work(cost::write(Footprint::default(), largest.unwrap_or_default()), Urgency::Essential)
        .await?;
    let objects = target.registry.delete_all(&write, objects, &deletion).await?;
    let objects = if target.registry.converts() {
        // The deletion has succeeded even if the conversion fails.
        target.registry.converted(target.resource, objects).await.unwrap_or_else(|status| {
            call.warnings.add(format!("the response does not list the deleted objects: {status}"));
            Vec::new()
        })
    } else {
        objects
    };
    let listing = Listing { revision: call.state.caches.progress(), objects, ..Listing::default() };
    let writer = ListWriter::new(&renderer, listing);
    let bytes = writer.cost(&renderer);
    super::list::respond(call, target, &renderer, writer, bytes).await
}

/// The options of a deletion.
pub(super) struct Options {
    pub(super) deletion: DeleteOptions,
    pub(super) dry_run: bool,
    /// All of them as an object, for admission.
    pub(super) object: Value,
}

/// The options: from the body, else from the query.
fn options(call: &Call) -> Result<Options, Status> {
    checked(if call.body.is_empty() { from_query(call)? } else { from_body(call)? })
}

/// The options that an object has.
pub(super) fn checked(mut object: Value) -> Result<Options, Status> {
    let mut errors = Vec::new();
    check_policy(&object, &mut errors);
    let dry_run = match object.get("dryRun").and_then(Value::as_array).map(Vec::as_slice) {
        None | Some([]) => false,
        Some(values) => {
            let wrong = values.iter().filter(|v| v.as_str() != Some("All"));
            let path = FieldPath::new("dryRun");
            errors.extend(wrong.map(|v| FieldError::not_supported(&path, v.clone(), &["All"])));
            true
        }
    };
    if !errors.is_empty() {
        return Err(invalid_options(KIND, &errors));
    }
    let text = |pointer: &str| object.pointer(pointer).and_then(Value::as_str).map(str::to_owned);
    let deletion = DeleteOptions {
        grace_period_seconds: object.get("gracePeriodSeconds").and_then(Value::as_i64),
        propagation: propagation(&object),
        uid: text("/preconditions/uid"),
        resource_version: text("/preconditions/resourceVersion"),
    };
    insert(&mut object, "kind", KIND.into());
    insert(&mut object, "apiVersion", "meta.k8s.io/v1".into());
    Ok(Options { deletion, dry_run, object })
}

/// How dependents are handled, by the policy or by its older form.
fn propagation(options: &Value) -> Option<Propagation> {
    match options.get("orphanDependents").and_then(Value::as_bool) {
        Some(true) => return Some(Propagation::Orphan),
        Some(false) => return Some(Propagation::Background),
        None => {}
    }
    match options.get("propagationPolicy").and_then(Value::as_str)? {
        "Orphan" => Some(Propagation::Orphan),
        "Foreground" => Some(Propagation::Foreground),
        _ => Some(Propagation::Background),
    }
}

fn check_policy(object: &Value, errors: &mut Vec<FieldError>) {
    let path = FieldPath::new("propagationPolicy");
    let Some(policy) = object.get("propagationPolicy").and_then(Value::as_str) else { return };
    if object.get("orphanDependents").is_some_and(|v| !v.is_null()) {
        let why = "orphanDependents and deletionPropagation cannot be both set";
        errors.push(FieldError::invalid(&path, policy, why));
    }
    if !POLICIES.contains(&policy) {
        let mut supported = POLICIES.to_vec();
        supported.push("nil");
        errors.push(FieldError::not_supported(&path, policy, &supported));
    }
}

fn from_body(call: &Call) -> Result<Value, Status> {
    let Decoded { mut value, duplicates } = decode::body(call.content_type(), &call.body, (KIND, "v1"))?;
    // Every group has its own name for the same type, and clients use any of them.
    let kind = value.get("kind").and_then(Value::as_str).unwrap_or_default();
    if !matches!(kind, "" | KIND) {
        return Err(Status::bad_request(format!(
            "decoded object cannot be converted to DeleteOptions: it is a {kind}"
        )));
    }
    decode::conform(decode::message(SCHEMA)?, &mut value, &duplicates, FieldValidation::Warn, &call.warnings)
        .map_err(|why| why.status(str::to_owned))?;
    Ok(value)
}

fn from_query(call: &Call) -> Result<Value, Status> {
    let mut object = json!({});
    for (name, text) in ["gracePeriodSeconds", "propagationPolicy", "orphanDependents"]
        .into_iter()
        .filter_map(|name| Some((name, call.query.get(name)?)))
    {
        let value = match name {
            "gracePeriodSeconds" => text.parse::<i64>().map(Value::from).map_err(|_| {
                Status::bad_request(format!("invalid value {text:?} for the parameter {name}: not a number"))
            })?,
            "orphanDependents" => call.query.flag(name).into(),
            _ => text.into(),
        };
        insert(&mut object, name, value);
    }
    let dry_run: Vec<&str> = call.query.all("dryRun").collect();
    if !dry_run.is_empty() {
        insert(&mut object, "dryRun", dry_run.into());
    }
    Ok(object)
}

fn insert(object: &mut Value, name: &str, value: Value) {
    if let Some(members) = object.as_object_mut() {
        members.insert(name.to_owned(), value);
    }
}
