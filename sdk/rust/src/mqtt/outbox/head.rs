//! The file `head`, and finding the outbox's bounds at the start.
//!
//! The file has two frames. The first is the progress. The second is the witness, by which a start tells lost records
//! from an interrupted write: it repeats the first position, and has that position's segment and the end of the synced
//! records. The file is overwritten after each append without a sync, so it can only lag, and it is synced before a
//! segment is removed. Earlier versions write only the first frame, and so make the witness invalid.

use std::io;

use super::Outbox;
use super::disk::{is_full, is_medium_error, named, retry};
use super::frame::{self, HEADER_BYTES, frame, unframe};
use super::read::BadPage;

pub(super) const HEAD: &str = "head";
const WITNESS_OFFSET: usize = 64;
/// The size that `head` gets at the start, so that no later content needs new space.
pub(super) const HEAD_BYTES: u64 = 96;

/// Whether a write of `head` is synced.
#[derive(Clone, Copy)]
pub(super) enum Durability {
    Cached,
    Synced,
}

#[derive(Clone, Copy)]
struct Witness {
    segment: u64,
    end: u64,
}

impl Outbox {
    /// Reads the progress, and finds the end.
    pub(super) fn recover(&mut self) -> io::Result<()> {
        let witness = self.read_head();
        self.end = self.head;
        let first = self.segments.first().copied();
        if let Some(witness) = witness
            && self.head < witness.end
            && first.is_none_or(|first| self.head < first)
        {
            // Its file is missing, which reading reports.
            self.segments.insert(witness.segment);
        }
        if let (Some(&first), Some(&last)) = (self.segments.first(), self.segments.last()) {
            self.find_end(last, witness)?;
            self.remove_before(first);
        }
        let prepared = match witness {
            Some(_) => self.write_head(Durability::Cached),
            // Without a witness, the next interrupted write would look like damage.
            None => self.write_head(Durability::Synced),
        };
        match prepared {
            Err(error) if !is_full(&error) && !is_medium_error(&error) => Err(error),
            _ => Ok(()),
        }
    }

    fn read_head(&mut self) -> Option<Witness> {
        let path = self.folder.join(HEAD);
        let read = retry(|| self.disk.read(&path, 0, HEAD_BYTES));
        if read.as_ref().is_err_and(is_medium_error) {
            // A page that cannot be read cannot be overwritten in part either.
            _ = std::fs::remove_file(&path);
        }
        let bytes = read.unwrap_or_default();
        let Some((head, rest)) = unframe(&bytes).and_then(<[u8]>::split_first_chunk) else {
            // Earlier versions leave zeros until the first record is done.
            if !self.segments.is_empty() && bytes != [0; WITNESS_OFFSET] {
                log::warn!("{} is damaged or missing, so messages may be repeated", path.display());
            }
            return None;
        };
        self.head = u64::from_le_bytes(*head);
        self.received = rest == [1];
        self.note = rest.get(1..).unwrap_or_default().to_vec();
        let [witnessed, segment, end] = unframe(bytes.get(WITNESS_OFFSET..)?)?.as_chunks().0 else {
            return None;
        };
        let witness = Witness { segment: u64::from_le_bytes(*segment), end: u64::from_le_bytes(*end) };
        (witnessed == head).then_some(witness)
    }

    fn find_end(&mut self, last: u64, witness: Option<Witness>) -> io::Result<()> {
        let path = self.path(last);
        let file_end = match retry(|| path.metadata()) {
            Ok(file) => last + file.len(),
            Err(_) if witness.is_some() => last,
            Err(error) => return Err(named(&path, &error)),
        };
        let synced_end = witness.map_or(file_end, |witness| witness.end.max(last));
        self.end = self.head.max(synced_end).max(file_end);
        // A file that is missing, unreadable or cut short gets no more records. Without a witness, it may end in a torn one.
        self.is_sealed = file_end < self.end || witness.is_none();
        if synced_end >= file_end {
            return Ok(());
        }
        match retry(|| self.read_bytes(last, synced_end - last, file_end - synced_end, BadPage::Fail)) {
            Ok(tail) => self.end = synced_end + complete_bytes(&tail),
            Err(_) => self.is_sealed = true,
        }
        if self.end < file_end {
            log::warn!("{} ends with an incomplete write, as after a power cut", path.display());
        }
        // After a kill, the last records may be in the kernel's cache only, and the witness is about to vouch for them.
        let synced = self.disk.open(&path).and_then(|file| {
            self.disk.truncate(&file, self.end - last)?;
            self.disk.sync(&file)
        });
        self.is_sealed |= synced.is_err();
        Ok(())
    }

    pub(super) fn write_head(&mut self, durability: Durability) -> io::Result<()> {
        let mut bytes = Vec::new();
        frame(&[&self.head.to_le_bytes()[..], &[self.received.into()], &self.note].concat(), &mut bytes);
        bytes.resize(WITNESS_OFFSET, 0);
        let segment = self.segment_of(self.head).unwrap_or(self.head);
        let synced_end = self.end - self.deferred.len() as u64;
        frame([self.head, segment, synced_end].map(u64::to_le_bytes).as_flattened(), &mut bytes);
        let path = self.folder.join(HEAD);
        let file = match &self.head_file {
            Some(file) => file,
            None => self.head_file.insert(self.disk.open(&path).map_err(|error| named(&path, &error))?),
        };
        let written = self.disk.write(file, 0, &bytes).and_then(|()| match durability {
            Durability::Cached => Ok(()),
            Durability::Synced => self.disk.sync(file),
        });
        written.map_err(|error| named(&path, &error))
    }

    /// Makes sure that no start misses the segments before the first position.
    pub(super) fn release_segments(&mut self) {
        if retry(|| self.write_head(Durability::Synced)).is_ok() {
            return;
        }
        // Dropping the witness needs no space, so an outbox on a full volume still drains.
        if let Some(file) = &self.head_file
            && file.metadata().is_ok_and(|file| file.len() > WITNESS_OFFSET as u64)
        {
            _ = self.disk.truncate(file, WITNESS_OFFSET as u64).and_then(|()| self.disk.sync(file));
        }
    }
}

/// The length of the bytes that the witness does not cover, without an interrupted write at their end.
fn complete_bytes(tail: &[u8]) -> u64 {
    let mut offset = 0;
    loop {
        let rest = tail.get(offset..).unwrap_or_default();
        if let Some(record) = frame::repair(rest) {
            offset += HEADER_BYTES as usize + record.len();
            continue;
        }
        // Intact records behind invalid bytes are kept. Those within the interrupted frame are only its payload.
        let frame_end = frame::declared_size(rest).unwrap_or(u64::MAX).min(rest.len() as u64);
        match frame::search(rest, frame_end as usize) {
            Some(next) => offset += next,
            None => return offset as u64,
        }
    }
}
