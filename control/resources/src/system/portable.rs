//! Measures with `sysconf`, `getrusage` and resource limits. These say nothing about the memory of other programs, which
//! a desktop system compresses and swaps as needed: only this process counts as using memory.

use std::sync::LazyLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use sampan_util::system::peak_resident_bytes;

use super::Memory;
use crate::limits::SUFFICIENT_MAPS;

/// `OPEN_MAX` of macOS. Depending on its version, it refuses a higher limit of open files, or does not grant all of it.
const MAX_OPEN_FILES: u64 = 10_240;

#[allow(unsafe_code, reason = "rustix has no `sysconf`")]
pub(super) fn memory() -> Memory {
    // SAFETY: the call takes a number and returns one.
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    let total = u64::try_from(pages).unwrap_or(0).saturating_mul(rustix::param::page_size() as u64);
    estimate(total, peak_resident_bytes())
}

/// A peak never falls, so it must not make the machine look exhausted. The node's budget limits what pods take.
fn estimate(total: u64, peak: u64) -> Memory {
    Memory { total, available: total - peak.min(total / 2) }
}

pub(super) fn anonymous_memory(pid: Option<u32>) -> u64 {
    // A new process may begin with the peak of its parent.
    static FIRST: LazyLock<u64> = LazyLock::new(peak_resident_bytes);
    if pid.is_some() {
        return 0;
    }
    let first = *FIRST;
    peak_resident_bytes().saturating_sub(first)
}

pub(super) fn cpu_millis() -> u64 {
    std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64) * 1000
}

pub(super) fn memory_maps() -> u64 {
    SUFFICIENT_MAPS
}

pub(super) fn raise_memory_maps() {}

pub(super) fn restore_memory_maps() -> std::io::Result<()> {
    Ok(())
}

pub(super) fn open_files() -> u64 {
    if let Some(raised) = raised(getrlimit(Resource::Nofile)) {
        // If this fails, the soft limit stays.
        let _ = setrlimit(Resource::Nofile, raised);
    }
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX).min(MAX_OPEN_FILES)
}

/// The limit of open files to ask for, if the present one is lower.
fn raised(limit: Rlimit) -> Option<Rlimit> {
    let wanted = limit.maximum.unwrap_or(u64::MAX).min(MAX_OPEN_FILES);
    (limit.current? < wanted).then_some(Rlimit { current: Some(wanted), ..limit })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_never_looks_exhausted() {
        for (total, peak, available) in [(1000, 100, 900), (1000, 990, 500), (1000, 2000, 500), (0, 100, 0)] {
            assert_eq!(estimate(total, peak), Memory { total, available }, "{peak} of {total}");
        }
    }

    #[test]
    fn the_limit_of_open_files_rises_to_a_finite_number_and_never_falls() {
        for (current, maximum, expected) in [
            (Some(256), None, Some(10_240)),
            (Some(256), Some(4096), Some(4096)),
            (Some(65_536), None, None),
            (None, None, None),
        ] {
            let expected = expected.map(|current| Rlimit { current: Some(current), maximum });
            assert_eq!(raised(Rlimit { current, maximum }), expected, "{current:?} {maximum:?}");
        }
    }
}
