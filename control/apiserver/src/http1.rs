//! HTTP/1.1 on a stream: one request each, upgrades included. For connections that are streams and no sockets of their own:
//! nodes and servers between them, and this process towards itself.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::TryFutureExt as _;
use http::header::HOST;
use http::{HeaderValue, Request, Response, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use sampan_http::server::{Protocol, Server, Service};
use sampan_http::{BodyError, ByteStream};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, DuplexStream, ReadBuf};
use tower::ServiceExt;

use crate::body::Body;

/// So long may the head of a request take.
const HEADERS: Duration = Duration::from_secs(30);

/// Sends a request; the answer's body may stream, and ends when the stream does.
///
/// # Errors
/// When the stream breaks before the answer, or what comes is no HTTP.
pub async fn send<B>(stream: impl ByteStream, request: Request<B>) -> Result<Response<Body>, hyper::Error>
where
    B: http_body::Body<Data = Bytes, Error: Into<BodyError>> + Send + 'static,
{
    let (mut sender, driver) = sampan_http::client::http1(Box::new(stream)).await?;
    // Ends with the answer's body, or with the stream.
    sampan_util::spawn(driver.unwrap_or_else(|error| tracing::debug!(%error, "request stream failed")));
    let mut request = request.map(sampan_http::body);
    request.headers_mut().entry(HOST).or_insert(HeaderValue::from_static("sampan"));
    let response = sender.send_request(request).await?;
    Ok(response.map(Body::new))
}

/// Serves the one request of a stream.
pub async fn serve<T>(stream: impl ByteStream, service: T)
where
    T: tower::Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone + Send + 'static,
    T::Future: Send,
{
    let service: Service = Box::new(move |request| {
        let upgrade = request.extensions().get::<OnUpgrade>().cloned();
        let responding = service.clone().oneshot(request.map(Body::new));
        Box::pin(async move {
            let Ok(response) = responding.await;
            if let Some(upgrade) = upgrade.filter(|_| response.status() != StatusCode::SWITCHING_PROTOCOLS) {
                sampan_util::spawn(end_refused(upgrade));
            }
            response.map(sampan_http::body)
        })
    });
    let mut server = Server::new(Protocol::Http1, HEADERS);
    server.http1.keep_alive(false);
    if let Err(error) = server.serve(Box::new(stream), service, Box::pin(std::future::pending())).await {
        tracing::debug!(%error, "request stream failed");
    }
}

/// Ends the stream of a refused upgrade. hyper hands it over as after an accepted one; if it were dropped, it would
/// be reset, and the client could lose the answer.
async fn end_refused(upgrade: OnUpgrade) {
    if let Ok(stream) = upgrade.await {
        drop(TokioIo::new(stream).shutdown().await);
    }
}

/// What is in a pipe between two ends of this process.
const PIPE: usize = 64 << 10;

/// Serves a request in this process that wants to switch to another protocol: for that it needs a
/// connection, and gets a pipe.
///
/// # Errors
/// As [`send`].
pub async fn through_a_pipe<T>(request: Request<Body>, service: T) -> Result<Response<Body>, hyper::Error>
where
    T: tower::Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone + Send + 'static,
    T::Future: Send,
{
    let (near, far) = pipe();
    sampan_util::spawn(serve(far, service));
    send(near, request).await
}

/// Two ends of a pipe. One that is dropped without an end breaks the pipe, so that the other sees no false end.
fn pipe() -> (PipeEnd, PipeEnd) {
    let (near, far) = tokio::io::duplex(PIPE);
    let broken = Arc::new(AtomicBool::new(false));
    let end = |pipe| PipeEnd { pipe, ended: false, broken: Arc::clone(&broken) };
    (end(near), end(far))
}

struct PipeEnd {
    pipe: DuplexStream,
    ended: bool,
    broken: Arc<AtomicBool>,
}

impl AsyncRead for PipeEnd {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.pipe).poll_read(cx, buf))?;
        if buf.filled().len() == before && buf.remaining() > 0 && self.broken.load(Ordering::Acquire) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for PipeEnd {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.pipe).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.ended = true;
        Pin::new(&mut self.pipe).poll_shutdown(cx)
    }
}

impl Drop for PipeEnd {
    fn drop(&mut self) {
        if !self.ended {
            self.broken.store(true, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_request_is_answered_on_its_stream_and_the_stream_ends() {
        let (near, far) = tokio::io::duplex(1024);
        let echo = tower::service_fn(|request: Request<Body>| async move {
            let path = request.uri().path().to_owned();
            let body = request.into_body().collect().await.unwrap().to_bytes();
            Ok::<_, Infallible>(Response::new(Body::from([path.as_bytes(), &body].concat())))
        });
        let server = tokio::spawn(serve(far, echo));
        let request = Request::post("/a?b").body(Body::from("-text")).unwrap();
        let answer = send(near, request).await.unwrap().into_body().collect().await.unwrap().to_bytes();
        assert_eq!(answer, "/a-text");
        tokio::time::timeout(Duration::from_secs(60), server).await.expect("the stream ends").unwrap();
    }

    #[tokio::test]
    async fn a_stream_can_be_upgraded() {
        let (near, far) = tokio::io::duplex(1024);
        let shout = tower::service_fn(|mut request: Request<Body>| async move {
            tokio::spawn(async move {
                let upgraded = hyper::upgrade::on(&mut request).await.unwrap();
                let mut stream = TokioIo::new(upgraded);
                let mut text = [0; 3];
                stream.read_exact(&mut text).await.unwrap();
                stream.write_all(&text.to_ascii_uppercase()).await.unwrap();
            });
            let mut response = Response::new(Body::empty());
            *response.status_mut() = http::StatusCode::SWITCHING_PROTOCOLS;
            response.headers_mut().insert(http::header::UPGRADE, HeaderValue::from_static("shout"));
            response.headers_mut().insert(http::header::CONNECTION, HeaderValue::from_static("upgrade"));
            Ok::<_, Infallible>(response)
        });
        tokio::spawn(serve(far, shout));
        let request = Request::get("/exec")
            .header("connection", "upgrade")
            .header("upgrade", "shout")
            .body(Body::empty());
        let response = send(near, request.unwrap()).await.unwrap();
        assert_eq!(response.status(), http::StatusCode::SWITCHING_PROTOCOLS);
        let mut stream = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
        stream.write_all(b"abc").await.unwrap();
        let mut text = [0; 3];
        stream.read_exact(&mut text).await.unwrap();
        assert_eq!(&text, b"ABC");
    }

    #[tokio::test]
    async fn a_refused_upgrade_ends_with_its_answer_and_no_reset() {
        let (mut near, far) = pipe();
        let refuse =
            |_| async { Ok(Response::builder().status(400).body(Body::from("not running")).unwrap()) };
        tokio::spawn(serve(far, tower::service_fn(refuse)));
        near.write_all(b"GET / HTTP/1.1\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n").await.unwrap();
        let mut answer = String::new();
        tokio::io::AsyncReadExt::read_to_string(&mut near, &mut answer).await.unwrap();
        assert!(answer.ends_with("not running"), "{answer}");
    }
}
