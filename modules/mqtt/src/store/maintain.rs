//! Keeps the log small: begins segments, writes snapshots, deletes what no queue needs, and compacts the rest.

use std::io;

use super::frame::File;
use super::{BATCH_BYTES, Location, Log, PADDING_BYTES, RESERVE, Record, Segment, record};
use crate::message::{QueueId, Sequence};

/// The file that is renamed to a snapshot or to a compacted segment when it is complete.
pub(super) const TEMPORARY: &str = "new.tmp";
const MIN_SEGMENT_BYTES: u64 = 512 << 10;
const MAX_SEGMENT_BYTES: u64 = 8 << 20;
/// With more segments than this, sparse ones are merged although the log has room.
const MANY_SEGMENTS: usize = 32;
/// The reserve holds a batch, the records of a draining log, and a snapshot.
const MIN_RESERVE_BYTES: u64 = 192 << 10;

/// Why a queue needs a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    Unread,
    InFlight,
}

/// The state that the log stores.
pub trait Owner {
    fn need(&self, queue: QueueId, sequence: Sequence) -> Option<Need>;

    /// The records from which the state can be built again.
    fn snapshot(&self, write: &mut dyn FnMut(&Record<'_>));

    /// Those of them that describe the sessions.
    fn sessions(&self, write: &mut dyn FnMut(&Record<'_>));
}

impl Log {
    /// A sixteenth of the log, so that space returns in small steps and a long log has few files.
    fn segment_bytes(&self) -> u64 {
        (self.used_bytes() / 16).clamp(MIN_SEGMENT_BYTES, MAX_SEGMENT_BYTES).min(self.max_bytes / 16)
    }

    fn is_covered(&self, segment: &Segment) -> bool {
        segment.number < self.snapshot.0 || !self.keeps_state()
    }

    /// Begins a new segment when it is time, and deletes those that no queue needs. Returns whether space was freed.
    pub fn collect(&mut self) -> bool {
        if self.pending.is_empty() && self.active.length >= self.segment_bytes() {
            self.seal();
        }
        let mut unneeded = Vec::new();
        for segment in &self.sealed {
            if segment.shares.is_empty() && self.is_covered(segment) {
                unneeded.push(segment.number);
            }
        }
        if unneeded.is_empty() || self.check_owner().and_then(|()| self.retract(&unneeded)).is_err() {
            return false;
        }
        let mut has_freed = false;
        for number in unneeded {
            let name = self.reader.name(File::Segment(number));
            if self.check_owner().and_then(|()| self.disk.remove(&name)).is_err() {
                break;
            }
            self.sealed.retain(|segment| segment.number != number);
            has_freed = true;
        }
        has_freed
    }

    fn seal(&mut self) {
        if self.active.length > 0 {
            let next =
                Segment { number: self.active.number + 1, last: self.active.last, ..Segment::default() };
            self.sealed.push(std::mem::replace(&mut self.active, next));
            self.allocated = 0;
        }
    }

    /// Does the work that needs free space, if any is due; the caller backs off after an error.
    pub fn maintain(&mut self, owner: &dyn Owner) -> io::Result<()> {
        if !self.pending.is_empty() {
            return Ok(());
        }
        let mut snapshot = if self.wants_snapshot() { self.write_snapshot(owner) } else { Ok(()) };
        if let Err(error) = &snapshot
            && self.reserve_bytes > 0
            && !self.is_displaced
        {
            log::warn!("failed to write a snapshot, and trying again: {error}");
            self.statistics.write_errors += 1;
            self.release_reserve();
            snapshot = self.write_snapshot(owner);
        }
        self.collect();
        let compaction = self.compact(owner);
        let result = self.refill_reserve().and(snapshot).and(compaction);
        result.inspect_err(|_| self.statistics.write_errors += 1)
    }

    /// A snapshot costs no more writes than the records that it replaces, unless space is short.
    fn wants_snapshot(&self) -> bool {
        let uncovered = || self.sealed.iter().filter(|segment| !self.is_covered(segment));
        let bytes: u64 = uncovered().map(|segment| segment.length).sum();
        let is_drained = |segment: &Segment| segment.shares.is_empty() && segment.length > PADDING_BYTES;
        let frees_space = self.reserve_bytes == 0 && uncovered().chain([&self.active]).any(is_drained);
        let is_due = bytes > self.snapshot.1.min(self.max_bytes / 4) || (self.is_stale && self.is_writable());
        is_due || frees_space
    }

    /// The state must have no change that waits for a commit.
    fn write_snapshot(&mut self, owner: &dyn Owner) -> io::Result<()> {
        self.check_owner()?;
        self.seal();
        if !self.keeps_state() {
            return Ok(());
        }
        // The name must be new, so that a failure leaves the former snapshot and its segments valid.
        let number = self.active.number.max(self.snapshot.0 + 1);
        self.active.number = number;
        let mut output = Output::default();
        owner.snapshot(&mut |record| {
            self.reader.frame(&mut output.buffer, |body| record.encode(body));
            output.flush_if_full(self);
        });
        let length = output.finish(self, File::Snapshot(number))?;
        self.disk.sync_directory()?;
        self.adopt_snapshot(number, length);
        self.update_witness();
        self.write_sessions(owner);
        self.is_stale = false;
        Ok(())
    }

    pub(super) fn adopt_snapshot(&mut self, number: u64, length: u64) {
        let (former, _) = std::mem::replace(&mut self.snapshot, (number, length));
        _ = self.disk.remove(&self.reader.name(File::Snapshot(former)));
    }

    fn refill_reserve(&mut self) -> io::Result<()> {
        if !self.keeps_state() {
            // Draining a temporary log writes nothing.
            self.reserve_bytes = u64::MAX;
        }
        while self.reserve_bytes < MIN_RESERVE_BYTES + self.snapshot.1 {
            let written = self.disk.write(RESERVE, self.reserve_bytes, &vec![0; PADDING_BYTES as usize]);
            written.inspect_err(|_| self.release_reserve())?;
            self.reserve_bytes += PADDING_BYTES;
        }
        Ok(())
    }

    /// Rewrites one segment of which less than half is needed, together with a short one before it.
    fn compact(&mut self, owner: &dyn Owner) -> io::Result<()> {
        if self.sealed.len() <= MANY_SEGMENTS
            && self.used_bytes() < self.max_bytes / 2
            && self.reserve_bytes > 0
        {
            return Ok(());
        }
        let is_candidate = |segment: &Segment| {
            let at_least = segment.shares.values().map(|share| u64::from(share.bytes)).max();
            self.is_covered(segment)
                && !segment.is_examined
                && at_least.is_some_and(|bytes| bytes < segment.length / 2)
        };
        let Some(index) = self.sealed.iter().position(is_candidate) else { return Ok(()) };
        let before = index.checked_sub(1).filter(|before| {
            self.sealed.get(*before).is_some_and(|segment| segment.length < self.segment_bytes() / 4)
        });
        let sources = self.sealed.get(before.unwrap_or(index)..=index).unwrap_or_default();
        let files: Vec<_> = sources.iter().map(Source::of).collect();
        let (Some(first), Some(source)) = (sources.first(), sources.last()) else { return Ok(()) };
        let mut merged =
            Segment { number: first.number, last: source.last, is_examined: true, ..Segment::default() };
        let source = Source::of(source);
        let mut needed = 0;
        self.needed_records(owner, source, &mut |_, body, _| needed += body.len() as u64)?;
        if needed >= source.length / 2 {
            self.sealed.get_mut(index).into_iter().for_each(|segment| segment.is_examined = true);
            return Ok(());
        }
        self.check_owner()?;
        merged.length = self.rewrite(owner, &files, &mut merged)?;
        merged.committed.bytes = merged.length;
        self.reader.clear();
        // Until the directory is synced, a power cut may bring the former file back.
        merged.is_retracted = true;
        let merged_index = before.unwrap_or(index);
        self.sealed.splice(merged_index..=index, [merged]);
        self.disk.sync_directory()?;
        if let Some(merged) = self.sealed.get_mut(merged_index) {
            merged.is_retracted = false;
        }
        if before.is_none() {
            self.update_witness();
            return Ok(());
        }
        self.sync_witness()?;
        self.disk.remove(&self.reader.name(File::Segment(source.number)))
    }

    /// Replaces the file of `merged` by the needed records of `files`, and returns its length.
    fn rewrite(&mut self, owner: &dyn Owner, files: &[Source], merged: &mut Segment) -> io::Result<u64> {
        let mut output = Output::default();
        let mut losses = Vec::new();
        for file in files {
            let copied = self.needed_records(owner, *file, &mut |log, body, needs| {
                let start = output.buffer.len();
                log.reader.frame(&mut output.buffer, |copy| copy.extend_from_slice(body));
                let location = Location {
                    offset: output.length + start as u64,
                    size: (output.buffer.len() - start) as u32,
                };
                needs.iter().for_each(|(queue, need)| merged.add(*queue, location, *need));
                merged.committed.messages += 1;
                output.flush_if_full(log);
            });
            match copied {
                Ok(intact) if intact < file.messages => losses.push((file.number, file.messages - intact)),
                Ok(_) => {}
                Err(error) => output.error = Some(error),
            }
        }
        let length = output.finish(self, File::Segment(merged.number))?;
        for (number, messages) in losses {
            self.statistics.report_lost(&self.reader.name(File::Segment(number)), messages);
        }
        Ok(length)
    }

    /// Returns the number of intact messages, needed or not.
    fn needed_records(
        &mut self,
        owner: &dyn Owner,
        Source { number, length, .. }: Source,
        visit: &mut Visit<'_>,
    ) -> io::Result<u64> {
        let mut intact = 0;
        let mut offset = 0;
        while let Some((location, body)) =
            self.reader.next(&mut *self.disk, File::Segment(number), offset, length)?
        {
            offset = location.end();
            let Some((sequence, targets)) = record::addressees(body) else { continue };
            intact += 1;
            let need = |queue| Some((queue, owner.need(queue, sequence)?));
            let needs: Vec<_> = targets.iter().filter_map(|target| need(target.queue)).collect();
            if !needs.is_empty() {
                let body = body.to_vec();
                visit(self, &body, &needs);
            }
        }
        Ok(intact)
    }
}

/// A segment that is compacted.
#[derive(Clone, Copy)]
struct Source {
    number: u64,
    length: u64,
    messages: u64,
}

impl Source {
    fn of(segment: &Segment) -> Self {
        Self { number: segment.number, length: segment.length, messages: segment.committed.messages }
    }
}

/// Is called with the body of a message, and the queues that need it.
type Visit<'a> = dyn FnMut(&mut Log, &[u8], &[(QueueId, Need)]) + 'a;

/// A new file, which is written in large parts and keeps its first error.
#[derive(Default)]
pub(super) struct Output {
    pub buffer: Vec<u8>,
    length: u64,
    error: Option<io::Error>,
}

impl Output {
    pub fn flush_if_full(&mut self, log: &mut Log) {
        if self.buffer.len() >= BATCH_BYTES / 2 {
            self.flush(log);
        }
    }

    fn flush(&mut self, log: &mut Log) {
        if self.error.is_none() {
            let fresh = if self.length == 0 { log.disk.remove(TEMPORARY) } else { Ok(()) };
            self.error = fresh.and_then(|()| log.disk.write(TEMPORARY, self.length, &self.buffer)).err();
        }
        self.length += self.buffer.len() as u64;
        self.buffer.clear();
    }

    pub fn finish(mut self, log: &mut Log, file: File) -> io::Result<u64> {
        self.flush(log);
        let synced = self.error.map_or_else(|| log.disk.sync(TEMPORARY), Err);
        let renamed = synced
            .and_then(|()| log.check_owner())
            .and_then(|()| match file {
                File::Segment(number) => log.retract(&[number]),
                File::Snapshot(_) | File::Sessions => Ok(()),
            })
            .and_then(|()| log.disk.rename(TEMPORARY, &log.reader.name(file)));
        renamed.inspect_err(|_| _ = log.disk.remove(TEMPORARY))?;
        log.statistics.written_bytes += self.length;
        Ok(self.length)
    }
}
