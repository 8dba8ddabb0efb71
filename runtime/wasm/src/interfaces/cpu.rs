//! `sampan:js/cpu` (`modules/js/src/deadline.rs`): what the script engine cannot learn from WASI. Its time limits leave out how long
//! it has waited for the CPU, and its limit of recursion must end a script before the node's own does.

use super::Instance;
use crate::account::time_waited;

pub(super) fn define(instance: &mut Instance<'_>) -> wasmtime::Result<()> {
    instance.func_wrap("time-waited", |_, (): ()| Ok((u64::try_from(time_waited().as_nanos())?,)))?;
    instance.func_wrap("stack-bytes", |store, (): ()| Ok((store.engine().get_max_wasm_stack() as u64,)))
}
