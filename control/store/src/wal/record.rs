//! What the log's stream is made of, and its form on disk.
//!
//! A frame is `length (u32) | checksum (u32) | payload`. The checksum runs on from the frame
//! before (the first one's from the segment's number), so neither a recycled segment's old
//! frames nor leftovers of a failed write behind the present end can pass for the log's. Each write begins with a mark,
//! which proves that all before it was durable.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The name of a log entry: its index, and the term of the leader that proposed it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LogId {
    /// The term.
    pub term: u64,
    /// Counts entries from 1; 0 is before the first.
    pub index: u64,
}

impl std::fmt::Display for LogId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.term, self.index)
    }
}

/// A vote in an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    /// The term voted in.
    pub term: u64,
    /// The node voted for.
    pub node: u64,
    /// Whether a quorum granted it.
    pub committed: bool,
}

/// One record of the log's one ordered stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// Begins each segment: with what it says, all segments before can be dropped.
    Head {
        /// The form of what follows.
        format: u16,
        /// The segment's number.
        segment: u64,
        /// The stream's state here; entries after its last one are void.
        state: LogState,
    },
    /// The newest vote.
    Vote(Vote),
    /// One entry; what it means is the state machine's business.
    Entry {
        /// Its name.
        id: LogId,
        /// Its content.
        payload: Bytes,
    },
    /// Entries after this one are void.
    TruncateAfter(LogId),
    /// Entries up to this one are no longer needed. The next entry follows it, if it lies beyond
    /// the last one.
    Purge(LogId),
    /// Entries up to this one are committed. Never synced by itself.
    Committed(LogId),
    /// The log goes on after a restart or a refused write. The number is random: with it in the
    /// chain, frames that such an event left behind the end cannot become part of the log.
    ///
    /// With the number of [`Record::mark`], it marks the beginning of a write instead.
    Resumed {
        /// A random number.
        nonce: u64,
    },
}

impl Record {
    /// The record with which a write begins at this offset of a segment. It proves that all before it was durable, and
    /// no earlier use of the file has left one with this number. Its frame always has [`MARK_BYTES`].
    pub(crate) fn mark(segment: u64, offset: u64) -> Self {
        let checksum = Chain::of_segment(segment).next([0; 4], &offset.to_le_bytes());
        Self::Resumed { nonce: 1 << 63 | offset << 32 | u64::from(checksum.0) }
    }

    /// At least what it takes, but for a little.
    pub(crate) fn size_hint(&self) -> usize {
        const SMALL: usize = 32;
        match self {
            Self::Entry { payload, .. } => SMALL + payload.len(),
            _ => SMALL,
        }
    }
}

/// What the log's stream says so far, its entries aside.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogState {
    /// The newest vote.
    pub vote: Option<Vote>,
    /// The last entry.
    pub last: LogId,
    /// The last entry that is no longer needed.
    pub purged: LogId,
    /// The last entry known to be committed.
    pub committed: LogId,
}

impl LogState {
    /// The state after `record`.
    pub(crate) fn apply(&mut self, record: &Record) {
        match record {
            Record::Head { state, .. } => *self = *state,
            Record::Vote(vote) => self.vote = Some(*vote),
            Record::Entry { id, .. } => self.last = *id,
            Record::TruncateAfter(id) => self.last = *id,
            Record::Purge(id) => {
                self.purged = self.purged.max(*id);
                // A state installed as a whole is purged up to beyond the log's end.
                if id.index > self.last.index {
                    self.last = *id;
                }
            }
            Record::Committed(id) => self.committed = *id,
            Record::Resumed { .. } => {}
        }
    }
}

/// The form of the log that this program writes.
pub(crate) const FORMAT: u16 = 1;
/// Length and checksum before each payload.
pub(crate) const FRAME: usize = 8;

/// The size of the frame of a [`Record::mark`].
pub(crate) const MARK_BYTES: usize = FRAME + 11;

/// A wrong bit is corrected in frames up to this size. Other damage passes for one wrong bit in one of 8,000 frames of this
/// size, and less often in smaller ones.
const MAX_CORRECTED_BYTES: usize = 64 << 10;

/// The running checksum of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Chain(u32);

impl Chain {
    pub(crate) fn of_segment(number: u64) -> Self {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(b"sampan log segment");
        hasher.update(&number.to_le_bytes());
        Self(hasher.finalize())
    }

    fn next(self, len: [u8; 4], payload: &[u8]) -> Self {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.0);
        hasher.update(&len);
        hasher.update(payload);
        Self(hasher.finalize())
    }
}

/// Begins a frame in `out`; its payload follows, then [`end_frame`].
pub(crate) fn begin_frame(out: &mut Vec<u8>) {
    out.extend_from_slice(&[0; FRAME]);
}

/// Ends the frame that began at `start` of `out`: it knows its length now.
pub(crate) fn end_frame(out: &mut [u8], start: usize) -> Option<()> {
    let len = u32::try_from(out.len().checked_sub(start + FRAME)?).ok()?;
    out.get_mut(start..)?.first_chunk_mut::<4>().map(|slot| *slot = len.to_le_bytes())
}

/// Writes the checksums of frames that have all else; the chain moves on.
pub(crate) fn seal_frames(frames: &mut [u8], chain: &mut Chain) -> Option<()> {
    let mut rest = frames;
    while !rest.is_empty() {
        let (len, behind) = rest.split_first_chunk_mut::<4>()?;
        let (crc, behind) = behind.split_first_chunk_mut::<4>()?;
        let size = usize::try_from(u32::from_le_bytes(*len)).ok()?;
        let (payload, behind) = behind.split_at_mut_checked(size)?;
        *chain = chain.next(*len, payload);
        *crc = chain.0.to_le_bytes();
        rest = behind;
    }
    Some(())
}

