//! What the node knows about the directories that containers have mounted: whose size is enforced, which may hang, and
//! which files are open in them.

use std::collections::{HashMap, HashSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sampan_cri::VolumeLimit;

use super::MaterialisedFiles;
use super::gate::{Gate, Gates};
use super::quota::{FileId, Quota, identity};
use super::scratch::{Scratch, Spares};
use crate::account::heap::Owner;
use crate::account::{FileThreads, Writer};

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

/// A preopened directory of a container, or the directory of a single file that it mounts.
pub(crate) struct Volume {
    /// The threads of its container.
    pub threads: FileThreads,
    pub read_only: bool,
    /// Its device, if that has the node's own files or is memory: calls on it return as long as the node works.
    pub(super) local_device: Option<u64>,
    pub(super) quota: Option<Arc<Quota>>,
    /// The gate of its container.
    pub(super) gate: Arc<Gate>,
    /// The single files that are mounted in it.
    pub(super) mounted_files: Vec<MountedFile>,
    /// Its path on the node, without links.
    pub(super) path: Arc<Path>,
    pub(super) is_in_memory: bool,
    /// The most bytes of each of its files.
    pub(super) max_length: Option<u64>,
    /// The private directory that it is in, if that may pass to another container.
    scratch: Option<Arc<Scratch>>,
    node: Arc<Volumes>,
    writer: Arc<dyn Writer>,
    reported_at: Mutex<Option<Instant>>,
}

/// A file that is mounted within a preopened directory.
pub(super) struct MountedFile {
    /// The directory that has the mount point.
    pub parent: FileId,
    /// The name of the mount point.
    pub name: OsString,
    /// The directory that has the file itself. A guest must never get a handle of it.
    pub source: Arc<Volume>,
    /// The file's name there.
    pub source_name: PathBuf,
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
            if file.nlink() == 0 && seen.insert(identity(&file)) {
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

    /// A volume for each preopened directory of a container. Blocking.
    ///
    /// # Errors
    /// When a directory does not exist any more.
    pub(crate) fn mount(
        self: &Arc<Self>,
        files: &MaterialisedFiles,
        own: &OwnFiles,
        threads: &FileThreads,
        writer: &Arc<dyn Writer>,
    ) -> io::Result<Arc<[Arc<Volume>]>> {
        // The paths of mounts have no links.
        let private = own.directory.canonicalize()?;
        let small_files = own.small_files.as_deref().map(Path::canonicalize).transpose()?;
        let own_device = fs::metadata(&private)?.dev();
        let directories =
            files.preopens.iter().filter(|preopen| !preopen.read_only).map(|preopen| &preopen.host);
        let sources =
            files.mount_points.iter().filter(|point| !point.file.read_only).map(|point| &point.file.host);
        // All containers share the table, so none of them is charged for its growth.
        let gate = Owner::NODE.run(|| self.gates.add(directories.chain(sources).cloned().collect()));
        let volume = |path: &Path, read_only: bool, mounted_files: Vec<MountedFile>| {
            let device = fs::metadata(path)?.dev();
            let is_in_memory = crate::system::is_in_memory(path);
            let is_local = is_in_memory || device == own_device;
            io::Result::Ok(Arc::new(Volume {
                threads: threads.clone(),
                read_only,
                local_device: if is_local { Some(device) } else { None },
                quota: self.quota_at(path),
                gate: gate.clone(),
                mounted_files,
                path: path.into(),
                is_in_memory,
                max_length: (small_files.as_deref() == Some(path)).then_some(MAX_SMALL_FILE),
                scratch: if path.starts_with(&private) { own.scratch.clone() } else { None },
                node: self.clone(),
                writer: writer.clone(),
                reported_at: Mutex::default(),
            }))
        };
        let mut volumes = Vec::new();
        for preopen in &files.preopens {
            let mut mounted_files = Vec::new();
            for point in files.mount_points.iter().filter(|point| point.preopen == preopen.guest) {
                let file = &point.file;
                mounted_files.push(MountedFile {
                    parent: point.parent,
                    name: Path::new(&file.guest).file_name().unwrap_or_default().into(),
                    source: volume(sampan_util::file::parent(&file.host), file.read_only, Vec::new())?,
                    source_name: file.host.file_name().unwrap_or_default().into(),
                });
            }
            volumes.push(volume(&preopen.host, preopen.read_only, mounted_files)?);
        }
        Ok(volumes.into())
    }
}

impl Volume {
    /// Whether opening its directory cannot hang.
    pub(crate) fn is_local(&self) -> bool {
        self.local_device.is_some()
    }

    /// Its size and the bytes in use, if the size is enforced. Blocking.
    pub(crate) fn usage(&self) -> Option<(u64, u64)> {
        self.quota.as_ref().map(|quota| (quota.limit().bytes, quota.change().used()))
    }

    /// Must be called before a change of a name, and before a file is opened for writing.
    pub(super) fn begin_change(&self) -> io::Result<()> {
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
