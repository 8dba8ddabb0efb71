//! The system's allocator, with a count of the most bytes that each thread has held at once.
#![allow(unsafe_code, reason = "an allocator cannot be written without it")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// A thread that holds more gets no memory, which ends the process before it harms the machine.
const FATAL: isize = 1 << 30;

thread_local! {
    /// The bytes held now, and the most.
    static HELD: Cell<(isize, isize)> = const { Cell::new((0, 0)) };
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Returns whether the thread may hold that much more.
fn count(bytes: isize) -> bool {
    let (held, peak) = HELD.get();
    let held = held.saturating_add(bytes);
    HELD.set((held, peak.max(held)));
    held < FATAL
}

// SAFETY: each call goes to `System` with the same arguments, or fails with a null pointer.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's guarantees are those that `System` needs.
        if count(layout.size().cast_signed()) {
            unsafe { System.alloc(layout) }
        } else {
            std::ptr::null_mut()
        }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(-layout.size().cast_signed());
        // SAFETY: the pointer came from `System`, with this layout.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let fits = count(size.cast_signed() - layout.size().cast_signed());
        // SAFETY: the pointer came from `System`, with this layout.
        if fits { unsafe { System.realloc(pointer, layout, size) } } else { std::ptr::null_mut() }
    }
}

/// The most bytes that `work` holds at once on this thread.
pub(crate) fn peak(work: impl FnOnce()) -> usize {
    HELD.set((0, 0));
    work();
    HELD.get().1.cast_unsigned()
}
