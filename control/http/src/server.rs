//! The server's end of a connection.

use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Either, select};
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};

use crate::buffers::Sizes;
use crate::head_timer::HeadTimer;
use crate::preface::RewindStream;
use crate::{Body, BoxedStream, Executor};

/// hyper's default for the window of an HTTP/2 connection, in bytes.
const LARGEST_WINDOW: u32 = 1 << 20;

/// Responds to the requests of one connection.
pub type Service = Box<dyn Fn(Request<Incoming>) -> BoxFuture<'static, Response<Body>> + Send>;

/// Which version of HTTP a client speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1.1 or 1.0.
    Http1,
    /// HTTP/2.
    Http2,
    /// Its first bytes tell.
    Either,
}

/// Why a connection ended early.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// Before it was known which protocol the client speaks.
    #[error("no request came")]
    NoRequest(#[from] io::Error),
    /// Later.
    #[error(transparent)]
    Http(#[from] hyper::Error),
}

/// The settings for a connection.
pub struct Server {
    /// Those for HTTP/1.1.
    pub http1: http1::Builder,
    /// Those for HTTP/2.
    pub http2: http2::Builder<Executor>,
    protocol: Protocol,
    head_timeout: Duration,
}

impl Server {
    /// A client has `head_timeout` to show its protocol, and as long for the headers of each HTTP/1.1 request.
    /// Buffers and windows fit the machine.
    #[must_use]
    pub fn new(protocol: Protocol, head_timeout: Duration) -> Self {
        let (mut http1, mut http2) = (http1::Builder::new(), http2::Builder::new(Executor));
        let sizes = Sizes::of_this_machine();
        http1.header_read_timeout(head_timeout).max_buf_size(sizes.buffer());
        http2
            .timer(TokioTimer::new())
            .max_send_buf_size(sizes.buffer())
            .initial_stream_window_size(sizes.windows(1, LARGEST_WINDOW))
            .initial_connection_window_size(sizes.windows(4, LARGEST_WINDOW));
        Self { http1, http2, protocol, head_timeout }
    }

    /// Serves a connection until it ends or switches to another protocol. Once `closing` has completed, the requests
    /// under way are finished, and then the connection is closed.
    pub fn serve<'a>(
        self,
        stream: BoxedStream,
        service: Service,
        mut closing: BoxFuture<'a, ()>,
    ) -> BoxFuture<'a, Result<(), ServeError>> {
        Box::pin(async move {
            let (stream, is_http2) = if self.protocol == Protocol::Either {
                let reading = pin!(tokio::time::timeout(self.head_timeout, RewindStream::read(stream)));
                let Either::Left((rewound, _)) = select(reading, &mut closing).await else { return Ok(()) };
                let rewound = rewound.map_err(io::Error::from)??;
                let is_http2 = rewound.is_http2();
                (Box::new(rewound) as BoxedStream, is_http2)
            } else {
                (stream, self.protocol == Protocol::Http2)
            };
            Ok(self.serve_protocol(stream, is_http2, service, closing).await?)
        })
    }

    fn serve_protocol<'a>(
        mut self,
        stream: BoxedStream,
        is_http2: bool,
        service: Service,
        closing: BoxFuture<'a, ()>,
    ) -> BoxFuture<'a, hyper::Result<()>> {
        let stream = TokioIo::new(stream);
        let service = service_fn(move |request| service(request).map(Ok::<_, Infallible>));
        if is_http2 {
            let connection = self.http2.serve_connection(stream, service);
            finish(connection, closing, http2::Connection::graceful_shutdown)
        } else {
            let connection =
                self.http1.timer(HeadTimer::default()).serve_connection(stream, service).with_upgrades();
            finish(connection, closing, http1::UpgradeableConnection::graceful_shutdown)
        }
    }
}

