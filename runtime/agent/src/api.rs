//! The API over a node's connection: a tower service for [`kube::Client::new`].
//!
//! Requests share one compressed stream ([`compressed`]). Those that it must not carry, and all to a server that does not
//! know it, have a stream of their own. Servers limit the number of both kinds of requests; watches may use only a part of
//! each, so that writes are always possible.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use http::{Request, Response, Uri};
use sampan_apiserver::{Body, http1};
use sampan_client::list_watch::WATCH_SECONDS;
use sampan_transport::{Connection, Purpose, Stream, TransportError};
use sampan_tunnel::compressed;

use crate::link::Link;

/// How many watches may have a stream of their own over QUIC, where a server allows 128 streams or more;
const WATCHES_QUIC: usize = 96;
/// and over TCP, where it allows 64 in both directions together.
const WATCHES_TCP: usize = 40;
/// The time limit of a watch that lasts as long as its connection: a year, the most that servers allow.
const LASTING: &str = "timeoutSeconds=31536000";
/// How long a request waits for a free stream.
const STREAM_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    /// There is no connection to a server at present.
    #[error("no server can be reached")]
    NotConnected,
    /// The connection took no new stream: it is ending.
    #[error("failed to open a stream on the connection to the server")]
    Open(#[source] TransportError),
    /// Too many watches are open: another one would leave no streams for other requests.
    #[error("too many watches at once on this connection")]
    TooManyWatches,
    /// All streams that the server allows are in use.
    #[error("too many concurrent requests from this node to the server")]
    Busy,
    /// The connection broke, or the response was no valid HTTP.
    #[error("the request to the server failed in transit")]
    Broken(#[source] hyper::Error),
}

/// The API through the server to which the node is connected. Requests without a connection
/// fail immediately; open requests end with their connection. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ApiOverStreams {
    link: Link,
    /// The number of open watches with a stream of their own.
    watches: Arc<AtomicUsize>,
    /// The compressed stream that was opened last.
    shared: Arc<tokio::sync::Mutex<Option<SharedStream>>>,
}

#[derive(Clone, Debug)]
struct SharedStream {
    connection: Connection,
    client: compressed::Client,
    /// The number of its open watches.
    watches: Arc<AtomicUsize>,
}

/// Counts a watch until it is dropped.
#[derive(Debug)]
struct WatchGuard(Arc<AtomicUsize>);

impl WatchGuard {
    /// Counts one more watch, if fewer than `most` are open.
    fn count_watch(watches: &Arc<AtomicUsize>, most: usize) -> Option<Self> {
        let more = |count| (count < most).then_some(count + 1);
        watches.try_update(Ordering::Relaxed, Ordering::Relaxed, more).ok()?;
        Some(Self(Arc::clone(watches)))
    }
}

impl Drop for WatchGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ApiOverStreams {
    /// The API over a link.
    pub fn new(link: Link) -> Self {
        Self { link, watches: Arc::default(), shared: Arc::default() }
    }

    /// Whether the current server omits from lists what the node holds.
    pub(crate) fn resumes_lists(&self) -> bool {
        self.link.connection().is_some_and(|connection| connection.protocol() >= compressed::SINCE_PROTOCOL)
    }

    /// Asks whether the server has a quorum, on a stream of its own, where no large response is in the way.
    pub(crate) async fn probe(&self) -> Option<http::StatusCode> {
        let stream = self.link.connection()?.open(Purpose::Api).await.ok()?;
        let request = Request::get(crate::quorum_check::QUORUM_PATH).body(Body::empty()).ok()?;
        Some(http1::send(stream, request).await.ok()?.status())
    }

    /// The compressed stream of a connection; the first request opens it.
    async fn shared_stream(&self, connection: &Connection) -> Result<SharedStream, ApiError> {
        let mut shared = self.shared.lock().await;
        // Clones of a connection share their peer.
        let is_usable = |stream: &&SharedStream| {
            std::ptr::eq(stream.connection.peer(), connection.peer()) && !stream.client.is_closed()
        };
        if let Some(stream) = shared.as_ref().filter(is_usable) {
            return Ok(stream.clone());
        }
        let stream = open(connection, Purpose::CompressedApi).await?;
        let client = compressed::Client::new(stream).await.map_err(ApiError::Broken)?;
        let stream = SharedStream { connection: connection.clone(), client, watches: Arc::default() };
        Ok(shared.insert(stream).clone())
    }

