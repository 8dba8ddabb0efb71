//! Applies the manifests in the data directory's subdirectory `manifests`: at the server's start and when they
//! change; objects are pruned when their file is deleted.
//!
//! Each server has its own directory. The applied objects are recorded in the cluster, so that a
//! file which was deleted while the server was off is noticed, and no object is deleted that another
//! server's directory has too. With `FILE.skip` beside a file, that file and its objects are ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use sampan_resources::Lease;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::inventory::{Applied, Inventory, union};
use super::{Applier, DataDeletion, Loaded, Manifest, Outcome, files, order};

/// The directory in the data directory.
pub const DIRECTORY: &str = "manifests";
/// How often the directory is checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The pause before a refused object is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(15);
/// How many errors of one file are logged.
const MAX_ERRORS: usize = 20;

/// Identifies a version of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Stamp {
    modified: Option<SystemTime>,
    length: u64,
    /// Whether there is a `FILE.skip` beside it.
    skipped: bool,
}

/// The files of the directory.
type Stamps = BTreeMap<PathBuf, Stamp>;

/// What the files say.
struct DirectoryContent {
    wanted: Applied,
    /// The objects of the changed files, each with its file's name.
    changed: Vec<(String, Manifest)>,
    /// The files that have errors.
    failed: BTreeSet<PathBuf>,
    _leases: Vec<Lease>,
}

/// Synchronises a server's directory with the cluster.
pub struct DirectorySync {
    path: PathBuf,
    inventory: Inventory,
    applier: Applier,
    /// The files as they were when they were last applied completely.
    done: Stamps,
    /// The errors that were logged already: each is logged once.
    logged: BTreeSet<String>,
    failures: watch::Sender<BTreeSet<PathBuf>>,
}

impl DirectorySync {
    /// The directory of the server with this name.
    pub fn new(data_dir: &Path, server: &str, client: kube::Client) -> Self {
        Self {
            path: data_dir.join(DIRECTORY),
            inventory: Inventory::new(format!("{server}-{DIRECTORY}")),
            applier: Applier::new(client, "sampan-manifests"),
            done: Stamps::new(),
            logged: BTreeSet::new(),
            failures: watch::Sender::default(),
        }
    }

    /// Follows the files that could not be applied at the last try, or the directory if that cannot be read.
    pub fn failures(&self) -> watch::Receiver<BTreeSet<PathBuf>> {
        self.failures.subscribe()
    }

    /// Watches the directory until `shutdown`.
    pub async fn run(mut self, shutdown: CancellationToken) {
        let mut seen: Option<Stamps> = None;
        let mut again: Option<Instant> = None;
        loop {
            let now = match scan(&self.path) {
                Ok(now) => now,
                // An unreadable directory is not an empty one: no object is deleted.
                Err(error) => {
                    self.log_error(format!("{} cannot be read: {error}", self.path.display()));
                    self.failures.send_replace(BTreeSet::from([self.path.clone()]));
                    seen = None;
                    if tokio::time::timeout(POLL_INTERVAL, shutdown.cancelled()).await.is_ok() {
                        return;
                    }
                    continue;
                }
            };
            if seen.as_ref() != Some(&now) || again.is_some_and(|at| Instant::now() >= at) {
                let work = self.reconcile(&now);
                let complete = tokio::select! {
                    complete = work => complete,
                    () = shutdown.cancelled() => return,
                };
                again = (!complete).then(|| Instant::now() + RETRY_DELAY);
                seen = Some(now);
            }
            if tokio::time::timeout(POLL_INTERVAL, shutdown.cancelled()).await.is_ok() {
                return;
            }
        }
    }

