//! The usage of this process, from `getrusage`.

use crate::process::Usage;

/// The unit of `ru_maxrss` in bytes.
const RESIDENT_UNIT: u64 = if cfg!(target_vendor = "apple") { 1 } else { 1024 };

pub(super) fn process_usage() -> Usage {
    let usage = resource_usage();
    let seconds = |time: libc::timeval| time.tv_sec as f64 + time.tv_usec as f64 / 1e6;
    Usage {
        cpu_seconds: Some(seconds(usage.ru_utime) + seconds(usage.ru_stime)),
        resident_bytes: Some(peak_resident_bytes() as f64),
        start_seconds: None,
    }
}

/// The most resident memory that this process has had. No portable call reports the present amount.
#[must_use]
pub fn peak_resident_bytes() -> u64 {
    u64::try_from(resource_usage().ru_maxrss).unwrap_or(0).saturating_mul(RESIDENT_UNIT)
}

/// How often this process has waited for a page from the disk.
#[must_use]
pub fn major_faults() -> u64 {
    u64::try_from(resource_usage().ru_majflt).unwrap_or(0)
}

/// How many bytes this process has made the kernel read from disks, read-ahead included. macOS reports less.
#[must_use]
pub fn bytes_read_from_disks() -> u64 {
    u64::try_from(resource_usage().ru_inblock).unwrap_or(0).saturating_mul(512)
}

#[allow(unsafe_code, reason = "rustix has no `getrusage`")]
fn resource_usage() -> libc::rusage {
    // SAFETY: the structure has only integers, for which zero is valid. The call writes only to it, and cannot fail with
    // these arguments.
    unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_SELF, &raw mut usage);
        usage
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn touched_pages_are_counted_in_bytes() {
        let pages = std::hint::black_box(vec![1_u8; 32 << 20]);
        assert!((pages.len() as u64..pages.len() as u64 * 1024).contains(&peak_resident_bytes()));
        assert!(process_usage().cpu_seconds.unwrap() > 0.0);
    }
}
