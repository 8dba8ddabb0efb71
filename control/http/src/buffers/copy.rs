//! Copies bytes between two connections. A buffer is allocated only while it contains data, so that thousands of idle
//! connections need none.
//!
//! When a receiver does not read, the kernel's buffers on both sides fill without anybody's permission. They count against
//! the user's transfers from then on; if no lease covers them after a short time, the copy fails with
//! [`io::ErrorKind::OutOfMemory`].

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

use super::{Allowance, Reservation, Sizes};

/// What a copied connection holds while it is idle, in bytes: a task, and two sockets or streams.
pub const IDLE_CONNECTION: usize = 12 << 10;
/// How long a receiver may read nothing while no lease covers the full buffers.
const UNLEASED_STALL: Duration = Duration::from_secs(2);
/// How long the last bytes of a broken connection may take to reach their receiver. The reset that follows discards those
/// that are still on their way.
const LINGER: Duration = Duration::from_secs(1);
/// The largest datagram, in bytes.
const DATAGRAM: usize = 64 << 10;
/// How many free buffers a thread keeps for later use.
const MAX_FREE_BUFFERS: usize = 4;

thread_local! {
    static POOL: RefCell<Vec<Box<[u8]>>> = const { RefCell::new(Vec::new()) };
    static DATAGRAM_BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Provides a buffer that is large enough for any datagram.
pub fn with_buffer<T>(work: impl FnOnce(&mut [u8]) -> T) -> T {
    let mut buffer = DATAGRAM_BUFFER.take();
    buffer.resize(DATAGRAM, 0);
    let outcome = work(&mut buffer);
    DATAGRAM_BUFFER.set(buffer);
    outcome
}

fn take_buffer() -> Box<[u8]> {
    POOL.with_borrow_mut(Vec::pop).unwrap_or_else(|| vec![0; Sizes::of_this_machine().copy()].into())
}

fn recycle_buffer(buffer: Box<[u8]>) {
    POOL.with_borrow_mut(|pool| {
        if pool.len() < MAX_FREE_BUFFERS {
            pool.push(buffer);
        }
    });
}

/// One direction of a connection.
struct Half<'a> {
    allowance: &'a Allowance,
    /// The bytes that were read and not written yet.
    held: Option<(Box<[u8]>, std::ops::Range<usize>)>,
    stall: Stall,
    unflushed: bool,
    written_at: Option<Instant>,
    /// Whether the sender is known to have aborted. A socket reports that only once, and then reads as if it had ended.
    is_aborted: bool,
    state: State,
}

/// The memory of a direction whose receiver does not read.
#[derive(Default)]
struct Stall {
    memory: Option<Reservation>,
    /// When an overdraft must have become a lease.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl Stall {
    /// Counts the full buffers; fails if the allowance has had no room for them for too long.
    fn charge(&mut self, cx: &mut Context<'_>, allowance: &Allowance) -> io::Result<()> {
        let (account, bytes) = (allowance.transfers(), allowance.sizes().stalled_copy());
        if !self.memory.get_or_insert_with(|| account.overdraw(bytes)).is_overdraft() {
            return Ok(());
        }
        let deadline = self.deadline.get_or_insert_with(|| Box::pin(tokio::time::sleep(UNLEASED_STALL)));
        if deadline.as_mut().poll(cx).is_ready() {
            // The overdraft must not stand in the way of its own lease.
            *self = Self::default();
            let message = "the receiver does not read, and the memory budget has no room for its data";
            let memory = account.take(bytes);
            self.memory = Some(memory.ok_or_else(|| io::Error::new(io::ErrorKind::OutOfMemory, message))?);
        }
        Ok(())
    }
}

#[derive(Clone, Copy)]
enum State {
    Open,
    /// The reader has ended: the writer must be closed.
    Closing,
    /// It has ended or failed.
    Done,
}

impl<'a> Half<'a> {
    fn new(allowance: &'a Allowance) -> Self {
        Self {
            allowance,
            held: None,
            stall: Stall::default(),
            unflushed: false,
            written_at: None,
            is_aborted: false,
            state: State::Open,
        }
    }

    fn is_done(&self) -> bool {
        matches!(self.state, State::Done)
    }

