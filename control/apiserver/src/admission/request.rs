//! The `AdmissionRequest` for a write, which webhooks and expressions get.

use sampan_api::scheme::{Resource, split_api_version};
use serde_json::{Map, Value, json};

use super::{Operation, Review};
use sampan_kinds::validation::view::{set, text};

/// The `AdmissionRequest` without its objects. `resource` is the version in which the webhook or policy gets the
/// object; `object` is the new object in that version, or the old one if there is no new one.
pub(super) fn request(uid: &str, review: &Review<'_>, resource: &Resource, object: Option<&Value>) -> Value {
    let requested = review.resource;
    // The object of some subresources has a kind of its own, such as `Scale`.
    let kind = object.map(|object| {
        let (group, version) = split_api_version(text(object, "apiVersion"));
        json!({"group": group, "version": version, "kind": text(object, "kind")})
    });
    let of = |resource: &Resource| json!({"group": resource.group, "version": resource.version, "resource": resource.plural});
    let request_kind =
        json!({"group": requested.group, "version": requested.version, "kind": requested.kind});
    let mut request = json!({
        "uid": uid,
        "kind": kind.clone().unwrap_or_else(|| request_kind.clone()),
        "resource": of(resource),
        "requestKind": if resource.version == requested.version { kind.unwrap_or(request_kind) } else { request_kind },
        "requestResource": of(requested),
        "operation": review.operation.as_str(),
        "userInfo": user(review),
        "dryRun": review.dry_run,
        "options": options(review),
    });
    if let Some(members) = request.as_object_mut() {
        for (name, text) in [
            ("subResource", review.subresource),
            ("requestSubResource", review.subresource),
            ("name", review.name),
            ("namespace", if requested.is_core("namespaces") { review.name } else { review.namespace }),
        ] {
            if !text.is_empty() {
                members.insert(name.to_owned(), text.into());
            }
        }
    }
    request
}

/// The options; those of a patch are shown as the options of the creation or update that it causes.
fn options(review: &Review<'_>) -> Value {
    let mut options = review.options.clone();
    if text(&options, "kind") == "PatchOptions" {
        let kind = if review.operation == Operation::Create { "CreateOptions" } else { "UpdateOptions" };
        set(&mut options, &["kind"], kind.into());
    }
    options
}

fn user(review: &Review<'_>) -> Value {
    let mut user = Map::new();
    user.insert("username".into(), review.user.name.as_str().into());
    user.insert("groups".into(), review.user.groups.clone().into());
    if !review.user.uid.is_empty() {
        user.insert("uid".into(), review.user.uid.as_str().into());
    }
    if !review.user.extra.is_empty() {
        user.insert("extra".into(), json!(review.user.extra));
    }
    Value::Object(user)
}
