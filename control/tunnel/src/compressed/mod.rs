//! Both ends of a stream of `Purpose::CompressedApi`: a node's API requests as HTTP/2, compressed against each other.
//!
//! The size of a message shows how much it has in common with earlier ones. So requests that could reveal a secret in
//! this way do not belong here: see [`may_carry`].

mod codec;

use std::time::Duration;

use http::header::UPGRADE;
use http::{Request, Response};
use sampan_apiserver::{Body, LocalService};
use sampan_http::buffers::Sizes;
use sampan_http::client::{Http2, Http2Options, http2_with};
use sampan_http::server::{Protocol, Server, Service};
use sampan_http::{BodyError, BoxedStream};
use sampan_transport::{Connection, Stream};
use tower::ServiceExt as _;

/// The first version of the machines' protocol that has these streams, and lists that omit what a node holds.
pub const SINCE_PROTOCOL: u32 = 4;
/// How many watches a node may have open on the stream.
pub const MAX_WATCHES: usize = 1000;
/// How many requests it may have open, watches included.
const MAX_REQUESTS: u16 = 1200;
/// How long bytes wait for further ones on a metered link: a packet and its acknowledgement cost more than most messages.
const METERED_LINGER: Duration = Duration::from_millis(30);
/// How many bytes of one response may be unread, and of all responses together, on a large machine.
const STREAM_WINDOW: u32 = 512 << 10;
const CONNECTION_WINDOW: u32 = 8 << 20;

/// Whether a request may use the stream.
///
/// Secrets and token reviews may not: a user who can write objects that the node watches, and who sees the sizes of its
/// packets, could guess their content byte by byte. A new token may: it is sent once, and has left the history long before
/// its signature is guessed. Paths outside the Kubernetes API may hold anything, and upgrades need HTTP/1.1.
pub fn may_carry<B>(request: &Request<B>) -> bool {
    let path = request.uri().path();
    (path.starts_with("/api/") || path.starts_with("/apis/"))
        && !path.split('/').any(|segment| matches!(segment, "secrets" | "tokenreviews"))
        && !request.headers().contains_key(UPGRADE)
}

fn plain(stream: Stream) -> BoxedStream {
    let is_metered = stream.connection().is_some_and(Connection::is_metered);
    Box::new(codec::wrap(stream, if is_metered { METERED_LINGER } else { Duration::ZERO }))
}

/// Serves a node's requests until the stream ends.
pub(crate) async fn serve(stream: Stream, api: LocalService) {
    let service: Service = Box::new(move |request| {
        let responding = api.clone().oneshot(request.map(Body::new));
        Box::pin(async move {
            let Ok(mut response) = responding.await;
            // It is random, so it would be the largest part of most responses. No node reads it.
            response.headers_mut().remove("audit-id");
            response.map(sampan_http::body)
        })
    });
    // The time limit is not used by HTTP/2.
    let mut server = Server::new(Protocol::Http2, Duration::from_secs(30));
    server
        .http2
        .auto_date_header(false)
        .max_send_buf_size(32 << 10)
        .max_concurrent_streams(u32::from(MAX_REQUESTS))
        .max_pending_accept_reset_streams(usize::from(MAX_REQUESTS));
    if let Err(error) = server.serve(plain(stream), service, Box::pin(std::future::pending())).await {
        tracing::debug!(%error, "a node's compressed API stream failed");
    }
}

/// The node's end. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Client(Http2);

impl Client {
    /// Begins on a new stream, without waiting for the server.
    ///
    /// # Errors
    /// When the stream has ended already.
    pub async fn new(stream: Stream) -> Result<Self, hyper::Error> {
        let sizes = Sizes::of_this_machine();
        let options = Http2Options {
            stream_window: Some(sizes.windows(1, STREAM_WINDOW)),
            connection_window: Some(sizes.windows(32, CONNECTION_WINDOW)),
            ..Http2Options::default()
        };
        let (sender, driver) = http2_with(plain(stream), options).await?;
        // Its error reaches the open requests.
        sampan_util::spawn(async move { drop(driver.await) });
        Ok(Self(sender))
    }

    /// Whether the stream has ended.
    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    /// Sends a request.
    ///
    /// # Errors
    /// When the stream ends before the response's headers have come.
    pub async fn send<B>(mut self, request: Request<B>) -> Result<Response<Body>, hyper::Error>
    where
        B: http_body::Body<Data = bytes::Bytes, Error: Into<BodyError>> + Send + 'static,
    {
        let mut request = request.map(sampan_http::body);
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
        if let Ok(absolute) = format!("http://sampan{path}").parse::<http::Uri>() {
            *request.uri_mut() = absolute;
        }
        Ok(self.0.send_request(request).await?.map(Body::new))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_not_compressed_with_other_objects() {
        for (path, expected) in [
            ("/api/v1/pods?watch=true", true),
            ("/api/v1/namespaces/a/serviceaccounts/b/token", true),
            ("/api/v1/namespaces/a/secrets?watch=true", false),
            ("/api/v1/namespaces/a/secrets/b", false),
            ("/apis/authentication.k8s.io/v1/tokenreviews?", false),
            ("/sampan/v1/renew", false),
        ] {
            assert_eq!(may_carry(&Request::get(path).body(()).unwrap()), expected, "{path}");
        }
    }
}
