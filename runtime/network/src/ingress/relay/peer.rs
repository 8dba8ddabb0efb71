//! A connection with the bytes that were read from it, and a time limit that is cheap to move.

use std::io;
use std::pin::Pin;

use futures::FutureExt as _;
use sampan_http::BoxedStream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, Sleep, sleep_until};

/// The room for a read in bytes, at first and while idle.
pub(super) const SMALL: usize = 4 << 10;
/// The same after a read has filled its room. Only a long head makes it grow further.
pub(super) const LARGE: usize = 64 << 10;

/// A client's or a backend's connection.
pub(in crate::ingress) struct Peer {
    pub(super) stream: BoxedStream,
    /// Read, and not used yet.
    pub(super) input: Vec<u8>,
}

impl Peer {
    pub(super) fn new(stream: BoxedStream) -> Self {
        Self { stream, input: Vec::new() }
    }

    /// Adds to `input`; returns false at the end of the stream. Nothing is lost if it is dropped.
    pub(super) async fn read(&mut self) -> io::Result<bool> {
        self.input.reserve(SMALL / 2);
        let count = self.stream.read_buf(&mut self.input).await?;
        if self.input.len() == self.input.capacity() {
            self.input.reserve_exact(LARGE.saturating_sub(self.input.len()));
        }
        Ok(count > 0)
    }

    /// The same until an empty line has come, or `most` bytes are there: a head is not parsed again for each byte.
    pub(super) async fn read_head(&mut self, most: usize) -> io::Result<bool> {
        loop {
            let known = self.input.len();
            if !self.read().await? {
                return Ok(false);
            }
            let new = self.input.get(known.saturating_sub(2)..).unwrap_or_default();
            let has_end = || new.windows(2).any(|two| two == b"\n\n" || two == b"\n\r");
            if known == 0 || self.input.len() >= most || has_end() {
                return Ok(true);
            }
        }
    }

    /// Drops the input but its last `count` bytes.
    pub(super) fn keep_last(&mut self, count: usize) {
        self.input.drain(..self.input.len().saturating_sub(count));
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await?;
        self.stream.flush().await
    }

    /// Waits until a client closes its connection; for ever if it has sent its next request.
    pub(super) async fn closed(&mut self) {
        if !self.input.is_empty() || self.read().await.unwrap_or(false) {
            std::future::pending().await
        }
    }

    /// Whether an idle backend has neither closed the connection nor sent anything.
    pub(in crate::ingress) fn is_usable(&mut self) -> bool {
        self.input.is_empty() && self.read().now_or_never().is_none()
    }
}

/// A time limit. The runtime's timer is only set anew when it has run out, or must come sooner.
pub(super) struct Timer(Pin<Box<Sleep>>);

impl Timer {
    pub(super) fn new(deadline: Instant) -> Self {
        Self(Box::pin(sleep_until(deadline)))
    }

    pub(super) async fn until(&mut self, deadline: Instant) {
        if self.0.deadline() < deadline {
            self.0.as_mut().await;
        }
        self.0.as_mut().reset(deadline);
        self.0.as_mut().await;
    }
}
