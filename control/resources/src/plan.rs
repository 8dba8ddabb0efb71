//! Divides a machine's memory between sampan's own work, the API's objects, and pods. Pure.

const MIB: u64 = 1 << 20;
/// Assumed where the kernel reports nothing.
const UNKNOWN_MACHINE: u64 = 1 << 30;

/// The most that is reserved. A machine where this is reached has room for eviction to react in time.
const MAX_RESERVED: u64 = 256 * MIB;

/// What a process does besides running pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It has the control plane and the objects.
    Server,
    /// It is only a node.
    Agent,
}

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

    /// The bytes that pods cannot have, beyond the default threshold of eviction.
    #[must_use]
    pub fn reserved(self, role: Role) -> u64 {
        // Measured as docs/requirements.md says: the idle heap with the kernel's memory, and the code in regular use.
        let (idle, code, objects) = match role {
            Role::Server => (18 * MIB, 26 * MIB, self.objects()),
            Role::Agent => (12 * MIB, 14 * MIB, 0),
        };
        // Eviction keeps a tenth of the machine available, and code in the page cache counts as available.
        let code = code.saturating_sub(self.total / 10);
        (idle + code + objects + self.budget()).next_multiple_of(MIB).min(MAX_RESERVED)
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
    }

    #[test]
    fn the_working_set_the_budget_and_the_objects_are_reserved() {
        for (machine, server, agent) in
            [(40, 48, 27), (64, 50, 28), (128, 60, 30), (256, 79, 44), (4096, 256, 256)]
        {
            let reserved =
                [Role::Server, Role::Agent].map(|role| MemoryPlan::new(machine * MIB).reserved(role));
            assert_eq!(reserved, [server * MIB, agent * MIB], "{machine}");
        }
    }
}
