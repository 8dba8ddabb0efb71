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
use sampan_util::system::major_faults;
use wasmparser::{Parser, Payload};

/// Exit code: the compiler needs more memory; standard error has the estimate in bytes.
pub(super) const EXIT_OUT_OF_MEMORY: u8 = 66;
/// The largest estimate with which a module is compiled in a page file: that wears flash, and is slow.
pub(super) const MAX_PAGED: u64 = 96 << 20;
/// The memory that the compiler needs even with a page file, in bytes.
pub(super) const MIN_RESIDENT: u64 = 16 << 20;
/// With fewer available bytes, the kernel may have no room for the code of the compiler and the node.
const CODE_MEMORY: u64 = 16 << 20;
/// A compiler that has waited for the disk more often than this is most likely reading its code again and again.
const MAX_MAJOR_FAULTS: u64 = 512;
/// The size of a page file. It is sparse.
const PAGE_FILE: usize = 256 << 20;
/// The least and the most time between two measurements, in nanoseconds. In between, it is the time in which the
/// compiler could use up its room at a byte a nanosecond.
const INTERVAL: (u64, u64) = (5_000_000, 200_000_000);

/// The bytes that a compiler may take beyond what is in use now. It leaves more than the default threshold of
/// eviction, so that no pod is evicted for it.
pub(super) fn spare() -> u64 {
    match sampan_resources::memory() {
        Memory { total: 0, .. } => u64::MAX,
        Memory { total, available } => available.saturating_sub((total / 8).min(128 << 20)),
    }
}

/// Whether a compiler with a heap of `used` bytes pushes its own code out of memory. It can then stay within its limit,
/// and still read many gigabytes for one module.
fn is_thrashing(used: u64, memory: Memory, major_faults: u64) -> bool {
    // A page file would not help a compiler that is small already.
    let is_large = used > MIN_RESIDENT;
    let is_scarce = memory.total != 0 && memory.available < CODE_MEMORY;
    is_large && is_scarce && major_faults > MAX_MAJOR_FAULTS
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

/// Whether a machine with so many bytes of memory can be relied on to compile a module, while it runs other pods.
#[must_use]
pub fn compiles_beside_pods(module: &[u8], memory: u64) -> bool {
    estimate(module) <= memory / 4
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

/// From now on, ends this process if it has more than `limit` bytes, or if others need the machine's memory. If it thrashes,
/// it ends only with `can_page`: where no page file can take over, a slow compiler is better than none.
///
/// # Errors
/// When no thread can be started.
pub(super) fn enforce(limit: u64, can_page: bool) -> io::Result<()> {
    let watch = move || {
        loop {
            let used = anonymous_memory(None);
            let room = limit.saturating_sub(used).min(spare());
            let gives_way = can_page && is_thrashing(used, sampan_resources::memory(), major_faults());
            if room == 0 || gives_way {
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
    fn only_a_large_compiler_that_keeps_reading_in_scarce_memory_thrashes() {
        // The sizes are in MiB.
        for (used, total, available, major_faults, expected) in [
            (40, 64, 10, 600, true),
            (45, 64, 10, 200, false),
            (12, 40, 10, 600, false),
            (40, 512, 64, 600, false),
            (40, 0, 0, 600, false),
        ] {
            let memory = Memory { total: total << 20, available: available << 20 };
            let found = is_thrashing(used << 20, memory, major_faults);
            assert_eq!(found, expected, "{used}, {total}, {available}, {major_faults}");
        }
    }
}
