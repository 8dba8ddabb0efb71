//! Divides the address space among instances. Pure, but for [`Layout::of_this_process`].
//!
//! Code needs no bounds checks if each linear memory has 4 GiB of address space, which takes a kernel with 47 address
//! bits or so. With less, as on many Arm boards, memories get a smaller reservation and the code checks each access.
//! A 32-bit process has 3 GiB or so for everything, and divides that by rules of its own.
//!
//! The threshold for 4 GiB is an address space of 64 TiB. Below it, a memory that outgrows its reservation is copied. A
//! pooled memory cannot be, so there is a pool only if the machine has no room for such a copy anyway.
//!
//! A 32-bit build runs guests in wasmtime's interpreter. All its nodes have the same reservation, so one bytecode fits
//! them all.

use std::sync::LazyLock;

use sampan_resources::limits;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
/// From this size of the address space on, each memory gets all that it can address.
const LARGE_ADDRESS_SPACE: u64 = 1 << 46;
/// The most instances of HTTP handlers and of commands on any machine.
const MAX_HANDLERS: u64 = 1_000;
const MAX_COMMANDS: u64 = 25_000;
/// What the node's own heap, threads and code take of a small address space, at most.
const OWN_ADDRESS_SPACE: u64 = 2 * GIB + 256 * MIB;
/// The reservation of a memory in a 32-bit process. It is fixed, so that all such nodes run the same code.
pub(crate) const RESERVATION_32_BITS: u64 = 4 * MIB;
/// The least and the most bytes that a slot of the pool keeps. A request changes too many pages for fewer to help.
const MIN_KEPT: u64 = 48 << 10;
const MAX_KEPT: u64 = 256 << 10;
/// How many memories a handler may take: two in each of the two pools, and one for baseline code.
const MEMORIES_PER_POOLED_HANDLER: u64 = 5;
/// The least depth that a guest's stack can reach: wasmtime's default.
const MIN_STACK: u64 = 512 << 10;
/// That of a Linux program, and the greatest depth on any machine.
const USUAL_STACK: u64 = 8 * MIB;
const MAX_STACK: u64 = 64 * MIB;
/// The address space of an instance besides its memory and its guest's stack: the host's frames, and guard pages.
const OVERHEAD: u64 = 2 * MIB + 512 * 1024;
/// The memory maps of the process without guests, of a handler's slots in both pools, and of a command.
const OWN_MAPS: u64 = 2_000;
const MAPS_PER_HANDLER: u64 = 20;
const MAPS_PER_COMMAND: u64 = 7;

/// How instances lie in the address space, and how many fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// `None` if memories are not bounded. Compiled code depends on it.
    pub bounded: Option<Bounded>,
    /// How many instances of HTTP handlers may exist at the same time, including idle ones.
    pub handlers: u64,
    /// How many commands fit into the rest of the address space.
    pub commands: u64,
    /// Whether the instances of handlers come from pools.
    pub is_pooled: bool,
    /// The bytes of an ended handler's memory that its slot in the pool keeps. No account has them, so all slots together
    /// keep only a small part of the machine's memory.
    pub kept_per_handler: u64,
    /// The greatest depth of a guest's stack, in bytes. A running guest can take that much before its account notices.
    pub stack: u64,
}

/// The address space of a linear memory, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounded {
    /// What it gets at first.
    reservation: u64,
    /// What it gets beyond its size when it outgrows that, and is copied.
    growth: u64,
    /// What all memories together may have, so that those which were copied leave room for the others.
    total: u64,
}

impl Layout {
    /// The layout for this process. The compiler's process inherits the limits, and so finds the same `bounded`.
    pub fn of_this_process() -> Self {
        static LAYOUT: LazyLock<Layout> = LazyLock::new(|| {
            let plan = if usize::BITS == 32 { Layout::plan_32_bits } else { Layout::plan };
            plan(limits::address_space(), sampan_resources::memory().total, limits::memory_maps())
        });
        *LAYOUT
    }

    /// The layout for so many bytes of address space and of memory, and so many memory maps.
    pub fn plan(address_space: u64, memory: u64, maps: u64) -> Self {
        let handlers = affordable_handlers(memory, maps);
        if address_space >= LARGE_ADDRESS_SPACE {
            let stack = (memory / 16 / MIB * MIB).clamp(USUAL_STACK, MAX_STACK);
            // Each of the two pools has two memories for each handler.
            let memories = (address_space - address_space / 16) / (4 * GIB + 64 * MIB + stack + OVERHEAD);
            return Self {
                is_pooled: true,
                kept_per_handler: affordable_kept(memory, handlers),
                stack,
                bounded: None,
                handlers,
                commands: (memories - 4 * handlers).min(MAX_COMMANDS),
            };
        }
        let reservation = 1 << (address_space / 2048).clamp(8 * MIB, 256 * MIB).ilog2();
        let growth = (address_space / 256).min(4 * GIB);
        // An eighth is kept for memories that have outgrown their reservation.
        let total = address_space / 8;
        let usable = address_space - total - OWN_ADDRESS_SPACE.min(address_space * 3 / 4);
        let layout = Self::within(usable, Bounded { reservation, growth, total }, handlers);
        // A pooled memory cannot outgrow its reservation, but such a machine has no room to copy a full one either.
        if (1..=2 * reservation).contains(&memory) { layout.with_pools(memory) } else { layout }
    }

    /// The same address space with pools, which reserve all their slots at once.
    fn with_pools(self, memory: u64) -> Self {
        let instances = self.handlers + self.commands;
        let handlers = self.handlers.min(instances / 8).max(1);
        let commands = instances.saturating_sub(MEMORIES_PER_POOLED_HANDLER * handlers);
        Self {
            handlers,
            commands,
            is_pooled: true,
            kept_per_handler: affordable_kept(memory, handlers),
            ..self
        }
    }

