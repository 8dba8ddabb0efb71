//! The mounts and the directories in memory that a stopped node has left for its pods. They must go before its data directory
//! does: a mount may lead to the machine's own files.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use sampan_kubelet::paths::{memory_directories, remove_tree};

use sampan_base::error::{CommandError, WithContext};
use sampan_base::system::{mounts_below, unmount};

/// Removes them.
pub fn remove(data_dir: &Path) -> Result<(), CommandError> {
    unmount_all(mounts_of_pods(data_dir))?;
    for directory in memory_directories(&data_dir.join("kubelet")) {
        unmount_all(mounts_below(&directory))?;
        remove_tree(&directory).with_context(|| format!("{} cannot be removed", directory.display()))?;
    }
    Ok(())
}

/// The mounts of the pods' volumes.
/// Only a service of root mounts volumes. Another user's link must not lead to the machine's own mounts.
pub fn mounts_of_pods(data_dir: &Path) -> Vec<PathBuf> {
    let is_roots = |name: &str| data_dir.join(name).symlink_metadata().is_ok_and(|file| file.uid() == 0);
    if is_roots("kubelet") && is_roots("kubelet/pods") {
        mounts_below(&data_dir.join("kubelet/pods"))
    } else {
        Vec::new()
    }
}

fn unmount_all(mounts: Vec<PathBuf>) -> Result<(), CommandError> {
    // Later mounts may be inside earlier ones.
    for mount in mounts.into_iter().rev() {
        unmount(&mount).with_context(|| format!("failed to unmount {}", mount.display()))?;
    }
    Ok(())
}