/// The frame at the beginning of `bytes`, if one is whole: its payload and what follows.
pub(crate) fn read_frame<'a>(bytes: &'a [u8], chain: &mut Chain) -> Option<(&'a [u8], &'a [u8])> {
    let (len, rest) = bytes.split_first_chunk::<4>()?;
    let (crc, rest) = rest.split_first_chunk::<4>()?;
    let size = usize::try_from(u32::from_le_bytes(*len)).ok()?;
    if size == 0 {
        return None;
    }
    let (payload, rest) = rest.split_at_checked(size)?;
    let next = chain.next(*len, payload);
    if next.0 != u32::from_le_bytes(*crc) {
        return None;
    }
    *chain = next;
    Some((payload, rest))
}

/// The first mark of a segment from an offset on: where it begins, and the chain after it.
pub(crate) fn find_mark(bytes: &[u8], segment: u64, from: usize) -> Option<(usize, Chain)> {
    const PAYLOAD: u8 = (MARK_BYTES - FRAME) as u8;
    memchr::memchr_iter(PAYLOAD, bytes.get(from..)?).find_map(|found| {
        let offset = from + found;
        let [PAYLOAD, 0, 0, 0, a, b, c, d, payload @ ..] = bytes.get(offset..offset + MARK_BYTES)? else {
            return None;
        };
        let is_mark = postcard::from_bytes::<Record>(payload).ok()? == Record::mark(segment, offset as u64);
        is_mark.then_some((offset, Chain(u32::from_le_bytes([*a, *b, *c, *d]))))
    })
}

/// The payload of the frame at the beginning of `bytes` if exactly one of the frame's bits is wrong; the chain moves on.
pub(crate) fn correct_frame(bytes: &[u8], chain: &mut Chain) -> Option<Vec<u8>> {
    let (len, rest) = bytes.split_first_chunk::<4>()?;
    let (crc, rest) = rest.split_first_chunk::<4>()?;
    let (len, stored) = (u32::from_le_bytes(*len), Chain(u32::from_le_bytes(*crc)));
    let payload_of = |len: u32| {
        let size = usize::try_from(len).ok().filter(|size| (1..=MAX_CORRECTED_BYTES).contains(size))?;
        rest.get(..size)
    };
    for bit in 0..u32::BITS {
        let other_len = len ^ 1 << bit;
        if let Some(payload) = payload_of(other_len)
            && chain.next(other_len.to_le_bytes(), payload) == stored
        {
            *chain = stored;
            return Some(payload.to_vec());
        }
    }
    let mut payload = payload_of(len)?.to_vec();
    let computed = chain.next(len.to_le_bytes(), &payload);
    let difference = computed.0 ^ stored.0;
    if difference.is_power_of_two() {
        // The wrong bit is in the checksum itself.
        *chain = computed;
        return Some(payload);
    }
    flip_bit_of(difference, &mut payload)?;
    *chain = stored;
    Some(payload)
}

/// Flips the one bit that changes the payload's checksum by `difference`. A CRC is linear, so the change depends only on
/// the bit's distance from the end.
fn flip_bit_of(difference: u32, payload: &mut [u8]) -> Option<()> {
    const POLYNOMIAL: u32 = 0xedb8_8320;
    let mut change = 1;
    for byte in payload.iter_mut().rev() {
        for bit in (0..8).rev() {
            change = if change & 1 == 1 { change >> 1 ^ POLYNOMIAL } else { change >> 1 };
            if change == difference {
                *byte ^= 1 << bit;
                return Some(());
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frames(number: u64, payloads: &[&[u8]]) -> Vec<u8> {
        let mut out = Vec::new();
        let mut chain = Chain::of_segment(number);
        for payload in payloads {
            let start = out.len();
            begin_frame(&mut out);
            out.extend_from_slice(payload);
            end_frame(&mut out, start).unwrap();
        }
        seal_frames(&mut out, &mut chain).unwrap();
        out
    }

    fn read(number: u64, mut bytes: &[u8]) -> Vec<Vec<u8>> {
        let mut chain = Chain::of_segment(number);
        let mut payloads = Vec::new();
        while let Some((payload, rest)) = read_frame(bytes, &mut chain) {
            payloads.push(payload.to_vec());
            bytes = rest;
        }
        payloads
    }

    #[test]
    fn frames_read_back_until_the_first_that_is_not_whole() {
        let bytes = frames(1, &[b"one", b"two", b"three"]);
        assert_eq!(read(1, &bytes).len(), 3);
        for cut in 0..bytes.len() {
            let whole = [11, 22, 35].iter().filter(|end| cut >= **end).count();
            assert_eq!(read(1, &bytes[..cut]).len(), whole, "cut at {cut}");
        }
    }

    #[test]
    fn frames_of_another_segment_are_not_read() {
        assert!(read(2, &frames(1, &[b"one"])).is_empty());
    }

    #[test]
    fn leftovers_behind_a_rewritten_frame_are_not_read() {
        let mut bytes = frames(1, &[b"one", b"two"]);
        let again = frames(1, &[b"new"]);
        bytes[..again.len()].copy_from_slice(&again);
        assert_eq!(read(1, &bytes), [b"new"]);
    }
}
