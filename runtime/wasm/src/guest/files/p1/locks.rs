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
        let (kind, bytes) = (lock_kind(kind)?, Bytes { start, length });
        granted(call.descriptor(fd)?.file()?.run_briefly(move |file| lock::try_set(file, kind, bytes)).await?)
    });
    define!(linker, in MODULE, test_lock(fd: u32, kind: u32, start: i64, length: i64), |call| {
        let (kind, bytes) = (lock_kind(kind)?, Bytes { start, length });
        granted(call.descriptor(fd)?.file()?.run_briefly(move |file| lock::is_free(file, kind, bytes)).await?)
    });
    Ok(())
}

/// The numbers are those of Linux.
fn lock_kind(number: u32) -> Result<Lock, Errno> {
    [Lock::Shared, Lock::Exclusive, Lock::Unlocked].get(number as usize).copied().ok_or(Errno::Inval)
}

fn granted(is_granted: bool) -> Result<(), Failure> {
    if is_granted { Ok(()) } else { Err(Errno::Again.into()) }
}
