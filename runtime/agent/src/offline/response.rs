//! The responses to the kubelet while no server can be reached. Reads come from the mirror. The Node's status goes
//! into the mirror, but the response is an error, so that the kubelet writes it again when there is a server.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use sampan_api::meta::{self, ObjectMeta};
use sampan_api::patch::{self, strategic};
use sampan_api::schema;
use sampan_api::status::Status;
use sampan_apiserver::Body;
use serde_json::{Value, json};

use super::overlaid::{Cursor, MIRROR_VERSION};
use super::request::{ResourceRequest, SERVICE_NAME, Selection, Verb};
use super::token;
use crate::mirror::Mirror;

/// Since when there is no server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Absence {
    /// There has been none since the node's start, or it was lost during that: the node starts from the mirror.
    SinceStart,
    /// The connection was lost. Of most kinds the node keeps the objects that it has read, and its lists wait.
    Lost,
}

/// What happens to a request.
pub(super) enum OfflineResponse {
    /// It gets this response.
    Now(Response<Body>),
    /// It becomes a watch without events, which ends as expired when there is a server,
    /// so that the client lists again.
    ExpireLater,
    /// It becomes a watch with the node's own changes, until there is a server.
    Follow,
    /// It waits until there is a server.
    Hold,
}

/// Decides what happens to a request with this body.
pub(super) fn respond(
    mirror: &Mirror,
    absence: Absence,
    ask: &ResourceRequest,
    content_type: &str,
    body: &[u8],
) -> OfflineResponse {
    if token::is_request(ask) {
        let known = token::identify(ask, body).and_then(|(asked, _)| mirror.token(&asked));
        let answer = known.unwrap_or_else(|| token::placeholder(jiff::Timestamp::now()).to_string().into());
        return OfflineResponse::Now(bytes(StatusCode::CREATED, answer));
    }
    if ask.resource.plural == "leases" {
        return OfflineResponse::Now(lease(mirror, ask, body));
    }
    match ask.verb {
        // A client of the Service waits for this list.
        Verb::List if ask.service().is_some() => OfflineResponse::Now(list_of(ask, endpoints(mirror, ask))),
        Verb::Watch if ask.service().is_some() => OfflineResponse::ExpireLater,
        Verb::Get if ask.subresource.is_empty() => OfflineResponse::Now(get(mirror, absence, ask)),
        Verb::Watch if ask.is_overlaid() => OfflineResponse::Follow,
        Verb::List if !ask.page.is_empty() => {
            OfflineResponse::Now(refusal(&Status::expired("the list was begun at a server")))
        }
        // The node's own changes reach a client only after its list.
        Verb::List if ask.is_overlaid() && is_known(mirror, ask) => OfflineResponse::Now(list(mirror, ask)),
        Verb::List | Verb::Watch if absence == Absence::Lost => OfflineResponse::Hold,
        Verb::List if ask.view == "overlay" => OfflineResponse::Now(list_of(ask, nodes(mirror, ask))),
        Verb::List => OfflineResponse::Now(list(mirror, ask)),
        Verb::Watch => OfflineResponse::ExpireLater,
        Verb::Patch => OfflineResponse::Now(patch(mirror, absence, ask, content_type, body)),
        _ => OfflineResponse::Now(unavailable()),
    }
}

/// Whether the mirror has all that a list would return.
fn is_known(mirror: &Mirror, ask: &ResourceRequest) -> bool {
    match &ask.selection {
        Selection::Name(name) => {
            mirror.get(ask.resource, &ask.namespace, name).is_some()
                || mirror.is_absent(ask.resource, &ask.namespace, name)
        }
        _ => mirror.is_complete(ask.resource),
    }
}

/// 503: the request needs a server.
pub(super) fn unavailable() -> Response<Body> {
    refusal(&Status::unavailable("no server can be reached; the node works from its own cache"))
}

/// An error in the API's format.
pub(super) fn refusal(status: &Status) -> Response<Body> {
    let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
    bytes(code, serde_json::to_vec(status).unwrap_or_default().into())
}

