//! Reads `/proc`, `/sys` and `/etc`, and mounts file systems. What cannot be read is reported as zero or empty.

use std::ffi::CString;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use rustix::mount::{MountFlags, UnmountFlags};
use sampan_util::bounded;
use sampan_util::disk::DiskUsage;

use super::Identity;
use crate::volumes::usage::MIN_ENTRY_BYTES;

pub(super) fn huge_pages() -> Vec<(i64, i64)> {
    let pool = |entry: fs::DirEntry| {
        let name = entry.file_name();
        let size: i64 = name.to_str()?.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse().ok()?;
        Some((
            size * 1024,
            bounded::read_small_string(entry.path().join("nr_hugepages")).ok()?.trim().parse().ok()?,
        ))
    };
    fs::read_dir("/sys/kernel/mm/hugepages").into_iter().flatten().flatten().filter_map(pool).collect()
}

/// CPU time of all processes, from the first line of `/proc/stat`: all but the idle time.
fn busy_nanos(stat: &str) -> u64 {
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

pub(super) fn cpu_nanos() -> u64 {
    busy_nanos(&read("/proc/stat"))
}

pub(super) fn uptime() -> Duration {
    let seconds = read("/proc/uptime").split_whitespace().next().and_then(|text| text.parse::<f64>().ok());
    Duration::try_from_secs_f64(seconds.unwrap_or(0.0)).unwrap_or_default()
}

pub(super) fn pids() -> (u64, u64) {
    let most = read("/proc/sys/kernel/pid_max").trim().parse().unwrap_or(0);
    // The fourth field of loadavg: running/total scheduling entities.
    let load = read("/proc/loadavg");
    let taken = load.split_whitespace().nth(3).and_then(|field| field.split_once('/')?.1.parse().ok());
    (most, taken.unwrap_or(0))
}

/// A file's text; empty if the file cannot be read.
fn read(path: &str) -> String {
    bounded::read_small_string(path).unwrap_or_default()
}

pub(super) fn inodes(stat: &DiskUsage) -> (u64, u64) {
    (stat.inodes, stat.inodes_available)
}

pub(super) fn identity() -> Identity {
    let line = |path: &str| read(path).trim().to_owned();
    let machine_id = [line("/etc/machine-id"), line("/var/lib/dbus/machine-id")]
        .into_iter()
        .find(|id| !id.is_empty())
        .unwrap_or_default();
    let uuid = line("/sys/class/dmi/id/product_uuid");
    Identity {
        boot_id: line("/proc/sys/kernel/random/boot_id"),
        system_uuid: if uuid.is_empty() { machine_id.clone() } else { uuid },
        machine_id,
        os_image: os_name(&read("/etc/os-release")),
    }
}

/// The operating system's name from `/etc/os-release`.
fn os_name(os_release: &str) -> String {
    os_release
        .lines()
        .find_map(|line| line.strip_prefix("PRETTY_NAME="))
        .map_or("Linux", |name| name.trim_matches('"'))
        .to_owned()
}

pub(super) fn tmpfs_roots() -> Vec<PathBuf> {
    let runtime = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
    let root = rustix::process::geteuid().is_root().then(|| PathBuf::from("/run"));
    let candidates = root.into_iter().chain(runtime).chain([PathBuf::from("/dev/shm")]);
    candidates.filter(|path| is_tmpfs(path)).collect()
}

fn is_tmpfs(path: &Path) -> bool {
    const TMPFS_MAGIC: u32 = 0x0102_1994;
    rustix::fs::statfs(path)
        .is_ok_and(|stat| u32::try_from(stat.f_type).is_ok_and(|kind| kind == TMPFS_MAGIC))
}

pub(super) fn mount_tmpfs(path: &Path, bytes: u64) -> io::Result<()> {
    // `size` does not count directories and empty files. A 32-bit kernel refuses more than 4,194,303 inodes.
    let inodes = (bytes / MIN_ENTRY_BYTES).clamp(64, 4_000_000);
    let options = CString::new(format!("size={bytes},nr_inodes={inodes}"))?;
    Ok(rustix::mount::mount(
        "tmpfs",
        path,
        "tmpfs",
        MountFlags::NODEV | MountFlags::NOSUID,
        options.as_c_str(),
    )?)
}

pub(super) fn unmount(path: &Path) -> io::Result<()> {
    Ok(rustix::mount::unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::portable;

    #[test]
    fn the_kernels_files_are_parsed() {
        let per_tick = 1_000_000_000 / rustix::param::clock_ticks_per_second();
        assert_eq!(busy_nanos("cpu  10 1 5 1000 7 2 3 4 0 0\ncpu0 1 1"), 25 * per_tick);
        assert_eq!(busy_nanos("nonsense"), 0);
    }

    #[test]
    fn the_systems_name_is_read() {
        assert_eq!(
            os_name("ID=debian\nPRETTY_NAME=\"Debian GNU/Linux 13 (trixie)\"\n"),
            "Debian GNU/Linux 13 (trixie)"
        );
        assert_eq!(os_name(""), "Linux");
    }

    #[test]
    fn the_portable_side_knows_cpu_time_uptime_and_the_kernel() {
        assert!(portable::cpu_nanos() > 0);
        assert!(portable::uptime() > Duration::ZERO);
        assert!(portable::identity().os_image.starts_with("Linux "));
    }
}
