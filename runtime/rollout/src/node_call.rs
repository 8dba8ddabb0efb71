//! Requests from the leader to a component of a node.
//!
//! A request is a `POST` of JSON through the API's `nodes/NAME/proxy`, so it reaches the node over whichever server that
//! is connected to. It needs the permission `create` on `nodes/proxy`, which nodes and scrapers of metrics do not have.
//! The node merges the component's [`route`]s into the kubelet's router; the kubelet port does not serve them.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, StatusCode};
use http_body_util::BodyExt as _;
use kube::client::Body;
use sampan_util::error::chain;
use serde_json::Value;

/// The time limit of a call. Longer work goes on in the background, and the caller asks again.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a response, in bytes.
const MAX_RESPONSE: usize = 1 << 20;

/// An error of a component that this crate does not know.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Why a call has no result. It may be repeated.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// The time limit has passed.
    #[error("the node does not respond")]
    Timeout,
    /// The response exceeds the limit.
    #[error("the node's response is too large")]
    ResponseTooLarge,
    /// No server has this name.
    #[error("unknown server {0}")]
    UnknownServer(String),
    /// The message of the node on which the call has failed, or of the server to which that is not connected.
    #[error("{0}")]
    Remote(String),
    /// The request was not sent, or the response not read or decoded.
    #[error(transparent)]
    Transport(Arc<dyn std::error::Error + Send + Sync>),
}

impl CallError {
    /// A [`Self::Transport`] with this source.
    pub fn transport(source: impl Into<BoxError>) -> Self {
        Self::Transport(source.into().into())
    }
}

/// Answers a call on a node; the caller gets an error as [`CallError::Remote`].
pub type Handler = Arc<dyn Fn(Value) -> BoxFuture<'static, Result<Value, BoxError>> + Send + Sync>;

/// The node's route for the calls with this name, such as `releases/prepare`.
pub fn route(name: &str, handler: Handler) -> Router {
    let serve = move |body: Bytes| {
        let pending = serde_json::from_slice::<Value>(&body).map(|request| handler(request));
        async move {
            let pending = match pending {
                Ok(pending) => pending,
                Err(error) => return (StatusCode::BAD_REQUEST, error.to_string()),
            };
            match pending.await {
                Ok(value) => (StatusCode::OK, value.to_string()),
                Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, chain(&*error)),
            }
        }
    };
    Router::new().route(&format!("/sampan/v1/{name}"), axum::routing::post(serve))
}

/// Calls the [`route`] with this name on a node.
///
/// # Errors
/// See [`CallError`].
pub async fn call(
    client: &kube::Client,
    node: &str,
    name: &str,
    request: &Value,
) -> Result<Value, CallError> {
    let request = Request::post(format!("/api/v1/nodes/{node}/proxy/sampan/v1/{name}"))
        .header(http::header::CONTENT_TYPE, "application/json")
        .body(Body::from(request.to_string().into_bytes()))
        .map_err(CallError::transport)?;
    let exchanged = tokio::time::timeout(TIMEOUT, Box::pin(exchange(client, request))).await;
    let (status, body) = exchanged.map_err(|_| CallError::Timeout)??;
    match status {
        StatusCode::OK => serde_json::from_slice(&body).map_err(CallError::transport),
        _ => Err(CallError::Remote(error_message(&body))),
    }
}

/// Sends a request, and reads the response up to [`MAX_RESPONSE`].
async fn exchange(client: &kube::Client, request: Request<Body>) -> Result<(StatusCode, Vec<u8>), CallError> {
    let response = client.send(request).await.map_err(CallError::transport)?;
    let status = response.status();
    let mut body = Box::pin(response.into_body());
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(CallError::transport)?;
        if let Ok(data) = frame.into_data() {
            bytes.extend_from_slice(&data);
        }
        if bytes.len() > MAX_RESPONSE {
            return Err(CallError::ResponseTooLarge);
        }
    }
    Ok((status, bytes))
}

/// The message in an error's body: the API server sends a `Status`, and a node's [`route`] a plain string.
#[must_use]
pub fn error_message(body: &[u8]) -> String {
    let status: Value = serde_json::from_slice(body).unwrap_or_default();
    match status.get("message").and_then(Value::as_str) {
        Some(message) => message.to_owned(),
        None => String::from_utf8_lossy(body).into_owned(),
    }
}
