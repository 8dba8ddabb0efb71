//! Sends the frames of an HTTP/2 connection in batches.
//!
//! h2 flushes after each data frame of more than a few hundred bytes: one change with 1,000 watchers would be 1,000 TLS
//! records and system calls. Here a flush only wakes the connection's task again. That task reads whenever it runs, and
//! the read sends what has been written.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// So many bytes are sent without waiting for more.
const BATCH: usize = 32 << 10;

/// See the module.
pub(super) struct Batched<S> {
    stream: S,
    /// Off for HTTP/1.1, whose task does not always read.
    is_on: bool,
    unsent: Vec<u8>,
    is_flushed: bool,
    /// Whether the task will run again: it was woken, or waits for room in the socket.
    is_scheduled: bool,
}

impl<S: AsyncWrite + Unpin> Batched<S> {
    pub(super) fn new(stream: S, http2: bool) -> Self {
        Self { stream, is_on: http2, unsent: Vec::new(), is_flushed: true, is_scheduled: false }
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => drop(self.unsent.drain(..sent)),
            }
        }
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        (self.is_flushed, self.is_scheduled) = (true, false);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Batched<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.is_flushed && self.poll_send(cx)?.is_ready() {
            // An idle connection keeps no buffer.
            self.unsent = Vec::new();
        }
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Batched<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if !self.is_on {
            return Pin::new(&mut self.stream).poll_write(cx, bytes);
        }
        if self.unsent.len() >= BATCH {
            ready!(self.poll_send(cx))?;
        }
        let taken = bytes.get(..BATCH).unwrap_or(bytes);
        self.unsent.extend_from_slice(taken);
        self.is_flushed = false;
        Poll::Ready(Ok(taken.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_on {
            return self.poll_send(cx);
        }
        if !self.is_flushed && !std::mem::replace(&mut self.is_scheduled, true) {
            cx.waker().wake_by_ref();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn frames_wait_for_the_next_read_and_all_reach_a_slow_reader() {
        let (ours, mut theirs) = tokio::io::duplex(100);
        let mut ours = Batched::new(ours, true);
        let sent: Vec<u8> = (0..=250).cycle().take(3 * BATCH + 1000).collect();
        ours.write_all(&sent[..10]).await.unwrap();
        ours.flush().await.unwrap();
        assert!(theirs.read_u8().now_or_never().is_none());
        let mut received = vec![0; sent.len()];
        let client = tokio::spawn(async move {
            theirs.read_exact(&mut received).await.unwrap();
            theirs.write_u8(1).await.unwrap();
            theirs.read_to_end(&mut received).await.unwrap();
            received
        });
        ours.write_all(&sent[10..]).await.unwrap();
        ours.read_u8().await.unwrap();
        ours.write_all(b"end").await.unwrap();
        ours.shutdown().await.unwrap();
        assert_eq!(client.await.unwrap(), [&sent[..], b"end"].concat());
    }
}
