//! Restores a snapshot on a stopped server, wholly or not at all.
//!
//! [`Restore::run`] first writes the database's snapshot, the keys and all directories to temporary places, which changes nothing
//! for the server. Then it writes a record of them. Whoever finds that record, the command or the next start, puts all of them in
//! their places and removes it last. So a server never serves a part of a snapshot.

mod claims;
mod database;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use sampan_backup::KeyFiles;
use sampan_kubelet::paths::Paths;
use sampan_recovery::machine::{Machine, OnExisting, Plan, Staged};
use sampan_recovery::{PartsReader, RecoveryError, Survey};
use sampan_store::Revision;
use sampan_util::{bounded, file, kept};
use sampan_volumes::data::WORK;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWriteExt as _};

use self::claims::SavedClaims;
pub use self::claims::list;
use self::database::{RebuildError, Rebuilt};
use super::cluster_keys::{self, KeyChange};
use super::restored::Restored;
use crate::stopped::check_stopped;
use sampan_base::data_dir::REPLACED_PREFIX;
use sampan_base::error::{CommandError, WithContext};
use sampan_config::args::OnOtherKeys;

/// The record, in the data directory.
const RECORD: &str = "runtime/restore.json";
/// The most bytes of the record, which has the cluster's volumes.
const MAX_RECORD: u64 = 64 << 20;
/// The staged keys, in the data directory's [`WORK`].
const KEYS: &str = "keys";

/// The right to restore in a data directory. A server that starts waits until it is dropped.
pub struct Lock(#[expect(dead_code, reason = "it is held for the lock on it")] File);

impl Lock {
    /// Waits for it.
    pub async fn acquire(data_dir: &Path) -> Result<Self, CommandError> {
        let failed = || format!("failed to lock the data directory {}", data_dir.display());
        let directory = File::open(data_dir).with_context(failed)?;
        let locked = tokio::task::spawn_blocking(move || directory.lock().map(|()| Self(directory))).await;
        locked.with_context(failed)?.with_context(failed)
    }
}

/// A restore that has not begun.
pub struct Restore<'a> {
    /// The snapshot, as the user has named it.
    pub source: &'a str,
    /// The stopped server.
    pub machine: Machine,
    /// Whether it takes the place of the snapshot's node.
    pub is_successor: bool,
    /// The snapshot's keys, if it has any.
    pub keys: Option<KeyFiles>,
    /// What happens if the machine has other keys.
    pub on_other_keys: Option<OnOtherKeys>,
    /// What happens to claims that have data.
    pub on_existing: OnExisting,
    /// The name under which replaced data is kept.
    pub label: String,
}

/// A restore that is complete.
pub struct Finished {
    /// The snapshot, as the user has named it.
    pub source: String,
    /// Its hash, unless it is etcd's.
    pub sha256: Option<String>,
    /// The revision of the restored database.
    pub revision: Revision,
    /// A line about the keys, if there is something to say.
    pub of_keys: String,
    /// Lines about the claims and the directories.
    pub of_data: Vec<String>,
    /// The directories that could not be restored, each with the reason.
    pub blocked: Vec<String>,
}

/// The content of [`RECORD`].
#[derive(Serialize, Deserialize)]
struct Record {
    source: String,
    sha256: Option<String>,
    /// When the snapshot was saved, unless it is etcd's.
    created: Option<Timestamp>,
    machine: Machine,
    is_successor: bool,
    key_change: KeyChange,
    /// The directory for the keys, the database and the server's own directories that are replaced.
    aside: PathBuf,
    /// The staged snapshot of the database. Another restore removes it first, and stages its own under another name.
    database: PathBuf,
    staged: Staged,
    claims: Option<SavedClaims>,
    /// The new database, once it is in place.
    rebuilt: Option<Rebuilt>,
}

