//! Frames records with their length and a checksum, and finds the next record behind damaged bytes.

pub(super) const HEADER_BYTES: u64 = 8;

pub(super) fn frame(record: &[u8], into: &mut Vec<u8>) {
    into.extend((record.len() as u32).to_le_bytes());
    into.extend(crc32fast::hash(record).to_le_bytes());
    into.extend(record);
}

/// The size that the header at the start of the bytes gives its frame.
pub(super) fn declared_size(bytes: &[u8]) -> Option<u64> {
    Some(HEADER_BYTES + u64::from(u32::from_le_bytes(*bytes.first_chunk()?)))
}

/// The record at the start of the bytes, if it is intact.
pub(super) fn unframe(bytes: &[u8]) -> Option<&[u8]> {
    record_of_length(bytes, u32::from_le_bytes(*bytes.first_chunk()?))
}

fn record_of_length(bytes: &[u8], length: u32) -> Option<&[u8]> {
    let ([_, _, _, _, checksum @ ..], rest) = bytes.split_first_chunk::<8>()?;
    let record = rest.get(..length as usize)?;
    (length > 0 && crc32fast::hash(record).to_le_bytes() == *checksum).then_some(record)
}

/// The record at the start of the bytes, also if one bit of its length is wrong.
pub(super) fn repair(bytes: &[u8]) -> Option<&[u8]> {
    let length = u32::from_le_bytes(*bytes.first_chunk()?);
    unframe(bytes).or_else(|| (0..u32::BITS).find_map(|bit| record_of_length(bytes, length ^ (1 << bit))))
}

/// The offset of the first intact record from `start` on.
pub(super) fn search(bytes: &[u8], start: usize) -> Option<usize> {
    (start..bytes.len()).find(|offset| bytes.get(*offset..).and_then(unframe).is_some())
}

/// How many bytes are damaged at the start of the rest of a segment, which has `size` bytes if it is whole.
pub(super) fn damaged_bytes(bytes: &[u8], size: u64) -> u64 {
    // A payload may hold what looks like a frame. So the length is believed if it leads to a record or to the end.
    if let Some(next) = declared_size(bytes)
        && next <= size
    {
        let rest = bytes.get(next as usize..).unwrap_or_default();
        if rest.is_empty() {
            return size;
        }
        if unframe(rest).is_some() {
            return next;
        }
    }
    search(bytes, 1).map_or(size, |offset| offset as u64)
}
