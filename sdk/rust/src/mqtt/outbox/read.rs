//! Reads the outbox's records, and decides when a read error is damage.
//!
//! An error is returned to the caller, who tries again later, until it has lasted for [`PATIENCE`]. Then the pages that
//! cannot be read are skipped like damaged ones, so that they do not hold up the later records for ever.

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use super::Outbox;
use super::disk::{ATTEMPTS, is_medium_error, named};
use super::frame::{self, HEADER_BYTES};

pub(super) const PATIENCE: Duration = Duration::from_secs(30);
const PAGE_BYTES: u64 = 4 << 10;
/// Most records take one read of this size.
const FIRST_READ_BYTES: u64 = 512;

/// A record, or `None` for damage, and the next position.
pub(in crate::mqtt) type Entry = (Option<Vec<u8>>, u64);

/// The failed reads at one position.
#[derive(Clone, Copy)]
pub(super) struct Failure {
    position: u64,
    since: Instant,
    attempts: u32,
}

/// What becomes of a page that cannot be read.
#[derive(Clone, Copy)]
pub(super) enum BadPage {
    Fail,
    Skip,
}

impl Outbox {
    /// The record at a position. Damage extends to the next intact record, or to the end of the segment.
    pub(in crate::mqtt) fn read(&self, position: u64) -> io::Result<Entry> {
        let earlier = self.failure.get().filter(|failure| failure.position == position);
        let error = match self.read_entry(position, BadPage::Fail) {
            Err(error) if is_medium_error(&error) => error,
            other => {
                if earlier.is_some() {
                    self.failure.set(None);
                }
                return other;
            }
        };
        let mut failure = earlier.unwrap_or(Failure { position, since: Instant::now(), attempts: 0 });
        failure.attempts = failure.attempts.saturating_add(1);
        self.failure.set(Some(failure));
        if failure.attempts < ATTEMPTS || failure.since.elapsed() < self.patience {
            return Err(error);
        }
        self.read_entry(position, BadPage::Skip)
    }

    pub(super) fn read_entry(&self, position: u64, bad_page: BadPage) -> io::Result<Entry> {
        let after = |record: &[u8]| (Some(record.to_vec()), position + HEADER_BYTES + record.len() as u64);
        if self.has_deferred() {
            let rest = position.checked_sub(self.head).and_then(|start| self.deferred.get(start as usize..));
            return Ok(after(rest.and_then(frame::unframe).ok_or(ErrorKind::NotFound)?));
        }
        let segment = self.segment_of(position).ok_or(ErrorKind::NotFound)?;
        let offset = position - segment;
        let rest = self.segment_end(position) - position;
        // The first read stays within the header's page, so that a bad page fails only the records in it.
        let in_page = PAGE_BYTES - offset % PAGE_BYTES;
        let first = in_page.clamp(HEADER_BYTES, FIRST_READ_BYTES).min(rest);
        let mut bytes = self.read_bytes(segment, offset, first, bad_page)?;
        if let Some(size) = frame::declared_size(&bytes)
            && (first + 1..=rest).contains(&size)
        {
            bytes = self.read_bytes(segment, offset, size, bad_page)?;
        }
        if let Some(record) = frame::unframe(&bytes) {
            return Ok(after(record));
        }
        let bytes = self.read_bytes(segment, offset, rest, bad_page)?;
        match frame::repair(&bytes) {
            Some(record) => {
                log::warn!(
                    "a length in {} is damaged, but its message is intact",
                    self.path(segment).display()
                );
                Ok(after(record))
            }
            None => Ok((None, position + frame::damaged_bytes(&bytes, rest))),
        }
    }

    /// Fewer bytes than `length` if the file is too short or missing. A page that is skipped is filled with zeros.
    pub(super) fn read_bytes(
        &self,
        segment: u64,
        offset: u64,
        length: u64,
        bad_page: BadPage,
    ) -> io::Result<Vec<u8>> {
        let path = self.path(segment);
        if let BadPage::Fail = bad_page {
            return self.disk.read(&path, offset, length).map_err(|error| named(&path, &error));
        }
        let mut bytes = Vec::new();
        while (bytes.len() as u64) < length {
            let start = offset + bytes.len() as u64;
            let size = (PAGE_BYTES - start % PAGE_BYTES).min(offset + length - start);
            match self.disk.read(&path, start, size) {
                Ok(page) if page.is_empty() => break,
                Ok(page) => bytes.extend(page),
                Err(error) if is_medium_error(&error) => bytes.resize(bytes.len() + size as usize, 0),
                Err(error) => return Err(named(&path, &error)),
            }
        }
        Ok(bytes)
    }

    /// Says which messages are lost with the damage from `start` to `end`.
    pub(in crate::mqtt) fn describe_damage(&self, start: u64, end: u64) -> String {
        let segment = self.segment_of(start).unwrap_or(start);
        let path = self.path(segment);
        let cause = match path.metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => "is missing",
            Ok(file) if segment + file.len() < end => "is cut short, or the next file is missing",
            _ => "is damaged or unreadable",
        };
        format!(
            "{} bytes of messages, which are lost: {} {cause}; check the disk",
            end - start,
            path.display()
        )
    }
}
