//! Reads a file at the start, compares it with the witness, and reports what is lost.
//!
//! Invalid bytes within the committed part are damage. Those behind it are a write that was never acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::frame::File;
use super::witness::Extent;
use super::{Location, Log, Statistics, record};

/// What a start knows about the files.
#[derive(Default)]
pub(super) struct Verification {
    /// `None` without a valid witness.
    pub committed: Option<BTreeMap<File, Extent>>,
    /// Whether the copy of the snapshot's sessions is intact.
    pub has_sessions: bool,
    /// The files with their numbers of invalid bytes, so that a second reading repeats no report.
    reported: BTreeSet<(File, u64)>,
}

#[derive(Default)]
struct Damage {
    bytes: u64,
    stretches: u64,
    messages: u64,
}

impl Damage {
    fn add(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.stretches += 1;
    }
}

impl Log {
    /// The committed part of a file of this length, if it is known.
    pub(super) fn committed_part(&self, file: File, length: u64) -> Option<Extent> {
        let files = self.verification.committed.as_ref();
        let witnessed = files.map(|files| files.get(&file).copied().unwrap_or_default());
        match file {
            File::Segment(_) => witnessed,
            // A snapshot gets its name only when it is complete.
            File::Snapshot(_) | File::Sessions => {
                Some(Extent { bytes: length.max(witnessed.unwrap_or_default().bytes), messages: 0 })
            }
        }
    }

    /// Visits the intact records of a file, and returns the part of it that a later start can expect.
    pub(super) fn scan(
        &mut self,
        file: File,
        length: u64,
        mut visit: impl FnMut(Location, &[u8]),
    ) -> io::Result<Extent> {
        let committed = self.committed_part(file, length);
        let committed_end = committed.map_or(u64::MAX, |extent| extent.bytes);
        let mut damage = Damage { messages: committed.unwrap_or_default().messages, ..Damage::default() };
        let mut intact = Extent::default();
        let mut is_torn = false;
        let mut offset = 0;
        let mut skipped = self.reader.skipped;
        while let Some((location, body)) = self.reader.next(&mut *self.disk, file, offset, length)? {
            visit(location, body);
            if location.offset > offset && offset < committed_end {
                damage.add(location.offset - offset);
            } else if location.offset > offset {
                is_torn = true;
            }
            let messages = u64::from(record::is_message(body));
            if location.offset < committed_end {
                damage.messages = damage.messages.saturating_sub(messages);
            }
            offset = location.end();
            if !is_torn {
                intact = Extent { bytes: offset, messages: intact.messages + messages };
            }
            skipped = self.reader.skipped;
        }
        let ends_in_padding = self.reader.skipped == skipped;
        match committed {
            Some(extent) if offset < extent.bytes => damage.add(extent.bytes - offset),
            // Padding only follows records.
            None if offset == 0 && length > 0 && ends_in_padding => damage.add(length),
            _ => is_torn |= !ends_in_padding,
        }
        if damage.bytes > 0 {
            self.report(file, &damage);
        } else if is_torn && self.verification.reported.insert((file, 0)) {
            let name = self.reader.name(file);
            log::warn!("{name} ends with an incomplete write, as after a power cut or on a full volume");
        }
        Ok(intact)
    }

    /// Reports the files of the witness that the directory lacks.
    pub(super) fn report_missing(&mut self) {
        for (file, extent) in self.verification.committed.clone().unwrap_or_default() {
            match file {
                File::Segment(number) if !self.sealed.iter().any(|segment| segment.number == number) => {
                    self.report(
                        file,
                        &Damage { bytes: extent.bytes, stretches: 1, messages: extent.messages },
                    );
                }
                // Its scan reports it. The segments before it stay covered, because their state is out of date.
                File::Snapshot(number) if number > self.snapshot.0 => self.adopt_snapshot(number, 0),
                _ => {}
            }
        }
    }

    fn report(&mut self, file: File, damage: &Damage) {
        if !self.verification.reported.insert((file, damage.bytes)) {
            return;
        }
        let state = "sessions with their messages, subscriptions and retained messages";
        let lost = match (file, damage.messages) {
            (File::Snapshot(_), _) if self.verification.has_sessions => {
                "any retained messages in them".to_owned()
            }
            (File::Snapshot(_) | File::Sessions, _) => format!("any {state} in them"),
            (File::Segment(_), 0) => format!("any undelivered messages, {state} in them"),
            (File::Segment(_), count) => {
                format!("{count} messages, unless they were delivered, and any {state} in these bytes")
            }
        };
        log::error!(
            "{} bytes of {} are damaged, unreadable or missing. Lost are {lost}. \
             Let the clients subscribe and publish their retained messages again, and check the disk",
            damage.bytes,
            self.reader.name(file)
        );
        self.statistics.damaged += damage.stretches.max(damage.messages);
        self.statistics.damaged_file = self.reader.name(file);
        // A new snapshot replaces a damaged one, and ends the need to replay a damaged segment.
        self.mark_stale();
    }
}

impl Statistics {
    /// Reports messages that were intact at the start or at their commit.
    pub(super) fn report_lost(&mut self, name: &str, messages: u64) {
        log::error!(
            "{messages} messages in {name} are damaged or unreadable. \
             They are lost, unless they were delivered; check the disk"
        );
        self.damaged += messages;
        name.clone_into(&mut self.damaged_file);
    }
}
