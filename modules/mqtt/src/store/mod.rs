//! The log on the disk, which holds the queues' messages and every change of the broker's state.
//!
//! Records are appended to numbered segments, and one commit makes all new ones durable with a single sync. A message is
//! written once, with all its targets. A snapshot holds the state without the messages; a segment before it is deleted
//! as soon as no queue needs it, which takes no free space. Memory holds only a count for each queue and segment.

mod deferred;
mod disk;
mod frame;
mod maintain;
mod open;
mod record;
mod sessions;
#[cfg(test)]
pub mod simulated;
mod verify;
mod witness;

use std::collections::BTreeMap;
use std::io;

pub use self::disk::Disk;
use self::frame::{File, Reader};
pub use self::maintain::{Need, Owner};
pub use self::record::{InFlight, Record, SessionRecord, Stage};
use self::verify::Verification;
use self::witness::Extent;
use crate::message::{Message, QueueId, Sequence, Target};

/// Records are committed when so many bytes of them wait.
const BATCH_BYTES: usize = 96 << 10;
/// Small commits overwrite zeros that were written ahead in steps of this size. The file system then has no new length
/// to record for each, which would take several pages more.
const PADDING_BYTES: u64 = 64 << 10;
const PAGE_BYTES: usize = 4 << 10;
/// A file that holds space for the records without which a full volume could not be drained.
const RESERVE: &str = "reserve";

/// Whether the log outlives the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    Persistent,
    /// It holds only messages, so that they need no memory.
    Temporary,
}

pub struct Log {
    disk: Box<dyn Disk>,
    reader: Reader,
    lifetime: Lifetime,
    max_bytes: u64,
    /// The name of the file that marks this broker as the directory's only writer.
    owner: String,
    /// The number in that name.
    mark: u64,
    is_displaced: bool,
    /// The older segments, by number.
    sealed: Vec<Segment>,
    active: Segment,
    /// The length of the active segment's file, with its padding.
    allocated: u64,
    pending: Vec<u8>,
    pending_messages: u64,
    /// The deliveries of the deferred messages, with which `pending` begins.
    deferred: Vec<deferred::Delivery>,
    commits: u64,
    is_failing: bool,
    reserve_bytes: u64,
    /// The number of the first segment that the snapshot does not cover, and the snapshot's size.
    snapshot: (u64, u64),
    /// Whether the state has a change that no record holds.
    is_stale: bool,
    verification: Verification,
    /// The offset after the message that [`Log::find`] has read last.
    found_until: u64,
    pub statistics: Statistics,
}

#[derive(Default)]
pub struct Statistics {
    pub damaged: u64,
    /// The name of the file in which damage was found last.
    pub damaged_file: String,
    pub write_errors: u64,
    pub written_bytes: u64,
}

#[derive(Default)]
struct Segment {
    number: u64,
    /// The committed bytes.
    length: u64,
    /// What the witness says of it. After a start, `length` also counts padding and an incomplete write.
    committed: Extent,
    /// Whether the witness leaves it out, because its file is about to be removed or replaced.
    is_retracted: bool,
    /// No message in it or before it has a higher one.
    last: Sequence,
    shares: BTreeMap<QueueId, Share>,
    /// Whether compaction has looked at it since a queue last left it.
    is_examined: bool,
}

/// What one queue still needs of a segment.
#[derive(Default)]
struct Share {
    messages: u32,
    bytes: u32,
    unread: u32,
    /// No unread message begins before this offset.
    offset: u64,
}

/// Where a message was when it was read. Compaction may have moved it since.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Location {
    offset: u64,
    pub size: u32,
}

/// How far [`Log::read_ahead`] has come: a segment's number, and an offset in it.
#[derive(Clone, Copy, Default)]
pub struct Position(u64, u64);

/// A message from the log.
pub struct Stored {
    pub message: Message,
    pub target: Target,
    pub location: Location,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    pub messages: u64,
    pub bytes: u64,
}

impl Segment {
    fn add(&mut self, queue: QueueId, location: Location, need: Need) {
        let share = self.shares.entry(queue).or_default();
        share.messages += 1;
        share.bytes += location.size;
        if need == Need::Unread {
            if share.unread == 0 {
                share.offset = location.offset;
            }
            share.unread += 1;
        }
    }

    fn subtract(&mut self, queue: QueueId, messages: u32, bytes: u32) {
        let Some(share) = self.shares.get_mut(&queue) else { return };
        share.messages = share.messages.saturating_sub(messages);
        share.bytes = share.bytes.saturating_sub(bytes);
        if share.messages == 0 {
            self.shares.remove(&queue);
            self.is_examined = false;
        }
    }
}

