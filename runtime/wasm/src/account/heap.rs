//! Attributes heap allocations to containers, so that whatever the host keeps for a guest is counted, by any interface.
//!
//! [`CountingAllocator`] stores a tag behind each allocation: that of the [`Heap`] which the allocating thread had
//! entered. Freeing credits the same heap, on whichever thread it happens.
//!
//! A thread sums up its changes of the heap that it has entered, and adds them to the shared counter when they reach
//! [`BATCH_BYTES`] or it leaves the heap. The functions that do so are never inlined: a guest's stack moves between
//! threads, and a caller must not keep the address of another thread's variables.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

/// The index of a counter in the low bits, and the counter's generation in the others.
type Tag = u32;

/// The tag of the node's own allocations, which are not counted.
const UNCOUNTED: Tag = 0;
const INDEX_BITS: u32 = 18;
/// A counter has its number of bytes in so many low bits, and its generation in the others.
const BYTES_BITS: u32 = u64::BITS - (Tag::BITS - INDEX_BITS);
/// The most bytes by which a thread is ahead of a counter.
const BATCH_BYTES: u64 = 4 << 10;
/// The bytes of an empty heap's counter. It falls below them if a block is freed before another thread has added it.
const BIAS: u64 = 1 << 32;

/// Allocations may outlive their heap. Its counter then gets the next generation, which their tags do not match.
static COUNTERS: [AtomicU64; 1 << INDEX_BITS] = [const { AtomicU64::new(0) }; 1 << INDEX_BITS];
/// The tags that can be used again, and the first index that was never used.
static UNUSED: Mutex<(Vec<Tag>, Tag)> = Mutex::new((Vec::new(), 1));

thread_local! {
    static CURRENT: Cell<Tag> = const { Cell::new(UNCOUNTED) };
    /// The change of the current heap that its counter does not have yet.
    static BATCH: Cell<i64> = const { Cell::new(0) };
}

fn counter(tag: Tag) -> Option<&'static AtomicU64> {
    if tag == UNCOUNTED {
        return None;
    }
    COUNTERS.get((tag & ((1 << INDEX_BITS) - 1)) as usize)
}

/// The value of a tag's counter without any bytes.
fn zero(tag: Tag) -> u64 {
    (u64::from(tag >> INDEX_BITS) << BYTES_BITS) + BIAS
}

#[inline]
fn count(tag: Tag, allocated: usize, freed: usize) {
    if tag == UNCOUNTED {
        return;
    }
    let mut change = allocated as i64 - freed as i64;
    if tag == CURRENT.get() {
        change += BATCH.take();
        if change.unsigned_abs() < BATCH_BYTES {
            BATCH.set(change);
            return;
        }
    }
    add_to_counter(tag, change);
}

fn add_to_counter(tag: Tag, change: i64) {
    if change == 0 {
        return;
    }
    let Some(counter) = counter(tag) else { return };
    // This fails if the heap no longer exists.
    let _ = counter.try_update(Relaxed, Relaxed, |value| {
        let generation = value >> BYTES_BITS;
        if generation != u64::from(tag >> INDEX_BITS) {
            return None;
        }
        Some(value.wrapping_add_signed(change))
    });
}

/// Charges another heap for this thread's allocations; returns the tag of the previous one.
#[inline(never)]
fn enter(tag: Tag) -> Tag {
    let previous = CURRENT.replace(tag);
    add_to_counter(previous, BATCH.take());
    previous
}

/// The allocations that were made for one owner and have not been freed.
#[derive(Debug)]
pub(crate) struct Heap(Tag);

impl Heap {
    /// An empty heap. There are counters for ten times as many heaps as a node can have containers.
    pub(crate) fn new() -> Self {
        let (reusable, next) = &mut *UNUSED.lock();
        let tag = match reusable.pop() {
            Some(tag) => tag,
            None if *next < 1 << INDEX_BITS => {
                let fresh = *next;
                *next += 1;
                fresh
            }
            None => UNCOUNTED,
        };
        if let Some(counter) = counter(tag) {
            counter.store(zero(tag), Relaxed);
        }
        Self(tag)
    }

