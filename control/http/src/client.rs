//! The client's end of a connection.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioIo, TokioTimer};

use crate::buffers::Sizes;
use crate::{Body, BoxedStream};

/// Reads and writes a connection until it ends: requests advance only while this is polled.
pub type Driver = BoxFuture<'static, hyper::Result<()>>;

/// Sends one request at a time.
pub type Http1 = http1::SendRequest<Body>;

/// Sends many requests at a time.
pub type Http2 = http2::SendRequest<Body>;

/// Begins HTTP/1.1 on a stream. Responses may switch to another protocol.
pub fn http1(stream: BoxedStream) -> BoxFuture<'static, hyper::Result<(Http1, Driver)>> {
    Box::pin(async move {
        let buffer = Sizes::of_this_machine().buffer();
        let handshake = http1::Builder::new().max_buf_size(buffer).handshake(TokioIo::new(stream));
        let (sender, connection) = handshake.await?;
        Ok((sender, connection.with_upgrades().boxed()))
    })
}

/// Starts one of the tasks of an HTTP/2 connection. One of them owns the stream; the others each serve a request.
pub type Spawn = Arc<dyn Fn(BoxFuture<'static, ()>) + Send + Sync>;

/// The settings of an HTTP/2 connection.
#[derive(Clone, Default)]
pub struct Http2Options {
    /// Starts its tasks; by default, tokio does.
    pub spawn: Option<Spawn>,
    /// How many bytes of one response may arrive before they are read; by default, as many as fit the machine.
    pub stream_window: Option<u32>,
    /// The same for all responses together.
    pub connection_window: Option<u32>,
}

#[derive(Clone)]
struct Tasks(Option<Spawn>);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Tasks {
    fn execute(&self, future: F) {
        match &self.0 {
            Some(spawn) => spawn(future.boxed()),
            None => drop(sampan_util::spawn(future)),
        }
    }
}

/// Begins HTTP/2 on a stream; fails if the stream breaks.
pub fn http2(stream: BoxedStream) -> BoxFuture<'static, hyper::Result<(Http2, Driver)>> {
    http2_with(stream, Http2Options::default())
}

/// The same with other settings.
pub fn http2_with(
    stream: BoxedStream,
    options: Http2Options,
) -> BoxFuture<'static, hyper::Result<(Http2, Driver)>> {
    Box::pin(async move {
        let sizes = Sizes::of_this_machine();
        let handshake = http2::Builder::new(Tasks(options.spawn))
            .timer(TokioTimer::new())
            .max_send_buf_size(sizes.buffer())
            .initial_stream_window_size(options.stream_window.unwrap_or(sizes.windows(1, u32::MAX)))
            .initial_connection_window_size(options.connection_window)
            .handshake(TokioIo::new(stream));
        let (sender, connection) = handshake.await?;
        Ok((sender, connection.boxed()))
    })
}
