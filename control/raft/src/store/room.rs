//! Which writes a member takes when its device is full or read-only.
//!
//! On a read-only device a sole member keeps volatile keys and reproducible transactions in memory. It cannot record the
//! revisions that it gives them, so every start on a writable device skips as many as they may have used.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use sampan_store::{Command, StorageError, Urgency};

use super::{Core, LocalError};

/// How many revisions a start skips. Half of them may be used: the base is not exactly the same in both processes.
const SKIPPED: u64 = 200_000;
/// The most bytes of reproducible transactions that are kept in memory.
const MAX_UNSAVED: usize = 2 << 20;

/// What a member has done since its device became read-only.
#[derive(Default)]
pub(crate) struct Unsaved {
    last_revision: OnceLock<u64>,
    bytes: AtomicUsize,
}

impl Core {
    /// Refuses a write for which there is no space.
    pub(super) async fn room(&self, urgency: Urgency) -> Result<(), LocalError> {
        if self.machine.is_read_only() {
            return Err(StorageError::ReadOnly.into());
        }
        if self.log.is_full() && !self.log.is_alone() {
            return Err(StorageError::NoSpace.into());
        }
        let needed = match urgency {
            Urgency::Ordinary => self.machine.config().segment_bytes,
            Urgency::Status => self.machine.config().segment_bytes / 2,
            Urgency::Cleanup => 0,
        };
        // A flush makes the writer try to renew the reserve.
        if self.log.headroom() < needed && (self.log.flush().await.is_err() || self.log.headroom() < needed) {
            return Err(StorageError::NoSpace.into());
        }
        match self.machine.room().await {
            // The overlay then grows beyond its limit, by no more than the log has room for.
            Err(StorageError::NoSpace) if urgency != Urgency::Ordinary => Ok(()),
            room => Ok(room?),
        }
    }

    /// Refuses a write that would be kept in memory only, and holds so many bytes there, once the limits are reached.
    pub(super) fn room_in_memory(&self, bytes: usize) -> Result<(), StorageError> {
        let status = self.machine.status();
        let last =
            self.unsaved.last_revision.get_or_init(|| status.revision.max(status.reserved) + SKIPPED / 2);
        let add = |held: usize| held.checked_add(bytes).filter(|sum| *sum <= MAX_UNSAVED);
        let fits = self.log.is_alone()
            && status.revision < *last
            && self.unsaved.bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok();
        if fits { Ok(()) } else { Err(StorageError::ReadOnly) }
    }

    /// Before a sole member leads: skips the revisions that an earlier process may have used on a read-only device.
    pub(super) async fn skip_unsaved_revisions(&self) -> Result<(), LocalError> {
        let may_have_served = self.log.is_alone() && self.machine.config().urgency.is_some();
        if !may_have_served || self.machine.is_read_only() {
            return Ok(());
        }
        // Once this is applied, so are the entries that the log had at the start.
        self.write(Command::Reserve { upto: 0 }).await?;
        let status = self.machine.status();
        if !status.cluster.is_none() {
            self.write(Command::Reserve { upto: status.revision.max(status.reserved) + SKIPPED }).await?;
        }
        Ok(())
    }
}
