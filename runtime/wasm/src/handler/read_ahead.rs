//! Reads the beginning of a response's body while its guest still runs in the connection's task. wasmtime buffers only
//! two writes, so the guest would otherwise need a task of its own, and its client a packet for every two writes.
//! The task buffers the first 64 KiB.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt as _;
use http_body::{Body, Frame};
use http_body_util::BodyExt as _;
use wasmtime_wasi_http::{Error, WasiBody};

/// No further frame is read once there are so many bytes, or so many frames.
const MAX_BYTES: usize = 64 << 10;
const MAX_FRAMES: usize = 64;
/// How long a response is held back for more of its body.
pub(super) const MAX_DELAY: Duration = Duration::from_micros(500);

struct ReadAhead {
    /// What the body has returned, with its end.
    frames: VecDeque<Option<Result<Frame<Bytes>, Error>>>,
    bytes: usize,
    rest: WasiBody,
}

/// Takes what the guest has written and resumes it, until it waits for something else or a limit is reached. `resume` and
/// this function return whether the guest has ended.
pub(super) fn read_ahead(body: &mut WasiBody, until: Instant, mut resume: impl FnMut() -> bool) -> bool {
    let mut ahead = ReadAhead { frames: VecDeque::new(), bytes: 0, rest: std::mem::take(body) };
    let mut has_ended = false;
    while !has_ended && Instant::now() < until && ahead.fill() {
        has_ended = resume();
    }
    *body = ahead.boxed_unsync();
    has_ended
}

impl ReadAhead {
    /// Returns whether it has read data, and more may follow.
    fn fill(&mut self) -> bool {
        let before = self.frames.len();
        while self.bytes < MAX_BYTES
            && self.frames.len() < MAX_FRAMES
            && let Some(frame) = self.rest.frame().now_or_never()
        {
            let size = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()).map(Bytes::len);
            self.frames.push_back(frame);
            let Some(size) = size else { return false };
            self.bytes += size;
        }
        self.frames.len() > before
    }
}

impl Body for ReadAhead {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        match self.frames.pop_front() {
            Some(frame) => Poll::Ready(frame),
            None => Pin::new(&mut self.rest).poll_frame(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::StreamBody;

    use super::*;

    #[test]
    fn a_guest_is_resumed_within_the_limits_and_its_body_arrives_whole() {
        let hour = Duration::from_secs(3600);
        for (writes, size, time, resumed, ends) in [
            (10_u8, 4096, hour, 10, true),
            (100, 4096, hour, 16, false),
            (100, 1, hour, 64, false),
            (10, 4096, Duration::ZERO, 0, false),
        ] {
            let (sender, receiver) = futures::channel::mpsc::unbounded();
            let mut pieces = (0..writes).map(|number| Ok(Frame::data(Bytes::from(vec![number; size]))));
            let mut write =
                move || pieces.next().map(|piece| sender.unbounded_send(piece).unwrap()).is_none();
            let mut body = StreamBody::new(receiver).boxed_unsync();
            let mut count = 0;
            write();
            let has_ended = read_ahead(&mut body, Instant::now() + time, || {
                count += 1;
                write()
            });
            assert_eq!((count, has_ended), (resumed, ends));
            while !write() {}
            drop(write);
            let received = sampan_util::bounded::collect(body, 1 << 20).now_or_never().unwrap().unwrap();
            assert_eq!(received, (0..writes).flat_map(|number| vec![number; size]).collect::<Vec<_>>());
        }
    }
}
