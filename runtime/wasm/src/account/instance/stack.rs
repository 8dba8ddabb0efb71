//! Measures how deep a guest's call stack has been, because its pages stay in memory until the instance ends.
//!
//! The position of each call of the host is exact. What a guest has reached between two calls shows in the pages that the
//! kernel has given it.

use std::time::{Duration, Instant};

use super::ACCOUNTING_STEP_BYTES;

/// The steps in which pages are examined. So much of a stack can stay uncounted, and every guest may have so much.
pub(super) const PROBE_STEP: usize = 512 << 10;
/// No guest gets the pages of a step from the kernel in less time.
const PROBE_INTERVAL: Duration = Duration::from_micros(50);

/// See the module's description. Asynchronous tasks of a guest have several stacks; the one that was entered last counts.
pub(super) struct Stack {
    /// The greatest depth that wasmtime allows.
    limit: usize,
    /// The address at which it begins.
    top: usize,
    /// The address of the last call of the host.
    last_call: usize,
    /// The greatest depth so far.
    depth: usize,
    probed_at: Instant,
}

impl Stack {
    pub(super) fn new(limit: usize) -> Self {
        Self { limit, top: 0, last_call: 0, depth: 0, probed_at: Instant::now() }
    }

    pub(super) fn depth(&self) -> usize {
        self.depth
    }

    /// Records that the host calls the guest at the address `here`.
    #[inline]
    pub(super) fn enter(&mut self, here: usize) {
        // The host also calls the guest's allocator from within a host call, on the same stack.
        if here.abs_diff(self.last_call) > PROBE_STEP {
            self.top = here;
            self.last_call = here;
        }
    }

    /// Records that the guest calls the host at the address `here`. Returns how much deeper than before it has been.
    #[inline]
    pub(super) fn growth(&mut self, here: usize) -> u64 {
        self.last_call = here;
        let present = self.top.wrapping_sub(here);
        if present > self.limit + PROBE_STEP {
            return 0;
        }
        let mut depth = self.depth.max(present);
        if self.limit > PROBE_STEP && self.probed_at.elapsed() >= PROBE_INTERVAL {
            // Code touches every page of a large frame, so the pages in use have no gaps.
            while depth + PROBE_STEP <= self.limit
                && crate::system::is_resident(self.top - depth - PROBE_STEP)
            {
                depth += PROBE_STEP;
            }
            self.probed_at = Instant::now();
        }
        let growth = (depth - self.depth) as u64;
        if growth < ACCOUNTING_STEP_BYTES {
            return 0;
        }
        self.depth = depth;
        growth
    }
}
