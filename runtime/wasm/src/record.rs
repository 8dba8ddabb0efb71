//! The records of sandboxes and containers on disk, from which a restarted node knows
//! what ran before. Each has one small file, which is written when the container is created and when it ends.
//! A container's record is on the disk before its guest runs, so that no power failure makes the node start it a second time.
//!
//! A restart of the node ends every container. Those that ran are listed as exited (255, `Unknown`), and the kubelet
//! restarts them as the restart policy says.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use sampan_cri::{
    ContainerConfig, ContainerExit, ContainerId, ContainerState, ContainerStatus, PodRef, SandboxConfig,
    SandboxId, SandboxStatus,
};
use sampan_util::file::{AtomicFile, Durability, Mode};
use sampan_util::kept;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Millis(u64);

impl From<SystemTime> for Millis {
    fn from(time: SystemTime) -> Self {
        let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Self(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }
}

impl From<Millis> for SystemTime {
    fn from(millis: Millis) -> Self {
        Self::UNIX_EPOCH + Duration::from_millis(millis.0)
    }
}

/// A sandbox.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SandboxRecord {
    /// Its ID.
    pub id: SandboxId,
    /// Its configuration.
    pub config: SandboxConfig,
    /// When it was created.
    pub created_at: Millis,
}

impl SandboxRecord {
    /// Its status; the record does not know whether it is ready.
    #[must_use]
    pub(crate) fn status(&self, ready: bool) -> SandboxStatus {
        SandboxStatus {
            id: self.id.clone(),
            pod: self.config.pod.clone(),
            attempt: self.config.attempt,
            ready,
            created_at: self.created_at.into(),
            addresses: self.config.addresses.clone(),
        }
    }
}

/// How a container ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ExitRecord {
    code: i32,
    reason: String,
    message: String,
    started_at: Option<Millis>,
    finished_at: Millis,
}

impl From<&ContainerExit> for ExitRecord {
    fn from(exit: &ContainerExit) -> Self {
        Self {
            code: exit.code,
            reason: exit.reason.clone(),
            message: exit.message.clone(),
            started_at: exit.started_at.map(Millis::from),
            finished_at: exit.finished_at.into(),
        }
    }
}

/// A container.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ContainerRecord {
    /// Its ID.
    pub id: ContainerId,
    /// Its sandbox.
    pub sandbox: SandboxId,
    pod: PodRef,
    name: String,
    attempt: u32,
    image: String,
    image_id: String,
    created_at: Millis,
    log_path: PathBuf,
    /// How it ended; missing while it runs, and also if the node ended before it.
    pub exit: Option<ExitRecord>,
}

impl ContainerRecord {
    /// The record of a container.
    #[must_use]
    pub(crate) fn new(
        id: &ContainerId,
        sandbox: &SandboxRecord,
        config: &ContainerConfig,
        created_at: SystemTime,
    ) -> Self {
        Self {
            id: id.clone(),
            sandbox: sandbox.id.clone(),
            pod: sandbox.config.pod.clone(),
            name: config.name.clone(),
            attempt: config.attempt,
            image: config.image.clone(),
            image_id: config.image_id.clone(),
            created_at: created_at.into(),
            log_path: sandbox.config.log_directory.join(&config.log_path),
            exit: None,
        }
    }

    /// Where the container's log is.
    #[must_use]
    pub(crate) fn log_path(&self) -> &Path {
        &self.log_path
    }

    /// Its pod.
    #[must_use]
    pub(crate) fn pod(&self) -> &PodRef {
        &self.pod
    }

    /// Its status with the given state.
    #[must_use]
    pub(crate) fn status(&self, state: ContainerState) -> ContainerStatus {
        ContainerStatus {
            id: self.id.clone(),
            sandbox: self.sandbox.clone(),
            pod: self.pod.clone(),
            name: self.name.clone(),
            attempt: self.attempt,
            image: self.image.clone(),
            image_id: self.image_id.clone(),
            created_at: self.created_at.into(),
            state,
            log_path: self.log_path.clone(),
        }
    }