/// Runs a connection to its end; calls `close` when `closing` completes.
fn finish<'a, C: Future + Send + 'a>(
    connection: C,
    closing: BoxFuture<'a, ()>,
    close: fn(Pin<&mut C>),
) -> BoxFuture<'a, C::Output> {
    let mut connection = Box::pin(connection);
    Box::pin(async move {
        if let Either::Left((ended, _)) = select(&mut connection, closing).await {
            return ended;
        }
        close(connection.as_mut());
        connection.await
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http_body::Frame;
    use http_body_util::{BodyExt as _, Full, StreamBody};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
    use tokio::task::JoinHandle;
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::client;

    const SECOND: Duration = Duration::from_secs(1);

    /// A server that takes two seconds to respond with the request's version. Bytes travel one at a time.
    fn start(closing_after: Duration) -> (DuplexStream, JoinHandle<Result<(), ServeError>>) {
        let (near, far) = tokio::io::duplex(1);
        let service: Service = Box::new(|request| {
            let text = Bytes::from(format!("{:?}", request.version()));
            sleep(2 * SECOND).map(|()| Response::new(crate::body(Full::new(text)))).boxed()
        });
        let server = Server::new(Protocol::Either, 10 * SECOND);
        (near, sampan_util::spawn(server.serve(Box::new(far), service, sleep(closing_after).boxed())))
    }

    #[tokio::test(start_paused = true)]
    async fn requests_of_both_protocols_are_finished_before_the_connection_closes() {
        for version in ["HTTP/1.1", "HTTP/2.0"] {
            let (stream, served) = start(SECOND);
            // The method begins like the preface.
            let request = Request::post("http://a/").body(Body::default()).unwrap();
            let response = if version == "HTTP/1.1" {
                let (mut sender, driver) = client::http1(Box::new(stream)).await.unwrap();
                sampan_util::spawn(driver);
                sender.send_request(request).await
            } else {
                let (mut sender, driver) = client::http2(Box::new(stream)).await.unwrap();
                sampan_util::spawn(driver);
                sender.send_request(request).await
            };
            let response = response.unwrap();
            assert_eq!(response.headers().contains_key("connection"), version == "HTTP/1.1");
            assert_eq!(response.collect().await.unwrap().to_bytes(), version);
            drop(served.await.unwrap());
        }
    }

    #[tokio::test]
    async fn streamed_bodies_end_with_their_stream_or_connection() {
        let (near, far) = tokio::io::duplex(1000);
        let events = tokio::sync::watch::Sender::new(());
        let source = events.clone();
        let service: Service = Box::new(move |_| {
            let pieces = futures::stream::unfold(source.subscribe(), |mut events| async move {
                events.changed().await.ok()?;
                Some((Ok::<_, Infallible>(Frame::data(Bytes::from("event"))), events))
            });
            Box::pin(async { Response::new(crate::body(StreamBody::new(pieces))) })
        });
        let mut server = Server::new(Protocol::Http2, SECOND);
        server.http2.max_concurrent_streams(1000);
        let served =
            sampan_util::spawn(server.serve(Box::new(far), service, Box::pin(std::future::pending())));
        let (mut sender, driver) = client::http2(Box::new(near)).await.unwrap();
        sampan_util::spawn(driver);
        let mut bodies = Vec::new();
        for _ in 0..500 {
            let request = Request::get("http://a/").body(Body::default()).unwrap();
            bodies.push(sender.send_request(request).await.unwrap().into_body());
        }
        for _ in 0..3 {
            events.send_replace(());
            for body in &mut bodies {
                assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "event");
            }
        }
        bodies.truncate(400);
        while events.receiver_count() > 400 {
            tokio::task::yield_now().await;
        }
        served.abort();
        events.closed().await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_sends_no_request_is_not_kept() {
        for (sent, closing_after, seconds) in
            [("", 99, 10), ("PRI * ", 99, 10), ("GET /", 99, 10), ("", 3, 3)]
        {
            let (begun, (mut stream, _)) = (Instant::now(), start(closing_after * SECOND));
            stream.write_all(sent.as_bytes()).await.unwrap();
            stream.read_to_end(&mut Vec::new()).await.unwrap();
            assert_eq!(begun.elapsed().as_secs(), seconds, "{sent:?}");
        }
    }
}
