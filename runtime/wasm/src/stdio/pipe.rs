//! A bounded queue of bytes between a guest and its sessions, for input and
//! output. The writer waits when it is full, however slow the reader is.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

/// How many bytes the queue may contain; then the writer waits.
const CAPACITY: usize = 256 << 10;
/// The cost of a chunk in addition to its bytes, so that single bytes fill the pipe too.
const OVERHEAD: usize = 64;

#[derive(Default)]
struct State {
    /// An empty chunk marks the end of a terminal's input: the reader sees it once, and may continue to read.
    chunks: VecDeque<Bytes>,
    /// The total cost of the chunks.
    buffered: usize,
    /// Whether the writer has ended.
    ended: bool,
    /// Whether the reader has ended: further writes are dropped.
    closed: bool,
    waiting: Vec<Waker>,
}

impl State {
    fn room(&self) -> usize {
        if self.closed { CAPACITY } else { CAPACITY.saturating_sub(self.buffered) }
    }

    fn wait(&mut self, cx: &Context<'_>) {
        if !self.waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
            self.waiting.push(cx.waker().clone());
        }
    }

    fn wake(&mut self) {
        self.waiting.drain(..).for_each(Waker::wake);
    }

    /// Takes at most `most` bytes, joined from as many chunks as necessary.
    fn take(&mut self, most: usize) -> PipeRead {
        let Some(mut first) = self.chunks.pop_front() else {
            return if self.ended { PipeRead::End } else { PipeRead::Nothing };
        };
        self.buffered -= first.len() + OVERHEAD;
        if first.is_empty() {
            return PipeRead::End;
        }
        if first.len() > most {
            self.put_back(first.split_off(most));
            return PipeRead::Bytes(first);
        }
        if self.chunks.front().is_none_or(|next| next.is_empty() || first.len() + next.len() > most) {
            return PipeRead::Bytes(first);
        }
        let mut joined = BytesMut::from(first);
        while let Some(next) =
            self.chunks.pop_front_if(|next| !next.is_empty() && joined.len() + next.len() <= most)
        {
            self.buffered -= next.len() + OVERHEAD;
            joined.extend_from_slice(&next);
        }
        PipeRead::Bytes(joined.freeze())
    }

    fn put_back(&mut self, rest: Bytes) {
        self.buffered += rest.len() + OVERHEAD;
        self.chunks.push_front(rest);
    }
}

/// The result of reading from a pipe.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PipeRead {
    /// Some bytes.
    Bytes(Bytes),
    /// The pipe is empty at present.
    Nothing,
    /// The writer has ended, and everything was read.
    End,
}

/// The queue. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Pipe(Arc<Mutex<State>>);

impl Pipe {
    /// How many bytes can be written now.
    pub(crate) fn room(&self) -> usize {
        self.0.lock().room()
    }

    /// Waits until bytes can be written.
    pub(crate) fn poll_room(&self, cx: &Context<'_>) -> Poll<usize> {
        let mut state = self.0.lock();
        match state.room() {
            0 => {
                state.wait(cx);
                Poll::Pending
            }
            room => Poll::Ready(room),
        }
    }

    /// Writes; the caller has waited for room.
    pub(crate) fn push(&self, bytes: Bytes) {
        if !bytes.is_empty() {
            self.put(bytes);
        }
    }

    /// Makes the reader see an end of input once, without ending the pipe.
    pub(crate) fn push_end(&self) {
        self.put(Bytes::new());
    }

    fn put(&self, bytes: Bytes) {
        let mut state = self.0.lock();
        if !state.closed && !state.ended {
            state.buffered += bytes.len() + OVERHEAD;
            state.chunks.push_back(bytes);
            state.wake();
        }
    }

    /// The writer ends the pipe.
    pub(crate) fn end(&self) {
        let mut state = self.0.lock();
        state.ended = true;
        state.wake();
    }

    /// The reader closes the pipe.
    pub(crate) fn close(&self) {
        let mut state = self.0.lock();
        state.closed = true;
        state.chunks.clear();
        state.buffered = 0;
        state.wake();
    }

    /// Whether both are the same pipe.
    pub(crate) fn ptr_eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Takes at most `most` bytes.
    pub(crate) fn take(&self, most: usize) -> PipeRead {
        let mut state = self.0.lock();
        let taken = state.take(most);
        state.wake();
        taken
    }

    /// Waits until there are bytes or the end.
    pub(crate) fn poll_readable(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.0.lock();
        if state.chunks.is_empty() && !state.ended {
            state.wait(cx);
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// The next bytes, at most `most`; `None` is the end.
    pub(crate) async fn next(&self, most: usize) -> Option<Bytes> {
        loop {
            std::future::poll_fn(|cx| self.poll_readable(cx)).await;
            match self.take(most) {
                PipeRead::Bytes(bytes) => return Some(bytes),
                PipeRead::End => return None,
                PipeRead::Nothing => {}
            }
        }
    }

    /// Writes all bytes, waiting for room as necessary.
    pub(crate) async fn write(&self, mut bytes: Bytes) {
        while !bytes.is_empty() {
            let room = std::future::poll_fn(|cx| self.poll_room(cx)).await;
            self.push(bytes.split_to(room.min(bytes.len())));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn small_chunks_are_joined_and_large_ones_cut() {
        let pipe = Pipe::default();
        for text in ["ab", "cd", "efghij"] {
            pipe.push(bytes(text));
        }
        pipe.push_end();
        pipe.push(bytes("k"));
        pipe.end();
        let taken: Vec<_> = (0..7).map(|_| pipe.take(5)).collect();
        let some = |text| PipeRead::Bytes(bytes(text));
        assert_eq!(
            taken,
            [some("abcd"), some("efghi"), some("j"), PipeRead::End, some("k"), PipeRead::End, PipeRead::End]
        );
        assert_eq!(pipe.room(), CAPACITY);
    }

    #[tokio::test]
    async fn a_slow_reader_gets_everything_and_a_closed_pipe_never_blocks() {
        let pipe = Pipe::default();
        let writer = pipe.clone();
        let much = Bytes::from(vec![7; 3 * CAPACITY]);
        let written = tokio::spawn(async move {
            writer.write(much).await;
            writer.end();
        });
        let mut read = 0;
        while let Some(bytes) = pipe.next(1000).await {
            read += bytes.len();
            tokio::task::yield_now().await;
        }
        written.await.unwrap();
        assert_eq!(read, 3 * CAPACITY);
        let pipe = Pipe::default();
        pipe.close();
        pipe.write(Bytes::from(vec![7; 3 * CAPACITY])).await;
    }
}
