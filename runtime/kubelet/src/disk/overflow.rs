//! The directory in memory for what containers need to start while the node's disk is full or read-only.
//!
//! It is created at its first use, as a tmpfs of its own size if the node may mount. What was placed there stays until
//! its container or pod is removed, or the machine restarts.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use sampan_util::file;

use super::DiskState;
use crate::{paths, system};

/// The directory's name in the node's directory in memory.
const NAME: &str = "overflow";
/// An empty file by which the disk's state is read.
const PROBE: &str = "disk-probe";

/// See the module's description.
#[derive(Debug)]
pub struct Overflow {
    probe: PathBuf,
    /// `None` on a machine without a tmpfs.
    root: Option<PathBuf>,
    at_start: DiskState,
    /// Held while the directory is created.
    creating: Mutex<()>,
}

impl Overflow {
    /// For the kubelet with the directory `data`.
    pub fn new(data: &Path) -> Self {
        let probe = data.join(PROBE);
        let created = file::make_private_dir(data).and_then(|()| std::fs::File::create_new(&probe));
        let at_start = match created {
            Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => DiskState::ReadOnly,
            _ => DiskState::of(&probe),
        };
        let tmpfs = system::tmpfs_roots().into_iter().find(|root| paths::is_writable(root));
        let root = tmpfs.map(|tmpfs| tmpfs.join(paths::memory_name(data)).join(NAME));
        Self { probe, root, at_start, creating: Mutex::new(()) }
    }

    /// The directory, which need not exist.
    pub fn root(&self) -> Option<&Path> {
        self.root.as_deref()
    }

    /// The disk's present state.
    pub fn disk(&self) -> DiskState {
        if self.at_start == DiskState::ReadOnly && !self.probe.exists() {
            return DiskState::ReadOnly;
        }
        DiskState::of(&self.probe)
    }

    /// The disk's state when the node started.
    pub(crate) fn disk_at_start(&self) -> DiskState {
        self.at_start
    }

    /// Whether new files belong here now. If so, the directory exists.
    pub fn is_in_use(&self) -> bool {
        let Some(root) = self.root().filter(|_| self.disk() != DiskState::Writable) else { return false };
        let _creating = self.creating.lock();
        let created = create(root);
        if let Err(error) = &created {
            tracing::warn!(path = %root.display(), %error, "failed to create the directory for pods' files in memory");
        }
        created.is_ok()
    }

    /// Unmounts the directory in a node's directory in memory, if it is mounted.
    pub(crate) fn unmount(memory: &Path) -> io::Result<()> {
        let root = memory.join(NAME);
        if is_mounted(&root) { system::unmount(&root) } else { Ok(()) }
    }
}

fn create(root: &Path) -> io::Result<()> {
    if root.exists() {
        return Ok(());
    }
    file::make_private_dir(root)?;
    let bytes = (sampan_resources::memory().total / 8).clamp(4 << 20, 256 << 20);
    tracing::warn!(path = %root.display(), "the disk takes no new files; containers that start keep theirs in memory");
    if let Err(error) = system::mount_tmpfs(root, bytes) {
        tracing::info!(%error, "pods' files in memory are limited only by the size of the machine's tmpfs");
    }
    Ok(())
}

fn is_mounted(root: &Path) -> bool {
    let device = |path: &Path| path.symlink_metadata().ok().map(|found| found.dev());
    device(root).zip(root.parent().and_then(device)).is_some_and(|(own, parent)| own != parent)
}
