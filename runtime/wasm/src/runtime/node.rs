//! How many pods the runtime can run, by the machine's limits. Pure.

use sampan_engine::layout::Layout;
use sampan_resources::limits::GUARANTEED_DESCRIPTORS;

/// The memory of an idle pod in the node, the control plane and the kernel together, with some reserve.
const MEMORY_PER_POD: u64 = 256 << 10;
/// How a user gets a larger address space.
const MORE_ADDRESS_SPACE: &str = if usize::BITS == 32 {
    "use a 64-bit system and a 64-bit build of sampan"
} else {
    "raise 'ulimit -v', or use a kernel with 48 address bits"
};

/// The machine's capacity for pods.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeFacts {
    /// How many pods the runtime can run at the same time.
    pub max_pods: u64,
    /// The limits that are the reason for it, as messages for the user.
    pub warnings: Vec<String>,
}

/// The capacity that follows from the address space, `maps` memory maps, and the budget's descriptors and memory.
pub(crate) fn facts(layout: &Layout, maps: u64, descriptors: u64, memory: u64) -> NodeFacts {
    // A sixth of the commands is kept for `kubectl exec`, probes and hooks.
    let pods = |commands: u64| commands - commands / 6;
    let limits = [
        (memory / MEMORY_PER_POD, "the allocatable memory", "give sampan more, or lower --kube-reserved"),
        (pods(layout.commands), "the address space", MORE_ADDRESS_SPACE),
        (
            pods(layout.commands_within(maps)),
            "vm.max_map_count",
            "raise it with: sysctl vm.max_map_count=1048576",
        ),
        (descriptors / GUARANTEED_DESCRIPTORS, "the limit of open files", "raise it with: ulimit -n 1048576"),
    ];
    let max_pods = limits.iter().map(|(pods, ..)| *pods).min().unwrap_or(0);
    let tightest = limits.iter().filter(|(pods, ..)| *pods == max_pods);
    let warnings = tightest.map(|(pods, limit, cure)| format!("{limit} allows at most {pods} pods; {cure}"));
    NodeFacts { max_pods, warnings: warnings.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tightest_limit_caps_the_pods_and_is_named() {
        let large = Layout::plan(1 << 47, 24 << 30, 65_530);
        let pi = Layout::plan(1 << 39, 4 << 30, 65_530);
        for (layout, maps, descriptors, memory, expected, limit) in [
            (large, 1 << 20, 300_000, 24 << 30, 20_834, "address space"),
            (large, 65_530, 300_000, 24 << 30, 5_182, "vm.max_map_count"),
            (pi, 65_530, 60_000, 4 << 30, 1_070, "address space"),
            (large, 1 << 20, 820, 24 << 30, 117, "open files"),
            (large, 1 << 20, 820, 25 << 20, 100, "memory"),
            (large, 100, 820, 25 << 20, 0, "vm.max_map_count"),
        ] {
            let facts = facts(&layout, maps, descriptors, memory);
            assert_eq!(facts.max_pods, expected, "{limit}");
            assert!(facts.warnings[0].contains(limit), "{facts:?}");
        }
    }
}
