//! Keeps a release's files from bringing their node under disk pressure, under which no pod starts.

use std::path::Path;

use sampan_kubelet::eviction::Eviction;

use crate::machine::{recorded_reserve, reserve_file};
use crate::model::calls::install::Outcome;

/// An image is expected to take so many times its size: with its download, and compiled or unpacked.
const EXPANSION: u64 = 4;

/// The disk of a data directory, in bytes.
struct Disk {
    free: u64,
    /// The node reports disk pressure if less than this is free.
    reserve: u64,
}

impl Disk {
    fn measure(data_dir: &Path, eviction: &Eviction) -> Option<Self> {
        let disk = sampan_util::disk::DiskUsage::of(data_dir).ok()?;
        Some(Self { free: disk.available, reserve: eviction.disk_threshold(disk.capacity) })
    }
}

/// Records the node's reserve if it has changed.
pub(super) fn record_reserve(data_dir: &Path, eviction: &Eviction) {
    let Some(Disk { reserve, .. }) = Disk::measure(data_dir, eviction) else { return };
    if reserve != recorded_reserve(data_dir)
        && let Err(error) = crate::machine::write(&reserve_file(data_dir), reserve.to_string().as_bytes())
    {
        tracing::warn!(%error, "failed to record the disk space that bundles must leave free");
    }
}

/// Fails unless the reserve stays free after images of so many more bytes are stored.
pub(super) fn check(data_dir: &Path, eviction: &Eviction, image_bytes: u64) -> Result<(), Outcome> {
    let Some(Disk { free, reserve }) = Disk::measure(data_dir, eviction) else { return Ok(()) };
    let needed = image_bytes.saturating_mul(EXPANSION);
    if free >= needed.saturating_add(reserve) {
        return Ok(());
    }
    let [needed, reserve] = [needed, reserve].map(|bytes| bytes.div_ceil(1 << 20));
    Err(Outcome::Failed(format!(
        "not enough disk space: {} MB are free, the images need about {needed} MB more, and pods need {reserve} MB to start",
        free >> 20
    )))
}

#[cfg(test)]
mod tests {
    use sampan_kubelet::eviction::thresholds::{Flags, parse};

    use super::*;

    #[test]
    fn images_must_leave_the_eviction_threshold_free() {
        let directory = tempfile::tempdir().unwrap();
        let keeps = |amount: &str| {
            let hard = format!("nodefs.available<{amount},memory.available<1Ei");
            Eviction {
                thresholds: parse(Flags { hard: Some(&hard), ..Flags::default() }).unwrap(),
                ..Eviction::never()
            }
        };
        for (amount, image_bytes, fits) in [("1Ki", 1024, true), ("1Pi", 0, false), ("1Ki", 1 << 50, false)] {
            assert_eq!(check(directory.path(), &keeps(amount), image_bytes).is_ok(), fits, "{amount}");
        }
        record_reserve(directory.path(), &keeps("2Ki"));
        assert_eq!(recorded_reserve(directory.path()), 2048);
    }
}
