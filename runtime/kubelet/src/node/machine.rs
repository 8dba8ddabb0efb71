//! Facts about the machine, from the kernel. What cannot be read is reported as zero or empty.

use std::fs;
use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
pub use sampan_resources::{Memory, cpu_millis, memory};

/// The machine's present usage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// CPU time of all processes since the machine booted.
    pub cpu_nanos: u64,
    /// Memory in use that is not available without swapping.
    pub memory_bytes: u64,
    /// Memory that is available without swapping.
    pub memory_available_bytes: u64,
    /// When the machine booted.
    pub booted_at: Timestamp,
}

/// A file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    /// Its size.
    pub capacity_bytes: u64,
    /// The free space.
    pub available_bytes: u64,
    /// Its inodes.
    pub inodes: u64,
    /// Its free inodes.
    pub inodes_free: u64,
}

/// The machine's present usage.
pub fn usage() -> Usage {
    let memory = memory();
    Usage {
        cpu_nanos: cpu_nanos(&read("/proc/stat")),
        memory_bytes: memory.total.saturating_sub(memory.available),
        memory_available_bytes: memory.available,
        booted_at: booted_at(),
    }
}

/// The file system that contains a directory.
pub fn disk(directory: &Path) -> Disk {
    let existing = directory.ancestors().find(|path| path.exists()).unwrap_or(Path::new("/"));
    rustix::fs::statvfs(existing).map_or_else(
        |_| Disk::default(),
        |stat| Disk {
            capacity_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
            available_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
            inodes: stat.f_files,
            inodes_free: stat.f_favail,
        },
    )
}

/// The machine's huge pages: each page size in bytes with the number of reserved pages.
pub fn huge_pages() -> Vec<(i64, i64)> {
    let pool = |entry: fs::DirEntry| {
        let name = entry.file_name();
        let size: i64 = name.to_str()?.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse().ok()?;
        Some((size * 1024, fs::read_to_string(entry.path().join("nr_hugepages")).ok()?.trim().parse().ok()?))
    };
    fs::read_dir("/sys/kernel/mm/hugepages").into_iter().flatten().flatten().filter_map(pool).collect()
}

/// CPU time of all processes, from the first line of `/proc/stat`: all but the idle time.
fn cpu_nanos(stat: &str) -> u64 {
    let ticks_per_second = rustix::param::clock_ticks_per_second().max(1);
    let ticks: u64 = stat
        .lines()
        .next()
        .and_then(|line| line.strip_prefix("cpu "))
        .map(|fields| {
            let fields = fields.split_whitespace().map(|field| field.parse::<u64>().unwrap_or(0));
            // user nice system idle iowait irq softirq steal; guest time is in user already.
            fields
                .take(8)
                .enumerate()
                .filter(|(index, _)| !matches!(index, 3 | 4))
                .map(|(_, ticks)| ticks)
                .sum()
        })
        .unwrap_or(0);
    ticks.saturating_mul(1_000_000_000 / ticks_per_second)
}

fn booted_at() -> Timestamp {
    let up = read("/proc/uptime")
        .split_whitespace()
        .next()
        .and_then(|text| text.parse::<f64>().ok())
        .unwrap_or(0.0);
    let now = Timestamp::now();
    let up = Duration::try_from_secs_f64(up.max(0.0)).unwrap_or_default();
    let booted = now.checked_sub(up).unwrap_or(now);
    Timestamp::from_second(booted.as_second()).unwrap_or(booted)
}

/// Process ids: the maximum, and how many are in use.
pub fn pids() -> (u64, u64) {
    let most = read("/proc/sys/kernel/pid_max").trim().parse().unwrap_or(0);
    // The fourth field of loadavg: running/total scheduling entities.
    let load = read("/proc/loadavg");
    let taken = load.split_whitespace().nth(3).and_then(|field| field.split_once('/')?.1.parse().ok());
    (most, taken.unwrap_or(0))
}

/// A file's text; empty if the file cannot be read.
pub fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_files_are_parsed() {
        let per_tick = 1_000_000_000 / rustix::param::clock_ticks_per_second();
        assert_eq!(cpu_nanos("cpu  10 1 5 1000 7 2 3 4 0 0\ncpu0 1 1"), 25 * per_tick);
        assert_eq!(cpu_nanos("nonsense"), 0);
    }

    #[test]
    fn this_machine_has_memory_disk_and_processes() {
        let usage = usage();
        assert!(usage.memory_available_bytes > 0 && usage.cpu_nanos > 0);
        assert!(usage.booted_at < Timestamp::now());
        let disk = disk(Path::new("/nowhere/at/all"));
        assert!(disk.capacity_bytes >= disk.available_bytes && disk.capacity_bytes > 0);
        let (most, taken) = pids();
        assert!(most > taken && taken > 0);
    }
}
