//! A client's connection with the lease on its buffers.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use sampan_http::BoxedStream;
use sampan_http::buffers::Reservation;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Holds the lease for as long as the connection is open.
pub(crate) struct Leased {
    pub(crate) stream: BoxedStream,
    pub(crate) _memory: Reservation,
}

impl AsyncRead for Leased {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Leased {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
