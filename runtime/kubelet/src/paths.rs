//! The node's directories for pods.
//!
//! `DATA/pods/UID/` holds volumes and termination messages, `DATA/logs/NS_NAME_UID/` logs.
//! Data that must not reach the disk (secrets, tokens, `medium: Memory`) is in a tmpfs if the
//! machine has one with enough space; so are the ConfigMaps and small files of Jobs, and the logs with [`LogStorage::Memory`].
//! What the disk cannot take is in the [`Overflow`] directory, under the same relative path.

use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use sampan_store::journal::Journal;
use sha2::{Digest, Sha256};

use crate::config::LogStorage;
use crate::disk::{DiskState, Overflow};
use crate::pod::spec;
use crate::volumes::empty_dir;

/// A tmpfs with less free space than this is not used.
const MIN_TMPFS_SPACE: u64 = 32 << 20;
/// How the names of the files for termination messages begin.
const MESSAGE_PREFIX: &str = "message.";

/// The node's directories.
#[derive(Clone, Debug)]
pub struct Paths {
    data: PathBuf,
    memory: Option<PathBuf>,
    logs: PathBuf,
    overflow: Option<Arc<Overflow>>,
}

impl Paths {
    /// Directories under `data`, and in a tmpfs if the machine has one.
    pub fn new(data: &Path) -> Self {
        let memory = find_tmpfs().map(|root| root.join(memory_name(data)));
        Self { data: data.to_owned(), memory, logs: data.join("logs"), overflow: None }
    }

    /// The same with logs in the given place.
    #[must_use]
    pub fn with_logs(mut self, storage: LogStorage) -> Self {
        match (storage, &self.memory) {
            (LogStorage::Memory, Some(memory)) => self.logs = memory.join("logs"),
            (LogStorage::Memory, None) => {
                tracing::warn!(
                    "container logs are written to disk: this machine has no tmpfs with enough free space"
                );
            }
            (LogStorage::Disk, _) => {}
        }
        self
    }

    /// The same with a place for what the disk cannot take.
    #[must_use]
    pub fn with_overflow(self, overflow: Option<Arc<Overflow>>) -> Self {
        Self { overflow, ..self }
    }

    /// The counterpart of a path on the disk in the overflow directory.
    fn overflowed(&self, on_disk: &Path) -> Option<PathBuf> {
        Some(self.overflow.as_ref()?.root()?.join(on_disk.strip_prefix(&self.data).ok()?))
    }

    /// Where a file or directory is, or is to be created. Running containers may use what the disk has, so that keeps
    /// its place, unless the node has started on a disk in one of the states `abandon`.
    fn locate(&self, on_disk: PathBuf, abandon: &[DiskState]) -> PathBuf {
        let (Some(overflow), Some(in_memory)) = (&self.overflow, self.overflowed(&on_disk)) else {
            return on_disk;
        };
        let exists = |path: &Path| path.symlink_metadata().is_ok();
        let stays = || exists(&on_disk) && !abandon.contains(&overflow.disk_at_start());
        if exists(&in_memory) || !stays() && overflow.is_in_use() { in_memory } else { on_disk }
    }

    /// All places of pods' directories, except those of volumes that are meant to be in memory.
    pub fn all_pods(&self) -> impl Iterator<Item = PathBuf> {
        std::iter::once(self.pods()).chain(self.overflowed(&self.pods()))
    }

    /// The log directory for a pod's next sandbox.
    pub fn new_pod_logs(&self, pod: &Pod) -> PathBuf {
        let usual = self.pod_logs(pod);
        self.overflowed(&usual)
            .filter(|_| self.overflow.as_ref().is_some_and(|it| it.is_in_use()))
            .unwrap_or(usual)
    }

    /// Directories under `data` only.
    #[cfg(test)]
    pub(crate) fn on_disk_only(data: &Path) -> Self {
        Self { data: data.to_owned(), memory: None, logs: data.join("logs"), overflow: None }
    }

    /// All pods' directories.
    pub fn pods(&self) -> PathBuf {
        self.data.join("pods")
    }

    /// All pods' directories in memory, if there is a tmpfs.
    pub fn memory_pods(&self) -> Option<PathBuf> {
        self.memory.as_ref().map(|root| root.join("pods"))
    }

    /// The file in memory with the events that wait for the disk, if there is a tmpfs. Its directory exists from the
    /// node's first pod on.
    pub fn waiting_events(&self) -> Option<PathBuf> {
        self.memory.as_ref().map(|root| root.join("events.log"))
    }

    /// All pods' logs.
    pub fn logs(&self) -> PathBuf {
        self.logs.clone()
    }

    /// All places of logs: an earlier run may have had another [`LogStorage`].
    pub fn all_logs(&self) -> impl Iterator<Item = PathBuf> {
        let usual = std::iter::once(&self.data).chain(&self.memory).map(|root| root.join("logs"));
        usual.chain(self.overflowed(&self.data.join("logs")))
    }

