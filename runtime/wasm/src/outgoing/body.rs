//! The bodies of a request and its response, which tell when they no longer need their connection.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};
use wasmtime_wasi_http::{Error, WasiBody};

use super::pool::PooledConnection;

/// A request's body. hyper drops it when it has been sent, or cannot be.
pub(super) struct Upload {
    body: WasiBody,
    _dropped: DropGuard,
}

impl Upload {
    /// Wraps a body; `dropped` is cancelled with its end.
    pub(super) fn boxed(body: WasiBody, dropped: CancellationToken) -> sampan_http::Body {
        sampan_http::body(Self { body, _dropped: dropped.drop_guard() })
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A response's body, which fails when the server pauses for too long.
pub(super) struct TimeoutBody {
    body: Incoming,
    pause: Duration,
    clock: Pin<Box<Sleep>>,
    /// `None` after the last frame.
    connection: Option<Arc<PooledConnection>>,
}

impl TimeoutBody {
    pub(super) fn new(body: Incoming, pause: Duration, connection: Arc<PooledConnection>) -> Self {
        let connection = if body.is_end_stream() { None } else { Some(connection) };
        Self { body, pause, clock: Box::pin(sleep(pause)), connection }
    }
}

impl Body for TimeoutBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        match Pin::new(&mut self.body).poll_frame(cx) {
            Poll::Ready(frame) => {
                if !matches!(&frame, Some(Ok(frame)) if frame.is_data()) || self.body.is_end_stream() {
                    drop(self.connection.take());
                }
                let next = Instant::now() + self.pause;
                self.clock.as_mut().reset(next);
                Poll::Ready(frame.map(|frame| frame.map_err(Error::from)))
            }
            Poll::Pending => match self.clock.as_mut().poll(cx) {
                Poll::Ready(()) => Poll::Ready(Some(Err(Error::ConnectionReadTimeout))),
                Poll::Pending => Poll::Pending,
            },
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
