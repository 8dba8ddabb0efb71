//! A pod's volumes in memory (`emptyDir` with `medium: Memory`). They outlive its containers, which all may write them:
//! so they count once in the node's account, and against the limit of the whole pod, as in Kubernetes.
//!
//! They are directories of a tmpfs that others use, too, or have a tmpfs each. They are only walked when the usage of these
//! file systems has changed. Deleted files count until they are closed.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use sampan_cri::MemoryVolumes;

use super::{NodeAccount, OutOfMemory};

/// The least change of the file system's usage for which the volumes are measured again, in bytes.
const REMEASURE_BYTES: u64 = 256 << 10;
/// What the kernel holds for a file besides its pages, in bytes.
const INODE_BYTES: u64 = 1 << 10;

/// Returns the bytes and the number of the deleted files below a directory that guests still have open.
pub(crate) type Unlinked = Box<dyn Fn(&Path) -> (u64, u64) + Send + Sync>;

/// See the module's description.
pub(crate) struct MemoryFiles {
    node: Arc<NodeAccount>,
    volumes: MemoryVolumes,
    unlinked: Unlinked,
    measured: Mutex<Measurement>,
}

#[derive(Default)]
struct Measurement {
    /// The bytes of the whole file systems.
    file_system: u64,
    /// The bytes of the volumes.
    bytes: u64,
}

impl MemoryFiles {
    /// Counts the volumes from now on.
    pub(crate) fn new(node: Arc<NodeAccount>, volumes: MemoryVolumes, unlinked: Unlinked) -> Self {
        Self { node, volumes, unlinked, measured: Mutex::default() }
    }

    /// Whether the volumes have more than the pod's limit, or more than the node has left; `false` during a measurement.
    pub(super) fn are_full(&self) -> bool {
        self.measured.try_lock().is_some_and(|measured| measured.bytes > self.cap())
    }

    fn cap(&self) -> u64 {
        self.volumes.limit_bytes.unwrap_or(u64::MAX).min(self.node.headroom())
    }

    /// The usage of the file systems, if it has changed so much that the volumes must be measured again.
    fn changed_usage(&self, measured: &Measurement) -> Option<u64> {
        let stats =
            self.volumes.directories.iter().filter_map(|path| sampan_util::disk::DiskUsage::of(path).ok());
        let usage: u64 = stats.map(|disk| disk.used + disk.inodes_used * INODE_BYTES).sum();
        let threshold = REMEASURE_BYTES.max(measured.bytes / 64);
        if usage.abs_diff(measured.file_system) < threshold {
            return None;
        }
        Some(usage)
    }

    /// Whether [`Self::check`] would neither measure the volumes nor wait for their measurement.
    pub(super) fn is_up_to_date(&self) -> bool {
        self.measured.try_lock().is_some_and(|measured| self.changed_usage(&measured).is_none())
    }

    /// Brings the node's account up to date. Blocking.
    ///
    /// # Errors
    /// When the volumes have grown, and are full. A guest that only reads or removes files goes on.
    pub(super) fn check(&self) -> Result<(), OutOfMemory> {
        let mut measured = self.measured.lock();
        let Some(file_system) = self.changed_usage(&measured) else { return Ok(()) };
        let unlinked = self.volumes.directories.iter().map(|directory| (self.unlinked)(directory));
        let unlinked: u64 = unlinked.map(|(bytes, files)| bytes + files * INODE_BYTES).sum();
        let bytes = size(&self.volumes.directories) + unlinked;
        let before = measured.bytes;
        *measured = Measurement { file_system, bytes };
        self.node.record(before, bytes);
        if bytes > before && bytes > self.cap() {
            let used = bytes >> 10;
            let cap = self.cap() >> 10;
            return Err(OutOfMemory(format!(
                "the pod's volumes in memory hold {used} KiB, and may have {cap} KiB"
            )));
        }
        Ok(())
    }
}

impl Drop for MemoryFiles {
    fn drop(&mut self) {
        self.node.record(self.measured.get_mut().bytes, 0);
    }
}

/// The memory of all files in these directories. Symbolic links are not followed.
fn size(directories: &[PathBuf]) -> u64 {
    let mut bytes = 0;
    for directory in directories {
        sampan_util::tree::walk(directory, &mut |entry| bytes += INODE_BYTES + entry.allocated);
    }
    bytes
}