    /// Copies what can be copied now. Returns an error only once.
    fn advance<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut R,
        to: &mut W,
    ) -> Option<io::Error> {
        let Poll::Ready(outcome) = self.poll(cx, from, to) else { return None };
        self.state = State::Done;
        outcome.err()
    }

    fn poll<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut R,
        to: &mut W,
    ) -> Poll<io::Result<()>> {
        loop {
            match self.state {
                State::Open => {
                    ready!(self.write(cx, to))?;
                    ready!(self.read(cx, from, to))?;
                }
                State::Closing => {
                    ready!(Pin::new(&mut *to).poll_shutdown(cx))?;
                    self.state = State::Done;
                }
                State::Done => return Poll::Ready(Ok(())),
            }
        }
    }

    fn write<W: AsyncWrite + Unpin>(&mut self, cx: &mut Context<'_>, to: &mut W) -> Poll<io::Result<()>> {
        while let Some((buffer, range)) = &mut self.held {
            let rest = buffer.get(range.clone()).unwrap_or_default();
            if rest.is_empty() {
                if let Some((buffer, _)) = self.held.take() {
                    recycle_buffer(buffer);
                }
                break;
            }
            let Poll::Ready(written) = Pin::new(&mut *to).poll_write(cx, rest)? else {
                self.stall.charge(cx, self.allowance)?;
                return Poll::Pending;
            };
            self.stall = Stall::default();
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            range.start += written;
            self.unflushed = true;
            self.written_at = Some(Instant::now());
        }
        Poll::Ready(Ok(()))
    }

    fn read<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut R,
        to: &mut W,
    ) -> Poll<io::Result<()>> {
        let mut buffer = take_buffer();
        let mut reading = ReadBuf::new(&mut buffer);
        let read = Pin::new(from).poll_read(cx, &mut reading);
        let length = reading.filled().len();
        match read {
            Poll::Ready(Ok(())) if length > 0 => self.held = Some((buffer, 0..length)),
            Poll::Ready(outcome) => {
                recycle_buffer(buffer);
                if outcome.is_err() || self.is_aborted {
                    // What the sender wrote before must not stay in a buffer. One attempt is enough to send it off.
                    drop(Pin::new(to).poll_flush(cx));
                    return Poll::Ready(outcome.and(Err(io::ErrorKind::ConnectionReset.into())));
                }
                self.state = State::Closing;
            }
            Poll::Pending => {
                recycle_buffer(buffer);
                // No more data at present, so buffered output is sent.
                if self.unflushed {
                    ready!(Pin::new(to).poll_flush(cx))?;
                    self.unflushed = false;
                }
                return Poll::Pending;
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// Copies in both directions until both sides have ended. When one side ends its stream, the end is passed on to the
/// other side, which may continue to send.
///
/// # Errors
/// When a side breaks. What it sent before is passed on first, such as a server's response to an upload that it does not
/// read. The caller must then abort both sides, as dropping a [`Relayed`](super::relayed::Relayed) does.
pub async fn copy_bidirectional<A, B>(a: &mut A, b: &mut B, allowance: &Allowance) -> io::Result<()>
where
    A: AsyncRead + AsyncWrite + Unpin + ?Sized,
    B: AsyncRead + AsyncWrite + Unpin + ?Sized,
{
    let mut there = Half::new(allowance);
    let mut back = Half::new(allowance);
    let (mut a, mut b) = (a, b);
    let mut failure: Option<io::Error> = None;
    let mut lingering: Option<Pin<Box<Sleep>>> = None;
    poll_fn(|cx| {
        if let Some(error) = there.advance(cx, &mut a, &mut b) {
            back.is_aborted = is_abort(&error);
            failure.get_or_insert(error);
        }
        if let Some(error) = back.advance(cx, &mut b, &mut a) {
            there.is_aborted = is_abort(&error);
            failure.get_or_insert(error);
        }
        let Some(error) = &failure else {
            return if there.is_done() && back.is_done() { Poll::Ready(Ok(())) } else { Poll::Pending };
        };
        if error.kind() != io::ErrorKind::OutOfMemory
            && let Some(written_at) = there.written_at.max(back.written_at)
        {
            let timer = lingering.get_or_insert_with(|| Box::pin(tokio::time::sleep(LINGER)));
            timer.as_mut().reset(written_at + LINGER);
            ready!(timer.as_mut().poll(cx));
        }
        Poll::Ready(failure.take().map_or(Ok(()), Err))
    })
    .await
}

/// Whether a peer has broken off without ending its stream. A write fails with `BrokenPipe` if it has ended it before.
fn is_abort(error: &io::Error) -> bool {
    error.kind() != io::ErrorKind::BrokenPipe
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use sampan_resources::{Budget, Consumer, Memory};

    use super::*;
    use crate::buffers::Pools;

    fn allowance() -> Allowance {
        Pools::new(Budget::new(8 << 20, Memory::default), Consumer::Traffic).allowance()
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_connections_are_kept_as_far_as_the_budget_covers_them() {
        let (allowance, mut ends, mut copies) = (allowance(), Vec::new(), tokio::task::JoinSet::new());
        for _ in 0..100 {
            let ((mut client, mut front), (mut back, server)) = (duplex(100), duplex(10));
            client.write_all(&[0; 100]).await.unwrap();
            ends.push((client, server));
            let allowance = allowance.clone();
            copies.spawn(async move { copy_bidirectional(&mut front, &mut back, &allowance).await });
        }
        tokio::time::sleep(UNLEASED_STALL / 2).await;
        assert!(copies.try_join_next().is_none());
        tokio::time::sleep(100 * UNLEASED_STALL).await;
        while let Some(ended) = copies.try_join_next() {
            assert_eq!(ended.unwrap().unwrap_err().kind(), io::ErrorKind::OutOfMemory);
        }
        let held = copies.len() * allowance.sizes().stalled_copy();
        assert!((1 << 20..6 << 20).contains(&held), "{held}");
    }

    #[tokio::test]
    async fn a_client_that_has_ended_its_stream_still_gets_the_response() {
        let (mut client, mut front) = duplex(1000);
        let (mut back, mut server) = duplex(10);
        let carrying =
            tokio::spawn(async move { copy_bidirectional(&mut front, &mut back, &allowance()).await });
        let served = tokio::spawn(async move {
            let mut asked = Vec::new();
            server.read_to_end(&mut asked).await.unwrap();
            server.write_all(&asked).await.unwrap();
        });
        let question = vec![7; 300_000];
        let (mut reading, mut writing) = tokio::io::split(&mut client);
        let asked = async {
            writing.write_all(&question).await.unwrap();
            writing.shutdown().await.unwrap();
        };
        let mut answer = Vec::new();
        let (_, read) = tokio::join!(asked, reading.read_to_end(&mut answer));
        assert_eq!((read.unwrap(), answer == question), (300_000, true));
        served.await.unwrap();
        carrying.await.unwrap().unwrap();
    }
}
