//! Fills the mirror from the servers' responses to the kubelet.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use http::{Response, StatusCode};
use sampan_api::meta::ObjectMeta;
use sampan_api::scheme::Resource;
use sampan_apiserver::Body;
use sampan_util::bounded;
use serde_json::Value;

use super::request::{ResourceRequest, Selection, Verb};
use super::token;
use crate::mirror::{EventState, Mirror, size_limit};

/// The longest line of a watch; a longer one cannot be an event of one object.
const MAX_LINE_BYTES: usize = 8 << 20;

/// The kinds that the mirror stores.
const KINDS: [&str; 9] = [
    "pods",
    "nodes",
    "configmaps",
    "secrets",
    "namespaces",
    "serviceaccounts",
    "services",
    "persistentvolumeclaims",
    "persistentvolumes",
];

/// Kinds of which the mirror has all objects, not only those that the node's pods refer to: pods need them to find
/// each other, and clients and policies need them to find the pods.
fn is_whole(resource: &Resource) -> bool {
    matches!(
        (resource.group.as_str(), resource.plural.as_str()),
        ("", "services")
            | ("discovery.k8s.io", "endpointslices")
            | ("node.k8s.io", "runtimeclasses")
            | ("networking.k8s.io", "ingresses" | "ingressclasses" | "networkpolicies")
    )
}

/// Whether the response to a request belongs into the mirror.
pub(super) fn concerns(ask: &ResourceRequest) -> bool {
    let lease = ask.resource.plural == "leases";
    let own = matches!(ask.subresource.as_str(), "" | "status");
    let event = ask.core() == "events" && matches!(ask.verb, Verb::Create | Verb::Patch);
    (own && ask.verb != Verb::Delete
        && (lease || event || KINDS.contains(&ask.core()) || is_whole(ask.resource)))
        || token::is_request(ask)
        || ask.view_prefix().is_some()
}

/// Passes a response on and stores its objects in the mirror. `body` is the request's, if it was kept.
pub(super) async fn pass(
    mirror: &Arc<Mirror>,
    ask: &ResourceRequest,
    request: &[u8],
    answer: Response<Body>,
) -> Result<Response<Body>, axum::Error> {
    if ask.verb == Verb::Watch {
        return Ok(if answer.status() == StatusCode::OK { watch(mirror, ask, answer) } else { answer });
    }
    let (parts, body) = answer.into_parts();
    let text = bounded::collect(body, size_limit()).await.map_err(axum::Error::new)?;
    store_objects(mirror, ask, request, parts.status, &text);
    Ok(Response::from_parts(parts, Body::from(text)))
}

/// Stores the objects of a complete response in the mirror.
fn store_objects(mirror: &Mirror, ask: &ResourceRequest, request: &[u8], status: StatusCode, text: &Bytes) {
    if token::is_request(ask) {
        if status.is_success()
            && let Some((asked, pod)) = token::identify(ask, request)
        {
            mirror.put_token(asked, &pod, text.clone());
        }
        return;
    }
    if status == StatusCode::NOT_FOUND && ask.verb == Verb::Get {
        mirror.remove(ask.resource, &ask.namespace, &ask.name);
    }
    if !status.is_success() {
        return;
    }
    let Ok(object) = serde_json::from_slice::<Value>(text) else { return };
    match ask.verb {
        _ if ask.core() == "events" => {
            mirror.put_event(object, EventState::Sent);
        }
        Verb::List => list(mirror, ask, object),
        _ => mirror.put(ask.resource, object),
    }
}

