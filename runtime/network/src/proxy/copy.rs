//! Copies bytes between two connections. A buffer is allocated only while it contains data, so
//! that thousands of idle connections need none.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The size of a buffer in bytes.
const SIZE: usize = 64 << 10;
/// How many free buffers a thread keeps for later use.
const MAX_FREE_BUFFERS: usize = 4;

thread_local! {
    static POOL: RefCell<Vec<Box<[u8]>>> = const { RefCell::new(Vec::new()) };
}

/// Provides a buffer that is large enough for any datagram.
pub(super) fn with_buffer<T>(work: impl FnOnce(&mut [u8]) -> T) -> T {
    let mut buffer = take();
    let outcome = work(&mut buffer);
    give(buffer);
    outcome
}

fn take() -> Box<[u8]> {
    POOL.with_borrow_mut(Vec::pop).unwrap_or_else(|| vec![0; SIZE].into_boxed_slice())
}

fn give(buffer: Box<[u8]>) {
    POOL.with_borrow_mut(|pool| {
        if pool.len() < MAX_FREE_BUFFERS {
            pool.push(buffer);
        }
    });
}

/// One direction of a connection.
#[derive(Default)]
struct Half {
    /// The bytes that were read and not written yet.
    held: Option<(Box<[u8]>, std::ops::Range<usize>)>,
    unflushed: bool,
    state: State,
}

#[derive(Default, Clone, Copy)]
enum State {
    #[default]
    Open,
    /// The reader has ended: the writer must be closed.
    Closing,
    Done,
}

impl Half {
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
                    give(buffer);
                }
                break;
            }
            let written = ready!(Pin::new(&mut *to).poll_write(cx, rest))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            range.start += written;
            self.unflushed = true;
        }
        Poll::Ready(Ok(()))
    }

    fn read<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut R,
        to: &mut W,
    ) -> Poll<io::Result<()>> {
        let mut buffer = take();
        let mut reading = ReadBuf::new(&mut buffer);
        let read = Pin::new(from).poll_read(cx, &mut reading);
        let length = reading.filled().len();
        match read {
            Poll::Ready(Ok(())) if length > 0 => self.held = Some((buffer, 0..length)),
            Poll::Ready(outcome) => {
                give(buffer);
                outcome?;
                self.state = State::Closing;
            }
            Poll::Pending => {
                give(buffer);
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
pub async fn both_ways<A, B>(a: &mut A, b: &mut B) -> io::Result<()>
where
    A: AsyncRead + AsyncWrite + Unpin + ?Sized,
    B: AsyncRead + AsyncWrite + Unpin + ?Sized,
{
    let (mut there, mut back) = (Half::default(), Half::default());
    let (mut a, mut b) = (a, b);
    poll_fn(|cx| {
        let there = there.poll(cx, &mut a, &mut b)?;
        let back = back.poll(cx, &mut b, &mut a)?;
        if there.is_ready() && back.is_ready() { Poll::Ready(Ok(())) } else { Poll::Pending }
    })
    .await
}

/// Copies in one direction until the reader has ended (`Break`), or one read has filled half a buffer (`Continue`).
pub(super) async fn until_bulk(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
) -> io::Result<ControlFlow<()>> {
    let mut half = Half::default();
    loop {
        poll_fn(|cx| half.read(cx, from, to)).await?;
        let Some(length) = half.held.as_ref().map(|(_, range)| range.len()) else {
            return poll_fn(|cx| half.poll(cx, from, to)).await.map(ControlFlow::Break);
        };
        poll_fn(|cx| half.write(cx, to)).await?;
        if length >= SIZE / 2 {
            return Ok(ControlFlow::Continue(()));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test]
    async fn a_client_that_has_ended_its_stream_still_gets_the_response() {
        let (mut client, mut front) = duplex(1000);
        let (mut back, mut server) = duplex(10);
        let carrying = tokio::spawn(async move { both_ways(&mut front, &mut back).await });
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
