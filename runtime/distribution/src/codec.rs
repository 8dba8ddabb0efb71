//! Compresses a file with Zstandard, on its own or against an earlier version (the base). Everything here blocks.
//!
//! The file is cut into segments, and each becomes one frame behind its length. A segment's prefix is the region of the
//! base around the same relative position. So both ends need a fixed amount of memory, whatever the file's size. The
//! sizes of segments and regions are part of the wire format. A segment has 4 MiB, and a region 8 MiB.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::os::unix::fs::FileExt as _;

use sampan_images::{Digest, memory};
use sampan_resources::{Budget, Consumer, Lease, Refusal};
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

/// The bytes of the compressor's tables.
const QUICK_TABLES: u64 = 3 << 20;
const THOROUGH_TABLES: u64 = 24 << 20;

/// The most effort that this machine can afford for a file of `size` bytes and a base of that size, with its lease.
pub(crate) fn lease_for_encoding(budget: &Budget, size: u64, base: Option<u64>) -> Option<(Effort, Lease)> {
    let buffers = buffers(size, base);
    let thorough =
        has_memory(THOROUGH_FROM).then(|| budget.try_acquire(Consumer::Files, buffers + THOROUGH_TABLES));
    match thorough {
        Some(Ok(lease)) => Some((Effort::Thorough, lease)),
        // The tables shrink with the input.
        _ => memory::lease(budget, buffers + QUICK_TABLES.min(8 * buffers))
            .ok()
            .map(|lease| (Effort::Quick, lease)),
    }
}

/// The bytes of the window and the prefix, at either end.
fn buffers(size: u64, base: Option<u64>) -> u64 {
    match base {
        Some(base) => size.min(SEGMENT) + base.min(SEGMENT + 2 * MARGIN),
        None => size.min(1 << WINDOW_LOG.1),
    }
}

fn has_memory(bytes: u64) -> bool {
    let memory = sampan_resources::memory();
    memory.total == 0 || memory.available >= bytes
}

/// Whether this machine has the memory for a difference from a base of this size, with as much again to spare. A
/// difference for which [`decode`] gets no lease would be requested again and again.
pub(crate) fn affords_difference(base: u64) -> bool {
    let bytes = buffers(base, Some(base));
    has_memory(2 * bytes)
        && !matches!(Budget::default().try_acquire(Consumer::Files, bytes), Err(Refusal::TooLarge { .. }))
}

/// Reads a file at a position of its own, because several streams share open files.
struct PositionedReader<'a>(&'a File, u64);

impl io::Read for PositionedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read_at(buffer, self.1)?;
        self.1 += read as u64;
        Ok(read)
    }
}

/// Reads a file from its start.
fn reader(file: &File) -> BufReader<PositionedReader<'_>> {
    BufReader::with_capacity(64 << 10, PositionedReader(file, 0))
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
        // The frame's length is filled in when it is known.
        let start = output.stream_position()?;
        output.write_all(&[0; 4])?;
        let mut encoder = Encoder::with_ref_prefix(&mut output, level, &prefix)?;
        encoder.set_pledged_src_size(Some(length))?;
        encoder.window_log(if base.is_some() { WINDOW_LOG.0 } else { WINDOW_LOG.1 })?;
        encoder.long_distance_matching(base.is_some())?;
        if effort == Effort::Thorough {
            // The tables then take at most 24 MiB.
            encoder.set_parameter(CParameter::HashLog(21))?;
            encoder.set_parameter(CParameter::ChainLog(22))?;
        }
        io::copy(&mut (&mut input).take(length), &mut encoder)?;
        encoder.finish()?.flush()?;
        let length = u32::try_from(output.stream_position()? - start - 4).map_err(io::Error::other)?;
        output.get_ref().write_all_at(&length.to_be_bytes(), start)?;
    }
    output.flush()
}

/// Restores a file of `size` bytes into `output`, and writes no more than that. The caller checks its digest.
pub(crate) fn decode(input: &File, base: Option<&File>, size: u64, mut output: &File) -> io::Result<()> {
    let base_size = base.map(File::metadata).transpose()?.map(|base| base.len());
    let _lease = memory::lease(&Budget::default(), buffers(size, base_size))?;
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

    #[test]
    fn a_small_budget_affords_less_effort_and_smaller_differences() {
        let budget = Budget::new(16 << 20, Default::default);
        let effort = |size, base| lease_for_encoding(&budget, size, base).map(|(effort, _)| effort);
        assert_eq!(effort(50 << 20, None), Some(Effort::Quick));
        assert_eq!(effort(1 << 20, Some(1 << 20)), Some(Effort::Quick));
        assert_eq!(effort(50 << 20, Some(50 << 20)), None);
    }
}
