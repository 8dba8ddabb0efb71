//! The calls to the node of a claim; see [`sampan_volumes::data`].

use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use kube::client::Body;
use sampan_rollout::node_call;
use sampan_util::error::chain;
use sampan_volumes::data::{self, Outcome, Task};
use serde_json::json;

use crate::RecoveryError;

/// How long a node may be silent. It may first have to copy what is changing, on a slow card.
pub(crate) const SILENCE_TIMEOUT: Duration = Duration::from_secs(600);
/// How often a call is tried that has got no response from the node, and the pause in between.
const ATTEMPTS: usize = 12;
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// The most bytes of an error's message.
const MAX_MESSAGE: u64 = 64 << 10;

/// A node, as the API reaches it.
pub(crate) struct NodeClient<'a> {
    pub(crate) client: &'a kube::Client,
    pub(crate) name: &'a str,
}

impl NodeClient<'_> {
    pub(crate) fn error(&self, why: impl Into<String>) -> RecoveryError {
        RecoveryError::Node { node: self.name.to_owned(), why: why.into() }
    }

    /// Whether the node responds now.
    pub(crate) async fn is_reachable(&self) -> bool {
        const TIMEOUT: Duration = Duration::from_secs(10);
        let Ok(request) = Request::get(format!("/api/v1/nodes/{}/proxy/healthz", self.name)).body(Vec::new())
        else {
            return false;
        };
        matches!(tokio::time::timeout(TIMEOUT, self.client.request_text(request)).await, Ok(Ok(_)))
    }

    /// Has the node do a task, and waits for its end.
    pub(crate) async fn run(&self, task: &Task) -> Result<Outcome, RecoveryError> {
        let mut attempt = 1;
        loop {
            let response = node_call::call(self.client, self.name, data::TASK, &json!(task)).await;
            match response.map(serde_json::from_value) {
                Ok(Ok(Outcome::Working)) => attempt = 1,
                Ok(Ok(Outcome::Failed(why))) => return Err(self.error(why)),
                Ok(Ok(outcome)) => return Ok(outcome),
                Ok(Err(error)) => return Err(self.error(error.to_string())),
                Err(error) if attempt == ATTEMPTS => return Err(self.error(chain(&error))),
                Err(_) => {
                    attempt += 1;
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// The stream of a claim's directory; `None` if no pod has used it yet.
    pub(crate) async fn download(&self, path: &str) -> Result<Option<Body>, RecoveryError> {
        let path = percent_encoding::utf8_percent_encode(path, percent_encoding::NON_ALPHANUMERIC);
        let call = data::call_path(self.name, data::ARCHIVE);
        let request = Request::post(format!("{call}?path={path}&{}=true", data::REVISIONS));
        let response = self.send(request, Vec::new()).await?;
        match response.status() {
            StatusCode::OK => Ok(Some(response.into_body())),
            StatusCode::NO_CONTENT => Ok(None),
            _ => Err(self.refusal(response).await),
        }
    }

    /// Sends the next piece of an upload. A link that breaks for a moment does not end it.
    pub(crate) async fn upload(&self, copy: &str, offset: u64, piece: &Bytes) -> Result<(), RecoveryError> {
        let path = format!("{}?copy={copy}&offset={offset}", data::call_path(self.name, data::UPLOAD));
        let mut attempt = 1;
        loop {
            let error = match self.send(Request::post(&path), piece.to_vec()).await {
                Ok(response) if response.status() == StatusCode::OK => return Ok(()),
                Ok(response) if response.status().is_client_error() => {
                    return Err(self.refusal(response).await);
                }
                Ok(response) => self.refusal(response).await,
                Err(error) => error,
            };
            if attempt == ATTEMPTS {
                return Err(error);
            }
            attempt += 1;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn send(
        &self,
        request: http::request::Builder,
        body: Vec<u8>,
    ) -> Result<Response<Body>, RecoveryError> {
        let request = request.body(body).map_err(kube::Error::HttpError)?;
        let sent =
            tokio::time::timeout(SILENCE_TIMEOUT, sampan_manifests::send_patiently(self.client, request));
        Ok(sent.await.map_err(|_| self.error("it does not respond"))??)
    }

    async fn refusal(&self, response: Response<Body>) -> RecoveryError {
        let body = sampan_util::bounded::collect(response.into_body(), MAX_MESSAGE).await.unwrap_or_default();
        self.error(node_call::error_message(&body))
    }
}
