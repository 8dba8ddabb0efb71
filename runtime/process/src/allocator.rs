//! The binary's allocator, which follows from the machine's memory.
//!
//! mimalloc is fast: API objects are many small allocations, for which glibc's allocator takes a fifth of a write's time,
//! and musl's more. But it has pages for each thread and size, and one block that survives a burst keeps its whole page.
//! A busy server's heap then settles at twice its live data, which on a very small machine displaces the code from the
//! page cache. There the C library's allocator serves all threads from one heap.
#![allow(unsafe_code, reason = "an allocator handles raw memory")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use mimalloc::MiMalloc;
use sampan_util::process::{begin_counting_heap, count_heap};

/// The most bytes of memory with which the C library's allocator is used. Boards of 256 MB have more.
const TINY_MACHINE: u64 = 192 << 20;
/// The most bytes of memory with which mimalloc returns each page as soon as it is free, at the cost of page faults. With
/// its usual delay it reuses resident pages for a few small blocks, and then cannot return the rest of them.
const SMALL_MACHINE: u64 = 1 << 30;

/// Whether new blocks come from the C library. It is never cleared, so whoever gets such a block also sees it set.
static USES_SYSTEM: AtomicBool = AtomicBool::new(false);

/// mimalloc, or on a very small machine the C library's allocator.
#[derive(Clone, Copy, Debug)]
pub struct Allocator;

impl Allocator {
    /// Whether a block belongs to the C library: those from before [`configure`] do not.
    #[inline]
    fn is_system(block: *mut u8) -> bool {
        // SAFETY: the function accepts any address.
        uses_system() && !unsafe { mimalloc::sys::mi_any_heap_contains(block.cast()) }
    }
}

// SAFETY: both allocators keep the contract, and each block returns to the one that it came from.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count_heap(0, layout.size());
        // SAFETY: the caller's guarantees are passed on, here and below.
        unsafe { if uses_system() { System.alloc(layout) } else { MiMalloc.alloc(layout) } }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count_heap(0, layout.size());
        unsafe { if uses_system() { System.alloc_zeroed(layout) } else { MiMalloc.alloc_zeroed(layout) } }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count_heap(layout.size(), 0);
        unsafe {
            if Self::is_system(block) {
                System.dealloc(block, layout)
            } else {
                MiMalloc.dealloc(block, layout)
            }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count_heap(layout.size(), size);
        unsafe {
            if Self::is_system(block) {
                System.realloc(block, layout, size)
            } else {
                MiMalloc.realloc(block, layout, size)
            }
        }
    }
}

/// Adapts the allocator to the machine. Call it before threads start, and not in the compiler's process, whose heap
/// mimalloc may have to move into a file.
pub fn configure() {
    if std::env::var_os("SAMPAN_COUNT_HEAP").is_some_and(|value| value == "1") {
        begin_counting_heap();
    }
    let total = sampan_resources::memory().total;
    if (1..=SMALL_MACHINE).contains(&total) {
        mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, 0);
    }
    if (1..=TINY_MACHINE).contains(&total) {
        #[cfg(all(target_os = "linux", target_env = "gnu"))]
        // SAFETY: the calls have no preconditions.
        unsafe {
            libc::mallopt(libc::M_ARENA_MAX, 1);
            // This is the default, but glibc raises it with each large block that is freed unless it was set.
            libc::mallopt(libc::M_MMAP_THRESHOLD, 128 << 10);
        }
        USES_SYSTEM.store(true, Relaxed);
    }
}

/// Whether new blocks come from the C library.
#[inline]
pub(crate) fn uses_system() -> bool {
    USES_SYSTEM.load(Relaxed)
}

/// Gives the free pages of the C library's heap back, which Zstandard always uses. glibc keeps them; musl does not.
pub(crate) fn trim_system_heap() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: the call has no preconditions, and takes the arenas' locks itself.
    unsafe {
        libc::malloc_trim(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_block_returns_to_the_allocator_that_it_came_from() {
        let layouts = [(24, 8), (5_000, 4096), (3 << 20, 16)]
            .map(|(size, align)| Layout::from_size_align(size, align).unwrap());
        let allocate = || layouts.map(|layout| (unsafe { Allocator.alloc_zeroed(layout) }, layout));
        let before = allocate();
        USES_SYSTEM.store(true, Relaxed);
        for (blocks, is_system) in [(before, false), (allocate(), true)] {
            for (block, layout) in blocks {
                let larger = Layout::from_size_align(layout.size() * 3, layout.align()).unwrap();
                unsafe {
                    assert_eq!((Allocator::is_system(block), block.read()), (is_system, 0));
                    block.write(7);
                    let grown = Allocator.realloc(block, layout, larger.size());
                    assert_eq!((Allocator::is_system(grown), grown.read()), (is_system, 7));
                    assert!(grown.addr().is_multiple_of(layout.align()));
                    Allocator.dealloc(grown, larger);
                }
            }
        }
    }
}
