//! The way from the node's client to a server.

use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use sampan_apiserver::{Body, LocalService};
use sampan_util::late::Late;

use super::{BoxError, response};
use crate::api::ApiOverStreams;
use crate::quorum_check::QUORUM_PATH;

/// The connection to a server.
#[async_trait]
pub(crate) trait Remote: Send + Sync {
    async fn request(&self, request: Request<Full<Bytes>>) -> Result<Response<Body>, BoxError>;

    /// Asks whether the server has a quorum, and waits for as long as that takes. `None` if the request has failed.
    async fn probe(&self) -> Option<StatusCode> {
        let request = Request::get(QUORUM_PATH).body(Full::default()).ok()?;
        Some(self.request(request).await.ok()?.status())
    }

    /// Whether the server is on another machine, so that traffic is worth sparing.
    fn is_distant(&self) -> bool;

    /// Whether the server omits from lists what the node holds.
    fn resumes_lists(&self) -> bool;
}

impl std::fmt::Debug for dyn Remote {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Remote").field("is_distant", &self.is_distant()).finish_non_exhaustive()
    }
}

#[async_trait]
impl Remote for ApiOverStreams {
    async fn request(&self, request: Request<Full<Bytes>>) -> Result<Response<Body>, BoxError> {
        Ok(Self::request(self, request).await?)
    }

    async fn probe(&self) -> Option<StatusCode> {
        Self::probe(self).await
    }

    fn is_distant(&self) -> bool {
        true
    }

    fn resumes_lists(&self) -> bool {
        Self::resumes_lists(self)
    }
}

/// This process is a server itself; empty until its API is ready.
pub(crate) struct OwnServer(pub(crate) Late<LocalService>);

#[async_trait]
impl Remote for OwnServer {
    async fn request(&self, request: Request<Full<Bytes>>) -> Result<Response<Body>, BoxError> {
        let Some(api) = self.0.get() else { return Ok(response::unavailable()) };
        Ok(tower::Service::call(&mut (*api).clone(), request).await?)
    }

    fn is_distant(&self) -> bool {
        false
    }

    fn resumes_lists(&self) -> bool {
        false
    }
}
