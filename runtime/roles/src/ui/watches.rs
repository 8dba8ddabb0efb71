//! `GET /ui/watches`: a WebSocket that carries all watches of one window.
//!
//! A browser opens only six plain connections to a server, for all its windows together. The API's own WebSockets carry
//! one watch each, and cannot be asked for tables.
//!
//! | from | message | meaning |
//! |---|---|---|
//! | page | `{"id": 1, "path": "/api/…?watch=true", "accept": "…"}` | requests a watch, with the rights of the page's user |
//! | page | `{"id": 1}` | cancels it |
//! | server | `{"id": 1, "code": 200}` | its response begins with this status |
//! | server | binary: the ID in four bytes, big-endian, and then data | a piece of that response |
//! | server | `{"id": 1}` | the response has ended |

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use http::header::ACCEPT;
use http::request::Parts;
use http::{Request, Response, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use sampan_apiserver::Body;
use sampan_streaming::upgrade;
use sampan_streaming::websocket::{self, Payload};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::mpsc::{self, error::SendError};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;

/// The URL path of the WebSocket.
pub(super) const PATH: &str = "/ui/watches";
const PROTOCOL: &str = "watches.sampan.dev";
/// The user is authenticated only when the socket opens, so an expired token must not keep it open for long.
const LIFETIME: Duration = Duration::from_mins(2);
/// The most watches of a socket. The overview has about 15.
const MAX_WATCHES: usize = 64;

/// A message of the page.
#[derive(Deserialize)]
struct Command {
    id: u32,
    path: Option<String>,
    #[serde(default)]
    accept: String,
}

/// Accepts the WebSocket, and serves its watches through `client`.
pub(super) fn respond(request: &Parts, client: kube::Client) -> BoxFuture<'static, Response<Body>> {
    let agreed = upgrade::agree(&request.headers, &[], &[PROTOCOL]);
    let connection = request.extensions.get::<OnUpgrade>().cloned();
    Box::pin(async move {
        let (Ok(agreed), Some(connection)) = (agreed, connection) else {
            let mut response = Response::new(Body::from("The server cannot be reached by WebSocket."));
            *response.status_mut() = StatusCode::UPGRADE_REQUIRED;
            return response;
        };
        sampan_util::spawn(tokio::time::timeout(LIFETIME, serve(connection, client)));
        agreed.response()
    })
}

/// A message that breaks the protocol or the limit closes the socket.
async fn serve(connection: OnUpgrade, client: kube::Client) {
    let Ok(connection) = connection.await else { return };
    let (sender, receiver) = mpsc::channel(1);
    let mut watches = HashMap::<u32, AbortOnDropHandle<_>>::new();
    let obey = |text: &str| {
        let Ok(Command { id, path, accept }) = serde_json::from_str(text) else {
            return ControlFlow::Break(());
        };
        watches.retain(|other, task| *other != id && !task.is_finished());
        let Some(path) = path else { return ControlFlow::Continue(()) };
        if watches.len() >= MAX_WATCHES {
            return ControlFlow::Break(());
        }
        let Some(request) = watch_request(&path, &accept) else { return ControlFlow::Break(()) };
        let task = tokio::spawn(relay(id, request, client.clone(), sender.clone()));
        watches.insert(id, AbortOnDropHandle::new(task));
        ControlFlow::Continue(())
    };
    websocket::exchange(TokioIo::new(connection), ReceiverStream::new(receiver), obey).await;
}

/// `None` unless the path is that of a watch.
fn watch_request(path: &str, accept: &str) -> Option<Request<kube::client::Body>> {
    let request = Request::get(path).header(ACCEPT, accept).body(kube::client::Body::empty()).ok()?;
    let is_watch = request.uri().query()?.split('&').any(|pair| pair == "watch=true");
    (is_watch && path.starts_with("/api")).then_some(request)
}

/// Passes one response on to the page. It fails when the socket has closed.
async fn relay(
    id: u32,
    request: Request<kube::client::Body>,
    client: kube::Client,
    page: mpsc::Sender<Payload>,
) -> Result<(), SendError<Payload>> {
    let (code, body) = match client.send(request).await {
        Ok(response) => (response.status(), Body::new(response.into_body())),
        Err(error) => {
            let message = format!("the API does not respond: {}", sampan_util::error::chain(&error));
            (StatusCode::BAD_GATEWAY, Body::from(message))
        }
    };
    page.send(Payload::Text(json!({"id": id, "code": code.as_u16()}).to_string())).await?;
    let mut pieces = body.into_data_stream();
    while let Some(Ok(piece)) = pieces.next().await {
        page.send(Payload::Binary([&id.to_be_bytes()[..], &piece].concat().into())).await?;
    }
    page.send(Payload::Text(json!({"id": id}).to_string())).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_watches_of_the_api_are_requested() {
        for (path, is_allowed) in [
            ("/api/v1/pods?labelSelector=a&watch=true", true),
            ("/apis/apps/v1/deployments?watch=true", true),
            ("/api/v1/pods", false),
            ("/api/v1/pods?labelSelector=watch=true", false),
            ("/ui/watches?watch=true", false),
            ("https://example.com/api/v1/pods?watch=true", false),
        ] {
            assert_eq!(watch_request(path, "application/json").is_some(), is_allowed, "{path}");
        }
    }
}
