//! Lists and watches of the kinds of which the node may have versions of its own.
//!
//! A client must get each change of the overlay, also one between two of its requests. So once the overlay has changed,
//! the resourceVersion that the client goes on from is the servers', a `+`, and the overlay's position.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use http::Uri;
use sampan_api::meta::ObjectMeta;
use sampan_api::status::Status;
use sampan_apiserver::Body;
use serde_json::{Value, json};

use super::record::{self, Lines};
use super::request::ResourceRequest;
use crate::mirror::Mirror;

/// The resourceVersion of lists from the mirror: so old that a server either has all changes since then,
/// or refuses it as expired.
pub(super) const MIRROR_VERSION: &str = "1";

/// Where a watch goes on from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Cursor {
    /// The servers' resourceVersion.
    pub(super) version: String,
    pub(super) position: u64,
}

impl Cursor {
    /// The cursor in the query of a watch, and the URI for a server.
    pub(super) fn take(uri: &Uri) -> (Self, Uri) {
        let mut pairs = uri.query().unwrap_or_default().split('&');
        let given = pairs.find_map(|pair| pair.strip_prefix("resourceVersion=")).unwrap_or_default();
        let Some((version, position)) = given.split_once("%2B") else {
            return (Self { version: given.to_owned(), position: 0 }, uri.clone());
        };
        let plain = uri.to_string().replacen(
            &format!("resourceVersion={given}"),
            &format!("resourceVersion={version}"),
            1,
        );
        let cursor = Self { version: version.to_owned(), position: position.parse().unwrap_or_default() };
        (cursor, plain.parse().unwrap_or_else(|_| uri.clone()))
    }

    pub(super) fn text(&self) -> String {
        if self.position == 0 { self.version.clone() } else { format!("{}+{}", self.version, self.position) }
    }
}

/// Lays the node's versions over a page of a list from a server, which was requested at the position `requested`.
pub(super) fn list(mirror: &Mirror, ask: &ResourceRequest, requested: u64, text: Bytes) -> Bytes {
    if !mirror.has_overlay() {
        return text;
    }
    // Read first: a change that follows is then sent twice rather than never.
    let mut position = mirror.position();
    // If the kind has expired since the request, this list may be too old as well. The watch that follows must then see
    // the expiry, so that its client lists again.
    if mirror.changes_after(ask.resource, requested).is_none() {
        position = requested;
    }
    let Ok(mut list) = serde_json::from_slice::<Value>(&text) else { return text };
    let is_last = list.pointer("/metadata/continue").and_then(Value::as_str).is_none_or(str::is_empty);
    if let Some(Value::Array(items)) = list.get_mut("items") {
        let seen = |item: Value| {
            let about = ObjectMeta::of(&item);
            match mirror.is_overlaid(ask.resource, about.namespace(), about.name()) {
                true => mirror.get(ask.resource, about.namespace(), about.name()),
                false => Some(item),
            }
        };
        *items = std::mem::take(items).into_iter().filter_map(seen).collect();
        if is_last {
            items.extend(mirror.only_own(ask.resource).into_iter().filter(|object| ask.selects(object)));
        }
    }
    if let Some(Value::String(version)) = list.pointer_mut("/metadata/resourceVersion") {
        *version = Cursor { version: std::mem::take(version), position }.text();
    }
    list.to_string().into()
}

/// The line with which a watch tells its client to list again.
pub(super) fn expiry() -> Bytes {
    let status =
        Status::expired("too old resource version: the previous response came from the node's own cache");
    format!("{}\n", json!({"type": "ERROR", "object": status})).into()
}

/// A watch with the events of `served`, which also go into the mirror, and with the changes of the overlay.
pub(super) fn watch(
    mirror: &Arc<Mirror>,
    ask: &ResourceRequest,
    cursor: Cursor,
    served: BoxStream<'static, Result<Bytes, axum::Error>>,
) -> Body {
    let mut changes = mirror.changes();
    changes.mark_changed();
    let relay = Relay { mirror: Arc::clone(mirror), ask: ask.clone(), cursor, lines: Lines::default() };
    Body::from_stream(futures::stream::unfold((relay, served, changes), |mut state| async move {
        loop {
            let (relay, served, changes) = &mut state;
            let chunk = tokio::select! {
                chunk = served.next() => chunk?,
                Ok(()) = changes.changed() => Ok(Bytes::new()),
            };
            match chunk.map(|chunk| relay.pass(&chunk)) {
                Ok(lines) if lines.is_empty() => {}
                passed => return Some((passed, state)),
            }
        }
    }))
}

struct Relay {
    mirror: Arc<Mirror>,
    ask: ResourceRequest,
    cursor: Cursor,
    lines: Lines,
}