    /// The records of the persistent volumes that this node has mounted.
    pub fn used_volumes(&self) -> PathBuf {
        self.data.join("used-volumes")
    }

    /// The list of containers that ended only because the node was shut down.
    pub fn interrupted(&self) -> PathBuf {
        self.data.join("interrupted.json")
    }

    /// The journal of the node with the directory `data`. A node must make only one.
    pub fn journal(data: &Path) -> Arc<Journal> {
        Arc::new(Journal::new(data.join("journal")))
    }

    /// The node's devices and the containers that hold them.
    pub fn devices(&self) -> PathBuf {
        self.data.join("devices.json")
    }

    /// A pod's directory.
    pub fn pod(&self, uid: &str) -> PathBuf {
        self.pods().join(uid)
    }

    /// A pod's log directory.
    pub fn pod_logs(&self, pod: &Pod) -> PathBuf {
        self.logs().join(format!("{}_{}_{}", spec::namespace(pod), spec::name(pod), spec::uid(pod)))
    }

    /// A volume's directory.
    pub fn volume(&self, uid: &str, plugin: &str, volume: &str) -> PathBuf {
        // The node can write the other kinds of volumes again, and must be able to when their content changes.
        let abandon: &[DiskState] = match plugin {
            empty_dir::PLUGIN => &[DiskState::ReadOnly],
            _ => &[DiskState::ReadOnly, DiskState::Full],
        };
        self.locate(plugin_volumes(&self.pod(uid), plugin).join(volume), abandon)
    }

    /// A volume's directory in memory, if there is a tmpfs with enough space or the directory exists already.
    pub fn memory_volume(&self, uid: &str, plugin: &str, volume: &str) -> Option<PathBuf> {
        let root = self.memory.as_ref()?;
        let path = root.join("pods").join(uid).join(plugin).join(volume);
        let parent = root.parent().unwrap_or(root);
        (path.exists() || free_space(parent) >= MIN_TMPFS_SPACE).then_some(path)
    }

    /// The directory for copies of `subPath` mounts, as they were when their containers started.
    pub fn subpaths(&self, uid: &str) -> PathBuf {
        self.locate(self.pod(uid).join("volume-subpaths"), &[DiskState::ReadOnly, DiskState::Full])
    }

    /// The copy of one `subPath` mount of a container.
    pub fn subpath(&self, uid: &str, volume: &str, container: &str, index: usize) -> PathBuf {
        self.subpaths(uid).join(volume).join(container).join(index.to_string())
    }

    /// A container's directory for [small files](sampan_cri::ContainerConfig::small_files), if there is a tmpfs with enough
    /// space or the directory exists already.
    pub fn small_files(&self, uid: &str, container: &str, attempt: u32) -> Option<PathBuf> {
        self.memory_volume(uid, "small-files", &format!("{container}.{attempt}"))
    }

    /// The file for a container's termination message on the disk. It has no directory of its own, which would cost the device a
    /// block, unless an earlier version has started the container.
    pub fn termination_message(&self, uid: &str, container: &str, attempt: u32) -> PathBuf {
        let earlier = self.pod(uid).join("containers").join(container).join(attempt.to_string());
        if earlier.is_symlink() || earlier.exists() {
            earlier
        } else {
            self.locate(
                self.pod(uid).join(format!("{MESSAGE_PREFIX}{container}.{attempt}")),
                &[DiskState::ReadOnly],
            )
        }
    }

    /// Removes a pod's directories, including its volumes in memory.
    pub fn remove_pod(&self, uid: &str) -> std::io::Result<()> {
        self.remove_memory_volumes(uid).and(self.remove_both(&self.pod(uid)))
    }

    /// Removes a directory of the disk and its counterpart in the overflow directory, even if one of them fails.
    fn remove_both(&self, on_disk: &Path) -> std::io::Result<()> {
        remove_tree(on_disk).and(self.overflowed(on_disk).as_deref().map_or(Ok(()), remove_tree))
    }

    fn remove_memory_volumes(&self, uid: &str) -> std::io::Result<()> {
        let Some(pod) = self.memory_pods().map(|pods| pods.join(uid)) else { return Ok(()) };
        empty_dir::unmount_all(&pod)?;
        remove_tree(&pod)
    }

    /// Removes the node's directory in the tmpfs, which would outlive a deleted data directory.
    pub fn remove_memory(&self) -> std::io::Result<()> {
        for pod in self.memory_pods().and_then(|pods| std::fs::read_dir(pods).ok()).into_iter().flatten() {
            empty_dir::unmount_all(&pod?.path())?;
        }
        for root in crate::system::tmpfs_roots() {
            let directory = root.join(memory_name(&self.data));
            Overflow::unmount(&directory)?;
            remove_tree(&directory)?;
        }
        Ok(())
    }

