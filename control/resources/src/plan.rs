//! Divides a machine's memory between sampan's own work, the API's objects, and pods. Pure.

const MIB: u64 = 1 << 20;
/// Assumed where the kernel reports nothing.
const UNKNOWN_MACHINE: u64 = 1 << 30;

/// The limits that follow from a machine's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryPlan {
    total: u64,
}

impl MemoryPlan {
    /// The plan for a machine with `total` bytes.
    #[must_use]
    pub fn new(total: u64) -> Self {
        Self { total: if total == 0 { UNKNOWN_MACHINE } else { total } }
    }

    /// The plan for the memory that this process may use.
    #[must_use]
    pub fn of_this_machine() -> Self {
        Self::new(crate::memory().total)
    }

    /// The bytes of the [budget](crate::Budget) for connections, requests and work on files.
    #[must_use]
    pub fn budget(self) -> u64 {
        (self.total / 8).max(4 * MIB)
    }

    /// The bytes of memory that a server's objects may take.
    #[must_use]
    pub fn objects(self) -> u64 {
        (self.total.saturating_sub(32 * MIB) / 8).clamp(3 * MIB, 2048 * MIB)
    }

    /// The bytes of changes that a server gathers before it writes them to its tables. Fewer would wear its flash.
    #[must_use]
    pub fn store_overlay(self) -> u64 {
        (self.total / 64).clamp(MIB, 2 * MIB)
    }

    /// The bytes of its tables that a server caches. A large machine has them in the kernel's cache too.
    #[must_use]
    pub fn store_cache(self) -> u64 {
        (self.total / 128).clamp(MIB / 4, MIB)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_grow_with_the_machine() {
        for (machine, budget, objects) in
            [(40, 5, 3), (64, 8, 4), (256, 32, 28), (0, 128, 124), (32_768, 4096, 2048)]
        {
            let plan = MemoryPlan::new(machine * MIB);
            assert_eq!((plan.budget() / MIB, plan.objects() / MIB), (budget, objects), "{machine}");
        }
        for (machine, overlay, cache) in
            [(24, 1024, 256), (48, 1024, 384), (96, 1536, 768), (4096, 2048, 1024)]
        {
            let plan = MemoryPlan::new(machine * MIB);
            assert_eq!((plan.store_overlay() >> 10, plan.store_cache() >> 10), (overlay, cache), "{machine}");
        }
    }
}
