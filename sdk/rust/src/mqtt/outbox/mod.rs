//! A queue of records on disk. It writes each at most once, and holds only deferred ones in memory.
//!
//! A position counts the bytes of all records ever added. Records are appended to segments, whose file names are
//! their first positions; each has its length and a checksum before it. The file `head` has the position of the
//! first record that is not done. If its newest content is lost, records are repeated, not lost. So removing records
//! goes on when `head` cannot be written, and an outbox on a full volume drains.

#[cfg(test)]
mod damage_tests;
mod disk;
mod frame;
mod head;
mod queue;
mod read;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use self::disk::{Disk, Volume, is_full, named};
use self::frame::{HEADER_BYTES, frame};
use self::head::Durability;
pub use self::queue::Queue;
use self::read::{Failure, PATIENCE};
use super::WhenFull;
use crate::host::sync_directory;

const MAX_SEGMENT_BYTES: u64 = 256 << 10;
/// What a file system may need beyond the bytes of a write.
const SLACK_BYTES: u64 = 64 << 10;
/// The most bytes of records that wait in memory.
const MAX_DEFERRED_BYTES: u64 = 16 << 10;

pub(super) struct Outbox {
    disk: Box<dyn Disk>,
    folder: PathBuf,
    capacity: u64,
    segments: BTreeSet<u64>,
    head_file: Option<File>,
    head: u64,
    /// Whether the first record has passed the first half of an exactly-once delivery.
    received: bool,
    /// What the sender remembers about the first record; at most 40 bytes.
    note: Vec<u8>,
    /// Whether `head` lacks the newest progress.
    is_unsaved: bool,
    /// Whether the last segment ends in damage or before `end`, so that the next record begins a new one.
    is_sealed: bool,
    end: u64,
    /// The frames from `head` to `end` if they are not written yet, and otherwise nothing.
    deferred: Vec<u8>,
    failure: Cell<Option<Failure>>,
    /// How long a read error is waited out.
    patience: Duration,
}

impl Outbox {
    pub(super) fn open(folder: &Path, capacity: u64) -> io::Result<Self> {
        Self::open_on(Box::new(Volume), folder, capacity)
    }

    fn open_on(disk: Box<dyn Disk>, folder: &Path, capacity: u64) -> io::Result<Self> {
        if !folder.is_dir() {
            fs::create_dir_all(folder)?;
            // The parent may be one that the program cannot open.
            let _ = folder.parent().map(sync_directory);
        }
        let mut segments = BTreeSet::new();
        for entry in fs::read_dir(folder)? {
            segments.extend(
                entry?.file_name().to_str().and_then(|name| name.strip_suffix(".log")?.parse::<u64>().ok()),
            );
        }
        let mut outbox = Self {
            disk,
            folder: folder.to_owned(),
            capacity,
            segments,
            head_file: None,
            head: 0,
            received: false,
            note: Vec::new(),
            is_unsaved: false,
            is_sealed: false,
            end: 0,
            deferred: Vec::new(),
            failure: Cell::new(None),
            patience: PATIENCE,
        };
        outbox.recover()?;
        Ok(outbox)
    }

    fn path(&self, segment: u64) -> PathBuf {
        self.folder.join(format!("{segment:020}.log"))
    }

    fn segment_of(&self, position: u64) -> Option<u64> {
        self.segments.range(..=position).next_back().copied()
    }

    fn segment_end(&self, position: u64) -> u64 {
        self.segments.range(position + 1..).next().copied().unwrap_or(self.end)
    }

    pub(super) fn head(&self) -> u64 {
        self.head
    }

    pub(super) fn end(&self) -> u64 {
        self.end
    }

    /// Adds records without writing them, and returns whether it has. That needs an outbox without a backlog on the disk.
    pub(super) fn defer(&mut self, records: &[Vec<u8>]) -> bool {
        let size: u64 = records.iter().map(|record| HEADER_BYTES + record.len() as u64).sum();
        let backlog = self.end - self.head;
        if backlog > self.deferred.len() as u64 || backlog + size > MAX_DEFERRED_BYTES.min(self.capacity) {
            return false;
        }
        records.iter().for_each(|record| frame(record, &mut self.deferred));
        self.end += size;
        true
    }

    pub(super) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Makes the deferred records durable. After an error they stay in memory.
    pub(super) fn write_deferred(&mut self) -> io::Result<()> {
        if !self.has_deferred() {
            return Ok(());
        }
        let (bytes, end) = (std::mem::take(&mut self.deferred), std::mem::replace(&mut self.end, self.head));
        self.append(&bytes).inspect_err(|_| (self.deferred, self.end) = (bytes, end))
    }

