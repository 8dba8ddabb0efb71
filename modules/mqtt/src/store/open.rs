//! Opens the log: replays the state, and then counts what each queue needs of each segment.
//!
//! Damaged bytes are skipped and counted. Nothing here needs free space.

use std::io;

use super::frame::{File, Reader};
use super::maintain::TEMPORARY;
use super::sessions::SESSIONS;
use super::verify::Verification;
use super::witness::{WITNESS, Witness};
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
        let owner = owner_name(mark);
        let former_owner = claim(&mut *disk, &owner, lifetime)?;
        let mut names = disk.list()?;
        names.sort();
        if names.iter().any(|(name, _)| name == "mosquitto.db") {
            log::warn!("mosquitto.db is not read: its sessions and retained messages are not taken over");
        }
        let files: Vec<_> =
            names.iter().filter_map(|(name, length)| Some((File::parse(name)?, *length))).collect();
        let mut witness = None;
        if let Some((_, length @ 1..)) = names.iter().find(|(name, _)| name == WITNESS)
            && lifetime == Lifetime::Persistent
        {
            witness = Witness::read(&mut *disk, *length);
        }
        let known_salt = files.first().map(|((_, salt), _)| *salt);
        let salt = known_salt.or(witness.as_ref().map(|witness| witness.salt)).unwrap_or(new_salt);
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
            mark,
            is_displaced: false,
            sealed: Vec::new(),
            active: Segment::default(),
            allocated: 0,
            pending: Vec::new(),
            pending_messages: 0,
            deferred: Vec::new(),
            commits: 0,
            is_failing: false,
            reserve_bytes: names.iter().find(|(name, _)| name == RESERVE).map_or(0, |(_, length)| *length),
            snapshot: (0, 0),
            is_stale: false,
            verification: Verification::default(),
            found_until: 0,
            statistics: Statistics::default(),
        };
        for ((file, _), length) in files {
            match file {
                File::Segment(number) => log.sealed.push(Segment { number, length, ..Segment::default() }),
                File::Snapshot(number) => log.adopt_snapshot(number, length),
                File::Sessions => {}
            }
        }
        if let Some(witness) = witness
            && witness.salt == salt
            && former_owner == Some(owner_name(witness.mark))
        {
            log.verification.committed = Some(witness.files);
            log.report_missing();
        }
        // A new segment leaves a torn end behind. A displaced broker may still write to the last one, or begin the next.
        log.active.number = log.sealed.last().map_or(0, |segment| segment.number + 1).max(log.snapshot.0) + 1;
        if let Some((_, length)) = names.iter().find(|(name, _)| name == SESSIONS) {
            log.verification.has_sessions = log.replay_sessions(*length, apply);
        }
        log.replay(apply)?;
        Ok(log)
    }

    fn replay(&mut self, apply: &mut dyn FnMut(Record<'_>)) -> io::Result<()> {
        let (first, bytes) = self.snapshot;
        let later = self.sealed.iter().filter(|segment| segment.number >= first);
        let later = later.map(|segment| (File::Segment(segment.number), segment.length));
        for (file, length) in [(File::Snapshot(first), bytes)].into_iter().chain(later).collect::<Vec<_>>() {
            let mut unknown = 0;
            self.scan(file, length, |_, body| {
                unknown += u64::from(record::decode(body, &mut *apply).is_none());
            })?;
            if unknown > 0 {
                log::error!("skipped {unknown} records of an unknown format in {}", self.reader.name(file));
                self.statistics.damaged += unknown;
                self.statistics.damaged_file = self.reader.name(file);
            }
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
            segment.committed = self.scan(file, segment.length, |location, body| {
                // A compaction that was interrupted leaves messages twice.
                let Some((sequence, targets)) =
                    record::addressees(body).filter(|(sequence, _)| *sequence > last)
                else {
                    return;
                };
                last = sequence;
                for target in targets {
                    let Some(need) = owner.need(target.queue, sequence) else { continue };
                    segment.add(target.queue, location, need);
                    if need == super::Need::InFlight {
                        found(target.queue, sequence, location);
                    }
                }
            })?;
            // After `kill -9`, the last records may be in the kernel's cache only.
            if let Err(error) = self.disk.sync(&self.reader.name(file)) {
                log::warn!("failed to sync the log: {error}");
                self.statistics.write_errors += 1;
                // The state must not rest on these pages, and the witness must not vouch for them.
                self.mark_stale();
                segment.committed = self.committed_part(file, 0).unwrap_or_default();
            }
            self.sealed.push(Segment { last, ..segment });
        }
        self.active.last = last;
        self.reader.clear();
        self.verification = Verification::default();
        // If this fails, the witness has the former mark, and does not count.
        _ = self.sync_witness().and_then(|()| self.disk.sync_directory());
        Ok(last)
    }
}

fn owner_name(mark: u64) -> String {
    format!("{OWNER_PREFIX}{mark:016x}")
}

/// Replaces the mark of the former broker, which notices that at its next commit. Returns the name of that mark.
fn claim(disk: &mut dyn Disk, owner: &str, lifetime: Lifetime) -> io::Result<Option<String>> {
    let mut former = None;
    for (name, _) in disk.list()? {
        if name.starts_with(OWNER_PREFIX) && former.is_none() {
            disk.rename(&name, owner)?;
            former = Some(name);
        } else if name.starts_with(OWNER_PREFIX)
            || (lifetime == Lifetime::Temporary && File::parse(&name).is_some())
        {
            disk.remove(&name)?;
        }
    }
    disk.remove(TEMPORARY)?;
    if former.is_none() {
        disk.write(owner, 0, &[]).or_else(|_| disk.rename(RESERVE, owner))?;
    }
    Ok(former)
}