impl Restore<'_> {
    /// Restores the database's `snapshot`, and the parts of the surveyed backup that has it.
    pub async fn run(
        self,
        _: &Lock,
        snapshot: &mut (dyn AsyncRead + Send + Unpin),
        backup: Option<(&Survey, PartsReader)>,
    ) -> Result<Finished, CommandError> {
        let machine = self.machine.clone();
        let was_pending = machine.data_dir.join(RECORD).exists();
        let mut record = match Box::pin(self.stage(snapshot, backup)).await {
            Ok(record) => record,
            Err(error) if was_pending => return Err(error),
            Err(error) => {
                drop(machine.remove_leftovers());
                return Err(error);
            }
        };
        record.write()?;
        let has_same_keys = matches!(record.key_change, KeyChange::None | KeyChange::Keep);
        match Box::pin(record.finish()).await {
            Ok(finished) => Ok(finished),
            Err(RebuildError::Unchanged(error)) if has_same_keys && !was_pending => {
                record.remove()?;
                Err(error)
            }
            Err(error) => Err(unfinished(&record.source, error.into())),
        }
    }

    async fn stage(
        self,
        snapshot: &mut (dyn AsyncRead + Send + Unpin),
        backup: Option<(&Survey, PartsReader)>,
    ) -> Result<Record, CommandError> {
        let (machine, data_dir) = (&self.machine, &self.machine.data_dir);
        let key_change = match &self.keys {
            Some(keys) => cluster_keys::plan(data_dir, keys, self.on_other_keys)?,
            None => KeyChange::None,
        };
        let failed = || "nothing was restored".to_owned();
        let aside = data_dir.join(format!("{REPLACED_PREFIX}{}", Timestamp::now().as_millisecond()));
        let survey = backup.as_ref().map(|(survey, _)| *survey);
        // The images and the manifests go with the keys. A new machine may have the factory's, which are older.
        let on_directory = match (key_change, self.on_existing) {
            (KeyChange::Replace, _) | (KeyChange::Add, OnExisting::Refuse) => OnExisting::Replace,
            (_, chosen) => chosen,
        };
        let plan =
            || survey.map(|survey| Plan::new(survey, machine, self.on_existing, on_directory)).transpose();
        // This refusal must leave an interrupted restore its files. The room is measured without them.
        if let Err(error @ RecoveryError::HasData(_)) = plan() {
            return Err(explain(&failed(), error));
        }
        machine
            .remove_leftovers()
            .with_context(|| "failed to remove what an interrupted restore has left".to_owned())?;
        let plan = plan().map_err(|error| explain(&failed(), error))?;

        let work = data_dir.join(WORK);
        file::make_private_dir(&work).with_context(failed)?;
        let keys = self.keys.unwrap_or_default().to_bytes().with_context(failed)?;
        file::replace_private(&work.join(KEYS), &keys).with_context(failed)?;
        let database = work.join(&self.label);
        stage_database(snapshot, &database).await.with_context(failed)?;
        let staged = match plan.zip(backup) {
            Some((plan, (_, reader))) => {
                plan.stage(reader, &self.label, &aside).await.with_context(failed)?
            }
            None => Staged::default(),
        };
        // On a machine that has never started, the snapshot's manifests must not pass for the factory's.
        crate::factory_files::record_once(data_dir);
        // A server may have been starting when the lock was taken.
        check_stopped(data_dir)?;
        Ok(Record {
            source: self.source.to_owned(),
            sha256: survey.map(|survey| survey.summary.sha256.clone()),
            created: survey.and_then(|survey| survey.summary.created),
            claims: survey.map(|survey| SavedClaims::of(survey, &machine.node)),
            machine: machine.clone(),
            is_successor: self.is_successor,
            key_change,
            aside,
            database,
            staged,
            rebuilt: None,
        })
    }
}

async fn stage_database(snapshot: &mut (dyn AsyncRead + Send + Unpin), path: &Path) -> io::Result<()> {
    let mut staged = tokio::fs::File::create(path).await?;
    tokio::io::copy(snapshot, &mut staged).await?;
    staged.flush().await?;
    staged.sync_all().await?;
    file::sync_parent(path)?;
    file::sync_parent(file::parent(path))
}

impl Record {
    /// The record in a data directory, if there is one.
    fn read(data_dir: &Path) -> Result<Option<Self>, CommandError> {
        let path = data_dir.join(RECORD);
        if !path.exists() {
            return Ok(None);
        }
        let record = bounded::read_file(&path, MAX_RECORD).and_then(|bytes| kept::from_json(&bytes));
        record.with_context(|| format!("failed to read {}", path.display()))
    }

    fn write(&self) -> Result<(), CommandError> {
        let path = self.machine.data_dir.join(RECORD);
        let written =
            file::make_private_dir(file::parent(&path)).and_then(|()| kept::write_json(&path, self));
        written.with_context(|| format!("failed to write {}", path.display()))
    }

    fn remove(&self) -> Result<(), CommandError> {
        let path = self.machine.data_dir.join(RECORD);
        let removed = std::fs::remove_file(&path).and_then(|()| file::sync_parent(&path));
        removed.with_context(|| format!("failed to remove {}", path.display()))?;
        // What stays only takes room until the next restore.
        drop(self.machine.remove_leftovers());
        Ok(())
    }

