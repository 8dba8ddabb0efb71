//! Locks on ranges of files, which preview 1 lacks. The node's SQLite imports them in place of `fcntl`.

use wasmtime::Linker;
use wasmtime_wasi::p1::types::Errno;

use super::{Failure, define};
use crate::fs::lock::{self, Bytes, Lock};
use crate::guest::CoreGuest;

const MODULE: &str = "sampan_locks";

/// Both functions fail with `EAGAIN` if another lock is in the way.
pub(super) fn add_to_linker(linker: &mut Linker<CoreGuest>) -> wasmtime::Result<()> {
    define!(linker, in MODULE, set_lock(fd: u32, kind: u32, start: i64, length: i64), |call| {
        let (kind, bytes) = request(kind, Bytes { start, length })?;
        granted(call.descriptor(fd)?.file()?.run_briefly(move |file| lock::try_set(file, kind, bytes)).await?)
    });
    define!(linker, in MODULE, test_lock(fd: u32, kind: u32, start: i64, length: i64), |call| {
        let (kind, bytes) = request(kind, Bytes { start, length })?;
        granted(call.descriptor(fd)?.file()?.run_briefly(move |file| lock::is_free(file, kind, bytes)).await?)
    });
    Ok(())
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
