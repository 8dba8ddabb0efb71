//! The user's named and detached clusters: a directory for each in `sampan-clusters`, beside the default data directory.
//!
//! ```text
//! cluster.json   the record            lock    locked by the cluster's process
//! data/          the data directory    stdout.log, stderr.log   the output of its last run with --detach
//! ```
//!
//! The lock is a POSIX record lock, for which the kernel names the process that holds it. No process ID is stored, so
//! none that was reused is ever signalled. A process loses such a lock when it closes any descriptor of the file: it
//! must not call [`Entry::process`] while it has a [`ClusterLock`].

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;
use rustix::process::{Flock, FlockType, Pid, Signal, fcntl_getlk, kill_process};
use sampan_kubelet::paths::remove_tree;
use sampan_upgrade::{Directory, control};
use sampan_util::bounded;
use sampan_util::file::{make_private_dir, replace_private};
use serde::{Deserialize, Serialize};

use super::user_kubeconfig;
use sampan_base::data_dir;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::mode::Mode;

/// The name of the cluster in the default data directory.
pub(super) const DEFAULT: &str = "default";
const RECORD: &str = "cluster.json";
const LOCK: &str = "lock";
/// How long a cluster may take to stop: more than its pods' default grace period and all components' timeouts.
const STOP_TIMEOUT: Duration = Duration::from_secs(300);
const STOP_POLL: Duration = Duration::from_millis(10);

/// The place of a cluster in the catalog, which may not exist yet.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The cluster's name.
    pub name: String,
    pub(super) directory: PathBuf,
}

/// What is stored about a cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// The cluster's data directory.
    pub data_dir: PathBuf,
    /// Whether the data directory is deleted with the cluster: not if the user named one that existed already.
    pub(super) owns_data: bool,
    pub(super) slot: Option<u8>,
    /// The administrator's kubeconfig.
    pub kubeconfig: PathBuf,
    /// The user's kubeconfig, while it has the cluster's context.
    pub(super) merged_into: Option<PathBuf>,
    /// The [options that it keeps](super::options).
    #[serde(default)]
    pub(super) options: Vec<String>,
}

/// The exclusive right to run, change or delete a cluster.
#[derive(Debug)]
pub(super) struct ClusterLock {
    pub(super) entry: Entry,
    /// `None` in the namespaces of `--linux`, where the process outside has it.
    _lock: Option<File>,
}

fn root() -> Result<PathBuf, CommandError> {
    Ok(data_dir::choose(Mode::Dev, None)?.with_file_name("sampan-clusters"))
}

/// All clusters, sorted by name.
pub fn list() -> Result<Vec<(Entry, Record)>, CommandError> {
    let root = root()?;
    let found = match std::fs::read_dir(&root) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        found => found.with_context(|| format!("failed to read {}", root.display()))?,
    };
    let mut all = Vec::new();
    for found in found.flatten() {
        let entry = Entry { name: found.file_name().to_string_lossy().into_owned(), directory: found.path() };
        all.extend(entry.record().map(|record| (entry, record)));
    }
    all.sort_by(|a, b| a.0.name.cmp(&b.0.name));
    Ok(all)
}

/// Whether a server runs in a data directory, however it was started.
pub(super) fn is_in_use(data_dir: &Path) -> bool {
    control::is_running(&Directory::new(data_dir))
}

/// The name of a cluster's context in the user's kubeconfig.
pub(super) fn context_of(name: &str) -> String {
    format!("sampan-{name}")
}

impl Entry {
    /// The entry of a valid name.
    pub fn new(name: &str) -> Result<Self, CommandError> {
        Ok(Self { name: name.to_owned(), directory: root()?.join(name) })
    }

    /// `None` if the record is missing or damaged; the next start writes a new one.
    pub(super) fn record(&self) -> Option<Record> {
        serde_json::from_slice(&bounded::read_small(self.directory.join(RECORD)).ok()?).ok()
    }

    /// See [`context_of`].
    pub(crate) fn context(&self) -> String {
        context_of(&self.name)
    }

    /// The lock of the process that runs the cluster, if one does.
    fn lock(&self) -> Option<Flock> {
        let file = File::open(self.directory.join(LOCK)).ok()?;
        fcntl_getlk(&file, &Flock::from(FlockType::WriteLock)).ok()?
    }