    /// Removes an ended pod's volumes, the copies of its `subPath` mounts and its empty termination messages. The content
    /// of hostPath volumes is elsewhere and is kept.
    pub fn remove_volumes(&self, uid: &str) -> std::io::Result<()> {
        let pod = self.pod(uid);
        let removed =
            self.remove_both(&pod.join("volumes")).and(self.remove_both(&pod.join("volume-subpaths")));
        remove_empty_messages(&pod);
        removed.and(self.remove_memory_volumes(uid))
    }
}

/// Removes the empty termination messages in a pod's directory, and the directory if nothing else is in it. That of a short
/// pod then never reaches the device. What remains is removed with the pod.
fn remove_empty_messages(pod: &Path) {
    for entry in std::fs::read_dir(pod).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(MESSAGE_PREFIX)
            && entry.metadata().is_ok_and(|file| file.is_file() && file.len() == 0)
        {
            std::fs::remove_file(entry.path()).ok();
        }
    }
    std::fs::remove_dir(pod).ok();
}

/// The folder with the volumes of one type in a pod's directory.
pub(crate) fn plugin_volumes(pod: &Path, plugin: &str) -> PathBuf {
    pod.join("volumes").join(format!("kubernetes.io~{plugin}"))
}

/// Removes a directory with its content; a missing directory is no error.
pub fn remove_tree(directory: &Path) -> std::io::Result<()> {
    match std::fs::remove_dir_all(directory) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// The directories in memory that a service with the directory `data` may have used, as root or as another user.
pub fn memory_directories(data: &Path) -> [PathBuf; 2] {
    ["/run", "/dev/shm"].map(|root| Path::new(root).join(memory_name(data)))
}

/// The node's name in the tmpfs, different for each data directory.
pub(crate) fn memory_name(data: &Path) -> String {
    let absolute = std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
    let digest = Sha256::digest(absolute.as_os_str().as_encoded_bytes());
    let hex = sampan_util::hex::encode(digest.split_at(6).0);
    format!("sampan-{hex}")
}

fn find_tmpfs() -> Option<PathBuf> {
    crate::system::tmpfs_roots()
        .into_iter()
        .find(|path| is_writable(path) && free_space(path) >= MIN_TMPFS_SPACE)
}

pub(crate) fn is_writable(path: &Path) -> bool {
    rustix::fs::access(path, rustix::fs::Access::WRITE_OK | rustix::fs::Access::EXEC_OK).is_ok()
}

fn free_space(path: &Path) -> u64 {
    sampan_util::disk::available_space(path).unwrap_or(0)
}

/// Opens a file that a container made. Its path may contain no link, and cannot lead outside the volume.
///
/// The path is resolved one name at a time, because `openat2` needs Linux 5.6.
pub(crate) fn open_beneath(volume: &Path, inside: &Path) -> std::io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOFOLLOW | OFlags::NOCTTY;
    let (mut current, mut parents) = (OwnedFd::from(File::open(volume)?), Vec::new());
    for component in inside.components() {
        match component {
            Component::CurDir => {}
            Component::Normal(name) => {
                let next = rustix::fs::openat(&current, name, flags, Mode::empty())?;
                parents.push(std::mem::replace(&mut current, next));
            }
            Component::ParentDir => current = parents.pop().ok_or(Errno::XDEV)?,
            Component::RootDir | Component::Prefix(_) => return Err(Errno::XDEV.into()),
        }
    }
    Ok(current.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ended_pod_keeps_its_directory_only_for_a_termination_message() {
        let node = tempfile::tempdir().unwrap();
        let paths = Paths::on_disk_only(node.path());
        for (uid, message) in [("silent", ""), ("other", "bye")] {
            std::fs::create_dir_all(paths.volume(uid, empty_dir::PLUGIN, "v")).unwrap();
            std::fs::write(paths.termination_message(uid, "c", 0), message).unwrap();
            paths.remove_volumes(uid).unwrap();
        }
        assert!(!paths.pod("silent").exists() && paths.termination_message("other", "c", 0).exists());
    }

    #[test]
    fn no_path_leads_out_of_a_volume() {
        let node = tempfile::tempdir().unwrap();
        let volume = node.path().join("volume");
        std::fs::create_dir_all(volume.join("a")).unwrap();
        for file in ["volume/a/file", "file"] {
            std::fs::write(node.path().join(file), "").unwrap();
        }
        std::os::unix::fs::symlink("..", volume.join("up")).unwrap();
        std::os::unix::fs::symlink("a/file", volume.join("link")).unwrap();
        let absolute = node.path().join("file");
        for (path, opens) in [
            ("a/file", true),
            ("./a/../a/file", true),
            ("a/../../file", false),
            ("up/file", false),
            ("link", false),
            (absolute.to_str().unwrap(), false),
        ] {
            assert_eq!(open_beneath(&volume, Path::new(path)).is_ok(), opens, "{path}");
        }
    }
}
