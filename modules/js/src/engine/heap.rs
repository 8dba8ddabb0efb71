//! The allocator of a script, which enforces its limit. Unlike QuickJS's own limit, it records that it has refused, and
//! then grants a reserve, so that the error can still be created and delivered.
#![allow(unsafe_code, reason = "an allocator passes raw pointers on")]

use std::cell::Cell;
use std::ptr::null_mut;
use std::rc::Rc;

use rquickjs::allocator::{Allocator, RustAllocator};

const RESERVE: usize = 64 << 10;

/// The bytes of a heap.
#[derive(Default)]
pub struct Usage {
    pub used: Cell<usize>,
    pub limit: Cell<usize>,
    /// Whether an allocation was refused since this was last reset.
    pub has_refused: Cell<bool>,
}

pub struct Heap(pub Rc<Usage>);

impl Heap {
    /// Replaces an allocation of `old` bytes by one of `new` bytes, if the limit allows it.
    fn resize(&self, old: usize, new: usize, allocate: impl FnOnce() -> *mut u8) -> *mut u8 {
        let Usage { used, limit, has_refused } = &*self.0;
        let limit = limit.get().saturating_add(if has_refused.get() { RESERVE } else { 0 });
        let fits = new <= old || (used.get() - old).saturating_add(new) <= limit;
        let pointer = if fits { allocate() } else { null_mut() };
        if pointer.is_null() {
            has_refused.set(has_refused.get() || new > 0);
        } else {
            // SAFETY: `allocate` has just got the pointer from `RustAllocator`.
            used.set(used.get() - old + unsafe { RustAllocator::usable_size(pointer) });
        }
        pointer
    }
}

// SAFETY: each pointer comes from `RustAllocator` and returns to it, under the same contract; a refusal is a null pointer.
unsafe impl Allocator for Heap {
    fn alloc(&mut self, size: usize) -> *mut u8 {
        self.resize(0, size, || RustAllocator.alloc(size))
    }

    fn calloc(&mut self, count: usize, size: usize) -> *mut u8 {
        self.resize(0, count.saturating_mul(size), || RustAllocator.calloc(count, size))
    }

    unsafe fn dealloc(&mut self, pointer: *mut u8) {
        // SAFETY: the caller passes a live allocation of this allocator.
        unsafe {
            self.0.used.set(self.0.used.get() - RustAllocator::usable_size(pointer));
            RustAllocator.dealloc(pointer);
        }
    }

    unsafe fn realloc(&mut self, pointer: *mut u8, size: usize) -> *mut u8 {
        if pointer.is_null() {
            return self.alloc(size);
        }
        // SAFETY: the caller passes a live allocation of this allocator.
        unsafe {
            self.resize(RustAllocator::usable_size(pointer), size, || RustAllocator.realloc(pointer, size))
        }
    }

    unsafe fn usable_size(pointer: *mut u8) -> usize {
        // SAFETY: the caller passes a live allocation of this allocator.
        unsafe { RustAllocator::usable_size(pointer) }
    }
}
