//! Keeps compilers from running side by side while memory is scarce.
//!
//! Each of two compilers may stay within its limit, and together they still leave no memory for their code. The kernel
//! then reads that code from the disk again and again, and work of seconds takes minutes.

use futures::future::Either;
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

/// With fewer spare bytes than these, a compiler runs alone.
const SCARCE_MEMORY: u64 = 64 << 20;

/// The turns of all compilers of this process: those for pods, in the background, and for other nodes.
pub(super) static TURNS: Turns = Turns::new();

/// See the module.
pub(super) struct Turns(RwLock<()>);

/// The permission to run a compiler, beside others or alone.
pub(super) type Turn<'a> = Either<RwLockReadGuard<'a, ()>, RwLockWriteGuard<'a, ()>>;

impl Turns {
    const fn new() -> Self {
        Self(RwLock::const_new(()))
    }

    /// Waits until a compiler may start on a machine with `spare` bytes. Compilers start in the order of their requests.
    pub(super) async fn take(&self, spare: u64) -> Turn<'_> {
        if spare < SCARCE_MEMORY {
            Either::Right(self.0.write().await)
        } else {
            Either::Left(self.0.read().await)
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_compiler_starts_beside_another_only_if_both_have_found_enough_memory() {
        let (scarce, ample) = (24 << 20, 512 << 20);
        let cases =
            [(ample, ample, true), (ample, scarce, false), (scarce, ample, false), (scarce, scarce, false)];
        for (first, second, is_shared) in cases {
            let turns = Turns::new();
            let running = turns.take(first).now_or_never().unwrap();
            assert_eq!(turns.take(second).now_or_never().is_some(), is_shared, "{first}, {second}");

            drop(running);
            assert!(turns.take(second).now_or_never().is_some());
        }
    }
}
