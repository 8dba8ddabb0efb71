//! Reads the records of one segment, and tells a torn end from damage. No I/O.
//!
//! A power cut tears only the last write, whose sectors may reach the device in any order. So a broken frame is damage if a
//! later write has begun behind it, or if it lies before the recorded end. Otherwise it is the end of the log.

use super::record::{Chain, FRAME, MARK_BYTES, Record, correct_frame, find_mark, read_frame};

/// What follows next in a segment.
#[derive(Debug)]
pub(super) enum Item {
    Record(Record),
    /// Records from this offset on are damaged.
    Gap(usize),
}

/// What is known of a segment from other files.
#[derive(Clone, Copy, Debug)]
pub(super) struct Evidence {
    /// It was durable up to this offset.
    pub(super) durable: u64,
    /// Whether a later segment has a head, which voids whatever a torn write has left in this one.
    pub(super) is_closed: bool,
    /// Whether it is the last one, and the record of its end is damaged.
    pub(super) is_end_lost: bool,
}

/// What one segment says.
pub(super) struct Scan {
    pub(super) items: Vec<Item>,
    /// The offset of the first frame in which a wrong bit was corrected.
    pub(super) corrected: Option<usize>,
    pub(super) used: u64,
    pub(super) chain: Chain,
}

/// Fails for a record that has the right checksum and cannot be decoded.
pub(super) fn scan(bytes: &[u8], number: u64, evidence: Evidence) -> std::io::Result<Scan> {
    let mut chain = Chain::of_segment(number);
    let mut items = Vec::new();
    let mut corrected = None;
    let mut offset = 0;
    loop {
        let rest = bytes.get(offset..).unwrap_or_default();
        if let Some((payload, _)) = read_frame(rest, &mut chain) {
            items.push(Item::Record(postcard::from_bytes(payload).map_err(std::io::Error::other)?));
            offset += FRAME + payload.len();
            continue;
        }
        let next_write = find_mark(bytes, number, offset + 1);
        // Without the recorded end, only an end that looks untouched is trusted.
        let has_begun = offset == 0 || rest.iter().take(FRAME).any(|byte| *byte != 0);
        let was_durable =
            next_write.is_some() || (offset as u64) < evidence.durable || (evidence.is_end_lost && has_begun);
        // A torn frame is never corrected: it would be tried at each power cut, and would pass one day.
        if (was_durable || evidence.is_closed)
            && let Some((record, size)) = corrected_record(rest, &mut chain)
        {
            items.push(Item::Record(record));
            corrected = corrected.or(Some(offset));
            offset += size;
            continue;
        }
        // A segment gets its name only when it has its full length, so an empty one was truncated.
        if was_durable || bytes.is_empty() {
            items.push(Item::Gap(offset));
        }
        let Some((mark, after_mark)) = next_write else { break };
        offset = mark + MARK_BYTES;
        chain = after_mark;
    }
    Ok(Scan { items, corrected, used: offset as u64, chain })
}

/// The record of a frame with one wrong bit, and the frame's size.
fn corrected_record(bytes: &[u8], chain: &mut Chain) -> Option<(Record, usize)> {
    let mut after = *chain;
    let payload = correct_frame(bytes, &mut after)?;
    let record = postcard::from_bytes(&payload).ok()?;
    *chain = after;
    Some((record, FRAME + payload.len()))
}
