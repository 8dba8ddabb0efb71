//! Request and response bodies: streamed in chunks, never buffered as a whole.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::memory::{Meter, NoMemory};
use super::pool::Lease;
use sampan_network::LocalBody;

/// Why a body could not be forwarded.
#[derive(Debug, thiserror::Error)]
pub(super) enum BodyError {
    /// The sender's connection broke.
    #[error("the body ended early")]
    Broken(#[from] hyper::Error),
    /// The body is larger than the ingress allows.
    #[error("the body is too large")]
    TooLarge,
    /// There is no lease for the buffers on its way.
    #[error(transparent)]
    NoMemory(#[from] NoMemory),
}

/// When the last chunk of a client's body was forwarded, and whether that was its end.
#[derive(Clone)]
pub(super) struct Progress(Arc<Mutex<(Instant, bool)>>);

impl Progress {
    pub(super) fn new(is_complete: bool) -> Self {
        Self(Arc::new(Mutex::new((Instant::now(), is_complete))))
    }

    fn made(&self, is_complete: bool) {
        *self.0.lock() = (Instant::now(), is_complete);
    }

    /// Returns when no chunk has been forwarded for `send`, or the body has been complete for `read`.
    pub(super) async fn stalled(&self, send: Duration, read: Duration) {
        loop {
            let ((last, is_complete), now) = (*self.0.lock(), Instant::now());
            let due = last + if is_complete { read } else { send };
            if now >= due {
                return;
            }
            tokio::time::sleep_until(due.min(now + read)).await;
        }
    }
}

/// What polling a body yields.
type Next<E> = Option<Result<Frame<Bytes>, E>>;

/// Reads a body as far as its meter allows.
fn poll_metered<B: Body<Data = Bytes> + Unpin>(
    body: &mut B,
    meter: Option<&mut Meter>,
    cx: &mut Context<'_>,
) -> Poll<Result<Next<B::Error>, NoMemory>> {
    let Some(meter) = meter.filter(|_| !body.is_end_stream()) else {
        return Pin::new(body).poll_frame(cx).map(Ok);
    };
    std::task::ready!(meter.poll_lease(cx))?;
    let polled = Pin::new(body).poll_frame(cx);
    meter.record(match &polled {
        Poll::Ready(Some(Ok(frame))) => Poll::Ready(frame.data_ref().map_or(0, Bytes::len)),
        Poll::Ready(_) => Poll::Ready(0),
        Poll::Pending => Poll::Pending,
    });
    meter.release_if_idle(cx);
    polled.map(Ok)
}

/// A request's body.
pub(super) struct Upload {
    body: Incoming,
    progress: Progress,
    /// How many more bytes are allowed.
    left: Option<u64>,
    meter: Option<Meter>,
}

impl Upload {
    pub(super) fn new(
        body: Incoming,
        largest: Option<u64>,
        progress: Progress,
        meter: Option<Meter>,
    ) -> Self {
        Self { body, progress, left: largest, meter }
    }

    /// Whether it may yet turn out to be too large.
    pub(super) fn may_exceed_limit(&self) -> bool {
        self.left.is_some_and(|left| self.body.size_hint().upper().is_none_or(|most| most > left))
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Self { body, meter, .. } = &mut *self;
        let frame = std::task::ready!(poll_metered(body, meter.as_mut(), cx))?;
        self.progress.made(frame.is_none() || self.body.is_end_stream());
        if let (Some(left), Some(Ok(frame))) = (self.left, &frame)
            && let Some(data) = frame.data_ref()
        {
            let Some(left) = left.checked_sub(data.len() as u64) else {
                return Poll::Ready(Some(Err(BodyError::TooLarge)));
            };
            self.left = Some(left);
        }
        Poll::Ready(frame.map(|frame| frame.map_err(BodyError::from)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A response's body.
pub(super) enum Download {
    /// A body that the proxy generated itself.
    Text(Option<Bytes>),
    /// A backend's response. After its end the connection is used again.
    Backend(Incoming, Option<Lease>),
    /// The response of a handler in this process.
    Local(LocalBody),
    /// One of those that may be large.
    Metered(Box<(Download, Meter)>),
}

impl Body for Download {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        match &mut *self {
            Self::Text(text) => Poll::Ready(text.take().map(|text| Ok(Frame::data(text)))),
            Self::Backend(body, lease) => {
                let frame = std::task::ready!(Pin::new(&mut *body).poll_frame(cx));
                if !matches!(frame, Some(Ok(_)))
                    && let Some(lease) = lease.take()
                {
                    // Only after a complete response the connection can be used again.
                    if frame.is_none() { lease.end() } else { lease.forget() }
                }
                Poll::Ready(frame.map(|frame| frame.map_err(io::Error::other)))
            }
            Self::Local(body) => Pin::new(body).poll_frame(cx),
            Self::Metered(metered) => {
                let (body, meter) = &mut **metered;
                poll_metered(body, Some(meter), cx)
                    .map(|next| next.unwrap_or_else(|error| Some(Err(io::Error::other(error)))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Text(text) => text.is_none(),
            Self::Backend(body, _) => body.is_end_stream(),
            Self::Local(body) => body.is_end_stream(),
            Self::Metered(metered) => metered.0.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Text(text) => SizeHint::with_exact(text.as_ref().map_or(0, |text| text.len() as u64)),
            Self::Backend(body, _) => body.size_hint(),
            Self::Local(body) => body.size_hint(),
            Self::Metered(metered) => metered.0.size_hint(),
        }
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        // If the client leaves early, the rest of the response still comes over this connection.
        if let Self::Backend(body, lease) = self
            && !body.is_end_stream()
            && let Some(lease) = lease.take()
        {
            lease.forget();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_upload_that_makes_progress_does_not_time_out() {
        let (second, begun, progress) = (Duration::from_secs(1), Instant::now(), Progress::new(false));
        let sending = progress.clone();
        tokio::spawn(async move {
            for piece in 1..=5 {
                tokio::time::sleep(3 * second).await;
                sending.made(piece == 5);
            }
        });
        progress.stalled(9 * second, 2 * second).await;
        assert_eq!(begun.elapsed().as_secs(), 17);
    }
}
