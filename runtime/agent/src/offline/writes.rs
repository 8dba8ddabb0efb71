//! The writes that the node accepts itself, and reports when it has a server: its pods' statuses and removals, and events.

use http::{Response, StatusCode};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use sampan_api::meta::{self, ObjectMeta};
use sampan_api::patch;
use sampan_api::scheme::Resource;
use sampan_api::status::Status;
use sampan_apiserver::{Body, PodDeletion};
use sampan_controllers::stand_in::{end_gracefully, is_removable};
use serde_json::Value;

use super::request::{ResourceRequest, Verb};
use super::response::{apply, bytes, object, refusal, set_status, unavailable};
use crate::mirror::{EventState, Mirror};

/// Whether a request is one of these writes.
pub(super) fn is_own(ask: &ResourceRequest) -> bool {
    matches!(
        (ask.core(), ask.verb, ask.subresource.as_str()),
        ("pods", Verb::Patch, "status")
            | ("pods", Verb::Delete, "")
            | ("events", Verb::Create | Verb::Patch, "")
    )
}

/// Carries out such a write.
pub(super) fn accept(
    mirror: &Mirror,
    ask: &ResourceRequest,
    content_type: &str,
    body: &[u8],
) -> Response<Body> {
    let Ok(body) = serde_json::from_slice::<Value>(body) else {
        return refusal(&Status::bad_request("the body is not JSON"));
    };
    let response = match (ask.core(), ask.verb) {
        ("events", _) => return event(mirror, ask, body),
        (_, Verb::Patch) => status(mirror, ask, content_type, body),
        _ => {
            let deletion = PodDeletion {
                namespace: &ask.namespace,
                name: &ask.name,
                uid: body.pointer("/preconditions/uid").and_then(Value::as_str),
                grace_seconds: body.get("gracePeriodSeconds").and_then(Value::as_i64),
                is_dry_run: false,
            };
            delete_pod(mirror, ask.resource, deletion)
                .map_or_else(|status| refusal(&status), |pod| object(&pod))
        }
    };
    mirror.announce();
    response
}

fn status(mirror: &Mirror, ask: &ResourceRequest, content_type: &str, patch: Value) -> Response<Body> {
    let meant = patch.pointer("/metadata/uid").and_then(Value::as_str).map(str::to_owned);
    let mut response = None;
    let changed = mirror.change(ask.resource, (&ask.namespace, &ask.name), |held| {
        // A patch with the UID of another pod is about one that is gone.
        let is_meant = |pod: &&mut Value| meant.as_ref().is_none_or(|uid| uid == ObjectMeta::of(pod).uid());
        let Some(pod) = held.as_mut().filter(is_meant) else {
            response = Some(refusal(&Status::not_found(ask.resource, &ask.name)));
            return;
        };
        match apply(ask, content_type, pod.clone(), patch) {
            Some(patched) => set_status(pod, patched),
            None => response = Some(unavailable()),
        }
    });
    response.or(changed.as_ref().map(object)).unwrap_or_else(unavailable)
}

/// Deletes a pod on the node, and returns it as it is then. The caller announces the change.
pub(crate) fn delete_pod(
    mirror: &Mirror,
    pods: &Resource,
    deletion: PodDeletion<'_>,
) -> Result<Value, Status> {
    let PodDeletion { namespace, name, uid, grace_seconds, is_dry_run } = deletion;
    let mut result = Err(Status::not_found(pods, name));
    mirror.change(pods, (namespace, name), |held| {
        let is_meant = |pod: &&Value| uid.is_none_or(|uid| uid == ObjectMeta::of(pod).uid());
        let Some(mut pod) = held.as_ref().filter(is_meant).cloned() else { return };
        let Ok(mut typed) = sampan_client::pod_from_json(&pod) else { return };
        end_gracefully(&mut typed, grace_seconds, Timestamp::now());
        copy_deletion(&typed, &mut pod);
        result = Ok(pod.clone());
        if !is_dry_run {
            *held = (!is_removable(&typed)).then_some(pod);
        }
    });
    result
}

/// Gives a pod's JSON the deletion and the finalizers of its typed form, which may lack other fields.
pub(crate) fn copy_deletion(from: &Pod, to: &mut Value) {
    let metadata = &from.metadata;
    if let (Some(deadline), Some(seconds)) =
        (&metadata.deletion_timestamp, metadata.deletion_grace_period_seconds)
    {
        meta::set(to, "deletionTimestamp", sampan_api::time::format_seconds(deadline.0));
        meta::set(to, "deletionGracePeriodSeconds", seconds);
    }
    meta::set_finalizers(to, metadata.finalizers.clone().unwrap_or_default());
}

fn event(mirror: &Mirror, ask: &ResourceRequest, body: Value) -> Response<Body> {
    let (code, event) = if ask.verb == Verb::Create {
        let mut event = body;
        meta::set(&mut event, "namespace", ask.namespace.as_str());
        meta::set(&mut event, "creationTimestamp", sampan_api::time::format_seconds(Timestamp::now()));
        (StatusCode::CREATED, event)
    } else {
        let Some(mut event) = mirror.event(&ask.namespace, &ask.name) else {
            return refusal(&Status::not_found(ask.resource, &ask.name));
        };
        if patch::merge_patch(&mut event, &body).is_err() {
            return unavailable();
        }
        (StatusCode::OK, event)
    };
    let text = event.to_string();
    mirror.put_event(event, EventState::Unsent);
    bytes(code, text.into())
}
