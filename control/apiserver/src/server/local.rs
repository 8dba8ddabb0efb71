//! The server in process: the same filters and endpoints, without a socket.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response};
use hyper::upgrade::OnUpgrade;
use sampan_api::status::Status;
use sampan_streaming::upgrade;

use crate::auth::UserInfo;
use crate::body::Body;
use crate::filters::{self, Caller};
use crate::http1;
use crate::memory::Reader;
use crate::respond;
use crate::state::ServerState;

/// The API server as a tower service that acts for one user. Its holder is that user: it is
/// given to parts of this process, and for a request from outside only with that request's own user.
#[derive(Clone)]
pub struct LocalService {
    state: Arc<ServerState>,
    user: Arc<UserInfo>,
    reader: Option<Reader>,
    is_reproducible: fn(&str) -> bool,
}

impl LocalService {
    pub(crate) fn new(state: Arc<ServerState>, user: UserInfo) -> Self {
        Self { state, user: Arc::new(user), reader: None, is_reproducible: |_| false }
    }

    /// The service for a remote request's handler, which decodes the responses within that request's account.
    pub(crate) fn read_by(self, reader: Reader) -> Self {
        Self { reader: Some(reader), ..self }
    }

    /// Names the paths whose writes the holder makes again at each start; see [`sampan_store::reproducible`].
    #[must_use]
    pub fn with_reproducible(self, paths: fn(&str) -> bool) -> Self {
        Self { is_reproducible: paths, ..self }
    }
}

impl<B> tower::Service<Request<B>> for LocalService
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let state = Arc::clone(&self.state);
        let caller = Caller::Local(Arc::clone(&self.user));
        let mut request = request.map(Body::new);
        if let Some(reader) = &self.reader {
            request.extensions_mut().insert(reader.clone());
        }
        if upgrade::wanted(request.headers()).is_some() && request.extensions().get::<OnUpgrade>().is_none() {
            // It comes back here, over a connection.
            let own = self.clone();
            return Box::pin(async move {
                let served = http1::through_a_pipe(request, own).await;
                Ok(served.unwrap_or_else(|error| respond::status(&Status::internal(error.to_string()))))
            });
        }
        let is_reproducible = (self.is_reproducible)(request.uri().path());
        let response: Self::Future =
            Box::pin(async move { Ok(filters::handle(state, caller, None, request).await) });
        if is_reproducible { Box::pin(sampan_store::reproducible(response)) } else { response }
    }
}
