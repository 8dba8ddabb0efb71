//! The file `sessions`, which repeats the sessions of the snapshot.
//!
//! A message is useless without its session, so the loss of the snapshot alone would lose those of all segments. The
//! first record is the snapshot's number; beside another snapshot the file is out of date, and is not used.

use super::frame::File;
use super::maintain::Output;
use super::{Log, Owner, Record, record};

pub(super) const SESSIONS: &str = "sessions";

impl Log {
    /// The state must be that of the snapshot. The log does without the file if it cannot be written.
    pub(super) fn write_sessions(&mut self, owner: &dyn Owner) {
        if self.reserve_bytes == 0 {
            // The last space of a full volume is for draining it.
            return;
        }
        let mut output = Output::default();
        self.reader.frame(&mut output.buffer, |body| body.extend(self.snapshot.0.to_le_bytes()));
        owner.sessions(&mut |record| {
            self.reader.frame(&mut output.buffer, |body| record.encode(body));
            output.flush_if_full(self);
        });
        if let Err(error) = output.finish(self, File::Sessions) {
            log::warn!("failed to write the copy of the sessions: {error}");
            self.statistics.write_errors += 1;
        }
    }

    /// Applies the intact records, and returns whether they are all sessions of the snapshot.
    pub(super) fn replay_sessions(&mut self, length: u64, apply: &mut dyn FnMut(Record<'_>)) -> bool {
        let mut offset = 0;
        let mut intact_bytes = 0;
        while let Ok(Some((location, body))) =
            self.reader.next(&mut *self.disk, File::Sessions, offset, length)
        {
            if offset > 0 {
                record::decode(body, &mut *apply);
            } else if location.offset > 0 {
                break;
            } else if body != self.snapshot.0.to_le_bytes() {
                return false;
            }
            intact_bytes += u64::from(location.size);
            offset = location.end();
        }
        if intact_bytes < length {
            log::warn!("{SESSIONS} is damaged, and is written again; it is only a copy");
            self.mark_stale();
        }
        length > 0 && intact_bytes == length
    }
}
