//! Measures how deep a guest's call stacks have been, because their pages stay in memory until they are freed.
//!
//! The position of each call of the host is exact. What a guest has reached between two calls shows in the pages that the
//! kernel has given it. Each blocked task of WASI 0.3 has a stack of its own: the deep ones count together, and of the
//! others only the deepest.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::ACCOUNTING_STEP_BYTES;
use crate::system::is_resident;

/// The steps in which pages are examined. So much of a stack can stay uncounted, and every guest may have so much.
pub(super) const PROBE_STEP: usize = 512 << 10;
/// No guest gets the pages of a step from the kernel in less time.
const PROBE_INTERVAL: Duration = Duration::from_micros(50);

/// See the module's description.
pub(super) struct Stacks {
    /// The greatest depth that wasmtime allows.
    limit: usize,
    /// The address at which the present stack begins.
    top: usize,
    /// The greatest depth of that stack so far.
    depth: usize,
    /// The same of the others, by their tops. wasmtime does not tell when it frees one.
    others: BTreeMap<usize, usize>,
    /// The sum of the deep ones among them.
    others_depth: usize,
    /// The address of the last call of the host.
    last_call: usize,
    /// The most bytes that all have had together.
    counted: usize,
    probed_at: Instant,
}

impl Stacks {
    pub(super) fn new(limit: usize) -> Self {
        let probed_at = Instant::now();
        Self {
            limit,
            top: 0,
            depth: 0,
            others: BTreeMap::new(),
            others_depth: 0,
            last_call: 0,
            counted: 0,
            probed_at,
        }
    }

    pub(super) fn counted(&self) -> usize {
        self.counted
    }

    /// Records that the host calls the guest at the address `here`.
    #[inline]
    pub(super) fn enter(&mut self, here: usize) {
        // The host also calls the guest's allocator from within a host call, on the same stack.
        let is_nested = here.abs_diff(self.last_call) <= PROBE_STEP;
        self.last_call = here;
        if !is_nested && here.abs_diff(self.top) > PROBE_STEP {
            self.switch(here);
        }
    }

    /// Records that the guest calls the host at the address `here`. Returns how many more bytes its stacks have had.
    #[inline]
    pub(super) fn growth(&mut self, here: usize) -> u64 {
        self.last_call = here;
        if !self.contains(self.top, here) {
            let resumed = self.others.range(here..).next().map(|(top, _)| *top);
            let Some(top) = resumed.filter(|top| self.contains(*top, here)) else { return 0 };
            self.switch(top);
        }
        self.depth = self.depth.max(self.top - here);
        if self.limit > PROBE_STEP && self.probed_at.elapsed() >= PROBE_INTERVAL {
            // Code touches every page of a large frame, so the pages in use have no gaps.
            while self.depth + PROBE_STEP <= self.limit && is_resident(self.top - self.depth - PROBE_STEP) {
                self.depth += PROBE_STEP;
            }
            self.probed_at = Instant::now();
        }
        if self.depth + self.others_depth < self.counted + ACCOUNTING_STEP_BYTES as usize {
            return 0;
        }
        self.forget_freed();
        let growth = (self.depth + self.others_depth).saturating_sub(self.counted);
        self.counted += growth;
        growth as u64
    }

    fn contains(&self, top: usize, address: usize) -> bool {
        top.wrapping_sub(address) <= self.limit + PROBE_STEP
    }

    /// Goes on with the stack that begins at about this address.
    fn switch(&mut self, top: usize) {
        if self.top != 0 {
            self.others.insert(self.top, self.depth);
            self.others_depth += deep(self.depth);
        }
        (self.top, self.depth) = (top, 0);
        // A stack that overlaps this one is this one, or has been freed.
        let overlapping = top.saturating_sub(self.limit)..=top.saturating_add(self.limit);
        for (other, depth) in self.others.extract_if(overlapping, |_, _| true) {
            self.others_depth -= deep(depth);
            if other.abs_diff(top) <= PROBE_STEP {
                self.depth = depth;
            }
        }
    }

    fn forget_freed(&mut self) {
        for (top, depth) in self.others.iter_mut().filter(|(_, depth)| deep(**depth) > 0) {
            if !is_resident(top - *depth) {
                self.others_depth -= std::mem::take(depth);
            }
        }
    }
}

/// The part of a stack's depth that counts beside other stacks.
fn deep(depth: usize) -> usize {
    if depth >= PROBE_STEP { depth } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deep_stacks_count_together_until_they_are_freed() {
        const MIB: usize = 1 << 20;
        // Each stack has 2 MiB here, so that it is in memory where the guest reaches.
        let memory = vec![1_u8; 8 * MIB];
        let [first, second] = [4, 8].map(|end| memory.as_ptr().addr() + end * MIB - 1);
        let mut stacks = Stacks::new(2 * MIB);
        let mut run = |top: usize, is_new: bool| {
            if is_new {
                stacks.enter(top);
            }
            stacks.growth(top - 2 * MIB) as usize / MIB
        };
        assert_eq!([run(first, true), run(second, true), run(first, false), run(second, true)], [2, 2, 0, 0]);

        // Nothing is mapped at such low addresses.
        let mut stacks = Stacks::new(MIB);
        for top in [2 * MIB, 4 * MIB] {
            stacks.enter(top);
            stacks.growth(top - MIB);
        }
        assert_eq!(stacks.counted(), MIB);
    }
}
