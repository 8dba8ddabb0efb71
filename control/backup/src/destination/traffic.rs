//! Watches the bytes of a connection to a bucket: they count against the data plan, and show that a slow transfer is alive.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

/// The machine's data plan.
pub trait DataPlan: std::fmt::Debug + Send + Sync {
    /// Counts bytes of either direction.
    fn record(&self, bytes: u64);

    /// Why so many further bytes must not be sent, if that is so.
    fn refusal(&self, bytes: u64) -> Option<String>;
}

/// When a connection has last moved a byte. Clones share it.
#[derive(Clone)]
pub(super) struct Activity(Arc<Mutex<Instant>>);

impl Activity {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }

    /// Resolves once no byte has moved for so long.
    pub(super) async fn silence(&self, duration: Duration) {
        loop {
            let deadline = *self.0.lock() + duration;
            if Instant::now() >= deadline {
                return;
            }
            tokio::time::sleep_until(deadline).await;
        }
    }
}

/// A connection whose bytes are watched.
pub(super) struct Watched<S> {
    pub(super) stream: S,
    pub(super) activity: Activity,
    pub(super) plan: Option<Arc<dyn DataPlan>>,
}

impl<S> Watched<S> {
    fn record(&self, bytes: usize) {
        *self.activity.0.lock() = Instant::now();
        if let Some(plan) = &self.plan {
            // The headers of packets and of TLS records, and the acknowledgements, add about a twentieth.
            plan.record((bytes + bytes / 20) as u64);
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Watched<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.record(buffer.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Watched<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let count = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes))?;
        self.record(count);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_transfer_is_no_silence() {
        let (near, mut far) = tokio::io::duplex(1);
        let activity = Activity::new();
        let mut watched = Watched { stream: near, activity: activity.clone(), plan: None };
        let begun = Instant::now();
        let slow_reader = async {
            for _ in 0..100 {
                tokio::time::sleep(Duration::from_secs(50)).await;
                far.read_u8().await.unwrap();
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = slow_reader => unreachable!(),
            _ = watched.write_all(&[0; 200]) => unreachable!(),
            () = activity.silence(Duration::from_secs(60)) => {}
        }
        assert_eq!(begun.elapsed(), Duration::from_secs(100 * 50 + 60));
    }
}
