//! The records of sandboxes and containers in the node's journal, from which a restarted node knows what ran before.
//! A container's is written when it is created and when it ends; so is the log of a short run that has no file.
//! A container's record is on the disk before its guest runs, so that no power failure makes the node start it a second time.
//!
//! A restart of the node ends every container. Those that ran are listed as exited (255, `Unknown`), and the kubelet
//! restarts them as the restart policy says.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use sampan_cri::{
    ContainerConfig, ContainerExit, ContainerId, ContainerState, ContainerStatus, PodRef, SandboxConfig,
    SandboxId, SandboxStatus,
};
use sampan_store::journal::{Change, Journal};
use sampan_util::{bounded, kept};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// How the keys in the journal begin. An ID follows.
const SANDBOXES: &str = "sandboxes/";
const CONTAINERS: &str = "containers/";
const LOGS: &str = "logs/";
/// The directory of containers' private directories, and how the names of those begin that may pass to another container.
const FILES: &str = "files";
const REUSABLE: &str = "reusable-";
/// The most bytes of all logs in the journal. It has them in memory too, and finished pods may stay in any number.
const MAX_LOG_BYTES: usize = 256 << 10;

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

/// All records, and the places of containers' private files.
#[derive(Clone, Debug)]
pub(crate) struct Records {
    directory: PathBuf,
    journal: Arc<Journal>,
    overflow: Option<Overflow>,
}

impl Records {
    /// Opens or creates the directory.
    ///
    /// # Errors
    /// When it cannot be created.
    pub(crate) fn open(
        directory: PathBuf,
        journal: Arc<Journal>,
        overflow: Option<Overflow>,
    ) -> io::Result<Self> {
        let files = directory.join(FILES);
        fs::create_dir_all(&files)?;
        // Nobody knows any more whether these are unchanged.
        for entry in fs::read_dir(&files)?.flatten() {
            if entry.file_name().to_string_lossy().starts_with(REUSABLE) {
                remove_tree(&entry.path());
            }
        }
        Ok(Self { directory, journal, overflow })
    }