fn list(mirror: &Mirror, ask: &ResourceRequest, mut list: Value) {
    let Some(Value::Array(items)) = list.get_mut("items").map(Value::take) else { return };
    let next = list.pointer("/metadata/continue").and_then(Value::as_str).unwrap_or_default();
    if let Some(prefix) = ask.view_prefix() {
        return mirror.put_view_page(&prefix, ask.resource, items, (ask.page.as_str(), next));
    }
    match &ask.selection {
        Selection::Node(node) if node == mirror.node() => {
            mirror.put_page(ask.resource, items, &ask.page, next)
        }
        Selection::All if ask.namespace.is_empty() && is_whole(ask.resource) => {
            mirror.put_page(ask.resource, items, &ask.page, next);
        }
        Selection::Name(name) if ask.page.is_empty() && next.is_empty() && items.is_empty() => {
            mirror.remove(ask.resource, &ask.namespace, name);
        }
        _ => items.into_iter().for_each(|item| mirror.put(ask.resource, item)),
    }
}

/// Passes a watch on and applies its events to the mirror.
fn watch(mirror: &Arc<Mirror>, ask: &ResourceRequest, answer: Response<Body>) -> Response<Body> {
    let (mirror, resource, view) = (Arc::clone(mirror), ask.resource, ask.view_prefix());
    let mut lines = Lines::default();
    answer.map(|body| {
        Body::from_stream(body.into_data_stream().inspect(move |chunk| {
            if let Ok(chunk) = chunk {
                lines.push(chunk, |line| {
                    event(
                        &mirror,
                        resource,
                        view.as_deref(),
                        serde_json::from_slice(line).unwrap_or_default(),
                    );
                });
            }
        }))
    })
}

/// Applies an event of a watch to the mirror.
pub(super) fn event(mirror: &Mirror, resource: &Resource, view_prefix: Option<&str>, mut event: Value) {
    let object = event.get_mut("object").map(Value::take).unwrap_or_default();
    match (event.get("type").and_then(Value::as_str), view_prefix) {
        (Some("ADDED" | "MODIFIED"), Some(prefix)) => mirror.put_in_view(prefix, resource, object),
        (Some("ADDED" | "MODIFIED"), None) => mirror.put(resource, object),
        (Some("DELETED"), Some(prefix)) => mirror.remove_from_view(prefix, resource, &object),
        (Some("DELETED"), None) => {
            let about = ObjectMeta::of(&object);
            mirror.remove(resource, about.namespace(), about.name());
        }
        _ => {}
    }
}

/// Splits a stream into lines.
#[derive(Default)]
pub(super) struct Lines {
    rest: BytesMut,
    /// The current line is too long; the rest of it is skipped.
    skipping: bool,
}

impl Lines {
    pub(super) fn push(&mut self, chunk: &[u8], mut line: impl FnMut(&[u8])) {
        let mut chunk = chunk;
        while let Some(end) = chunk.iter().position(|byte| *byte == b'\n') {
            let (head, rest) = chunk.split_at(end);
            chunk = rest.get(1..).unwrap_or_default();
            if self.skipping {
                self.skipping = false;
            } else if self.rest.is_empty() {
                line(head);
            } else {
                self.rest.extend_from_slice(head);
                line(&self.rest);
            }
            self.rest.clear();
        }
        if self.skipping || self.rest.len() + chunk.len() > MAX_LINE_BYTES {
            (self.rest, self.skipping) = (BytesMut::new(), true);
        } else {
            self.rest.extend_from_slice(chunk);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_found_however_the_stream_is_split() {
        let text = b"one\n\ntwo\nthree\n";
        for size in 1..text.len() {
            let (mut lines, mut seen) = (Lines::default(), Vec::new());
            for chunk in text.chunks(size) {
                lines.push(chunk, |line| seen.push(String::from_utf8_lossy(line).into_owned()));
            }
            assert_eq!(seen, ["one", "", "two", "three"], "in chunks of {size}");
        }
    }

    #[test]
    fn a_line_that_is_too_long_is_skipped() {
        let (mut lines, mut seen) = (Lines::default(), Vec::new());
        for _ in 0..20 {
            lines.push(&vec![b'x'; 1 << 20], |_| unreachable!());
        }
        assert!(lines.rest.is_empty());
        lines.push(b"x\nnext\n", |line| seen.push(line.to_vec()));
        assert_eq!(seen, [b"next"]);
    }
}
