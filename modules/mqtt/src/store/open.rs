//! Opens the log: replays the state, and then counts what each queue needs of each segment.
//!
//! Damaged bytes are skipped and counted. Nothing here needs free space.

use std::io;

use super::frame::{File, Reader};
use super::maintain::TEMPORARY;
use super::{Disk, Lifetime, Location, Log, Owner, RESERVE, Record, Segment, Statistics, record};
use crate::message::{QueueId, Sequence};

const OWNER_PREFIX: &str = "owner-";

impl Log {
    /// Takes the directory from any other broker, and calls `apply` with the records of the state. [`Log::index`] must
    /// follow. `random` gives this broker's mark, and the salt of a new log.
    pub fn open(
        mut disk: Box<dyn Disk>,
        lifetime: Lifetime,
        max_bytes: u64,
        random: [u64; 2],
        apply: &mut dyn FnMut(Record<'_>),
    ) -> io::Result<Self> {
        let [mark, new_salt] = random;
        let owner = format!("{OWNER_PREFIX}{mark:016x}");
        claim(&mut *disk, &owner, lifetime)?;
        let mut names = disk.list()?;
        names.sort();
        if names.iter().any(|(name, _)| name == "mosquitto.db") {
            log::warn!("mosquitto.db is not read: its sessions and retained messages are not taken over");
        }
        let files: Vec<_> =
            names.iter().filter_map(|(name, length)| Some((File::parse(name)?, *length))).collect();
        let salt = files.first().map_or(new_salt, |((_, salt), _)| *salt);
        if files.iter().any(|((_, other), _)| *other != salt) {
            return Err(io::Error::other(
                "it holds the files of two logs, whose names differ after the hyphen",
            ));
        }
        let mut log = Self {
            disk,
            reader: Reader::new(salt),
            lifetime,
            max_bytes,
            owner,
            is_displaced: false,
            sealed: Vec::new(),
            active: Segment::default(),
            allocated: 0,
            pending: Vec::new(),
            deferred: Vec::new(),
            commits: 0,
            is_failing: false,
            reserve_bytes: names.iter().find(|(name, _)| name == RESERVE).map_or(0, |(_, length)| *length),
            snapshot: (0, 0),
            is_stale: false,
            statistics: Statistics::default(),
        };
        for ((file, _), length) in files {
            match file {
                File::Segment(number) => log.sealed.push(Segment { number, length, ..Segment::default() }),
                File::Snapshot(number) => log.adopt_snapshot(number, length),
            }
        }
        // A new segment leaves a torn end behind. A displaced broker may still write to the last one, or begin the next.
        log.active.number = log.sealed.last().map_or(0, |segment| segment.number + 1).max(log.snapshot.0) + 1;
        log.replay(apply)?;
        Ok(log)
    }

    fn replay(&mut self, apply: &mut dyn FnMut(Record<'_>)) -> io::Result<()> {
        let (first, bytes) = self.snapshot;
        let later = self.sealed.iter().filter(|segment| segment.number >= first);
        let later = later.map(|segment| (File::Segment(segment.number), segment.length));
        for (file, length) in [(File::Snapshot(first), bytes)].into_iter().chain(later).collect::<Vec<_>>() {
            let mut unknown = 0;
            let damaged = self.scan(file, length, |_, body| {
                unknown += u64::from(record::decode(body, &mut *apply).is_none());
                Ok(())
            })?;
            // `index` reads the segments again, and counts their damage.
            self.report_damage(file, unknown + if matches!(file, File::Snapshot(_)) { damaged } else { 0 });
            // After `kill -9`, the last records may be in the kernel's cache only.
            _ = self.disk.sync(&self.reader.name(file));
        }
        _ = self.disk.sync_directory();
        Ok(())
    }

    /// Counts the messages that the queues need, and tells `found` where each is. Returns the highest sequence.
    pub fn index(
        &mut self,
        owner: &dyn Owner,
        found: &mut dyn FnMut(QueueId, Sequence, Location),
    ) -> io::Result<Sequence> {
        let mut last = 0;
        for mut segment in std::mem::take(&mut self.sealed) {
            let file = File::Segment(segment.number);
            let damaged = self.scan(file, segment.length, |location, body| {
                // A compaction that was interrupted leaves messages twice.
                let Some((sequence, targets)) =
                    record::addressees(body).filter(|(sequence, _)| *sequence > last)
                else {
                    return Ok(());
                };
                last = sequence;
                for target in targets {
                    let Some(need) = owner.need(target.queue, sequence) else { continue };
                    segment.add(target.queue, location, need);
                    if need == super::Need::InFlight {
                        found(target.queue, sequence, location);
                    }
                }
                Ok(())
            })?;
            self.report_damage(file, damaged);
            self.sealed.push(Segment { last, ..segment });
        }
        self.active.last = last;
        self.reader.clear();
        Ok(last)
    }

    /// Visits the intact records of a file, and returns the number of damaged stretches.
    fn scan(
        &mut self,
        file: File,
        length: u64,
        mut visit: impl FnMut(Location, &[u8]) -> io::Result<()>,
    ) -> io::Result<u64> {
        let (mut offset, mut damaged) = (0, 0);
        loop {
            let skipped = self.reader.skipped;
            let Some((location, body)) = self.reader.next(&mut *self.disk, file, offset, length)? else {
                return Ok(damaged + u64::from(self.reader.skipped > skipped));
            };
            visit(location, body)?;
            damaged += u64::from(location.offset > offset);
            offset = location.end();
        }
    }

    fn report_damage(&mut self, file: File, count: u64) {
        if count > 0 {
            log::warn!("skipped {count} damaged or incomplete records in {}", self.reader.name(file));
            self.statistics.damaged += count;
        }
    }
}

/// Replaces the mark of the former broker, which notices that at its next commit.
fn claim(disk: &mut dyn Disk, owner: &str, lifetime: Lifetime) -> io::Result<()> {
    let mut is_claimed = false;
    for (name, _) in disk.list()? {
        if name.starts_with(OWNER_PREFIX) && !is_claimed {
            disk.rename(&name, owner)?;
            is_claimed = true;
        } else if name.starts_with(OWNER_PREFIX)
            || (lifetime == Lifetime::Temporary && File::parse(&name).is_some())
        {
            disk.remove(&name)?;
        }
    }
    disk.remove(TEMPORARY)?;
    if is_claimed { Ok(()) } else { disk.write(owner, 0, &[]).or_else(|_| disk.rename(RESERVE, owner)) }
}