    /// A new directory for a container's files that may outlast it, unless the disk takes none.
    pub(crate) fn reusable_files_of(&self, id: &ContainerId) -> Option<PathBuf> {
        if self.overflow_in_use().is_some() {
            return None;
        }
        Some(self.directory.join(FILES).join(format!("{REUSABLE}{}", id.0)))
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
    fn places(&self, path: PathBuf) -> impl Iterator<Item = PathBuf> {
        let overflow = self.overflow.iter().map(|overflow| &overflow.directory);
        std::iter::once(&self.directory).chain(overflow).map(move |directory| directory.join(&path))
    }

    fn overflow_in_use(&self) -> Option<&Overflow> {
        self.overflow.as_ref().filter(|overflow| (overflow.is_in_use)())
    }

    /// Writes a record to the journal, or else to memory. One in memory is the newer of the two.
    fn save<T: Serialize>(&self, key: String, record: &T) -> io::Result<()> {
        let name = format!("{key}.json");
        let Err(error) = self.journal.write(vec![Change::set(key, serde_json::to_vec(record)?)]) else {
            // A record left in memory would be taken for the newer one.
            if let Some(overflow) = &self.overflow {
                drop(fs::remove_file(overflow.directory.join(name)));
            }
            return Ok(());
        };
        let Some(overflow) = self.overflow_in_use() else { return Err(error) };
        let path = overflow.directory.join(name);
        fs::create_dir_all(sampan_util::file::parent(&path))?;
        kept::write_json(&path, record)
    }

    /// Writes a sandbox's record.
    ///
    /// # Errors
    /// When it cannot be written.
    pub(crate) fn save_sandbox(&self, record: &SandboxRecord) -> io::Result<()> {
        self.save(format!("{SANDBOXES}{}", record.id.0), record)
    }

    /// Writes a container's record.
    ///
    /// # Errors
    /// When it cannot be written.
    pub(crate) fn save_container(&self, record: &ContainerRecord) -> io::Result<()> {
        self.save(format!("{CONTAINERS}{}", record.id.0), record)
    }

    /// Writes the record of a container that has ended without a log file, after the whole log.
    ///
    /// # Errors
    /// When the journal does not take them, or has no room for more logs.
    pub(crate) fn save_with_log(&self, record: &ContainerRecord, log: Vec<u8>) -> io::Result<()> {
        let stored: usize = self.journal.list(LOGS)?.iter().map(|(_, log)| log.len()).sum();
        if stored + log.len() > MAX_LOG_BYTES {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        let id = &record.id.0;
        let record = Change::set(format!("{CONTAINERS}{id}"), serde_json::to_vec(record)?);
        self.journal.write(vec![Change::set(format!("{LOGS}{id}"), log), record])
    }

    /// Gives a log that is in the journal its file, unless it has that. The journal keeps it, so the file needs no sync.
    /// Returns the path of a file in memory if the disk takes none.
    ///
    /// # Errors
    /// When no file can be written.
    pub(crate) fn restore_log(&self, id: &ContainerId, path: &Path) -> io::Result<Option<PathBuf>> {
        let Some(text) = self.journal.get(&format!("{LOGS}{}", id.0))? else { return Ok(None) };
        let Err(error) = write_unless_present(path, &text) else { return Ok(None) };
        let Some(overflow) = self.overflow_in_use() else { return Err(error) };
        // The path ends with the names of the pod, the container and the file.
        let within = path.ancestors().nth(3).and_then(|logs| path.strip_prefix(logs).ok()).ok_or(error)?;
        let in_memory = overflow.logs.join(within);
        write_unless_present(&in_memory, &text)?;
        Ok(Some(in_memory))
    }

    /// Removes the records of containers with their private files, and then that of their sandbox, if one is given.
    pub(crate) fn remove(&self, containers: &[ContainerId], sandbox: Option<&SandboxId>) {
        let mut keys = Vec::new();
        for id in containers {
            self.remove_files(id);
            keys.extend([LOGS, CONTAINERS].map(|kind| format!("{kind}{}", id.0)));
        }
        keys.extend(sandbox.map(|id| format!("{SANDBOXES}{}", id.0)));
        for path in keys.iter().flat_map(|key| self.places(format!("{key}.json").into())) {
            drop(fs::remove_file(path));
        }
        // What cannot be removed now is found again at the next start, and removed then.
        drop(self.journal.write(keys.into_iter().map(Change::remove).collect()));
    }

    /// Removes the private files of a container that has ended.
    pub(crate) fn remove_files(&self, id: &ContainerId) {
        for files in self.places(files_path(id)) {
            remove_tree(&files);
        }
    }

    /// Loads all records. Of two with the same ID, the later one is the newer.
    ///
    /// # Errors
    /// When the journal or a directory cannot be read.
    pub(crate) fn load(&self) -> io::Result<(Vec<SandboxRecord>, Vec<ContainerRecord>)> {
        Ok((self.load_all(SANDBOXES)?, self.load_all(CONTAINERS)?))
    }

    fn load_all<T: DeserializeOwned>(&self, kind: &str) -> io::Result<Vec<T>> {
        let stored = self.journal.list(kind)?;
        let mut records: Vec<T> =
            stored.iter().filter_map(|(_, value)| serde_json::from_slice(value).ok()).collect();
        for directory in self.places(kind.into()).filter(|directory| directory.is_dir()) {
            records.extend(load_files(&directory)?);
        }
        Ok(records)
    }
}

/// Reads the records that have a file each: those in memory, and those of versions before 0.7. The record of an earlier run
/// never changes, so its file stays until it is removed. A node that goes back to such a version then still knows what ran.
fn load_files<T: DeserializeOwned>(directory: &Path) -> io::Result<Vec<T>> {
    let mut records = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        // Any other file is that of an interrupted write.
        if path.extension().is_some_and(|extension| extension == "json")
            && path.is_file()
            && let Some(record) = kept::read_unsynced_json(&path)?
        {
            records.push(record);
        } else {
            drop(fs::remove_file(&path));
        }
    }
    // This succeeds once the last record is gone.
    drop(fs::remove_dir(directory));
    Ok(records)
}

/// Writes a log's file if it is missing, or a power cut has left it short or zeroed.
fn write_unless_present(path: &Path, text: &[u8]) -> io::Result<()> {
    let found = match bounded::read_small(path) {
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => return Ok(()),
        found => found.unwrap_or_default(),
    };
    let is_other = found.iter().zip(text).any(|(found, byte)| found != byte && *found != 0);
    if is_other || (found.starts_with(text) && path.exists()) {
        return Ok(());
    }
    fs::create_dir_all(sampan_util::file::parent(path))?;
    // Without a truncation, two readers can do this at the same time.
    fs::File::options().write(true).create(true).truncate(false).open(path)?.write_all(text)
}

fn files_path(id: &ContainerId) -> PathBuf {
    Path::new(FILES).join(&id.0)
}

/// Removes a container's private directory, if there is one.
pub(crate) fn remove_tree(files: &Path) {
    if let Err(error) = fs::remove_dir_all(files)
        && !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ReadOnlyFilesystem)
    {
        tracing::warn!(path = %files.display(), %error, "a container's files could not be removed");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn the_journal_takes_logs_only_up_to_its_limit() {
        let root = tempfile::tempdir().unwrap();
        let journal = Arc::new(Journal::new(root.path().join("journal")));
        let records = Records::open(root.path().join("disk"), journal, None).unwrap();
        let save = |id: &str| {
            let record = serde_json::json!({"id": id, "sandbox": "s", "pod": {"namespace": "n", "name": "p", "uid": "u"},
                "name": "c", "attempt": 0, "image": "i", "image_id": "i", "created_at": 0, "log_path": "0.log"});
            records
                .save_with_log(&serde_json::from_value(record).unwrap(), vec![b'x'; MAX_LOG_BYTES / 2])
                .is_ok()
        };
        assert_eq!(["a", "b", "c"].map(save), [true, true, false]);
        records.remove(&[ContainerId("a".to_owned())], None);
        assert!(save("c"));
    }

    #[test]
    fn files_go_to_memory_if_the_disk_fails_before_they_are_created() {
        let root = tempfile::tempdir().unwrap();
        let has_failed = Arc::new(AtomicBool::new(false));
        let memory = root.path().join("memory");
        let failed = Arc::clone(&has_failed);
        let is_in_use = Arc::new(move || failed.load(Ordering::SeqCst));
        let overflow = Overflow { directory: memory.clone(), logs: memory.join("logs"), is_in_use };
        let journal = Arc::new(Journal::new(root.path().join("journal")));
        let records = Records::open(root.path().join("disk"), journal, Some(overflow)).unwrap();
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
