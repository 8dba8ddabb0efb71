//! Which writes a member takes when its device is full or read-only.
//!
//! On a read-only device a sole member keeps volatile keys and reproducible transactions in memory. It cannot record the
//! revisions that it gives them, so every start on a writable device skips as many as they may have used.
//!
//! A transaction is reproducible if the same process makes it again at each start, as it does with its node's statuses
//! and with endpoints. Other clients only get renewals of leases acknowledged. The member never writes to the device
//! again before a restart.
//!
//! For a full device the log keeps a spare segment, which only deletions and statuses may use up.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use sampan_store::{Command, StorageError, Urgency};

use super::{Core, LocalError};

/// How many revisions a start skips. Half of them may be used: the base is not exactly the same in both processes.
const SKIPPED: u64 = 200_000;
/// The most bytes of reproducible transactions that are kept in memory.
const MAX_UNSAVED: usize = 2 << 20;

/// Marking an object as deleted writes all of it again. A few large ones must not use up the reserve before the deletions of
/// the pod and the claim that have filled the device.
const SMALL_CLEANUP: usize = 32 << 10;

/// What a member has done since its device became read-only.
#[derive(Default)]
pub(crate) struct Unsaved {
    last_revision: OnceLock<u64>,
    bytes: AtomicUsize,
}

/// The headroom that a log with so large a reserve must have for a write of `bytes`.
fn needed_headroom(urgency: Urgency, bytes: usize, reserve: usize) -> usize {
    match urgency {
        Urgency::Ordinary | Urgency::Renewal => reserve,
        // The last sixteenth is for the entries that each start writes.
        Urgency::Cleanup if bytes <= SMALL_CLEANUP => reserve / 16 + bytes,
        Urgency::Status | Urgency::Cleanup => (reserve / 2 + bytes).min(reserve),
    }
}

impl Core {
    /// Refuses a write of so many bytes if there is no space for it.
    pub(crate) async fn room(&self, urgency: Urgency, bytes: usize) -> Result<(), LocalError> {
        if self.machine.is_read_only() {
            return Err(StorageError::ReadOnly.into());
        }
        if self.log.is_full() && !self.log.is_alone() {
            return Err(StorageError::NoSpace.into());
        }
        let needed = needed_headroom(urgency, bytes, self.machine.config().segment_bytes);
        // A flush makes the writer try to renew the reserve.
        if self.log.headroom() < needed && (self.log.flush().await.is_err() || self.log.headroom() < needed) {
            return Err(StorageError::NoSpace.into());
        }
        match self.machine.room().await {
            // The overlay then grows beyond its limit, by no more than the log has room for.
            Err(StorageError::NoSpace) if matches!(urgency, Urgency::Status | Urgency::Cleanup) => Ok(()),
            room => Ok(room?),
        }
    }

    /// Refuses a write that would be kept in memory only, and holds so many bytes there, once the limits are reached.
    pub(super) fn room_in_memory(&self, bytes: usize) -> Result<(), StorageError> {
        let add = |held: usize| held.checked_add(bytes).filter(|sum| *sum <= MAX_UNSAVED);
        let fits = self.log.is_alone()
            && self.revisions_left() > 0
            && self.unsaved.bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok();
        if fits { Ok(()) } else { Err(StorageError::ReadOnly) }
    }

    /// Refuses the renewal of a lease in memory once half of the revisions are used: the node's own lease needs the rest.
    pub(super) fn room_for_renewal(&self) -> Result<(), StorageError> {
        if self.revisions_left() > SKIPPED / 4 { Ok(()) } else { Err(StorageError::ReadOnly) }
    }

    /// How many more revisions may be used on a read-only device.
    fn revisions_left(&self) -> u64 {
        let status = self.machine.status();
        let last =
            self.unsaved.last_revision.get_or_init(|| status.revision.max(status.reserved) + SKIPPED / 2);
        last.saturating_sub(status.revision)
    }

    /// Before a member leads: skips the revisions of the writes that its log has lost.
    pub(super) async fn skip_lost_revisions(&self) -> Result<(), LocalError> {
        match self.machine.unused_revision() {
            Some(upto) => self.write(Command::Reserve { upto }).await.map(drop),
            None => Ok(()),
        }
    }

    /// After that: makes all clients list again, because they may have seen those writes.
    pub(super) async fn forget_lost_history(&self) -> Result<(), LocalError> {
        match self.machine.unused_revision() {
            Some(revision) if !self.machine.is_read_only() => {
                self.write(Command::Compact { revision }).await.map(drop)
            }
            _ => Ok(()),
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_cleanups_leave_half_of_the_reserve_and_small_ones_leave_room_for_starts() {
        for (urgency, kib, needed) in [
            (Urgency::Ordinary, 1, 4096),
            (Urgency::Status, 1, 2049),
            (Urgency::Cleanup, 700, 2748),
            (Urgency::Cleanup, 3000, 4096),
            (Urgency::Cleanup, 2, 258),
        ] {
            assert_eq!(needed_headroom(urgency, kib << 10, 4 << 20), needed << 10, "{urgency:?} {kib}");
        }
    }
}