    /// Its size in bytes, without the batches of other threads.
    #[inline(never)]
    pub(crate) fn bytes(&self) -> u64 {
        let batch = if CURRENT.get() == self.0 { BATCH.get() } else { 0 };
        let value = counter(self.0).map_or(0, |counter| counter.load(Relaxed));
        value.wrapping_add_signed(batch).saturating_sub(zero(self.0))
    }

    /// Its owner, for [`Owner::run`].
    pub(crate) fn owner(&self) -> Owner {
        Owner(self.0)
    }
}

impl Drop for Heap {
    fn drop(&mut self) {
        let Some(counter) = counter(self.0) else { return };
        let successor = self.0.wrapping_add(1 << INDEX_BITS);
        counter.store(zero(successor), Relaxed);
        Owner::NODE.run(|| UNUSED.lock().0.push(successor));
    }
}

/// Who is charged for allocations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Owner(Tag);

impl Owner {
    /// The node itself: for shared state that a guest's call happens to create.
    pub(crate) const NODE: Self = Self(UNCOUNTED);

    /// Who is charged for this thread's allocations now.
    pub(crate) fn current() -> Self {
        Self(CURRENT.get())
    }

    /// Counts bytes that no allocator has seen, or with a negative number takes them back.
    pub(crate) fn add(self, bytes: i64) {
        add_to_counter(self.0, bytes);
    }

    /// Charges this owner for all that `work` allocates.
    #[inline]
    pub(crate) fn run<T>(self, work: impl FnOnce() -> T) -> T {
        struct OwnerGuard(Tag);
        impl Drop for OwnerGuard {
            fn drop(&mut self) {
                enter(self.0);
            }
        }
        let _restore = OwnerGuard(enter(self.0));
        work()
    }

    /// The same for each poll of a future.
    pub(crate) async fn poll<F: Future>(self, future: F) -> F::Output {
        let mut future = std::pin::pin!(future);
        std::future::poll_fn(|cx| self.run(|| future.as_mut().poll(cx))).await
    }
}

/// Whether the program's global allocator is a [`CountingAllocator`].
#[must_use]
pub fn is_counted() -> bool {
    let heap = Heap::new();
    let _allocation = heap.owner().run(|| std::hint::black_box(Box::new(0_u8)));
    heap.bytes() > 0
}

/// Wraps a global allocator, so that the memory which the host keeps for a container (headers, bodies, buffers,
/// resource tables) counts against the container's limit. Each allocation takes four bytes more.
#[derive(Debug, Default)]
pub struct CountingAllocator<A>(pub A);

/// The layout with room for the tag.
#[inline]
fn tagged(size: usize, align: usize) -> Option<Layout> {
    Layout::from_size_align(size.checked_add(size_of::<Tag>())?, align).ok()
}

/// A panic's backtrace takes more memory than most containers have, and would turn its message into `OOMKilled`.
#[inline]
fn tag_of_new_block() -> Tag {
    if std::thread::panicking() { UNCOUNTED } else { CURRENT.get() }
}

/// Tags and counts a new allocation of `size` bytes.
///
/// # Safety
/// `block` is null, or valid for writes of `size` bytes and a tag.
#[allow(unsafe_code, reason = "an allocator works with raw memory")]
#[inline]
unsafe fn adopt(block: *mut u8, size: usize, tag: Tag, freed: usize) -> *mut u8 {
    if !block.is_null() {
        // SAFETY: the caller guarantees room for the tag.
        unsafe { block.add(size).cast::<Tag>().write_unaligned(tag) };
        count(tag, size, freed);
    }
    block
}