    /// How it ended, for a later run of the node.
    #[must_use]
    pub(crate) fn past_exit(&self, node_started_at: SystemTime) -> ContainerExit {
        match &self.exit {
            Some(exit) => ContainerExit {
                code: exit.code,
                reason: exit.reason.clone(),
                message: exit.message.clone(),
                started_at: exit.started_at.map(SystemTime::from),
                finished_at: exit.finished_at.into(),
            },
            None => ContainerExit {
                code: 255,
                reason: "Unknown".to_owned(),
                message: "the node stopped before the container ended".to_owned(),
                started_at: Some(self.created_at.into()),
                finished_at: node_started_at,
            },
        }
    }
}

/// A directory in memory for the records and files of containers that start while the disk is full or read-only.
#[derive(Clone)]
pub struct Overflow {
    /// The directory, which need not exist.
    pub directory: PathBuf,
    /// The directory for their logs, which are kept short there, with a subdirectory for each pod.
    pub logs: PathBuf,
    /// Whether new files belong there now. May block.
    pub is_in_use: Arc<dyn Fn() -> bool + Send + Sync>,
}

impl std::fmt::Debug for Overflow {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Overflow").field("directory", &self.directory).finish_non_exhaustive()
    }
}

/// The directory of all records and of containers' private files.
#[derive(Clone, Debug)]
pub(crate) struct Records {
    directory: PathBuf,
    overflow: Option<Overflow>,
}

impl Records {
    /// Opens or creates the directory.
    ///
    /// # Errors
    /// When it cannot be created.
    pub(crate) fn open(directory: PathBuf, overflow: Option<Overflow>) -> io::Result<Self> {
        for name in ["sandboxes", "containers", "files"] {
            fs::create_dir_all(directory.join(name))?;
        }
        // A synced record is lost all the same if its directory is. A disk that cannot sync fails at the first record.
        for parent in directory.ancestors().take(2) {
            drop(sampan_util::file::sync_directory(parent));
        }
        Ok(Self { directory, overflow })
    }

    /// The private directory of a container; it is created when it is needed.
    #[must_use]
    pub(crate) fn files_of(&self, id: &ContainerId) -> PathBuf {
        let in_memory = self.overflow.as_ref().map(|overflow| overflow.directory.join(files_path(id)));
        in_memory.filter(|path| path.exists()).unwrap_or_else(|| self.directory.join(files_path(id)))
    }

    /// The directory in which a container's files are to be created now. An HTTP handler gets them at its first
    /// request, when the disk may no longer take them.
    pub(crate) fn new_files_of(&self, id: &ContainerId) -> PathBuf {
        match self.overflow_in_use() {
            Some(overflow) => overflow.directory.join(files_path(id)),
            None => self.files_of(id),
        }
    }

    /// The log directory for a new container of a pod that has this one.
    pub(crate) fn log_directory(&self, of_pod: &Path) -> PathBuf {
        match (self.overflow_in_use(), of_pod.file_name()) {
            (Some(overflow), Some(name)) => overflow.logs.join(name),
            _ => of_pod.to_owned(),
        }
    }

    /// The places that a relative path may have, the disk first.
    fn places(&self, path: &Path) -> impl Iterator<Item = PathBuf> {
        let overflow = self.overflow.iter().map(|overflow| &overflow.directory);
        std::iter::once(&self.directory).chain(overflow).map(move |directory| directory.join(path))
    }

    fn overflow_in_use(&self) -> Option<&Overflow> {
        self.overflow.as_ref().filter(|overflow| (overflow.is_in_use)())
    }

    /// Writes a record to the disk, or else to memory. One in memory is the newer of the two.
    fn save<T: Serialize>(&self, path: &Path, record: &T) -> io::Result<()> {
        let Err(error) = save(&self.directory.join(path), record) else {
            // A record left in memory would be taken for the newer one.
            if let Some(overflow) = &self.overflow {
                drop(fs::remove_file(overflow.directory.join(path)));
            }
            return Ok(());
        };
        let Some(overflow) = self.overflow_in_use() else { return Err(error) };
        let path = overflow.directory.join(path);
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        save(&path, record)
    }

