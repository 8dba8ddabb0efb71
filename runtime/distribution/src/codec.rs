//! Compresses a file with Zstandard, on its own or against an earlier version (the base). Everything here blocks.
//!
//! The file is cut into segments, and each becomes one frame behind its length. A segment's prefix is the region of the
//! base around the same relative position. So both ends need a fixed amount of memory, whatever the file's size. The
//! sizes of segments and regions are part of the wire format.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read as _, Write as _};
use std::os::unix::fs::FileExt as _;

use sampan_images::Digest;
use zstd::stream::read::Decoder;
use zstd::stream::write::Encoder;
use zstd::zstd_safe::CParameter;

use crate::wire::{Content, Possession};

const SEGMENT: u64 = 4 << 20;
/// How far a segment's region of the base extends beyond the segment, on each side.
const MARGIN: u64 = 2 << 20;
/// The logarithm of a window that covers a segment and its region, and of the window without a base.
const WINDOW_LOG: (u32, u32) = (24, 21);
/// The available memory from which compression is thorough, in bytes.
const THOROUGH_FROM: u64 = 96 << 20;

/// How much time and memory compression may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effort {
    Quick,
    Thorough,
}

impl Effort {
    /// What this machine can afford now.
    pub(crate) fn affordable() -> Self {
        if has_memory(THOROUGH_FROM) { Self::Thorough } else { Self::Quick }
    }
}

fn has_memory(bytes: u64) -> bool {
    let memory = sampan_resources::memory();
    memory.total == 0 || memory.available >= bytes
}

/// Whether this machine has the memory for a difference from a base of this size, with as much again to spare.
pub(crate) fn affords_difference(base: u64) -> bool {
    has_memory(2 * (base.min(SEGMENT + 2 * MARGIN) + base.min(SEGMENT)))
}

/// Reads a file at a position of its own, because several streams share open files.
struct At<'a>(&'a File, u64);

impl io::Read for At<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read_at(buffer, self.1)?;
        self.1 += read as u64;
        Ok(read)
    }
}

/// Reads a file from its start.
fn reader(file: &File) -> BufReader<At<'_>> {
    BufReader::with_capacity(64 << 10, At(file, 0))
}

/// The digest and size of a file.
pub(crate) fn content(file: &File) -> io::Result<Content> {
    let (digest, size) = Digest::of_reader(&mut reader(file))?;
    Ok(Content { digest, size })
}

/// A digest that only someone with the file's content can compute. It is valid for requests about `part`.
pub(crate) fn proof(part: &Digest, file: &File) -> io::Result<Digest> {
    let mut salted = io::Read::chain(part.bytes().as_slice(), reader(file));
    Ok(Digest::of_reader(&mut salted)?.0)
}

/// The digest of a file, with the proof for requests about `part`.
pub(crate) fn possession(part: &Digest, file: &File) -> io::Result<Possession> {
    Ok(Possession { digest: content(file)?.digest, proof: proof(part, file)? })
}

/// The start and length of the base's region for the segment at `offset` of a file with `size` bytes.
fn region(offset: u64, size: u64, base: u64) -> (u64, u64) {
    let length = base.min(SEGMENT + 2 * MARGIN);
    let scaled = u128::from(offset) * u128::from(base) / u128::from(size.max(1));
    (u64::try_from(scaled).unwrap_or(base).saturating_sub(MARGIN).min(base - length), length)
}

/// Reads a segment's prefix into `prefix`; it is empty without a base.
fn read_prefix(base: Option<&File>, offset: u64, size: u64, prefix: &mut Vec<u8>) -> io::Result<()> {
    let Some(base) = base else { return Ok(()) };
    let (start, length) = region(offset, size, base.metadata()?.len());
    prefix.resize(usize::try_from(length).map_err(io::Error::other)?, 0);
    base.read_exact_at(prefix, start)
}

fn segments(size: u64) -> impl Iterator<Item = (u64, u64)> {
    (0..size.div_ceil(SEGMENT)).map(move |index| (index * SEGMENT, SEGMENT.min(size - index * SEGMENT)))
}