// SAFETY: each block comes from the inner allocator with the same alignment and room for a tag behind the caller's
// bytes, and is returned to it with that same layout. Nothing here allocates or unwinds.
#[allow(unsafe_code, reason = "an allocator works with raw memory")]
unsafe impl<A: GlobalAlloc> GlobalAlloc for CountingAllocator<A> {
    #[inline(never)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some(whole) = tagged(layout.size(), layout.align()) else { return std::ptr::null_mut() };
        // SAFETY: `whole` is not empty, and has room for the tag.
        unsafe { adopt(self.0.alloc(whole), layout.size(), tag_of_new_block(), 0) }
    }

    #[inline(never)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let Some(whole) = tagged(layout.size(), layout.align()) else { return std::ptr::null_mut() };
        // SAFETY: as in `alloc`.
        unsafe { adopt(self.0.alloc_zeroed(whole), layout.size(), tag_of_new_block(), 0) }
    }

    #[inline(never)]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the block was allocated here with this layout, so `tagged` accepted it and the tag was written.
        unsafe {
            count(block.add(layout.size()).cast::<Tag>().read_unaligned(), 0, layout.size());
            let whole = Layout::from_size_align_unchecked(layout.size() + size_of::<Tag>(), layout.align());
            self.0.dealloc(block, whole);
        }
    }

    /// The block keeps its owner: a guest's call that grows a shared buffer of the node is not charged for it.
    #[inline(never)]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let Some(resized) = tagged(size, layout.align()) else { return std::ptr::null_mut() };
        // SAFETY: as in `dealloc` for the old block, and as in `alloc` for the new one.
        unsafe {
            let tag = block.add(layout.size()).cast::<Tag>().read_unaligned();
            let whole = Layout::from_size_align_unchecked(layout.size() + size_of::<Tag>(), layout.align());
            adopt(self.0.realloc(block, whole, resized.size()), size, tag, layout.size())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[global_allocator]
    static ALLOCATOR: CountingAllocator<std::alloc::System> = CountingAllocator(std::alloc::System);

    #[test]
    fn an_allocation_is_credited_to_its_owner_wherever_it_is_resized_or_freed() {
        let heap = Heap::new();
        let other = Heap::new();
        let mut bytes = heap.owner().run(|| vec![0_u8; 1000]);
        let _own = std::hint::black_box(vec![1_u8; 500]);
        assert_eq!(heap.bytes(), 1000);
        other.owner().run(|| bytes.reserve_exact(2000));
        assert_eq!((heap.bytes(), other.bytes()), (3000, 0));
        assert_eq!(bytes, [0; 1000]);
        std::thread::spawn(move || drop(bytes)).join().unwrap();
        assert_eq!(heap.bytes(), 0);
        assert!(is_counted());
    }

    #[test]
    fn an_allocation_that_outlives_its_heap_does_not_change_later_heaps() {
        let survivor = Heap::new().owner().run(|| vec![1_u8; 1000]);
        let heaps: Vec<Heap> = (0..64).map(|_| Heap::new()).collect();
        let _held: Vec<_> = heaps.iter().map(|heap| heap.owner().run(|| vec![1_u8; 5000])).collect();
        drop(survivor);
        assert!(heaps.iter().all(|heap| heap.bytes() == 5000));
    }

    #[test]
    fn a_batch_is_exact_for_its_thread_and_bounded_for_the_others() {
        fn elsewhere<T: Send>(work: impl FnOnce() -> T + Send) -> T {
            // `Owner::run` would add the batch to the counter.
            let tag = CURRENT.replace(UNCOUNTED);
            let result = std::thread::scope(|scope| scope.spawn(work).join().unwrap());
            CURRENT.set(tag);
            result
        }
        let heap = Heap::new();
        heap.owner().run(|| {
            let early = std::hint::black_box(vec![1_u8; 100]);
            assert_eq!(heap.bytes(), 100);
            elsewhere(move || drop(early));
            assert_eq!((heap.bytes(), elsewhere(|| heap.bytes())), (0, 0));
            let _held = std::hint::black_box([(); 100].map(|()| vec![1_u8; 100]));
            assert_eq!(heap.bytes(), 10_000);
            assert!(elsewhere(|| heap.bytes()) > 10_000 - BATCH_BYTES);
        });
        assert_eq!(heap.bytes(), 0);
    }
}