    /// The process that runs the cluster, if there is one that this process can see.
    fn process(&self) -> Option<Pid> {
        self.lock()?.pid
    }

    /// Whether a process holds the cluster's lock, or a server uses its data directory.
    pub fn is_running(&self) -> bool {
        self.lock().is_some() || self.record().is_some_and(|record| is_in_use(&record.data_dir))
    }

    pub(super) fn claim(&self) -> Result<ClusterLock, CommandError> {
        let name = &self.name;
        match self.try_lock().with_context(|| format!("failed to lock {}", self.directory.display()))? {
            Some(lock) => Ok(ClusterLock { entry: self.clone(), _lock: Some(lock) }),
            None => Err(CommandError::new(format!(
                "cluster {name} is already running; 'sampan cluster stop {name}' stops it, and --name starts another"
            ))),
        }
    }

    /// The right that the process outside this one's namespaces has claimed.
    pub(super) fn inherit(self) -> ClusterLock {
        ClusterLock { entry: self, _lock: None }
    }

    fn try_lock(&self) -> io::Result<Option<File>> {
        let path = self.directory.join(LOCK);
        loop {
            make_private_dir(&self.directory)?;
            let file = File::options().write(true).create(true).truncate(false).open(&path)?;
            match fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive) {
                Err(Errno::AGAIN | Errno::ACCESS) => return Ok(None),
                locked => locked?,
            }
            // The previous holder may have deleted the cluster.
            let inode = file.metadata()?.ino();
            if path.metadata().is_ok_and(|current| current.ino() == inode) {
                return Ok(Some(file));
            }
        }
    }

    /// Stops the cluster if it runs, and waits for that.
    pub fn stop(&self) -> Result<(), CommandError> {
        self.stopped().map(drop)
    }

    fn stopped(&self) -> Result<ClusterLock, CommandError> {
        let name = &self.name;
        if !self.directory.is_dir() {
            return Err(CommandError::new(format!(
                "cluster {name} not found; 'sampan cluster list' lists them"
            )));
        }
        if let Some(pid) = self.process() {
            match kill_process(pid, Signal::TERM) {
                Err(Errno::SRCH) => {}
                sent => {
                    sent.map_err(io::Error::from).with_context(|| format!("failed to stop cluster {name}"))?
                }
            }
            let deadline = Instant::now() + STOP_TIMEOUT;
            while self.process() == Some(pid) && Instant::now() < deadline {
                std::thread::sleep(STOP_POLL);
            }
        }
        if self.is_running() {
            return Err(CommandError::new(format!(
                "cluster {name} is still running; end its 'sampan dev' where that was started"
            )));
        }
        let claim = self.claim()?;
        // A process that was killed has left its context.
        claim.remove_context();
        Ok(claim)
    }

    /// Stops the cluster and deletes it. Returns its data directory if that is kept, because it is the user's.
    pub fn delete(&self) -> Result<Option<PathBuf>, CommandError> {
        let claim = self.stopped()?;
        let kept = match self.record() {
            Some(record) if record.owns_data => super::remove_data(&record.data_dir).map(|()| None)?,
            record => record.map(|record| record.data_dir),
        };
        claim.remove()?;
        Ok(kept)
    }
}

impl ClusterLock {
    pub(super) fn write(&self, record: &Record) -> Result<(), CommandError> {
        let path = self.entry.directory.join(RECORD);
        let written = serde_json::to_vec(record).map_err(io::Error::from);
        written
            .and_then(|text| replace_private(&path, &text))
            .with_context(|| format!("failed to write {}", path.display()))
    }

    /// Removes the cluster's context from the user's kubeconfig, if it is there. A failure is only printed.
    pub(super) fn remove_context(&self) {
        let Some(mut record) = self.entry.record() else { return };
        let Some(file) = record.merged_into.take() else { return };
        if let Err(error) =
            user_kubeconfig::remove(&file, &self.entry.context()).and_then(|()| self.write(&record))
        {
            error.print();
        }
    }

    /// Removes the entry with all its files.
    pub(super) fn remove(&self) -> Result<(), CommandError> {
        let directory = &self.entry.directory;
        remove_tree(directory).with_context(|| format!("failed to remove {}", directory.display()))
    }
}
