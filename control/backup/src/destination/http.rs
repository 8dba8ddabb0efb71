//! HTTP for the object store's client, with rustls on ring. Each request has a connection of its own: they are few, and
//! most carry megabytes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http_body_util::BodyExt;
use hyper::Uri;
use hyper::header::{HOST, HeaderValue};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService,
};
use rustls::ClientConfig;
use sampan_http::BoxedStream;
use sampan_http::connect::{self, Origin};
use tokio::time::timeout;

use super::traffic::{Activity, DataPlan, Watched};

/// For a connection, proxy and TLS included.
const CONNECT_WITHIN: Duration = Duration::from_secs(10);
/// How long a connection may be silent before the response's header. Buffers on the way may take a whole part at once, which then
/// needs three minutes at 256 kbit/s.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(300);
/// An estimate of the bytes of a connection's handshakes.
const HANDSHAKE_BYTES: u64 = 6_000;

/// Sends the object store's requests.
#[derive(Clone, Debug)]
pub(super) struct Connector {
    connector: connect::Connector,
    plan: Option<Arc<dyn DataPlan>>,
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Connector {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if let Some(plan) = &self.plan {
            // Requests without a part go on at the cap: an upload that is not aborted is billed by its store.
            let upload = request.body().content_length() as u64;
            if request.method() == hyper::Method::PUT
                && let Some(why) = plan.refusal(upload)
            {
                return Err(HttpError::new(HttpErrorKind::Unknown, io::Error::other(why)));
            }
            plan.record(HANDSHAKE_BYTES);
        }
        let dialled = timeout(CONNECT_WITHIN, self.dial(request.uri())).await;
        let stream =
            dialled.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(not_connected)?;
        let broken = |error| HttpError::new(HttpErrorKind::Request, error);
        let activity = Activity::new();
        let stream: BoxedStream =
            Box::new(Watched { stream, activity: activity.clone(), plan: self.plan.clone() });
        let (mut sender, driver) = sampan_http::client::http1(stream).await.map_err(broken)?;
        // Ends with the answer's body.
        let driver = sampan_util::spawn(driver);
        let answer = tokio::select! {
            answer = sender.send_request(in_origin_form(request).map(sampan_http::body)) => answer.map_err(broken)?,
            () = activity.silence(SILENCE_TIMEOUT) => {
                driver.abort();
                let silent = io::Error::other("timed out: no data was sent or received for five minutes");
                return Err(HttpError::new(HttpErrorKind::Timeout, silent));
            }
        };
        Ok(answer.map(|body| {
            let body = body.map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error));
            HttpResponseBody::new(body)
        }))
    }
}

impl Connector {
    /// A connector that follows the process's `HTTPS_PROXY` and `NO_PROXY`.
    pub(super) fn new(tls: ClientConfig, plan: Option<Arc<dyn DataPlan>>) -> Self {
        Self { connector: connect::Connector::new(tls, CONNECT_WITHIN), plan }
    }

    /// Opens a connection, with TLS for `https`.
    async fn dial(&self, uri: &Uri) -> io::Result<BoxedStream> {
        let origin = Origin::of(uri).ok_or_else(|| io::Error::other("the endpoint is not an HTTP URL"))?;
        self.connector.connect(&origin).await
    }
}

/// Moves the URL's host to the `Host` header, unless a signature has put it there.
fn in_origin_form(mut request: HttpRequest) -> HttpRequest {
    let uri = std::mem::take(request.uri_mut());
    if let Some(host) =
        uri.authority().and_then(|host| HeaderValue::from_bytes(host.as_str().as_bytes()).ok())
    {
        request.headers_mut().entry(HOST).or_insert(host);
    }
    *request.uri_mut() = uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
    request
}

/// The error's kind decides whether the request is tried again: a certificate that is refused now will be refused again.
fn not_connected(error: io::Error) -> HttpError {
    let is_refused = error.kind() == io::ErrorKind::InvalidData;
    HttpError::new(if is_refused { HttpErrorKind::Unknown } else { HttpErrorKind::Connect }, error)
}