/// Compresses `input` into `output`. The same arguments give the same bytes, so a download can continue elsewhere.
pub(crate) fn encode(input: &File, base: Option<&File>, effort: Effort, output: &File) -> io::Result<()> {
    let size = input.metadata()?.len();
    // The highest levels take seconds for each segment.
    let level = match effort {
        Effort::Quick => 3,
        Effort::Thorough if size <= SEGMENT => 18,
        Effort::Thorough => 9,
    };
    let (mut input, mut output, mut prefix) = (reader(input), BufWriter::new(output), Vec::new());
    for (offset, length) in segments(size) {
        read_prefix(base, offset, size, &mut prefix)?;
        let mut encoder = Encoder::with_ref_prefix(Vec::new(), level, &prefix)?;
        encoder.set_pledged_src_size(Some(length))?;
        encoder.window_log(if base.is_some() { WINDOW_LOG.0 } else { WINDOW_LOG.1 })?;
        encoder.long_distance_matching(base.is_some())?;
        if effort == Effort::Thorough {
            // The tables then take at most 24 MiB.
            encoder.set_parameter(CParameter::HashLog(21))?;
            encoder.set_parameter(CParameter::ChainLog(22))?;
        }
        io::copy(&mut (&mut input).take(length), &mut encoder)?;
        let frame = encoder.finish()?;
        output.write_all(&u32::try_from(frame.len()).map_err(io::Error::other)?.to_be_bytes())?;
        output.write_all(&frame)?;
    }
    output.flush()
}

/// Restores a file of `size` bytes into `output`, and writes no more than that. The caller checks its digest.
pub(crate) fn decode(input: &File, base: Option<&File>, size: u64, mut output: &File) -> io::Result<()> {
    let (mut input, mut prefix) = (reader(input), Vec::new());
    for (offset, length) in segments(size) {
        read_prefix(base, offset, size, &mut prefix)?;
        let mut header = [0; 4];
        input.read_exact(&mut header)?;
        let mut frame = (&mut input).take(u32::from_be_bytes(header).into());
        let mut decoder = Decoder::with_ref_prefix(&mut frame, &prefix)?;
        decoder.window_log_max(WINDOW_LOG.0)?;
        if io::copy(&mut decoder.take(length), &mut output)? != length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        // The frame's end may not have been read.
        io::copy(&mut frame, &mut io::sink())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::noise;

    fn file(bytes: &[u8]) -> File {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(bytes).unwrap();
        file
    }

    /// Returns the encoded size.
    fn round_trip(bytes: &[u8], base: Option<&File>, effort: Effort) -> u64 {
        let (encoded, decoded) = (file(b""), file(b""));
        encode(&file(bytes), base, effort, &encoded).unwrap();
        decode(&encoded, base, bytes.len() as u64, &decoded).unwrap();
        assert_eq!(content(&decoded).unwrap().digest, Digest::of(bytes));
        encoded.metadata().unwrap().len()
    }

    #[test]
    fn a_difference_finds_content_that_has_moved_across_segments() {
        let old = noise(1, 9 << 20);
        let new = [noise(2, 100_000), old.clone()].concat();
        let size = round_trip(&new, Some(&file(&old)), Effort::Quick);
        assert!((100_000..400_000).contains(&size), "{size}");
    }

    #[test]
    fn small_and_empty_files_are_restored() {
        for effort in [Effort::Quick, Effort::Thorough] {
            assert_eq!(round_trip(b"", None, effort), 0);
            assert!(round_trip(&[7; 10_000], None, effort) < 100);
            round_trip(b"new", Some(&file(b"")), effort);
        }
    }

    #[test]
    fn a_region_is_inside_the_base() {
        const MIB: u64 = 1 << 20;
        assert_eq!(region(0, 20 * MIB, 100), (0, 100));
        assert_eq!(region(8 * MIB, 20 * MIB, 20 * MIB), (6 * MIB, 8 * MIB));
        assert_eq!(region(16 * MIB, 17 * MIB, 17 * MIB), (9 * MIB, 8 * MIB));
    }
}
