//! What the node knows about the directories that containers have mounted: whose size is enforced, which may hang, and
//! which files are open in them.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sampan_cri::VolumeLimit;

use super::gate::{Gate, Gates};
use super::plan::{Entry, Plan};
use super::quota::Quota;
use super::scratch::{Scratch, Spares};
use super::user::{Provider, User};
use super::{FileId, Metadata};
use crate::account::heap::Owner;
use crate::account::{FileThreads, Writer};
use crate::system::Medium;

/// The least time between two events about a full claim.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);
/// The most bytes of a file in [`OwnFiles::small_files`].
const MAX_SMALL_FILE: u64 = 256 << 10;

/// The places of a container's own files.
pub(crate) struct OwnFiles {
    /// Its private directory.
    pub directory: PathBuf,
    /// The same, if it may pass to another container.
    pub scratch: Option<Arc<Scratch>>,
    /// See [`sampan_cri::ContainerConfig::small_files`].
    pub small_files: Option<PathBuf>,
}

/// The volumes of all containers of the node.
#[derive(Default)]
pub(crate) struct Volumes {
    /// By the directories of the volumes.
    quotas: Mutex<HashMap<PathBuf, Arc<Quota>>>,
    /// The regular files that containers have open, by their addresses.
    open: Mutex<HashMap<usize, OpenFile>>,
    pub gates: Gates,
    pub spares: Spares,
}

struct OpenFile {
    mount: Arc<Path>,
    file: Weak<File>,
}

/// A directory that a container has mounted, or the directory of a single file that it mounts.
pub(crate) struct Volume {
    /// The threads of its container.
    pub threads: FileThreads,
    pub read_only: bool,
    /// The user of its container.
    pub(super) user: Arc<User>,
    pub(super) provider: Provider,
    pub(super) id: FileId,
    /// Whether its device has the node's own files or is memory: calls on it return as long as the node works.
    is_local: bool,
    /// Whether other file systems, which may hang, were mounted below it at its container's start.
    pub(super) has_mounts: bool,
    pub(super) quota: Option<Arc<Quota>>,
    /// The gate of its container.
    pub(super) gate: Arc<Gate>,
    /// Its path on the node, without links.
    pub path: Arc<Path>,
    pub is_in_memory: bool,
    /// The most bytes of each of its files.
    pub(super) max_length: Option<u64>,
    /// The private directory that it is in, if that may pass to another container.
    scratch: Option<Arc<Scratch>>,
    node: Arc<Volumes>,
    writer: Arc<dyn Writer>,
    reported_at: Mutex<Option<Instant>>,
}

/// What the volumes of one container have in common.
pub(crate) struct Mounter {
    pub node: Arc<Volumes>,
    pub own: OwnFiles,
    pub user: Arc<User>,
    pub threads: FileThreads,
    pub writer: Arc<dyn Writer>,
}

impl Volumes {
    /// See [`sampan_cri::ContainerRuntime::limit_volume`].
    pub(crate) fn limit(&self, directory: &Path, limit: Option<VolumeLimit>) {
        let mut quotas = self.quotas.lock();
        match (limit, quotas.get(directory)) {
            (Some(limit), Some(quota)) => quota.set_limit(limit),
            (Some(limit), None) => {
                quotas.insert(directory.to_owned(), Arc::new(Quota::new(directory.to_owned(), limit)));
            }
            (None, _) => drop(quotas.remove(directory)),
        }
    }

    /// The bytes and the number of the deleted files that are open in mounts at or below a directory. Blocking.
    pub(crate) fn unlinked(&self, directory: &Path) -> (u64, u64) {
        let Ok(directory) = directory.canonicalize() else { return (0, 0) };
        let files: Vec<Weak<File>> = {
            let open = self.open.lock();
            open.values()
                .filter(|open| open.mount.starts_with(&directory))
                .map(|open| open.file.clone())
                .collect()
        };
        let mut seen = HashSet::new();
        let mut bytes = 0;
        let mut count = 0;
        for file in files.iter().filter_map(|file| file.upgrade()?.metadata().ok()) {
            // A file may be open several times, and counts once.
            if file.nlink() == 0 && seen.insert((file.dev(), file.ino())) {
                bytes += file.blocks() * 512;
                count += 1;
            }
        }
        (bytes, count)
    }

    fn quota_at(&self, path: &Path) -> Option<Arc<Quota>> {
        let quotas = self.quotas.lock();
        path.ancestors().find_map(|directory| quotas.get(directory)).cloned()
    }
}

