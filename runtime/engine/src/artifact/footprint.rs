//! The memory of the compiler's process: how much a module needs, how much the machine can spare, and the thread that
//! ends the process before it takes more.
//!
//! A resource limit would not do: it counts what the allocator has mapped, which is many times what it uses.
//!
//! As a last resort the process's heap is a mapped file: wasmtime keeps 8 KiB for each finished function, so the
//! toolbox would not compile beside a server in 64 MiB otherwise.

use std::io::{self, Write as _};
use std::path::Path;
use std::ptr::{NonNull, null_mut};
use std::time::Duration;

use mimalloc::{Arena, ExternalMemory};
use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap};
use sampan_resources::{Memory, anonymous_memory};
use wasmparser::{Parser, Payload};

/// Exit code: the compiler needs more memory; standard error has the estimate in bytes.
pub(super) const EXIT_OUT_OF_MEMORY: u8 = 66;
/// The largest estimate with which a module is compiled in a page file: that wears flash, and is slow.
pub(super) const MAX_PAGED: u64 = 96 << 20;
/// The memory that the compiler needs even with a page file, in bytes.
pub(super) const MIN_RESIDENT: u64 = 16 << 20;
/// The bytes that a compiler leaves for its code and the node's, if it can start again with a page file. With less, the
/// kernel reads that code from the disk again and again: many gigabytes for one module.
const CODE_MEMORY: u64 = 12 << 20;
/// The size of a page file. It is sparse.
const PAGE_FILE: usize = 256 << 20;
/// The least and the most time between two measurements, in nanoseconds. In between, it is the time in which the
/// compiler could use up its room at a byte a nanosecond.
const INTERVAL: (u64, u64) = (5_000_000, 200_000_000);

/// The bytes that a compiler may take beyond what is in use now. It leaves more than the default threshold of
/// eviction, so that no pod is evicted for it.
pub(super) fn spare() -> u64 {
    spare_of(sampan_resources::memory(), 0)
}

/// The same for a compiler that leaves at least `reserve` bytes.
fn spare_of(Memory { total, available }: Memory, reserve: u64) -> u64 {
    if total == 0 {
        return u64::MAX;
    }
    let share = (total / 8).min(128 << 20);
    available.saturating_sub(share.max(reserve))
}

/// The bytes that a compiler may take beyond the `used` ones. `can_page` tells whether the node tries a page file after it.
fn room(limit: u64, used: u64, can_page: bool, memory: Memory) -> u64 {
    // A page file does not help a compiler that is small already, and a slow compilation is better than none.
    let reserve = if can_page && used > MIN_RESIDENT { CODE_MEMORY } else { 0 };
    limit.saturating_sub(used).min(spare_of(memory, reserve))
}

/// About how many bytes compiling a module takes on one thread. The factors were measured with programs in Rust, and
/// with the interpreters of Python and JavaScript.
pub(super) fn estimate(module: &[u8]) -> u64 {
    let section = |payload| match payload {
        Payload::CodeSectionStart { count, size, .. } => u64::from(count) * (8 << 10) + u64::from(size) * 24,
        _ => 0,
    };
    let code: u64 = Parser::new(0).parse_all(module).map_while(Result::ok).map(section).sum();
    estimate_without_code(module.len() as u64) + code
}

/// The part of the [`estimate`] that follows from the module's size alone.
pub(super) fn estimate_without_code(size: u64) -> u64 {
    (8 << 20) + 2 * size
}

/// Moves the heap's future allocations into a temporary file in `directory`, so that the kernel can page them out on a
/// machine without swap. Most of them are finished functions, which the compiler reads only once more.
///
/// It has no effect unless mimalloc is the global allocator, and has no arena of its own (`MIMALLOC_ARENA_RESERVE=0`).
///
/// # Errors
/// When the file cannot be created or mapped.
#[allow(unsafe_code, reason = "an allocator is given raw memory")]
pub(super) fn page_to_file(directory: &Path) -> io::Result<()> {
    // mimalloc skips the part before the first aligned address.
    let size = PAGE_FILE + Arena::min_alignment();
    let file = tempfile::tempfile_in(directory)?;
    file.set_len(size as u64)?;
    let access = ProtFlags::READ | ProtFlags::WRITE;
    // SAFETY: the kernel chooses the address, and no other process can open the file. The mapping is zeroed, writable,
    // and never unmapped; as it is pinned, mimalloc makes no system calls on it.
    let arena = unsafe {
        let start = mmap(null_mut(), size, access, MapFlags::SHARED, &file, 0)?;
        madvise(start, size, Advice::Random)?;
        let kind =
            ExternalMemory { committed: true, zeroed: true, pinned: true, ..ExternalMemory::default() };
        NonNull::new(start.cast::<u8>())
            .and_then(|start| Arena::from_external_memory(NonNull::slice_from_raw_parts(start, size), kind))
    };
    arena.map(drop).ok_or_else(|| io::Error::other("the allocator refused the file's mapping"))
}

/// Ends this process, saying that it needs about `needed` bytes.
pub(super) fn exit_out_of_memory(needed: u64) -> ! {
    // This fails if the parent has ended.
    let _ = writeln!(io::stderr(), "{needed}");
    std::process::exit(EXIT_OUT_OF_MEMORY.into())
}

/// From now on, ends this process if it has more than `limit` bytes, or if others need the machine's memory. For `can_page`
/// see [`room`].
///
/// # Errors
/// When no thread can be started.
pub(super) fn enforce(limit: u64, can_page: bool) -> io::Result<()> {
    let watch = move || {
        loop {
            let used = anonymous_memory(None);
            let room = room(limit, used, can_page, sampan_resources::memory());
            if room == 0 {
                exit_out_of_memory(used + used / 4);
            }
            std::thread::sleep(Duration::from_nanos(room.clamp(INTERVAL.0, INTERVAL.1)));
        }
    };
    std::thread::Builder::new().name("memory".to_owned()).spawn(watch).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compiler_leaves_memory_for_code_if_a_page_file_can_take_over() {
        // In MiB: the machine's memory, how much of it is available, and the compiler's.
        for (total, available, used, can_page, expected) in [
            (64, 20, 30, true, 8),
            (64, 10, 40, true, 0),
            (64, 10, 40, false, 2),
            (40, 10, 12, true, 5),
            (256, 40, 40, true, 8),
            // The memory is unknown, so only the limit counts.
            (0, 0, 40, true, 60),
        ] {
            let memory = Memory { total: total << 20, available: available << 20 };
            let found = room(100 << 20, used << 20, can_page, memory);
            assert_eq!(found, expected << 20, "{total}, {available}, {used}, {can_page}");
        }
    }
}