    /// Writes a sandbox's record.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub(crate) fn save_sandbox(&self, record: &SandboxRecord) -> io::Result<()> {
        self.save(&sandbox_path(&record.id), record)
    }

    /// Writes a container's record.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub(crate) fn save_container(&self, record: &ContainerRecord) -> io::Result<()> {
        self.save(&container_path(&record.id), record)
    }

    /// Removes a sandbox's record.
    pub(crate) fn remove_sandbox(&self, id: &SandboxId) {
        for path in self.places(&sandbox_path(id)) {
            drop(fs::remove_file(path));
        }
    }

    /// Removes a container's record and its private files.
    pub(crate) fn remove_container(&self, id: &ContainerId) {
        for path in self.places(&container_path(id)) {
            drop(fs::remove_file(path));
        }
        self.remove_files(id);
    }

    /// Removes the private files of a container that has ended.
    pub(crate) fn remove_files(&self, id: &ContainerId) {
        for files in self.places(&files_path(id)) {
            if let Err(error) = fs::remove_dir_all(&files)
                && !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ReadOnlyFilesystem)
            {
                tracing::warn!(path = %files.display(), %error, "a container's files could not be removed");
            }
        }
    }

    /// Loads all records. Of two with the same ID, the later one is the newer.
    ///
    /// # Errors
    /// When the directories cannot be read.
    pub(crate) fn load(&self) -> io::Result<(Vec<SandboxRecord>, Vec<ContainerRecord>)> {
        Ok((self.load_all("sandboxes")?, self.load_all("containers")?))
    }

    fn load_all<T: DeserializeOwned>(&self, name: &str) -> io::Result<Vec<T>> {
        let mut records = Vec::new();
        for directory in self.places(Path::new(name)).filter(|directory| directory.exists()) {
            records.extend(load(&directory)?);
        }
        Ok(records)
    }
}

fn files_path(id: &ContainerId) -> PathBuf {
    Path::new("files").join(&id.0)
}

fn sandbox_path(id: &SandboxId) -> PathBuf {
    Path::new("sandboxes").join(format!("{}.json", id.0))
}

fn container_path(id: &ContainerId) -> PathBuf {
    Path::new("containers").join(format!("{}.json", id.0))
}

fn save<T: Serialize>(path: &Path, record: &T) -> io::Result<()> {
    let partial = AtomicFile::create_at(path.with_extension("tmp"), path, Mode::DEFAULT)?;
    partial.commit_with(&kept::to_json(record)?, Durability::Full)
}

fn load<T: DeserializeOwned>(directory: &Path) -> io::Result<Vec<T>> {
    let mut records = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.extension().is_none_or(|end| end != "json") {
            // An incomplete file of an interrupted write.
            let _ = fs::remove_file(&path);
            continue;
        }
        if !path.is_file() {
            continue;
        }
        // Versions before 0.7 did not sync them.
        match kept::read_unsynced_json(&path)? {
            Some(record) => records.push(record),
            None => drop(fs::remove_file(&path)),
        }
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn files_go_to_memory_if_the_disk_fails_before_they_are_created() {
        let root = tempfile::tempdir().unwrap();
        let has_failed = Arc::new(AtomicBool::new(false));
        let memory = root.path().join("memory");
        let failed = Arc::clone(&has_failed);
        let is_in_use = Arc::new(move || failed.load(Ordering::SeqCst));
        let overflow = Overflow { directory: memory.clone(), logs: memory.join("logs"), is_in_use };
        let records = Records::open(root.path().join("disk"), Some(overflow)).unwrap();
        let id = ContainerId("c".to_owned());
        let on_disk = records.new_files_of(&id);
        has_failed.store(true, Ordering::SeqCst);
        let in_memory = records.new_files_of(&id);
        assert!(!on_disk.starts_with(&memory) && in_memory.starts_with(&memory));
        for directory in [&on_disk, &in_memory] {
            fs::create_dir_all(directory).unwrap();
        }
        assert_eq!(records.files_of(&id), in_memory);
        records.remove_files(&id);
        assert!(!on_disk.exists() && !in_memory.exists());
    }
}
