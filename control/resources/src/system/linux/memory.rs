//! Measures memory: that of the machine, or less if a cgroup above this process has a limit (a container, a service
//! with `MemoryMax=`).

use std::path::Path;

use sampan_util::bounded;

use super::cgroup::{directories, field, number};
use crate::Memory;

/// The files of a cgroup version: its limits, its usage, and the reclaimable parts of that in `memory.stat`.
struct Version {
    limits: &'static [&'static str],
    usage: &'static str,
    reclaimable: &'static [&'static str],
}

const VERSIONS: [Version; 2] = [
    Version {
        // Above `memory.high` the kernel throttles the process until it is useless.
        limits: &["memory.max", "memory.high"],
        usage: "memory.current",
        reclaimable: &["active_file ", "inactive_file ", "slab_reclaimable "],
    },
    Version {
        limits: &["memory.limit_in_bytes"],
        usage: "memory.usage_in_bytes",
        reclaimable: &["total_active_file ", "total_inactive_file "],
    },
];

pub(crate) fn memory() -> Memory {
    measure(Path::new("/"))
}

pub(crate) fn anonymous_memory(pid: Option<u32>) -> u64 {
    let process = pid.map_or_else(|| "self".to_owned(), |pid| pid.to_string());
    let status = bounded::read_small_string(format!("/proc/{process}/status")).unwrap_or_default();
    field(&status, "RssAnon:").unwrap_or(0).saturating_mul(1024)
}

fn measure(root: &Path) -> Memory {
    let meminfo = bounded::read_small_string(root.join("proc/meminfo")).unwrap_or_default();
    let bytes = |label| field(&meminfo, label).map(|kibibytes| kibibytes.saturating_mul(1024));
    let mut least = bytes("MemTotal:").zip(bytes("MemAvailable:"));
    for cgroup in directories(root, "memory") {
        let machine = least.map_or(u64::MAX, |(total, _)| total);
        if let Some(found) = VERSIONS.iter().find_map(|version| version.measure(&cgroup)) {
            let available = least.map_or(found.available, |(_, available)| available.min(found.available));
            least = Some((machine.min(found.total), available));
        }
    }
    least.map_or_else(Memory::default, |(total, available)| Memory { total, available })
}

impl Version {
    /// `None` if the cgroup has no limit.
    fn measure(&self, cgroup: &Path) -> Option<Memory> {
        // Version 1 states a missing limit as the largest signed number of whole pages.
        let limits = self.limits.iter().filter_map(|file| number(&cgroup.join(file)));
        let total = limits.filter(|limit| *limit < 1 << 62).min()?;
        let usage = number(&cgroup.join(self.usage)).unwrap_or(0);
        let stat = bounded::read_small_string(cgroup.join("memory.stat")).unwrap_or_default();
        let reclaimable: u64 = self.reclaimable.iter().filter_map(|label| field(&stat, label)).sum();
        Some(Memory { total, available: total.saturating_sub(usage.saturating_sub(reclaimable)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::linux::cgroup::tests::write;

    #[test]
    fn the_tightest_limit_of_the_machine_and_all_cgroups_counts() {
        let root = tempfile::tempdir().unwrap();
        for (file, text, total, available) in [
            ("proc/self/cgroup", "4:memory:/outside\n0::/a/b\n", 0, 0),
            ("proc/meminfo", "MemTotal: 9 kB\nMemFree: 1 kB\nMemAvailable:   4 kB\n", 9216, 4096),
            ("sys/fs/cgroup/a/memory.current", "700\n", 9216, 4096),
            ("sys/fs/cgroup/a/memory.max", "max\n", 9216, 4096),
            ("sys/fs/cgroup/a/memory.max", "1000\n", 1000, 300),
            ("sys/fs/cgroup/a/memory.stat", "inactive_file 100\nactive_file 50\n", 1000, 450),
            ("sys/fs/cgroup/a/b/memory.high", "900\n", 900, 450),
            ("sys/fs/cgroup/memory/memory.usage_in_bytes", "100\n", 900, 450),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n", 900, 450),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "300\n", 300, 200),
        ] {
            write(root.path(), file, text);
            assert_eq!(measure(root.path()), Memory { total, available }, "{file}");
        }
    }

    #[test]
    fn touched_pages_count_as_anonymous_memory() {
        let pages = std::hint::black_box(vec![1_u8; 32 << 20]);
        assert!(anonymous_memory(None) >= pages.len() as u64);
        assert!(anonymous_memory(Some(std::process::id())) >= pages.len() as u64);
    }
}