    /// Applies and deletes objects according to the files; returns whether everything succeeded.
    async fn reconcile(&mut self, now: &Stamps) -> bool {
        let (before, _) = match self.inventory.read(&self.applier).await {
            Ok(inventory) => inventory,
            Err(error) => {
                return self.log_error(format!("the record of applied objects cannot be read: {error}"));
            }
        };
        let DirectoryContent { mut wanted, changed, mut failed, _leases } = self.read(now, &before).await;
        for (file, manifest) in &changed {
            match self.applier.target(&manifest.object).await {
                Ok(target) => drop(wanted.entry(file.clone()).or_default().insert(target)),
                Err(error) => {
                    self.log_error(manifest.error(error.to_string()).to_string());
                    failed.insert(manifest.location.file.clone());
                    // Until the file is corrected, the objects of its last valid version stay.
                    wanted
                        .entry(file.clone())
                        .or_default()
                        .extend(before.get(file).into_iter().flatten().cloned());
                }
            }
        }
        // The record is written first, so that no object is forgotten if the server stops in the middle.
        let both = union(&before, &wanted);
        if let Err(error) = self.inventory.write(&self.applier, &before, &both).await {
            return self.log_error(format!("failed to record the objects to apply: {error}"));
        }
        for (_, manifest) in &changed {
            match self.applier.apply(&manifest.object).await {
                Ok((_, Outcome::Unchanged, _)) => {}
                Ok((target, outcome, warnings)) => {
                    tracing::info!(%target, file = %manifest.location.file.display(), "{outcome}");
                    warnings.iter().for_each(|warning| tracing::warn!("{}: {warning}", manifest.location));
                }
                Err(error) => {
                    self.log_error(manifest.error(error.to_string()).to_string());
                    failed.insert(manifest.location.file.clone());
                }
            }
        }
        self.failures.send_replace(failed.clone());
        match Box::pin(self.inventory.prune(&self.applier, &wanted, &BTreeSet::new(), DataDeletion::Delete))
            .await
        {
            Ok(pruned) => pruned.iter().for_each(|(target, fate)| tracing::info!(%target, "{fate}")),
            Err(error) => return self.log_error(format!("failed to prune removed objects: {error}")),
        }
        // The other files are not read again, so files that do not fit into memory together are applied in turns.
        self.done.clone_from(now);
        self.done.retain(|path, _| !failed.contains(path));
        if failed.is_empty() {
            self.logged.clear();
        }
        failed.is_empty()
    }

    /// Reads the changed files. The objects of all others are taken from the record.
    async fn read(&mut self, now: &Stamps, before: &Applied) -> DirectoryContent {
        let (mut wanted, mut changed) = (Applied::new(), Vec::new());
        let (mut failed, mut leases) = (BTreeSet::new(), Vec::new());
        for (path, stamp) in now {
            let file = path.strip_prefix(&self.path).unwrap_or(path).to_string_lossy().into_owned();
            let as_before = before.get(&file).cloned();
            if stamp.skipped || (as_before.is_some() && self.done.get(path) == Some(stamp)) {
                wanted.extend(as_before.map(|targets| (file, targets)));
                continue;
            }
            let paths = [path.clone()];
            let loaded = tokio::task::spawn_blocking(move || files::load(&paths)).await;
            let loaded = loaded.unwrap_or_else(|error| Loaded::failure(path, &error.to_string()));
            if loaded.errors.is_empty() {
                leases.extend(loaded.leases);
                wanted.insert(file.clone(), BTreeSet::new());
                changed.extend(loaded.manifests.into_iter().map(|manifest| (file.clone(), manifest)));
            } else {
                wanted.extend(as_before.map(|targets| (file, targets)));
                failed.insert(path.clone());
                for mistake in loaded.errors.iter().take(MAX_ERRORS) {
                    self.log_error(mistake.to_string());
                }
            }
        }
        changed.sort_by_key(|(_, manifest)| order::rank(manifest.kind()));
        DirectoryContent { wanted, changed, failed, _leases: leases }
    }

    /// Logs an error once; always returns false.
    fn log_error(&mut self, what: String) -> bool {
        if self.logged.insert(what.clone()) {
            tracing::error!("{what}");
        }
        false
    }
}

/// The files of the directory and its subdirectories; empty if the directory does not exist.
fn scan(directory: &Path) -> io::Result<Stamps> {
    let mut found = Stamps::new();
    for entry in if_exists(files::entries(directory))?.unwrap_or_default() {
        // The file may be deleted after the directory was listed.
        let Some(metadata) = if_exists(std::fs::metadata(&entry))? else { continue };
        if metadata.is_dir() {
            found.extend(scan(&entry)?);
        } else if metadata.is_file() && files::is_manifest(&entry) {
            let skipped = entry.with_added_extension("skip").exists();
            let stamp = Stamp { modified: metadata.modified().ok(), length: metadata.len(), skipped };
            found.insert(entry, stamp);
        }
    }
    Ok(found)
}

/// The result, or `None` if the file does not exist; other errors are returned.
fn if_exists<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_that_cannot_be_read_is_not_an_empty_one() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(scan(&directory.path().join("none")).unwrap(), Stamps::new());
        let file = directory.path().join("a.yaml");
        std::fs::write(&file, "a: b").unwrap();
        assert!(scan(&file).is_err(), "a file is no folder");
        let before = scan(directory.path()).unwrap();
        std::fs::write(directory.path().join("a.yaml.skip"), "").unwrap();
        let after = scan(directory.path()).unwrap();
        assert_eq!((before.len(), after.len()), (1, 1));
        assert_ne!(before, after);
    }
}