impl Mounter {
    /// The gate for the writes of a container with this plan.
    pub(super) fn gate(&self, plan: &Plan) -> Arc<Gate> {
        let writable = plan.entries().filter(|entry| !entry.read_only).map(|entry| entry.host.clone());
        // All containers share the table, so none of them is charged for its growth.
        Owner::NODE.run(|| self.node.gates.add(writable.collect()))
    }

    /// The volume for the directory at `path`, which `entry` mounts, or one file of which it mounts. Blocking.
    ///
    /// # Errors
    /// When the directory does not exist any more.
    pub(super) fn mount(&self, path: &Path, entry: &Entry, gate: &Arc<Gate>) -> io::Result<Arc<Volume>> {
        let metadata = Metadata::from(rustix::fs::stat(path)?);
        if !metadata.is_directory() {
            return Err(io::Error::other("it is no longer a directory"));
        }
        let is_in_memory = crate::system::is_in_memory(path);
        let is_small = self.own.small_files.as_deref() == Some(path);
        let is_private = path.starts_with(&self.own.directory);
        let provider = if is_private || is_small {
            Provider::Container
        } else if entry.is_of_machine {
            Provider::Machine
        } else {
            Provider::Node
        };
        Ok(Arc::new(Volume {
            threads: self.threads.clone(),
            read_only: entry.read_only,
            user: self.user.clone(),
            provider,
            id: metadata.id,
            is_local: is_in_memory || metadata.id.0 == fs::metadata(&self.own.directory)?.dev(),
            has_mounts: entry.is_of_machine && !sampan_util::disk::mounts_below(path).is_empty(),
            quota: self.node.quota_at(path),
            gate: gate.clone(),
            path: path.into(),
            is_in_memory,
            max_length: is_small.then_some(MAX_SMALL_FILE),
            scratch: if is_private { self.own.scratch.clone() } else { None },
            node: self.node.clone(),
            writer: self.writer.clone(),
            reported_at: Mutex::default(),
        }))
    }
}

impl Volume {
    /// Whether opening its directory cannot hang.
    pub(crate) fn is_local(&self) -> bool {
        self.is_local
    }

    /// Whether it is the container's own, and ends with it.
    pub(super) fn is_private(&self) -> bool {
        self.provider == Provider::Container
    }

    pub(super) fn medium(&self) -> Medium {
        if self.is_in_memory { Medium::Memory } else { Medium::Disk }
    }

    /// Whether the container's user has the rights of the owner of a file here.
    pub(super) fn owns(&self, file: &Metadata) -> bool {
        self.user.owns(file, self.provider)
    }

    /// Succeeds if the container's user has all the `wanted` permissions on a file here.
    pub(super) fn check_access(&self, file: &Metadata, wanted: u32) -> io::Result<()> {
        self.user.check_access(file, wanted, self.provider)
    }

    /// Whether new files need another owner or group than the node's, and can get it.
    pub(super) fn has_other_user(&self) -> bool {
        self.user.is_node_root() && (self.user.id, self.user.group) != (0, 0)
    }

    /// Its size and the bytes in use, if the size is enforced. Blocking.
    pub(crate) fn usage(&self) -> Option<(u64, u64)> {
        self.quota.as_ref().map(|quota| (quota.limit().bytes, quota.change().used()))
    }

    /// Must be called before a change of a name or of metadata, and before a file is opened for writing.
    pub(super) fn begin_change(&self) -> io::Result<()> {
        if self.read_only {
            return Err(rustix::io::Errno::ROFS.into());
        }
        self.scratch.as_ref().map_or(Ok(()), |scratch| scratch.begin_change())
    }

    pub(super) fn register(&self, file: &Arc<File>) {
        let open = OpenFile { mount: self.path.clone(), file: Arc::downgrade(file) };
        // All containers share the table, so none of them is charged for its growth.
        Owner::NODE.run(|| self.node.open.lock().insert(Arc::as_ptr(file).addr(), open));
    }

    pub(super) fn unregister(&self, file: &Arc<File>) {
        self.node.open.lock().remove(&Arc::as_ptr(file).addr());
    }

    /// Counts a write. Blocking.
    pub(super) fn wrote(&self) -> io::Result<()> {
        if self.is_in_memory { self.writer.wrote_to_memory() } else { Ok(()) }
    }

    /// Whether [`Self::wrote`] has nothing to do now. Does not block.
    pub(super) fn is_memory_counted(&self) -> bool {
        self.writer.is_memory_counted()
    }

    /// The error for a write that does not fit; that is reported.
    pub(super) fn no_space(&self, quota: &Quota) -> io::Error {
        let mut reported_at = self.reported_at.lock();
        if reported_at.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
            *reported_at = Some(Instant::now());
            self.writer.report_full(&quota.limit());
        }
        rustix::io::Errno::NOSPC.into()
    }
}
