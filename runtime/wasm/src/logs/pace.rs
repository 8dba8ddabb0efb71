//! Decides when a log's lines are written to its file. No I/O, no clock.
//!
//! A file that grows makes ext4 commit its journal every five seconds, which writes a dozen kilobytes for a line of text.
//! So the lines of a container that logs steadily are buffered, and all containers' buffers are written at the same
//! moment. The first lines after a silence are written at once: they are the ones that explain a start or a fault.

use std::time::{Duration, Instant, SystemTime};

/// How many batches after a silence are written at once.
const PROMPT_BATCHES: u8 = 16;
/// From how many bytes on a buffer is written at once.
const MAX_BUFFER: usize = 32 << 10;

/// When the buffer is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FlushTime {
    Now,
    After(Duration),
}

/// The state of one log.
#[derive(Debug)]
pub(super) struct FlushPacer {
    interval: Duration,
    last_batch: Option<Instant>,
    /// How many more batches are written at once.
    prompt: u8,
}

impl FlushPacer {
    /// Lines are buffered for at most `interval`; a pause of that length is a silence.
    pub(super) fn new(interval: Duration) -> Self {
        Self { interval, last_batch: None, prompt: 0 }
    }

    /// A batch of lines was added, and the buffer now has `buffered` bytes.
    pub(super) fn batch(&mut self, now: Instant, wall_clock: SystemTime, buffered: usize) -> FlushTime {
        let was_silent = self.last_batch.is_none_or(|last| now.duration_since(last) >= self.interval);
        self.last_batch = Some(now);
        if was_silent {
            self.prompt = PROMPT_BATCHES;
        }
        if self.prompt > 0 || buffered == 0 || buffered >= MAX_BUFFER {
            self.prompt = self.prompt.saturating_sub(1);
            return FlushTime::Now;
        }
        // All logs wait for the same multiple of the interval, so that one commit of the journal serves them all.
        let since_epoch = wall_clock.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let elapsed = since_epoch.as_nanos().checked_rem(self.interval.as_nanos()).unwrap_or_default();
        FlushTime::After(self.interval.saturating_sub(Duration::from_nanos_u128(elapsed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_output_waits_for_the_next_multiple_of_the_interval() {
        let start = Instant::now();
        let seconds = Duration::from_secs;
        let batch = |pace: &mut FlushPacer, at, bytes| {
            pace.batch(start + seconds(at), SystemTime::UNIX_EPOCH + seconds(at), bytes)
        };
        let mut pace = FlushPacer::new(seconds(60));
        assert!((0..16).all(|at| batch(&mut pace, at, 100) == FlushTime::Now));
        for (at, bytes, expected) in [
            (16, 100, FlushTime::After(seconds(44))),
            (61, 100, FlushTime::After(seconds(59))),
            (62, MAX_BUFFER, FlushTime::Now),
            (63, 100, FlushTime::After(seconds(57))),
            (123, 100, FlushTime::Now),
        ] {
            assert_eq!(batch(&mut pace, at, bytes), expected, "after {at} s");
        }
        let mut unbuffered = FlushPacer::new(Duration::ZERO);
        assert!((0..100).all(|_| batch(&mut unbuffered, 0, 100) == FlushTime::Now));
    }
}
