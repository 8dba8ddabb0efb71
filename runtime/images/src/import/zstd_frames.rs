//! Decompresses a Zstandard file. Its frames may ask for a window of 128 MiB; the part that they fill is leased.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Seek as _};
use std::os::unix::fs::FileExt as _;

use zstd::stream::raw::{Decoder, Operation as _};

use crate::memory::Allowance;

/// The bytes of the decoder's tables and buffers, besides its window.
const BUFFERS: u64 = 512 << 10;

pub(super) struct Frames {
    input: BufReader<File>,
    decoder: Decoder<'static>,
    /// The frame that has begun.
    frame: Option<Frame>,
    memory: Allowance,
}

struct Frame {
    window: u64,
    decoded: u64,
}

impl Frames {
    pub(super) fn new(input: BufReader<File>, memory: Allowance) -> io::Result<Self> {
        Ok(Self { input, decoder: Decoder::new()?, frame: None, memory })
    }

    fn next_frame(&mut self) -> io::Result<Frame> {
        let (mut head, position) = ([0; 6], self.input.stream_position()?);
        self.input.get_ref().read_exact_at(&mut head, position)?;
        Ok(Frame { window: window(head), decoded: 0 })
    }
}

/// The size of a frame's window, by its first bytes (RFC 8878, 3.1.1.1).
fn window([.., flags, descriptor]: [u8; 6]) -> u64 {
    const SINGLE_SEGMENT: u8 = 0x20;
    if flags & SINGLE_SEGMENT != 0 {
        return u64::MAX;
    }
    let base = 1_u64 << (10 + (descriptor >> 3));
    base + base / 8 * u64::from(descriptor & 7)
}

impl Read for Frames {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !buffer.is_empty() {
            let is_at_end = self.input.fill_buf()?.is_empty();
            let mut frame = match self.frame.take() {
                Some(frame) => frame,
                None if is_at_end => break,
                None => self.next_frame()?,
            };
            self.memory.raise_to(BUFFERS + frame.window.min(frame.decoded + buffer.len() as u64))?;
            let status = self.decoder.run_on_buffers(self.input.buffer(), buffer)?;
            self.input.consume(status.bytes_read);
            frame.decoded += status.bytes_written as u64;
            self.frame = (status.remaining > 0).then_some(frame);
            if status.bytes_written > 0 {
                return Ok(status.bytes_written);
            }
            if is_at_end && self.frame.is_some() {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "incomplete frame"));
            }
        }
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn frame(window_log: u32, size: u64) -> Vec<u8> {
        let mut encoder = zstd::Encoder::new(Vec::new(), 1).unwrap();
        encoder.window_log(window_log).unwrap();
        io::copy(&mut io::repeat(7).take(size), &mut encoder).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn only_the_filled_part_of_a_window_needs_memory() {
        let skippable = vec![0x50, 0x2a, 0x4d, 0x18, 1, 0, 0, 0, 9];
        for (frames, expected) in [
            (vec![frame(20, 16 << 20), skippable, frame(27, 1000)], Ok((16 << 20) + 1000)),
            (vec![frame(20, 1000), frame(27, 16 << 20)], Err(io::ErrorKind::OutOfMemory)),
            (vec![frame(20, 1 << 20)[..12].to_vec()], Err(io::ErrorKind::UnexpectedEof)),
        ] {
            let mut file = tempfile::tempfile().unwrap();
            file.write_all(&frames.concat()).unwrap();
            file.rewind().unwrap();
            let mut frames = Frames::new(BufReader::new(file), Allowance::of(8 << 20)).unwrap();
            assert_eq!(io::copy(&mut frames, &mut io::sink()).map_err(|error| error.kind()), expected);
        }
    }
}