    /// Sends one request.
    ///
    /// # Errors
    /// When there is no connection, or it ends before the response's headers have come.
    pub async fn request<B>(&self, mut request: Request<B>) -> Result<Response<Body>, ApiError>
    where
        B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let connection = self.link.connection().ok_or(ApiError::NotConnected)?;
        let (watch, is_current) = (is_watch(&request), connection.protocol() >= compressed::SINCE_PROTOCOL);
        if watch
            && is_current
            && let Some(uri) = without_timeout(request.uri())
        {
            *request.uri_mut() = uri;
        }
        let count = |watches: &Arc<AtomicUsize>, most: usize| {
            watch.then(|| WatchGuard::count_watch(watches, most).ok_or(ApiError::TooManyWatches)).transpose()
        };
        let (counted, answer) = if is_current && compressed::may_carry(&request) {
            let shared = self.shared_stream(&connection).await?;
            let counted = count(&shared.watches, compressed::MAX_WATCHES)?;
            (counted, shared.client.send(request).await)
        } else {
            let counted =
                count(&self.watches, if connection.is_quic() { WATCHES_QUIC } else { WATCHES_TCP })?;
            let stream = open(&connection, Purpose::Api).await?;
            (counted, http1::send(stream, request).await)
        };
        let answer = answer.map_err(ApiError::Broken)?;
        Ok(match counted {
            // The watch ends when its body is dropped.
            Some(counted) => answer.map(|body| {
                Body::from_stream(body.into_data_stream().inspect(move |_| {
                    let _under_way = &counted;
                }))
            }),
            None => answer,
        })
    }
}

impl<B> tower::Service<Request<B>> for ApiOverStreams
where
    B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Response = Response<Body>;
    type Error = ApiError;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let own = self.clone();
        Box::pin(async move { own.request(request).await })
    }
}

async fn open(connection: &Connection, purpose: Purpose) -> Result<Stream, ApiError> {
    let opening = tokio::time::timeout(STREAM_TIMEOUT, connection.open(purpose));
    opening.await.map_err(|_| ApiError::Busy)?.map_err(ApiError::Open)
}

/// An informer's watch without its time limit and its bookmarks, so that it costs nothing while nothing changes. The link
/// notices a lost server, and a list after an expired version costs only the differences. `None` for other watches.
fn without_timeout(uri: &Uri) -> Option<Uri> {
    let usual = format!("timeoutSeconds={WATCH_SECONDS}");
    let mut pairs: Vec<&str> = uri.query()?.split('&').collect();
    *pairs.iter_mut().find(|pair| **pair == usual)? = LASTING;
    pairs.retain(|pair| *pair != "allowWatchBookmarks=true");
    format!("{}?{}", uri.path(), pairs.join("&")).parse().ok()
}

fn is_watch<B>(request: &Request<B>) -> bool {
    let query = request.uri().query().unwrap_or_default();
    query.split('&').any(|pair| matches!(pair, "watch=true" | "watch=1"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watches_are_counted_while_they_last() {
        let watches = Arc::default();
        let first = WatchGuard::count_watch(&watches, 2);
        let second = WatchGuard::count_watch(&watches, 2);
        assert!(first.is_some() && second.is_some());
        assert!(WatchGuard::count_watch(&watches, 2).is_none());
        drop(first);
        assert!(WatchGuard::count_watch(&watches, 2).is_some());
    }

    #[test]
    fn an_informers_watch_has_no_bookmarks_and_is_not_reopened() {
        let of = |query: &str| without_timeout(&format!("/api/v1/pods?{query}").parse().unwrap());
        assert_eq!(
            of("watch=true&timeoutSeconds=290&allowWatchBookmarks=true&resourceVersion=1").unwrap(),
            "/api/v1/pods?watch=true&timeoutSeconds=31536000&resourceVersion=1"
        );
        assert_eq!(of("watch=true&timeoutSeconds=5"), None);
    }

    #[test]
    fn a_watch_is_recognised_by_its_query() {
        for (uri, watch) in [
            ("/api/v1/pods?watch=true&resourceVersion=1", true),
            ("/api/v1/pods?&watch=1", true),
            ("/api/v1/pods?watch=false", false),
            ("/api/v1/pods", false),
        ] {
            assert_eq!(is_watch(&Request::get(uri).body(()).unwrap()), watch, "{uri}");
        }
    }
}