impl Relay {
    /// The lines for the client after another chunk from the server.
    fn pass(&mut self, chunk: &[u8]) -> Bytes {
        let (mirror, ask, cursor) = (&self.mirror, &self.ask, &mut self.cursor);
        let (before, mut out) = (cursor.clone(), Vec::new());
        let mut is_altered = false;
        self.lines.push(chunk, |line| {
            let Ok(event) = serde_json::from_slice::<Value>(line) else { return };
            let about = ObjectMeta::of(event.get("object").unwrap_or(&Value::Null));
            let (namespace, name) = (about.namespace().to_owned(), about.name().to_owned());
            if !about.resource_version().is_empty() {
                about.resource_version().clone_into(&mut cursor.version);
            }
            let was_overlaid = mirror.is_overlaid(ask.resource, &namespace, &name);
            record::event(mirror, ask.resource, None, event);
            // What the overlay makes of such an event is among its changes.
            if was_overlaid || mirror.is_overlaid(ask.resource, &namespace, &name) {
                is_altered = true;
            } else {
                out.extend_from_slice(line);
                out.push(b'\n');
            }
        });
        let Some((changes, position)) = mirror.changes_after(ask.resource, cursor.position) else {
            return expiry();
        };
        cursor.position = position;
        let mut write = |kind: &str, object: Value| {
            out.extend_from_slice(json!({"type": kind, "object": object}).to_string().as_bytes());
            out.push(b'\n');
        };
        for change in changes {
            for (kind, object) in [("DELETED", change.gone), ("MODIFIED", change.present)] {
                if let Some(object) = object.filter(|object| ask.selects(object)) {
                    write(kind, object);
                }
            }
        }
        if *cursor != before && (position > 0 || is_altered) {
            let (kind, version) = (&ask.resource.kind, ask.resource.api_version());
            write(
                "BOOKMARK",
                json!({"kind": kind, "apiVersion": version, "metadata": {"resourceVersion": cursor.text()}}),
            );
        }
        out.into()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http::{Request, Response};
    use http_body_util::Full;
    use k8s_openapi::api::core::v1::Pod;
    use sampan_client::Informer;
    use tokio::sync::watch;
    use tokio::time::{Instant, sleep, timeout};
    use tokio_util::sync::CancellationToken;

    use super::super::{BoxError, NodeApi, Remote, json_stream};
    use super::*;
    use crate::link::{Connected, LinkState};
    use crate::mirror::MirrorConfig;

    /// A server without pods. Its lists have two pages, each of which takes two seconds.
    struct SlowServer;

    #[async_trait::async_trait]
    impl Remote for SlowServer {
        async fn request(&self, request: Request<Full<Bytes>>) -> Result<Response<Body>, BoxError> {
            let query = request.uri().query().unwrap_or_default();
            if query.contains("watch=true") {
                let silence = futures::stream::pending::<Result<Bytes, BoxError>>();
                return Ok(json_stream(Body::from_stream(silence)));
            }
            sleep(Duration::from_secs(2)).await;
            let next_page = if query.contains("continue=") { "" } else { "second" };
            let list = json!({"metadata": {"resourceVersion": "7", "continue": next_page}, "items": []});
            Ok(json_stream(list.to_string().into()))
        }

        fn is_distant(&self) -> bool {
            true
        }

        fn resumes_lists(&self) -> bool {
            false
        }
    }

    #[tokio::test(start_paused = true)]
    async fn pods_that_expire_during_a_first_page_are_listed_again() {
        lists_again_after_an_expiry_at(Duration::from_secs(1)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn pods_that_expire_during_a_last_page_are_listed_again() {
        lists_again_after_an_expiry_at(Duration::from_secs(3)).await;
    }

    async fn lists_again_after_an_expiry_at(moment: Duration) {
        let directory = tempfile::tempdir().unwrap();
        let config = MirrorConfig { directory: directory.path().into(), node: "edge".into(), limit: 1 << 20 };
        let mirror = Mirror::open(config).unwrap();
        let connected = Connected {
            server: "a".into(),
            version: String::new(),
            key: sampan_transport::KeyId([0; 32]),
            remote: "192.0.2.1:6443".parse().unwrap(),
            quic: true,
            since: jiff::Timestamp::now(),
        };
        let link = watch::Sender::new(LinkState::default());
        link.send_modify(|state| state.connected = Some(connected));
        let state = (link.subscribe(), Arc::default());
        let api = NodeApi::over(Box::new(SlowServer), state, Arc::clone(&mirror), Duration::ZERO);
        let pods = Informer::<Pod>::new(kube::Api::all(api.client()), "spec.nodeName=edge");
        tokio::spawn(pods.run(CancellationToken::new()));

        sleep(moment).await;
        let position = mirror.expire_pods();
        let expired = Instant::now();

        let mut listed = mirror.pods_listed().subscribe();
        let is_listed = listed.wait_for(|listed| *listed >= position);
        timeout(Duration::from_secs(20), is_listed).await.unwrap().unwrap();
        assert!(expired.elapsed() >= Duration::from_secs(4), "a list from before the expiry has counted");
    }

    #[test]
    fn a_server_gets_only_its_own_part_of_a_version() {
        let of = |version: &str| {
            Cursor::take(&format!("/api/v1/pods?watch=true&resourceVersion={version}&a=b").parse().unwrap())
        };
        let (cursor, uri) = of("17%2B3");
        assert_eq!((cursor.text().as_str(), cursor.position), ("17+3", 3));
        assert_eq!(uri, "/api/v1/pods?watch=true&resourceVersion=17&a=b");
        assert_eq!(of("17"), (Cursor { version: "17".to_owned(), position: 0 }, uri));
    }
}