pub(super) fn bytes(code: StatusCode, text: Bytes) -> Response<Body> {
    let mut response = Response::new(Body::from(text));
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

pub(super) fn object(object: &Value) -> Response<Body> {
    bytes(StatusCode::OK, object.to_string().into())
}

fn get(mirror: &Mirror, absence: Absence, ask: &ResourceRequest) -> Response<Body> {
    if let Some(found) = mirror.get(ask.resource, &ask.namespace, &ask.name) {
        return object(&found);
    }
    // At the start an object that is missing in the mirror does not exist, unless it was
    // too large. Later it may only not have been read yet, unless a server said that it does not exist.
    let at_start = absence == Absence::SinceStart
        && !mirror.was_left_out(ask.resource, &ask.namespace, &ask.name)
        && matches!(ask.core(), "pods" | "configmaps" | "secrets");
    if at_start || mirror.is_absent(ask.resource, &ask.namespace, &ask.name) {
        refusal(&Status::not_found(ask.resource, &ask.name))
    } else {
        unavailable()
    }
}

fn list(mirror: &Mirror, ask: &ResourceRequest) -> Response<Body> {
    if ask.selection == Selection::Other {
        return unavailable();
    }
    if let Selection::Name(name) = &ask.selection
        && mirror.was_left_out(ask.resource, &ask.namespace, name)
    {
        return unavailable();
    }
    // Read first: a change that follows is then sent twice rather than never.
    let position = if ask.is_overlaid() { mirror.position() } else { 0 };
    let items = mirror.list(ask.resource).into_iter().filter(|object| ask.selects(object)).collect();
    list_at(ask, items, position)
}

/// The nodes of the pod network as they were last seen: with them, the machines of a site know each other.
fn nodes(mirror: &Mirror, ask: &ResourceRequest) -> Vec<Value> {
    let seen = ask.view_prefix().map(|prefix| mirror.snapshots(&prefix)).unwrap_or_default();
    if seen.is_empty() { mirror.list(ask.resource) } else { seen.iter().map(|node| node.object()).collect() }
}

/// The slices of one Service: this node's endpoints, which are always watched, and the others as they were when the
/// Service was last used.
fn endpoints(mirror: &Mirror, ask: &ResourceRequest) -> Vec<Value> {
    let mut slices = mirror.list(ask.resource);
    slices.retain(|slice| {
        let about = ObjectMeta::of(slice);
        about.namespace() == ask.namespace && about.label(SERVICE_NAME) == ask.service()
    });
    for fetched in ask.view_prefix().map(|prefix| mirror.snapshots(&prefix)).unwrap_or_default() {
        let mut fetched = fetched.object();
        let name = ObjectMeta::of(&fetched).name().to_owned();
        let Some(others) = fetched.get_mut("endpoints").and_then(Value::as_array_mut) else { continue };
        others.retain(|endpoint| endpoint.get("nodeName").and_then(Value::as_str) != Some(mirror.node()));
        let same = slices.iter_mut().find(|slice| ObjectMeta::of(slice).name() == name);
        match same.and_then(|slice| slice.get_mut("endpoints")?.as_array_mut()) {
            Some(endpoints) => endpoints.append(others),
            None => slices.push(fetched),
        }
    }
    // No server has this version, so the client takes the server's slices as changed.
    slices.iter_mut().for_each(|slice| meta::set_resource_version(slice, 1));
    slices
}

fn list_of(ask: &ResourceRequest, items: Vec<Value>) -> Response<Body> {
    list_at(ask, items, 0)
}

/// A list as of a position of the overlay.
fn list_at(ask: &ResourceRequest, items: Vec<Value>, position: u64) -> Response<Body> {
    let version = Cursor { version: MIRROR_VERSION.to_owned(), position }.text();
    object(&json!({
        "kind": format!("{}List", ask.resource.kind),
        "apiVersion": ask.resource.api_version(),
        "metadata": {"resourceVersion": version},
        "items": items,
    }))
}

fn patch(
    mirror: &Mirror,
    absence: Absence,
    ask: &ResourceRequest,
    content_type: &str,
    body: &[u8],
) -> Response<Body> {
    let Ok(patch) = serde_json::from_slice::<Value>(body) else {
        return refusal(&Status::bad_request("the patch is not JSON"));
    };
    let whole = ask.subresource.is_empty() && ask.core() == "nodes" && absence == Absence::SinceStart;
    let status = ask.subresource == "status" && ask.core() == "nodes";
    if !whole && !status {
        return unavailable();
    }
    // A patch with the UID of another object does not apply to the stored one.
    let meant = patch.pointer("/metadata/uid").and_then(Value::as_str);
    // The patch of a status is the difference from the server's version of the object, because earlier patches never
    // reached the server.
    let held = match status {
        true => mirror.as_sent(ask.resource, &ask.namespace, &ask.name),
        false => mirror.get(ask.resource, &ask.namespace, &ask.name),
    };
    let Some(held) = held.filter(|held| meant.is_none_or(|uid| uid == ObjectMeta::of(held).uid())) else {
        return unavailable();
    };
    let Some(patched) = apply(ask, content_type, held, patch) else { return unavailable() };
    let amended = mirror.amend(ask.resource, &ask.namespace, &ask.name, |object| {
        if whole {
            *object = patched;
        } else {
            set_status(object, patched);
        }
    });
    match amended {
        // The node registers like this when it starts; it does so again when there is a server.
        Some(node) if whole => object(&node),
        _ => unavailable(),
    }
}

pub(super) fn apply(ask: &ResourceRequest, content_type: &str, held: Value, patch: Value) -> Option<Value> {
    if content_type.starts_with("application/strategic-merge-patch+json") {
        return strategic::apply(schema::message(&ask.resource.schema)?, held, patch).ok();
    }
    let mut patched = held;
    let applied = content_type.starts_with("application/merge-patch+json")
        && patch::merge_patch(&mut patched, &patch).is_ok();
    applied.then_some(patched)
}

/// Copies only the status of the patched object.
pub(super) fn set_status(object: &mut Value, mut patched: Value) {
    let status = patched.get_mut("status").map(Value::take);
    if let (Some(members), Some(status)) = (object.as_object_mut(), status) {
        members.insert("status".to_owned(), status);
    }
}

/// Renews the node's lease, for local clients only.
fn lease(mirror: &Mirror, ask: &ResourceRequest, body: &[u8]) -> Response<Body> {
    let given = || serde_json::from_slice::<Value>(body).ok();
    match ask.verb {
        Verb::Get => mirror
            .get(ask.resource, &ask.namespace, &ask.name)
            .as_ref()
            .map_or_else(|| refusal(&Status::not_found(ask.resource, &ask.name)), object),
        Verb::Create => {
            let Some(mut new) = given() else { return unavailable() };
            // No server has this version: a client that sends it gets a conflict and reads again.
            meta::set_resource_version(&mut new, 1);
            mirror.put(ask.resource, new.clone());
            bytes(StatusCode::CREATED, new.to_string().into())
        }
        Verb::Update => {
            let renewed = given()
                .and_then(|new| mirror.amend(ask.resource, &ask.namespace, &ask.name, |held| *held = new));
            renewed.as_ref().map_or_else(unavailable, object)
        }
        _ => unavailable(),
    }
}
