//! Locks on ranges of files, which preview 1 lacks, and snapshots. The node's SQLite imports them in place of `fcntl`.

use std::fs::File;

use wasmtime::Linker;
use wasmtime_wasi::p1::types::Errno;

use super::{Failure, Slot, define};
use crate::fs::lock::{self, Bytes, Lock, READER_BYTES};
use crate::fs::snapshot::{Loan, Snapshot};
use crate::guest::CoreGuest;

const MODULE: &str = "sampan_locks";
/// The most old content that a reader keeps for writers' sake.
const MAX_SNAPSHOT_BYTES: u64 = 16 << 20;

/// The functions for locks fail with `EAGAIN` if another lock is in the way.
pub(super) fn add_to_linker(linker: &mut Linker<CoreGuest>) -> wasmtime::Result<()> {
    define!(linker, in MODULE, set_lock(fd: u32, kind: u32, start: i64, length: i64), |call| {
        let (kind, bytes) = request(kind, Bytes { start, length })?;
        granted(call.slot(fd)?.set_lock(kind, bytes).await?)
    });
    define!(linker, in MODULE, begin_snapshot(fd: u32), |call| {
        let account = call.account.container().clone();
        // A container may have many snapshots, and no writer's work must end it for lack of memory.
        let has_room = move |kept| kept < MAX_SNAPSHOT_BYTES && account.free() > account.limit() / 4;
        let slot = call.slot(fd)?;
        if slot.snapshot.is_none() {
            slot.snapshot = Some(Snapshot::begin(slot.descriptor.file()?, has_room).await?);
        }
        Ok(())
    });
    define!(linker, in MODULE, test_lock(fd: u32, kind: u32, start: i64, length: i64), |call| {
        let (kind, bytes) = request(kind, Bytes { start, length })?;
        granted(call.descriptor(fd)?.file()?.run_briefly(move |file| lock::is_free(file, kind, bytes)).await?)
    });
    Ok(())
}

impl Slot {
    /// Changes a lock, which ends the file's snapshot and its loan. Returns false if another lock is in the way.
    async fn set_lock(&mut self, kind: Lock, bytes: Bytes) -> Result<bool, Failure> {
        // What the reader has seen may be out of date, so it must not write.
        if kind == Lock::Exclusive && self.snapshot.is_some() {
            return Ok(false);
        }
        let handle = self.descriptor.file()?.clone();
        let snapshot = self.snapshot.take();
        let loan = self.loan.take();
        let change = move |file: &File| {
            if let Some(snapshot) = snapshot {
                snapshot.end();
            }
            if let Some(loan) = loan {
                loan.give_back()?;
            }
            if (kind, bytes) == (Lock::Exclusive, READER_BYTES) {
                let loan = Loan::take(&handle)?;
                return Ok((loan.is_some(), loan));
            }
            Ok((lock::try_set(file, kind, bytes)?, None))
        };
        let (is_granted, loan) = self.descriptor.file()?.run_briefly(change).await?;
        self.loan = loan;
        Ok(is_granted)
    }
}

/// The numbers of the kinds are those of Linux. Only SQLite's few bytes can be locked, because no account has the kernel's
/// memory for locks.
fn request(kind: u32, bytes: Bytes) -> Result<(Lock, Bytes), Errno> {
    let kind = *[Lock::Shared, Lock::Exclusive, Lock::Unlocked].get(kind as usize).ok_or(Errno::Inval)?;
    if bytes.is_of_sqlite() || (kind == Lock::Unlocked && bytes.length == 0) {
        Ok((kind, bytes))
    } else {
        Err(Errno::Inval)
    }
}

fn granted(is_granted: bool) -> Result<(), Failure> {
    if is_granted { Ok(()) } else { Err(Errno::Again.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_bytes_of_sqlite_can_be_locked() {
        for (kind, start, length, is_accepted) in [
            (0, 0x4000_0002, 510, true),
            (1, 0x4000_0000, 1, true),
            (2, 0, 0, true),
            (1, 0, 0, false),
            (1, 0x4000_0002, 511, false),
            (0, 7, 1, false),
            (3, 0x4000_0000, 1, false),
        ] {
            assert_eq!(
                request(kind, Bytes { start, length }).is_ok(),
                is_accepted,
                "{kind} {start} {length}"
            );
        }
    }
}