    /// The layout for a 32-bit process, whose address space is hardly larger than its memory. A quarter is for the node's
    /// own heap, threads and code. The contents of memories get one half of the rest, and stacks and room to grow the other.
    pub fn plan_32_bits(address_space: u64, memory: u64, maps: u64) -> Self {
        let half = (address_space - address_space / 4) / 2;
        let bounded = Bounded { reservation: RESERVATION_32_BITS, growth: RESERVATION_32_BITS, total: half };
        Self::within(half, bounded, affordable_handlers(memory, maps))
    }

    /// Divides `usable` bytes among commands and at most so many handlers.
    fn within(usable: u64, bounded: Bounded, handlers: u64) -> Self {
        let stack = (bounded.reservation / 32).clamp(MIN_STACK, USUAL_STACK);
        let instances = usable / (bounded.reservation + stack + OVERHEAD);
        let handlers = handlers.min(instances / 4).max(1);
        let commands = instances.saturating_sub(handlers).min(MAX_COMMANDS);
        Self { bounded: Some(bounded), handlers, commands, is_pooled: false, kept_per_handler: 0, stack }
    }

    /// The size up to which a memory can grow in place.
    pub fn reservation(&self) -> u64 {
        self.bounded_reservation().unwrap_or(u64::MAX)
    }

    /// The same, but `None` if memories are not bounded.
    pub(crate) fn bounded_reservation(&self) -> Option<u64> {
        self.bounded.map(|bounded| bounded.reservation)
    }

    /// How much more a memory can grow in place after it was copied.
    pub fn reservation_for_growth(&self) -> u64 {
        self.bounded.map_or(0, |bounded| bounded.growth)
    }

    /// The most memory that the address space allows all guests together.
    pub fn memory(&self) -> u64 {
        self.bounded.map_or(u64::MAX, |bounded| bounded.total)
    }

    /// How many commands fit into `maps` memory maps, beside the handlers.
    pub fn commands_within(&self, maps: u64) -> u64 {
        maps.saturating_sub(OWN_MAPS + self.handlers * MAPS_PER_HANDLER) / MAPS_PER_COMMAND
    }
}

/// How many instances of handlers the machine's memory and its limit of memory maps allow.
fn affordable_handlers(memory: u64, maps: u64) -> u64 {
    let by_memory = (memory / MIB).min(128).max(memory / (2 * MIB));
    by_memory.min(maps / 64).clamp(32, MAX_HANDLERS)
}

/// How many bytes each slot of a pool may keep, in whole pages of up to 16 KiB.
fn affordable_kept(memory: u64, handlers: u64) -> u64 {
    let kept = (memory / 32 / handlers).min(MAX_KEPT) / (16 << 10) * (16 << 10);
    if kept < MIN_KEPT { 0 } else { kept }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_32_bit_process_has_room_for_all_instances_at_their_largest() {
        for (address_space, handlers, commands) in [(2 * GIB, 27, 82), (3 * GIB, 41, 123), (4 * GIB, 54, 165)]
        {
            let layout = Layout::plan_32_bits(address_space, GIB, 65_530);
            assert_eq!((layout.handlers, layout.commands), (handlers, commands));
            let overhead =
                layout.reservation().max(layout.reservation_for_growth()) + layout.stack + OVERHEAD;
            assert!(layout.memory() + (handlers + commands) * overhead <= address_space / 4 * 3);
        }
    }

    #[test]
    fn instances_fit_into_the_address_space() {
        for (address_space, memory, reservation, handlers, commands) in [
            (1 << 47, 24 * GIB, u64::MAX, 1_000, 25_000),
            (1 << 47, 64 * MIB, u64::MAX, 64, 25_000),
            (512 * GIB, 4 * GIB, 256 * MIB, 428, 1_284),
            (512 * GIB, 512 * MIB, 256 * MIB, 214, 642),
            (4 * GIB, 512 * MIB, 8 * MIB, 29, 87),
        ] {
            let layout = Layout::plan(address_space, memory, 65_530);
            assert_eq!(layout.memory() < address_space, layout.bounded.is_some());
            assert_eq!(
                (layout.reservation(), layout.handlers, layout.commands),
                (reservation, handlers, commands)
            );
        }
    }

    #[test]
    fn stacks_follow_the_machines_memory_and_its_address_space() {
        for (address_space, memory, stack) in [
            (1 << 47, 24 * GIB, 64 * MIB),
            (1 << 47, 500 * MIB, 31 * MIB),
            (1 << 47, 64 * MIB, 8 * MIB),
            (512 * GIB, 4 * GIB, 8 * MIB),
            (4 * GIB, 512 * MIB, MIB / 2),
        ] {
            assert_eq!(Layout::plan(address_space, memory, 65_530).stack, stack, "{address_space} {memory}");
        }
    }

    #[test]
    fn a_machine_has_pools_unless_a_memory_could_outgrow_its_slot_and_keeps_the_pages_that_it_can_afford() {
        for (address_space, memory, is_pooled, kept_kib) in [
            (1 << 47, 128 * MIB, true, 0),
            (1 << 47, 512 * MIB, true, 64),
            (1 << 47, 24 * GIB, true, 256),
            (512 * GIB, 230 * MIB, true, 48),
            (512 * GIB, 512 * MIB, true, 64),
            (512 * GIB, GIB, false, 0),
            (4 * GIB, 64 * MIB, false, 0),
        ] {
            let layout = Layout::plan(address_space, memory, 65_530);
            assert_eq!((layout.is_pooled, layout.kept_per_handler >> 10), (is_pooled, kept_kib), "{memory}");
        }
    }
}
