//! A connection that ends when its client's certificate is revoked.
//!
//! The stream itself fails, so it does not matter who has it by then: HTTP, or the task of an `exec` after an upgrade.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

type Signal = Pin<Box<dyn Future<Output = String> + Send>>;

/// See the module's description.
pub struct Revocable<S> {
    /// `None` after the revocation: the stream is closed.
    stream: Option<S>,
    /// One for each direction, because different tasks may wait for them.
    reading: Signal,
    writing: Signal,
}

impl<S: Unpin> Revocable<S> {
    /// Wraps a stream. `revoked` makes a future that completes at the revocation, with the reason.
    pub fn new<F: Future<Output = String> + Send + 'static>(stream: S, revoked: impl Fn() -> F) -> Self {
        Self { stream: Some(stream), reading: Box::pin(revoked()), writing: Box::pin(revoked()) }
    }

    fn for_reading(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut S>> {
        check(&mut self.stream, &mut self.reading, cx)
    }

    fn for_writing(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut S>> {
        check(&mut self.stream, &mut self.writing, cx)
    }
}

fn check<'a, S: Unpin>(
    stream: &'a mut Option<S>,
    signal: &mut Signal,
    cx: &mut Context<'_>,
) -> io::Result<Pin<&'a mut S>> {
    if stream.is_some()
        && let Poll::Ready(why) = signal.as_mut().poll(cx)
    {
        tracing::info!(why, "closing a connection whose certificate is no longer accepted");
        *stream = None;
    }
    let closed = || io::Error::new(io::ErrorKind::ConnectionAborted, "the client's certificate was revoked");
    stream.as_mut().map(Pin::new).ok_or_else(closed)
}

impl<S: AsyncRead + Unpin> AsyncRead for Revocable<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.get_mut().for_reading(cx)?.poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Revocable<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().for_writing(cx)?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().for_writing(cx)?.poll_write_vectored(cx, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.as_ref().is_some_and(S::is_write_vectored)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().for_writing(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().for_writing(cx)?.poll_shutdown(cx)
    }
}
