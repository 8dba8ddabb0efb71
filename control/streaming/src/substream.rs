//! One stream of a connection that carries several, the same for every protocol.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use sampan_http::buffers::Sizes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio_util::sync::PollSender;

/// The largest piece that is sent at once, so that streams take turns.
pub(crate) const PIECE: usize = 32 << 10;

/// How many pieces may wait for a stream's reader before all streams wait for it: 4 to 64, by the machine's memory.
fn unread() -> usize {
    2 * Sizes::of_this_machine().window() / PIECE
}

/// How many may wait to be written, of all streams together.
fn unsent() -> usize {
    (unread() / 2).min(8)
}

/// What the queues of a connection hold when one stream is stuck in each direction, in bytes.
#[must_use]
pub fn queued_bytes() -> usize {
    (unread() + unsent()) * PIECE
}

/// What a stream receives.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Inbound {
    Bytes(Bytes),
    End,
}

/// Passes what a stream receives to its reader. Dropping it without an end breaks the stream, after all data.
pub(crate) struct Feed {
    pieces: mpsc::Sender<Inbound>,
    has_data: Arc<AtomicBool>,
}

impl Feed {
    /// Waits for room; fails if the stream was dropped.
    pub(crate) async fn send(&self, piece: Inbound) -> Result<(), mpsc::error::SendError<Inbound>> {
        if matches!(piece, Inbound::Bytes(_)) {
            self.has_data.store(true, Relaxed);
        }
        self.pieces.send(piece).await
    }

    /// Whether the stream was dropped.
    pub(crate) fn is_closed(&self) -> bool {
        self.pieces.is_closed()
    }
}

/// What the streams of a connection send.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outbound {
    Bytes(u32, Bytes),
    End(u32),
}

/// Takes what a connection's streams send.
#[derive(Clone)]
pub(crate) struct Outlet {
    said: PollSender<Outbound>,
    /// Streams that were dropped before their end.
    dropped: mpsc::UnboundedSender<u32>,
}

/// The receiving end of an [`Outlet`].
pub(crate) struct Inlet {
    pub(crate) said: mpsc::Receiver<Outbound>,
    pub(crate) dropped: mpsc::UnboundedReceiver<u32>,
}

pub(crate) fn outlet() -> (Outlet, Inlet) {
    let (said, saying) = mpsc::channel(unsent());
    let (dropped, dropping) = mpsc::unbounded_channel();
    (Outlet { said: PollSender::new(said), dropped }, Inlet { said: saying, dropped: dropping })
}

/// A stream of bytes in both directions. `shutdown` ends its direction. A stream that is dropped before
/// that is reset, if the protocol has resets; if its connection breaks, a read returns an error, not an
/// end.
pub struct Substream {
    id: u32,
    heard: mpsc::Receiver<Inbound>,
    has_data: Arc<AtomicBool>,
    rest: Bytes,
    heard_all: bool,
    outlet: Outlet,
    said_all: bool,
}

impl std::fmt::Debug for Substream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Substream").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Substream {
    /// A stream, and the sender of what it is to receive.
    pub(crate) fn new(id: u32, outlet: Outlet) -> (Self, Feed) {
        let (pieces, heard) = mpsc::channel(unread());
        let has_data = Arc::new(AtomicBool::new(false));
        let feed = Feed { pieces, has_data: Arc::clone(&has_data) };
        (Self { id, heard, has_data, rest: Bytes::new(), heard_all: false, outlet, said_all: false }, feed)
    }

    /// A flag that is set once the client has sent data on this stream, whether or not it was read.
    pub(crate) fn has_data(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.has_data)
    }

    /// Its number in the protocol.
    pub fn id(&self) -> u32 {
        self.id
    }
}

impl AsyncRead for Substream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while this.rest.is_empty() && !this.heard_all {
            match ready!(this.heard.poll_recv(cx)) {
                Some(Inbound::Bytes(bytes)) => this.rest = bytes,
                Some(Inbound::End) => this.heard_all = true,
                None => return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
            }
        }
        let piece = this.rest.split_to(this.rest.len().min(buf.remaining()));
        buf.put_slice(piece.chunk());
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Substream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.said_all {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let piece = buf.get(..buf.len().min(PIECE)).unwrap_or_default();
        if piece.is_empty() {
            return Poll::Ready(Ok(0));
        }
        ready!(this.outlet.said.poll_reserve(cx)).map_err(|_| io::ErrorKind::ConnectionReset)?;
        let said = Outbound::Bytes(this.id, Bytes::copy_from_slice(piece));
        this.outlet.said.send_item(said).map_err(|_| io::ErrorKind::ConnectionReset)?;
        Poll::Ready(Ok(piece.len()))
    }

    /// What was written leaves as soon as the connection takes it.
    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.said_all {
            ready!(this.outlet.said.poll_reserve(cx)).map_err(|_| io::ErrorKind::ConnectionReset)?;
            this.outlet.said.send_item(Outbound::End(this.id)).map_err(|_| io::ErrorKind::ConnectionReset)?;
            this.said_all = true;
        }
        Poll::Ready(Ok(()))
    }
}

impl Drop for Substream {
    fn drop(&mut self) {
        if !self.said_all {
            // Where the connection has ended, there is nothing to reset.
            let _ = self.outlet.dropped.send(self.id);
        }
    }
}
