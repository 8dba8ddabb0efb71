//! The limits of the machine, of cgroups and of the process, from `/proc` and `/sys`.

mod cgroup;
mod memory;

use std::path::Path;

pub(super) use cgroup::cpu_millis;
use cgroup::number;
pub(super) use memory::{anonymous_memory, memory};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::limits::SUFFICIENT_MAPS;

const MAX_MAP_COUNT: &str = "/proc/sys/vm/max_map_count";
/// Has the former value of that setting if a node has raised it since the machine booted.
const FORMER_MAP_COUNT: &str = "/run/sampan-max-map-count";

pub(super) fn memory_maps() -> u64 {
    number(Path::new(MAX_MAP_COUNT)).unwrap_or(SUFFICIENT_MAPS)
}

pub(super) fn raise_memory_maps() {
    let former = memory_maps();
    // Without the permission, the limit stays and caps the number of pods.
    if former < SUFFICIENT_MAPS && std::fs::write(MAX_MAP_COUNT, SUFFICIENT_MAPS.to_string()).is_ok() {
        // Without this record, only a reboot restores the limit.
        let _ = std::fs::write(FORMER_MAP_COUNT, former.to_string());
    }
}

pub(super) fn restore_memory_maps() -> std::io::Result<()> {
    let Some(former) = number(Path::new(FORMER_MAP_COUNT)) else { return Ok(()) };
    if memory_maps() == SUFFICIENT_MAPS {
        std::fs::write(MAX_MAP_COUNT, former.to_string())?;
    }
    std::fs::remove_file(FORMER_MAP_COUNT)
}

pub(super) fn open_files() -> u64 {
    let maximum = getrlimit(Resource::Nofile).maximum;
    // If this fails, the soft limit stays.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::portable;

    #[test]
    fn the_portable_side_finds_the_same_machine() {
        let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap();
        let kibibytes = cgroup::field(&meminfo, "MemTotal:").unwrap();
        // A container may be shown less than the machine has.
        assert!((kibibytes * 1000..kibibytes << 20).contains(&portable::memory().total));
        let cores = rustix::thread::sched_getaffinity(None).unwrap().count();
        assert!((1000..=u64::from(cores) * 1000).contains(&portable::cpu_millis()));
    }
}
