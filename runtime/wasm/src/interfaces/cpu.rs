//! `sampan:js/cpu` (`modules/js/src/deadline.rs`): tells the script engine how long it has waited for the CPU, which its time
//! limits leave out. WASI has no clock of CPU time.

use super::Instance;
use crate::account::time_waited;

pub(super) fn define(instance: &mut Instance<'_>) -> wasmtime::Result<()> {
    instance.func_wrap("time-waited", |_, (): ()| Ok((u64::try_from(time_waited().as_nanos())?,)))
}