impl Log {
    fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.sealed.iter().chain([&self.active])
    }

    fn segment_of(&mut self, sequence: Sequence) -> &mut Segment {
        let index = self.sealed.partition_point(|segment| segment.last < sequence);
        self.sealed.get_mut(index).unwrap_or(&mut self.active)
    }

    pub fn keeps_state(&self) -> bool {
        self.lifetime == Lifetime::Persistent
    }

    /// The random number that this log has had since its creation. Clients must not learn it.
    pub fn salt(&self) -> u64 {
        self.reader.salt()
    }

    pub fn max_bytes(&self) -> u64 {
        self.max_bytes
    }

    pub fn used_bytes(&self) -> u64 {
        self.segments().map(|segment| segment.length).sum::<u64>() + self.pending.len() as u64
    }

    /// The number of successful commits.
    pub fn commits(&self) -> u64 {
        self.commits
    }

    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    pub fn has_full_batch(&self) -> bool {
        self.pending.len() >= BATCH_BYTES
    }

    /// Whether the last commit has failed.
    pub fn is_failing(&self) -> bool {
        self.is_failing
    }

    /// Whether the volume has room for more than it takes to drain the log.
    pub fn is_writable(&self) -> bool {
        !self.is_failing && self.reserve_bytes > 0
    }

    /// Whether another broker has opened the directory. Nothing is committed from then on.
    pub fn is_displaced(&self) -> bool {
        self.is_displaced
    }

    /// Whether a message fits. The last eighth is for short queues, so that a long one holds up only its own topics.
    pub fn has_room(&self, bytes: usize, targets: &[Target]) -> bool {
        let (used, eighth) = (self.used_bytes() + bytes as u64, self.max_bytes / 8);
        let is_short = |target: &Target| self.backlog(target.queue).bytes < eighth / 8;
        self.is_writable()
            && (used <= self.max_bytes - eighth || (used <= self.max_bytes && targets.iter().all(is_short)))
    }

    pub fn backlog(&self, queue: QueueId) -> Backlog {
        let shares = self.segments().filter_map(|segment| segment.shares.get(&queue));
        shares.fold(Backlog::default(), |sum, share| Backlog {
            messages: sum.messages + u64::from(share.messages),
            bytes: sum.bytes + u64::from(share.bytes),
        })
    }

    /// Whether a queue has messages that it has not taken yet.
    pub fn has_unread(&self, queue: QueueId) -> bool {
        self.segments().any(|segment| segment.shares.get(&queue).is_some_and(|share| share.unread > 0))
    }

    /// Adds a record to the next commit.
    pub fn append(&mut self, record: &Record<'_>) {
        let targets = if let Record::Message { targets, .. } = record { *targets } else { &[] };
        if targets.is_empty() && !self.keeps_state() {
            return;
        }
        let start = self.pending.len();
        self.reader.frame(&mut self.pending, |body| record.encode(body));
        let location = self.pending_from(start);
        if let Record::Message { message, .. } = record {
            self.active.last = message.sequence;
            self.pending_messages += 1;
        }
        for target in targets {
            self.active.add(target.queue, location, Need::Unread);
        }
    }

    /// The location that the pending bytes from `start` on will have.
    fn pending_from(&self, start: usize) -> Location {
        Location { offset: self.active.length + start as u64, size: (self.pending.len() - start) as u32 }
    }

    /// Notes that the state has changed without a record, so that a snapshot follows when there is room.
    pub fn mark_stale(&mut self) {
        self.is_stale = self.keeps_state();
    }

    /// Makes the appended records durable. After an error they stay, for the next attempt.
    pub fn commit(&mut self) -> io::Result<()> {
        if self.pending.is_empty() {
            return Ok(());
        }
        let mut result = self.write_pending();
        if let Err(error) = &result
            && self.reserve_bytes > 0
            && !self.is_displaced
        {
            log::warn!("failed to write the log, and trying again: {error}");
            self.statistics.write_errors += 1;
            self.release_reserve();
            result = self.write_pending();
        }
        self.is_failing = result.is_err();
        result.inspect_err(|_| self.statistics.write_errors += 1)?;
        let (offset, batch) = (self.active.length, std::mem::take(&mut self.pending));
        self.active.length += batch.len() as u64;
        self.active.committed.bytes = self.active.length;
        self.active.committed.messages += std::mem::take(&mut self.pending_messages);
        self.update_witness();
        self.statistics.written_bytes += batch.len() as u64;
        self.commits += 1;
        self.deferred.clear();
        self.reader.remember(File::Segment(self.active.number), offset, batch);
        Ok(())
    }

    /// Each attempt writes all bytes again, because the kernel may drop pages whose sync has failed.
    fn write_pending(&mut self) -> io::Result<()> {
        let (name, length) = (self.reader.name(File::Segment(self.active.number)), self.pending.len());
        let mut end = self.active.length + length as u64;
        if self.allocated == 0 {
            self.check_owner()?;
        }
        self.disk.write(&name, self.active.length, &self.pending)?;
        if end > self.allocated && length < PAGE_BYTES && self.reserve_bytes > 0 && self.keeps_state() {
            let padded = end.next_multiple_of(PADDING_BYTES);
            self.disk.write(&name, end, &vec![0; (padded - end) as usize])?;
            end = padded;
        }
        if self.keeps_state() {
            self.disk.sync(&name)?;
            if self.allocated == 0 {
                self.disk.sync_directory()?;
            }
            // A broker that takes the directory after this check reads these records.
            self.check_owner()?;
        }
        self.allocated = self.allocated.max(end);
        Ok(())
    }

    fn check_owner(&mut self) -> io::Result<()> {
        self.is_displaced = self.is_displaced || !self.disk.exists(&self.owner)?;
        if self.is_displaced {
            Err(io::Error::other("another broker has opened the directory"))
        } else {
            Ok(())
        }
    }

    fn release_reserve(&mut self) {
        self.reserve_bytes = 0;
        _ = self.disk.remove(RESERVE);
    }

    /// The first committed or deferred message of a queue after `cursor`. It stays the first until [`Log::advance`].
    pub fn peek(&mut self, queue: QueueId, cursor: Sequence) -> io::Result<Option<Stored>> {
        let pending_in = (!self.pending.is_empty()).then_some(self.active.number);
        for segment in self.sealed.iter_mut().chain([&mut self.active]) {
            let Some(share) = segment.shares.get_mut(&queue).filter(|share| share.unread > 0) else {
                continue;
            };
            let file = File::Segment(segment.number);
            while let Some((location, body)) =
                self.reader.next(&mut *self.disk, file, share.offset, segment.length)?
            {
                if let Some((message, target)) =
                    record::message_for(body, queue, |sequence| sequence > cursor)
                {
                    return Ok(Some(Stored { message, target, location }));
                }
                share.offset = location.end();
            }
            if pending_in != Some(segment.number) {
                let lost = std::mem::take(&mut share.unread);
                self.statistics.report_lost(&self.reader.name(file), lost.into());
                segment.subtract(queue, lost, 0);
            }
        }
        Ok(self.read_deferred(queue, |sequence| sequence > cursor))
    }

    /// Reads the next committed message for a queue from a sequence on, without taking it. The queue may be done with it.
    /// What cannot be read is passed over: it is reported at its turn.
    pub fn read_ahead(
        &mut self,
        queue: QueueId,
        from: Sequence,
        position: &mut Position,
    ) -> Option<(Message, Target)> {
        for segment in self.sealed.iter().chain([&self.active]) {
            if segment.number < position.0 || segment.last < from || !segment.shares.contains_key(&queue) {
                continue;
            }
            if segment.number > position.0 {
                *position = Position(segment.number, 0);
            }
            let file = File::Segment(segment.number);
            while let Ok(Some((location, body))) =
                self.reader.next(&mut *self.disk, file, position.1, segment.length)
            {
                position.1 = location.end();
                if let Some(found) = record::message_for(body, queue, |sequence| sequence >= from) {
                    return Some(found);
                }
            }
        }
        None
    }

    /// Notes that a queue has taken the message that [`Log::peek`] returned.
    pub fn advance(&mut self, queue: QueueId, sequence: Sequence, location: Location) {
        if let Some(share) = self.segment_of(sequence).shares.get_mut(&queue) {
            share.unread = share.unread.saturating_sub(1);
            share.offset = location.end();
        }
    }

    /// Reads a taken message again; `None` if it is damaged.
    pub fn find(&mut self, queue: QueueId, sequence: Sequence, hint: Location) -> io::Result<Option<Stored>> {
        if let Some(stored) = self.read_deferred(queue, |found| found == sequence) {
            return Ok(Some(stored));
        }
        let Segment { number, length, .. } = *self.segment_of(sequence);
        // Compaction may have moved it. Messages are mostly read in their order, so it is then likely to follow the last one.
        for (mut offset, is_exact) in [(hint.offset, true), (self.found_until, false), (0, false)] {
            while let Some((location, body)) =
                self.reader.next(&mut *self.disk, File::Segment(number), offset, length)?
            {
                if let Some((message, target)) = record::message_for(body, queue, |found| found == sequence) {
                    self.found_until = location.end();
                    return Ok(Some(Stored { message, target, location }));
                }
                if is_exact || record::addressees(body).is_some_and(|(found, _)| found > sequence) {
                    break;
                }
                offset = location.end();
            }
        }
        self.statistics.report_lost(&self.reader.name(File::Segment(number)), 1);
        Ok(None)
    }

    /// Notes that a queue no longer needs a taken message.
    pub fn release(&mut self, queue: QueueId, sequence: Sequence, location: Location) {
        self.segment_of(sequence).subtract(queue, 1, location.size);
        self.release_deferred(queue, sequence);
    }

    /// Notes that a queue has ended, and returns the number of its messages.
    pub fn forget(&mut self, queue: QueueId) -> u64 {
        let messages = self.backlog(queue).messages;
        for segment in self.sealed.iter_mut().chain([&mut self.active]) {
            segment.subtract(queue, u32::MAX, 0);
        }
        messages
    }

    /// Gives up the oldest messages. Returns the last one's sequence, and how many each queue has lost.
    pub fn drop_oldest(&mut self) -> Option<(Sequence, Vec<(QueueId, u32)>)> {
        let segment = self.sealed.iter_mut().find(|segment| !segment.shares.is_empty())?;
        let shares = std::mem::take(&mut segment.shares);
        Some((segment.last, shares.into_iter().map(|(queue, share)| (queue, share.messages)).collect()))
    }
}

impl Location {
    fn end(self) -> u64 {
        self.offset + u64::from(self.size)
    }
}
