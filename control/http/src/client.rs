//! The client's end of a connection.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioIo, TokioTimer};

use crate::{Body, BoxedStream, Executor};

/// Reads and writes a connection until it ends: requests advance only while this is polled.
pub type Driver = BoxFuture<'static, hyper::Result<()>>;

/// Sends one request at a time.
pub type Http1 = http1::SendRequest<Body>;

/// Sends many requests at a time.
pub type Http2 = http2::SendRequest<Body>;

/// Begins HTTP/1.1 on a stream. Responses may switch to another protocol.
pub fn http1(stream: BoxedStream) -> BoxFuture<'static, hyper::Result<(Http1, Driver)>> {
    Box::pin(async move {
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        Ok((sender, connection.with_upgrades().boxed()))
    })
}

/// Begins HTTP/2 on a stream; fails if the stream breaks.
pub fn http2(stream: BoxedStream) -> BoxFuture<'static, hyper::Result<(Http2, Driver)>> {
    Box::pin(async move {
        let handshake =
            http2::Builder::new(Executor).timer(TokioTimer::new()).handshake(TokioIo::new(stream));
        let (sender, connection) = handshake.await?;
        Ok((sender, connection.boxed()))
    })
}
