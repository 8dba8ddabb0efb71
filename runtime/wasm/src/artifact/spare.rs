//! How much memory the node has to spare for the compiler: what the machine has available, or less if a cgroup limits
//! this process (a container, a service with `MemoryMax`).

use std::path::Path;

/// Where cgroups v2 and v1 have the limit, the usage, and the part of it that is reclaimable file cache.
struct Hierarchy {
    controller: &'static str,
    limit: &'static str,
    usage: &'static str,
    cache: [&'static str; 2],
}

const HIERARCHIES: [Hierarchy; 2] = [
    Hierarchy {
        controller: "",
        limit: "memory.max",
        usage: "memory.current",
        cache: ["active_file ", "inactive_file "],
    },
    Hierarchy {
        controller: "memory",
        limit: "memory.limit_in_bytes",
        usage: "memory.usage_in_bytes",
        cache: ["total_active_file ", "total_inactive_file "],
    },
];

/// The spare bytes of the system whose files are under `root`; the maximum if it reports nothing.
pub(super) fn memory(root: &Path) -> u64 {
    let machine =
        number(&root.join("proc/meminfo"), "MemAvailable:").map(|kibibytes| kibibytes.saturating_mul(1024));
    let own = std::fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let in_cgroups = own.lines().filter_map(|line| {
        let (controller, path) = line.split_once(':')?.1.split_once(":/")?;
        let hierarchy = HIERARCHIES.iter().find(|hierarchy| hierarchy.controller == controller)?;
        let mount = root.join("sys/fs/cgroup").join(controller);
        Path::new(path).ancestors().filter_map(|cgroup| hierarchy.spare(&mount.join(cgroup))).min()
    });
    in_cgroups.chain(machine).min().unwrap_or(u64::MAX)
}

impl Hierarchy {
    fn spare(&self, cgroup: &Path) -> Option<u64> {
        let (limit, usage) = (number(&cgroup.join(self.limit), "")?, number(&cgroup.join(self.usage), "")?);
        let cache: u64 = self.cache.iter().filter_map(|name| number(&cgroup.join("memory.stat"), name)).sum();
        Some(limit.saturating_sub(usage.saturating_sub(cache)))
    }
}

/// The number after `label` at the beginning of a file's line.
fn number(file: &Path, label: &str) -> Option<u64> {
    let text = std::fs::read_to_string(file).ok()?;
    text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tightest_limit_counts() {
        let root = tempfile::tempdir().unwrap();
        for (file, text, spare) in [
            ("proc/self/cgroup", "4:memory:/outside\n0::/a/b\n", u64::MAX),
            ("proc/meminfo", "MemTotal: 9 kB\nMemAvailable:   4 kB\n", 4096),
            ("sys/fs/cgroup/a/memory.current", "700\n", 4096),
            ("sys/fs/cgroup/a/memory.max", "max\n", 4096),
            ("sys/fs/cgroup/a/memory.max", "1000\n", 300),
            ("sys/fs/cgroup/a/memory.stat", "inactive_file 100\nactive_file 50\n", 450),
            ("sys/fs/cgroup/memory/memory.usage_in_bytes", "100\n", 450),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "300\n", 200),
        ] {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
            assert_eq!(memory(root.path()), spare, "{file}");
        }
    }
}