    /// Puts everything in its place. Each step may have been done before.
    async fn finish(&mut self) -> Result<Finished, RebuildError> {
        let data_dir = self.machine.data_dir.clone();
        let work = data_dir.join(WORK);
        let lost = || "its staged files are gone".to_owned();
        let snapshot = File::open(&self.database).with_context(lost)?;
        let keys = KeyFiles::from_bytes(&bounded::read_small(work.join(KEYS)).with_context(lost)?)
            .with_context(lost)?;
        let of_keys = cluster_keys::restore(&data_dir, &keys, self.key_change, &self.aside)?;
        let rebuilt = match self.rebuilt.clone() {
            Some(rebuilt) => rebuilt,
            None => {
                let rebuilt = database::rebuild(&data_dir, snapshot, &self.source).await?;
                self.rebuilt = Some(rebuilt.clone());
                self.write()?;
                rebuilt
            }
        };
        let former_node = self.is_successor && self.claims.as_ref().is_some_and(SavedClaims::has_data);
        Restored::record(&data_dir, former_node.then(|| self.machine.node.clone()))
            .with_context(|| "failed to record the restore".to_owned())?;
        self.restart_runs().with_context(|| "failed to begin the record of runs anew".to_owned())?;

        let failed = || "failed to restore the data".to_owned();
        let mut of_data = self.staged.commit().with_context(failed)?;
        if let Some(claims) = &self.claims {
            of_data.extend(
                claims
                    .mark(&self.machine, rebuilt.volumes.as_deref(), self.is_successor)
                    .with_context(failed)?,
            );
        }
        self.remove()?;
        Ok(Finished {
            source: self.source.clone(),
            sha256: self.sha256.clone(),
            revision: rebuilt.revision,
            of_keys,
            of_data,
            blocked: self.staged.blocked.clone(),
        })
    }

    /// Begins the node's record of runs anew on a new machine, or if it would name work that the restored data lacks.
    fn restart_runs(&self) -> io::Result<()> {
        let journal = Paths::journal(&self.machine.data_dir.join("kubelet"));
        let is_of_etcd = self.sha256.is_none();
        if is_of_etcd
            || (sampan_kubelet::runs::has_record(&journal)?
                && !self.is_successor
                && !self.staged.has_claims())
        {
            return Ok(());
        }
        sampan_kubelet::runs::begin_anew(&journal, self.created.unwrap_or_default())
    }
}

fn unfinished(source: &str, cause: CommandError) -> CommandError {
    CommandError::caused(
        format!(
            "the restore of {source} is not finished, and no server starts before it is; each start tries to finish it, and 'sampan snapshot restore' finishes or replaces it"
        ),
        cause,
    )
}

/// Finishes the restore that was interrupted in a data directory, if there is one.
pub async fn finish(_: &Lock, data_dir: &Path) -> Result<Option<Finished>, CommandError> {
    let Some(mut record) = Record::read(data_dir).map_err(|error| unfinished("a snapshot", error))? else {
        return Ok(None);
    };
    if record.machine.data_dir.canonicalize().ok() != data_dir.canonicalize().ok() {
        let moved = format!("it was begun in {}", record.machine.data_dir.display());
        return Err(unfinished(&record.source, CommandError::new(moved)));
    }
    check_stopped(data_dir)?;
    let finished = Box::pin(record.finish()).await;
    finished.map(Some).map_err(|error| unfinished(&record.source, error.into()))
}

/// The same at a start, which also waits for a restore that is under way.
pub(super) async fn finish_at_start(data_dir: &Path) -> Result<(), CommandError> {
    // Others lock a data directory too, such as the parent of a throwaway cluster.
    if !data_dir.join(RECORD).exists() && !data_dir.join(WORK).exists() {
        return Ok(());
    }
    let lock = Lock::acquire(data_dir).await?;
    if let Some(finished) = finish(&lock, data_dir).await? {
        tracing::warn!(snapshot = finished.source, "finished a restore that was interrupted");
        for line in &finished.of_data {
            tracing::info!("{line}");
        }
        for directory in &finished.blocked {
            tracing::warn!("the restore has left out {directory}");
        }
    }
    Ok(())
}

/// Adds the option that gets past a refusal.
#[must_use]
pub fn explain(what: &str, error: RecoveryError) -> CommandError {
    let cure = match error {
        RecoveryError::HasData(_) => {
            "--on-existing-data replace moves it aside, and --on-existing-data keep keeps it"
        }
        RecoveryError::NoNode(_) => "--node names another one",
        _ => return CommandError::caused(what, error),
    };
    CommandError::new(format!("{what}: {error}; {cure}"))
}
