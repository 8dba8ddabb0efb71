//! Keeps compilers from running side by side on a small machine.
//!
//! Each of two compilers may stay within its limit, and together they still leave no memory for their code. The kernel
//! then reads that code from the disk again and again, and work of seconds takes minutes.

use sampan_cri::Progress;
use sampan_images::single_flight::Stage;
use tokio::sync::{Mutex, MutexGuard};

/// The memory of the largest machine that runs one compiler at a time, in bytes. It can compile only modules with little
/// code, so a pod does not wait long. On a larger machine, compilers leave more than 16 MiB free for their own code.
const SMALL_MACHINE: u64 = 128 << 20;

/// All compilers of this process share it: those for pods, in the background, and for other nodes.
static TURN: Mutex<()> = Mutex::const_new(());

/// Waits until a compiler may start. It may run for as long as the result is kept.
pub(super) async fn take(stage: &Stage) -> Option<MutexGuard<'static, ()>> {
    // A total of zero means that the memory is unknown.
    let is_small = (1..=SMALL_MACHINE).contains(&sampan_resources::memory().total);
    if !is_small {
        return None;
    }
    if let Ok(turn) = TURN.try_lock() {
        return Some(turn);
    }

    stage.set(Progress::Waiting);
    let turn = TURN.lock().await;
    stage.set(Progress::Compiling { done: 0, total: 0 });
    Some(turn)
}