    /// Appends all records durably with one sync, or none of them.
    pub(super) fn push(&mut self, records: &[Vec<u8>], when_full: WhenFull) -> io::Result<()> {
        let mut bytes = Vec::new();
        records.iter().for_each(|record| frame(record, &mut bytes));
        let size = bytes.len() as u64;
        if size == 0 {
            return Ok(());
        }
        self.write_deferred()?;
        while self.end - self.head + size > self.capacity {
            if when_full == WhenFull::Refuse || size > self.capacity {
                return Err(io::Error::new(
                    ErrorKind::StorageFull,
                    format!("the outbox of {} bytes is full", self.capacity),
                ));
            }
            self.remove_before(self.segment_end(self.head));
        }
        let mut freed = 0;
        loop {
            let Err(error) = self.append(&bytes) else { return Ok(()) };
            let first = self.segments.first().copied().unwrap_or(self.end);
            let (boundary, is_in_vain) = (self.segment_end(first), freed + self.end - first < size);
            // If the space of dropped records does not help, something else fills the volume.
            let may_drop = when_full == WhenFull::DropOldest && !is_in_vain && freed < size + SLACK_BYTES;
            if !is_full(&error) || boundary == first || (boundary > self.head && !may_drop) {
                return Err(error);
            }
            self.remove_before(boundary);
            self.remove_last_if_done();
            if self.segments.contains(&first) {
                return Err(error);
            }
            freed += boundary - first;
        }
    }

    /// Appends a copy of a record that is about to be removed, also if the outbox is full.
    pub(super) fn repeat(&mut self, position: u64) -> io::Result<()> {
        self.write_deferred()?;
        let mut bytes = Vec::new();
        self.read(position)?.0.iter().for_each(|record| frame(record, &mut bytes));
        self.append(&bytes)
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.is_sealed {
            // A restart would take the positions of records that were never written for damage in the old segment.
            self.remove_last_if_done();
        }
        let limit = MAX_SEGMENT_BYTES.min(self.capacity / 8);
        let last = self.segments.last().copied().filter(|last| !self.is_sealed && self.end - last < limit);
        let segment = last.unwrap_or(self.end);
        let file = self.disk.open(&self.path(segment))?;
        if last.is_none() {
            self.disk.truncate(&file, 0)?;
            sync_directory(&self.folder)?;
            self.segments.insert(segment);
            self.is_sealed = false;
        }
        let offset = self.end - segment;
        let written = self.disk.write(&file, offset, bytes).and_then(|()| self.disk.sync(&file));
        if let Err(error) = written {
            // What lies beyond the first position of the next segment is never read.
            let is_cut = self.disk.truncate(&file, offset).is_ok();
            // After an error of the medium, the last page may be one that can never be written again.
            self.is_sealed = !is_cut || !is_full(&error);
            return Err(named(&self.path(segment), &error));
        }
        self.end += bytes.len() as u64;
        // If this fails, the witness only lags.
        _ = self.write_head(Durability::Cached);
        Ok(())
    }

    /// The records before a position are done.
    pub(super) fn remove_before(&mut self, position: u64) {
        if position > self.head {
            let durability = if self.received { Durability::Synced } else { Durability::Cached };
            self.received = false;
            let done = position - std::mem::replace(&mut self.head, position);
            self.note.clear();
            if self.has_deferred() {
                self.deferred.drain(..self.deferred.len().min(done as usize));
                self.is_sealed = true;
                return;
            }
            self.save(durability);
        }
        let count = self.segments.len();
        while let (Some(&first), Some(&second)) = (self.segments.first(), self.segments.iter().nth(1))
            && second <= self.head
            && self.remove(first)
        {}
        if self.is_unsaved {
            self.remove_last_if_done();
            if self.segments.len() < count {
                self.save(Durability::Cached);
            }
        }
    }

    /// Frees the last segment too, if all its records are done.
    fn remove_last_if_done(&mut self) {
        let Some(&last) = self.segments.last().filter(|_| self.segments.len() == 1 && self.head == self.end)
        else {
            return;
        };
        // Without segments, a restart goes on at the position in `head`. If that is stale, what `head` says about its
        // record would apply to a new one.
        if !self.is_unsaved || self.head_file.as_ref().is_none_or(|file| self.disk.truncate(file, 0).is_ok())
        {
            self.remove(last);
        }
    }

    /// Returns whether the segment is gone.
    fn remove(&mut self, segment: u64) -> bool {
        self.release_segments();
        match fs::remove_file(self.path(segment)) {
            Err(error) if error.kind() != ErrorKind::NotFound => false,
            _ => self.segments.remove(&segment),
        }
    }

    pub(super) fn is_received(&self, position: u64) -> bool {
        self.received && position == self.head
    }

    /// Records that the broker has the record at this position, so that it must not be published again.
    pub(super) fn set_received(&mut self, position: u64) {
        if position == self.head {
            self.received = true;
            self.note.clear();
            self.save(Durability::Synced);
        }
    }

    /// What was noted about the first record.
    pub(super) fn note(&self) -> &[u8] {
        &self.note
    }

    /// Keeps a note until the first record is done, unless the broker has that record.
    pub(super) fn set_note(&mut self, note: Vec<u8>) {
        if !self.received && note != self.note {
            self.note = note;
            self.save(Durability::Cached);
        }
    }

    fn save(&mut self, durability: Durability) {
        // What `head` says about its record must not outlast that record.
        let saved = self.write_deferred().and_then(|()| self.write_head(durability));
        if let (Err(error), false) = (&saved, self.is_unsaved) {
            log::warn!("failed to record the outbox's progress, so a restart may repeat messages: {error}");
        }
        self.is_unsaved = saved.is_err();
    }
}
