//! The limits of this process: address space, memory maps and open files.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use rustix::process::{Resource, getrlimit};

use crate::Pool;
pub use crate::system::{memory_maps, raise_memory_maps, restore_memory_maps};

/// So many maps are enough for all pods that fit into the largest address space.
pub(crate) const SUFFICIENT_MAPS: u64 = 1_048_576;
/// The descriptors that each container and each service is sure to get: enough for a listening socket, a log, the
/// directories of one instance, and a connection.
pub const GUARANTEED_DESCRIPTORS: u64 = 7;
/// The pool of descriptors has one for each so many bytes of memory: each connection needs buffers.
const MEMORY_PER_DESCRIPTOR: u64 = 64 << 10;

/// The size of the address space in bytes: the kernel's, or `ulimit -v` if that is less.
#[must_use]
pub fn address_space() -> u64 {
    let kernel = crate::system::address_space();
    getrlimit(Resource::As).current.map_or(kernel, |limit| limit.min(kernel))
}

/// The size of the address space near whose end an address lies: a power of two, or for a 32-bit process whole GiB.
pub(crate) fn address_space_around(address: u64) -> u64 {
    if address < 1 << 32 { address.next_multiple_of(1 << 30) } else { address.next_power_of_two() }
}

static KEEPS_LIMIT_OF_OPEN_FILES: AtomicBool = AtomicBool::new(false);

/// Makes [`open_files`] leave the limit as it is, because the process belongs to a program that embeds sampan.
pub fn keep_limit_of_open_files() {
    KEEPS_LIMIT_OF_OPEN_FILES.store(true, Relaxed);
}

/// How many files this process may have open. Raises the soft limit first, unless it must be kept.
#[must_use]
pub fn open_files() -> u64 {
    if KEEPS_LIMIT_OF_OPEN_FILES.load(Relaxed) {
        return getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    }
    crate::system::open_files()
}

/// The descriptors for pods and their clients. The others are the reserve for the API, the store, links between
/// machines and probes. The limit is the process's, so there is one pool, also for several nodes in one process.
#[must_use]
pub fn descriptors() -> Pool {
    static POOL: LazyLock<Pool> = LazyLock::new(|| {
        Pool::new(pooled_descriptors(open_files(), crate::memory().total), GUARANTEED_DESCRIPTORS)
    });
    POOL.clone()
}

fn pooled_descriptors(open_files: u64, memory: u64) -> u64 {
    let affordable = if memory == 0 { u64::MAX } else { memory / MEMORY_PER_DESCRIPTOR };
    let reserve = (open_files / 5).max(128);
    open_files.saturating_sub(reserve).min(affordable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_space_follows_from_the_address_of_a_stack() {
        for (stack, gibibytes) in
            [(0xbe9f_1000, 3), (0xffd0_0000, 4), (0x7e9f_1000, 2), (0x7f_c000_0000, 512)]
        {
            assert_eq!(address_space_around(stack), gibibytes << 30, "{stack:x}");
        }
    }

    #[test]
    fn the_pool_of_descriptors_leaves_a_reserve_and_fits_into_memory() {
        for (open_files, memory, expected) in [
            (1024, 1 << 30, 820),
            (256, 1 << 30, 128),
            (100, 1 << 30, 0),
            (524_288, 256 << 20, 4096),
            (1024, 0, 820),
        ] {
            assert_eq!(pooled_descriptors(open_files, memory), expected, "{open_files} {memory}");
        }
    }
}
