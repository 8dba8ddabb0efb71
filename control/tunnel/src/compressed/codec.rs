//! A stream of bytes in which each message is compressed against the bytes before it.
//!
//! A message is a length of two bytes and a zstd frame whose prefix is the last [`HISTORY`] bytes of its direction. Only
//! that history stays in memory between messages: zstd's streaming contexts would take half a megabyte a connection.

use std::io;
use std::time::Duration;

use sampan_http::ByteStream;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::time::{Instant, timeout_at};
use zstd::zstd_safe::{self, CCtx, DCtx};

/// How many earlier bytes a message may refer to. Both ends must agree on it.
const HISTORY: usize = 32 << 10;
/// The most bytes in one message, before compression. Both ends must agree on it.
const MAX_MESSAGE: usize = 32 << 10;
/// The buffer between the user of the stream and the task that compresses.
const PIPE: usize = 4 << 10;
/// After this time without a message, a history is kept compressed: a server has two for each of its mostly idle nodes.
const PACK_AFTER: Duration = Duration::from_secs(2);

/// The last bytes of one direction.
#[derive(Default)]
struct History(Vec<u8>);

impl History {
    /// A message as it is sent, with its length.
    fn compress(&mut self, plain: &[u8]) -> io::Result<Vec<u8>> {
        let mut frame: Vec<u8> = Vec::with_capacity(zstd_safe::compress_bound(plain.len()));
        {
            let mut context = CCtx::try_create().ok_or(io::ErrorKind::OutOfMemory)?;
            context.ref_prefix(&self.0).map_err(invalid)?;
            context.compress2(&mut frame, plain).map_err(invalid)?;
        }
        self.push(plain);
        let length = u16::try_from(frame.len()).map_err(io::Error::other)?;
        Ok([length.to_be_bytes().as_slice(), frame.as_slice()].concat())
    }

    /// Fails if the frame holds more than a message may.
    fn decompress(&mut self, frame: &[u8]) -> io::Result<Vec<u8>> {
        let mut plain: Vec<u8> = Vec::with_capacity(MAX_MESSAGE);
        {
            let mut context = DCtx::try_create().ok_or(io::ErrorKind::OutOfMemory)?;
            context.ref_prefix(&self.0).map_err(invalid)?;
            context.decompress(&mut plain, frame).map_err(invalid)?;
        }
        self.push(&plain);
        Ok(plain)
    }

    /// Waits for the beginning of the next message. If this is cancelled, the history is lost.
    async fn wait<T>(&mut self, next: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let mut next = std::pin::pin!(next);
        if let Ok(result) = timeout_at(Instant::now() + PACK_AFTER, &mut next).await {
            return result;
        }
        let packed: Box<[u8]> = zstd::bulk::compress(&std::mem::take(&mut self.0), 1)?.as_slice().into();
        let result = next.await;
        self.0 = zstd::bulk::decompress(&packed, HISTORY)?;
        result
    }

    fn push(&mut self, plain: &[u8]) {
        let excess = (self.0.len() + plain.len()).saturating_sub(HISTORY);
        self.0.drain(..excess.min(self.0.len()));
        self.0.reserve_exact(plain.len());
        self.0.extend_from_slice(plain);
    }
}

fn invalid(code: usize) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, zstd_safe::get_error_name(code))
}

/// The plain end of a compressed stream. What is written within `linger` becomes one message. The stream ends in both
/// directions when one of them does.
pub(super) fn wrap(wire: impl ByteStream, linger: Duration) -> DuplexStream {
    let (near, far) = tokio::io::duplex(PIPE);
    sampan_util::spawn(async move {
        let (from_user, to_user) = tokio::io::split(far);
        let (from_peer, to_peer) = tokio::io::split(wire);
        let ended = tokio::select! {
            ended = send(from_user, to_peer, linger) => ended,
            ended = receive(from_peer, to_user) => ended,
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "a compressed API stream has ended");
        }
    });
    near
}

async fn send(
    mut user: impl AsyncRead + Unpin,
    mut peer: impl AsyncWrite + Unpin,
    linger: Duration,
) -> io::Result<()> {
    let mut history = History::default();
    loop {
        // An idle stream holds no buffer.
        let mut first = [0_u8];
        if history.wait(user.read(&mut first)).await? == 0 {
            return peer.shutdown().await;
        }
        let (mut plain, deadline) = (first.to_vec(), Instant::now() + linger);
        let mut rest = (&mut user).take(MAX_MESSAGE as u64 - 1);
        loop {
            plain.reserve(PIPE);
            // An error or the end of the stream is met again by the next read.
            if !matches!(timeout_at(deadline, rest.read_buf(&mut plain)).await, Ok(Ok(1..))) {
                break;
            }
        }
        let message = history.compress(&plain)?;
        peer.write_all(&message).await?;
        peer.flush().await?;
    }
}

async fn receive(mut peer: impl AsyncRead + Unpin, mut user: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut history = History::default();
    loop {
        let length = history.wait(peer.read_u16()).await?;
        let mut frame = vec![0; usize::from(length)];
        peer.read_exact(&mut frame).await?;
        let plain = history.decompress(&frame)?;
        user.write_all(&plain).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Bytes that do not compress by themselves.
    fn noise(mut state: u64, length: usize) -> Vec<u8> {
        let next = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            state.to_be_bytes()[0]
        };
        std::iter::repeat_with(next).take(length).collect()
    }

    #[test]
    fn a_message_like_an_earlier_one_takes_few_bytes() {
        let (mut sender, mut receiver) = (History::default(), History::default());
        let mut object = noise(1, 4000);
        for round in 0..40 {
            object[round * 50] ^= 1;
            let message = sender.compress(&object).unwrap();
            assert_eq!(message.len() < 100, round > 0, "{} bytes in round {round}", message.len());
            assert_eq!(receiver.decompress(&message[2..]).unwrap(), object);
            assert!(sender.0.capacity() <= HISTORY);
        }
    }

    #[test]
    fn frames_that_are_too_large_or_damaged_are_refused() {
        let large = zstd::bulk::compress(&vec![0; 1 << 20], 1).unwrap();
        assert!(History::default().decompress(&large).is_err());
        assert!(History::default().decompress(b"no frame").is_err());
    }

    #[tokio::test]
    async fn long_streams_arrive_whole_and_then_end() {
        let (one, other) = tokio::io::duplex(100);
        let (mut one, mut other) = (wrap(one, Duration::ZERO), wrap(other, Duration::ZERO));
        let (sent, mut received) = (noise(2, 200_000), Vec::new());
        let sending = async {
            one.write_all(&sent).await.unwrap();
            one.shutdown().await.unwrap();
        };
        let ((), read) = tokio::join!(sending, other.read_to_end(&mut received));
        read.unwrap();
        assert!(received == sent);
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_history_frees_its_buffer_and_is_whole_at_the_next_message() {
        for bytes in [Vec::new(), b"0123456789abcdef".repeat(HISTORY / 16)] {
            let mut history = History(bytes.clone());
            let late = async {
                tokio::time::sleep(2 * PACK_AFTER).await;
                Ok(7)
            };
            assert_eq!(history.wait(late).await.unwrap(), 7);
            assert_eq!(history.0, bytes);
            let never = history.wait(std::future::pending::<io::Result<()>>());
            assert!(tokio::time::timeout(2 * PACK_AFTER, never).await.is_err());
            assert_eq!(history.0.capacity(), 0);
        }
    }
}
