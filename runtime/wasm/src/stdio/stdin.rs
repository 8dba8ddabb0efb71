//! A guest's standard input: empty, or the input of sessions until the container is asked to
//! end.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, ReadBuf};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use wasmtime_wasi::cli::{IsTerminal, StdinStream};
use wasmtime_wasi::p2::{InputStream, Pollable, StreamError, StreamResult};

use super::Pipe;
use super::pipe::PipeRead;

/// Whether and when a guest reads its input.
#[derive(Default)]
struct ReadActivity {
    /// Whether it has ever waited for input.
    ever: AtomicBool,
    /// How many readers wait at present.
    now: AtomicUsize,
}

/// The standard input of a guest. Clones share it.
#[derive(Clone)]
pub(crate) struct Stdin {
    pipe: Pipe,
    /// Ends the input, even if the pipe is not empty.
    end: CancellationToken,
    reading: Arc<ReadActivity>,
    terminal: bool,
}

impl Stdin {
    /// An empty input.
    #[must_use]
    pub(crate) fn closed() -> Self {
        let pipe = Pipe::default();
        pipe.end();
        Self::new(pipe, CancellationToken::new(), false)
    }

    /// The content of `pipe`, until `end` is cancelled.
    #[must_use]
    pub(crate) fn new(pipe: Pipe, end: CancellationToken, terminal: bool) -> Self {
        Self { pipe, end, reading: Arc::default(), terminal }
    }

    /// The pipe from which it reads.
    #[must_use]
    pub(crate) fn pipe(&self) -> &Pipe {
        &self.pipe
    }

    /// Whether the guest has ever waited for input: then it notices the input's end.
    #[must_use]
    pub(crate) fn awaited(&self) -> bool {
        self.reading.ever.load(Relaxed)
    }

    /// Whether the guest waits for input at present.
    #[must_use]
    pub(crate) fn is_awaited(&self) -> bool {
        self.reading.now.load(Relaxed) > 0
    }

    /// Drops the input that the guest has not read.
    pub(crate) fn discard(&self) {
        while let PipeRead::Bytes(_) = self.pipe.take(usize::MAX) {}
    }

    fn take(&self, most: usize) -> PipeRead {
        if self.end.is_cancelled() { PipeRead::End } else { self.pipe.take(most) }
    }
}

/// Counts a waiting reader until it is dropped.
struct WaitGuard(Arc<ReadActivity>);

impl WaitGuard {
    fn new(reading: &Arc<ReadActivity>) -> Self {
        reading.ever.store(true, Relaxed);
        reading.now.fetch_add(1, Relaxed);
        Self(reading.clone())
    }
}

impl Drop for WaitGuard {
    fn drop(&mut self) {
        self.0.now.fetch_sub(1, Relaxed);
    }
}

impl IsTerminal for Stdin {
    fn is_terminal(&self) -> bool {
        self.terminal
    }
}

impl StdinStream for Stdin {
    fn async_stream(&self) -> Box<dyn AsyncRead + Send + Sync> {
        let ended = Box::pin(self.end.clone().cancelled_owned());
        Box::new(Reader { stdin: self.clone(), ended, waits: None })
    }

    fn p2_stream(&self) -> Box<dyn InputStream> {
        Box::new(self.clone())
    }
}

impl InputStream for Stdin {
    fn read(&mut self, size: usize) -> StreamResult<Bytes> {
        if size == 0 {
            return Ok(Bytes::new());
        }
        match self.take(size) {
            PipeRead::Bytes(bytes) => Ok(bytes),
            PipeRead::Nothing => Ok(Bytes::new()),
            PipeRead::End => Err(StreamError::Closed),
        }
    }
}

#[async_trait::async_trait]
impl Pollable for Stdin {
    async fn ready(&mut self) {
        let _waits = WaitGuard::new(&self.reading);
        let readable = std::future::poll_fn(|cx| self.pipe.poll_readable(cx));
        self.end.run_until_cancelled(readable).await;
    }
}

struct Reader {
    stdin: Stdin,
    ended: Pin<Box<WaitForCancellationFutureOwned>>,
    waits: Option<WaitGuard>,
}

impl AsyncRead for Reader {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let me = self.get_mut();
        if buf.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }
        if me.waits.is_none() {
            me.waits = Some(WaitGuard::new(&me.stdin.reading));
        }
        if me.stdin.pipe.poll_readable(cx).is_pending() {
            ready!(me.ended.as_mut().poll(cx));
        }
        me.waits = None;
        if let PipeRead::Bytes(bytes) = me.stdin.take(buf.remaining()) {
            buf.put_slice(&bytes);
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test]
    async fn open_input_ends_with_the_stop_request_and_knows_whether_it_was_awaited() {
        let stop = CancellationToken::new();
        let stdin = Stdin::new(Pipe::default(), stop.clone(), false);
        assert!(!stdin.awaited());
        let mut stream = Box::into_pin(stdin.async_stream());
        let read = tokio::spawn(async move { stream.read(&mut [0; 8]).await });
        while !stdin.is_awaited() {
            tokio::task::yield_now().await;
        }
        stop.cancel();
        assert_eq!(read.await.unwrap().unwrap(), 0);
        assert!(stdin.awaited() && !stdin.is_awaited());
    }

    #[tokio::test]
    async fn what_was_written_is_read_before_the_end() {
        let stdin = Stdin::new(Pipe::default(), CancellationToken::new(), false);
        stdin.pipe().push(Bytes::from_static(b"abc"));
        stdin.pipe().end();
        let mut text = String::new();
        Box::into_pin(stdin.async_stream()).read_to_string(&mut text).await.unwrap();
        assert_eq!(text, "abc");
        assert!(matches!(stdin.p2_stream().read(8), Err(StreamError::Closed)));
    }

    #[tokio::test]
    async fn closed_input_is_at_its_end() {
        assert_eq!(Box::into_pin(Stdin::closed().async_stream()).read(&mut [0; 8]).await.unwrap(), 0);
    }
}
