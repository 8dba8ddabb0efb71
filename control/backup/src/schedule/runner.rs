//! The task that makes backups by schedule, on the server that leads.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use sampan_store::Storage;
use sampan_util::error::chain;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::catalog::{Catalog, Required, line_of, mark_of};
use super::flaws::{Flaw, Flaws};
use super::plan::{Progress, Repetitions, Step};
use super::retain::{Surplus, surplus};
use super::{Retention, Schedule};
use crate::save::{Attempt, Origin, Parts, SaveOptions, Seal, save_named};
use crate::{BackupError, BackupName, Destination, Existing, KeyFiles};

/// After so many failed listings in a row, backups are made without one: keys that may only write never
/// see the backups that there are.
const MAX_FAILED_LISTINGS: u32 = 3;

/// Reads the cluster's private files; short, so it may block.
pub type KeySource = Arc<dyn Fn() -> std::io::Result<KeyFiles> + Send + Sync>;

/// The parts of a backup whose snapshot is taken next.
pub struct Prepared {
    /// The parts.
    pub parts: Parts,
    /// The IDs of the shared files to which they refer, and which are at the destination already.
    pub shared: Vec<String>,
}

/// The source of what backups carry after their snapshots.
#[async_trait]
pub trait PartsSource: Send + Sync {
    /// Begins the parts of a backup. An error is its outcome.
    async fn begin(&self, attempt: Attempt, destination: &Destination) -> Result<Prepared, BackupError>;

    /// Whether one of the parts whose names were missing can be had now.
    async fn has_returned(&self, _was_missing: &(dyn for<'a> Fn(&'a str) -> bool + Sync)) -> bool {
        false
    }

    /// Whether it has written the shared file with this ID.
    fn owns(&self, _id: &str) -> bool {
        false
    }
}

/// What has become of a scheduled backup.
#[derive(Debug)]
pub enum Outcome {
    /// It has this name.
    Saved {
        /// Its name at its destination.
        name: String,
        /// A sentence for each part that is missing or in doubt.
        flaws: Vec<String>,
    },
    /// There is none, and it is tried again.
    Failed(BackupError),
}

/// Follows the work of a [`Runner`].
#[async_trait]
pub trait Observer: Send + Sync {
    /// Called before each backup. An error is its outcome.
    async fn admit(&self, destination: &Destination) -> Result<(), BackupError>;

    /// When a backup was due according to an earlier run. A machine may be off at each of the schedule's times.
    async fn due(&self, _destination: &Destination) -> Option<Timestamp> {
        None
    }

    /// Called after each backup, when the old ones are deleted.
    async fn record(&self, destination: &Destination, begun: Timestamp, outcome: Outcome);
}

/// Returns the wall clock's time.
pub type Clock = Arc<dyn Fn() -> Timestamp + Send + Sync>;

/// Makes backups by schedule and deletes the oldest ones.
///
/// Only while it leads: every server runs one. At each place it is only the backups of its own
/// cluster, with names as a schedule gives them, that are counted and deleted.
#[derive(Clone)]
pub struct Runner {
    /// What is backed up.
    pub storage: Arc<dyn Storage>,
    /// Where backups go; each destination is retried by itself.
    pub destinations: Vec<Destination>,
    /// When.
    pub schedule: Schedule,
    /// How many stay.
    pub retention: Retention,
    /// The cluster, node and program that make them.
    pub origin: Origin,
    /// Whether they are sealed.
    pub seal: Option<Seal>,
    /// Where the cluster's private files come from, each time, for sealed backups to carry.
    pub private: Option<KeySource>,
    /// What each backup carries after its snapshot.
    pub parts: Option<Arc<dyn PartsSource>>,
    /// Gets the outcomes.
    pub observer: Arc<dyn Observer>,
    /// Whether this server leads.
    pub leads: watch::Receiver<bool>,
    /// What time it is; [`Timestamp::now`] outside tests.
    pub clock: Clock,
}

impl std::fmt::Debug for Runner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Runner")
            .field("destinations", &self.destinations)
            .field("schedule", &self.schedule)
            .finish()
    }
}

impl Runner {
    /// Runs until it is cancelled, which ends a backup under way without leaving anything of it.
    pub async fn run(self, cancel: CancellationToken) {
        let turn = Mutex::new(());
        let destinations = self
            .destinations
            .iter()
            .map(|destination| DestinationSchedule::new(&self, destination, &turn).run());
        cancel.run_until_cancelled(futures::future::join_all(destinations)).await;
    }
}

/// The backups of one destination.
struct DestinationSchedule<'a> {
    runner: &'a Runner,
    destination: &'a Destination,
    /// Held while a backup with parts is saved: two at a time would double their load on the nodes.
    turn: &'a Mutex<()>,
    leads: watch::Receiver<bool>,
    progress: Progress,
    /// Where the monotonic clock is read from.
    origin: Instant,
    catalog: Catalog,
    /// How many listings failed in a row.
    failed_listings: u32,
    /// Whether the last backup has failed for want of its disk, which costs nothing to check again.
    awaits_mount: bool,
    /// What the newest backup lacks, if anything, and how often it was repeated for that.
    incomplete: Option<(BTreeSet<String>, Repetitions)>,
}

impl<'a> DestinationSchedule<'a> {
    fn new(runner: &'a Runner, destination: &'a Destination, turn: &'a Mutex<()>) -> Self {
        let (leads, progress) = (runner.leads.clone(), Progress::default());
        let required = Required { keys: runner.private.is_some(), parts: runner.parts.is_some() };
        Self {
            runner,
            destination,
            turn,
            leads,
            progress,
            origin: Instant::now(),
            catalog: Catalog::new(destination.clone(), runner.origin.cluster.clone(), required),
            failed_listings: 0,
            awaits_mount: false,
            incomplete: None,
        }
    }

    async fn run(mut self) {
        loop {
            if self.leads.wait_for(|leads| *leads).await.is_err() {
                // The sender is dropped: this server will not lead again.
                return;
            }
            let step = self.progress.step(&self.runner.schedule, self.now(), self.origin.elapsed());
            match step {
                Step::List => self.list_backups().await,
                Step::Run => self.back_up().await,
                Step::Wait(time) => {
                    let check = self.repeat_if_mendable().await;
                    self.wait(time.min(check)).await;
                    if self.awaits_mount && self.runner.observer.admit(self.destination).await.is_ok() {
                        self.awaits_mount = false;
                        self.progress.recover();
                    }
                }
            }
        }
    }

    fn now(&self) -> Timestamp {
        (self.runner.clock)()
    }

    async fn wait(&mut self, time: Duration) {
        let lost = async {
            let _ = self.leads.wait_for(|leads| !leads).await;
        };
        if tokio::time::timeout(time, lost).await.is_ok() {
            // The servers that led meanwhile made backups, too.
            self.progress = Progress::default();
        }
    }

    /// Repeats an incomplete backup if a part that it lacks can be had now, as when its node was still starting. Returns when to ask again.
    async fn repeat_if_mendable(&mut self) -> Duration {
        let (Some(source), Some((lacks, repetitions))) = (&self.runner.parts, &mut self.incomplete) else {
            return Duration::MAX;
        };
        if let Some(left) = repetitions.wait(self.origin.elapsed()) {
            return left;
        }
        if source.has_returned(&|name| lacks.contains(&line_of(name))).await {
            repetitions.count();
            let repetitions = repetitions.clone();
            // The schedule's progress stays as it is, so that the next backup comes at its time.
            if self.attempt().await {
                self.note_newest(repetitions).await;
            }
        }
        Duration::ZERO
    }

    /// Notes what the newest backup lacks.
    async fn note_newest(&mut self, repetitions: Repetitions) {
        let all = self.catalog.list().await.unwrap_or_default();
        let newest = all
            .into_iter()
            .filter(|backup| backup.is_own)
            .max_by_key(|backup| (backup.listed.revision, backup.listed.time));
        self.incomplete =
            newest.filter(|newest| !newest.is_sound()).map(|newest| (newest.lacks, repetitions));
    }

    async fn list_backups(&mut self) {
        let due = self.runner.observer.due(self.destination).await;
        let before_due = due.and_then(|due| due.checked_sub(jiff::SignedDuration::from_secs(1)).ok());
        match self.catalog.list().await {
            Ok(all) => {
                let newest = all.iter().filter(|backup| backup.is_own).map(|backup| backup.listed.time).max();
                self.progress.record_newest(newest.or(before_due), self.now());
                self.failed_listings = 0;
                if all.iter().any(|backup| backup.is_own && !backup.is_sound()) {
                    self.note_newest(Repetitions::new(self.origin.elapsed())).await;
                }
            }
            Err(error) => {
                self.warn("failed to list backups", &error);
                self.progress.fail(self.origin.elapsed());
                self.failed_listings += 1;
                if self.failed_listings >= MAX_FAILED_LISTINGS {
                    self.progress.record_newest(before_due, self.now());
                    self.failed_listings = 0;
                }
            }
        }
    }

    async fn back_up(&mut self) {
        let begun = self.now();
        if self.attempt().await {
            self.progress.succeed(begun, self.origin.elapsed());
            if self.runner.parts.is_some() {
                self.note_newest(Repetitions::new(self.origin.elapsed())).await;
            }
        } else {
            self.progress.fail(self.origin.elapsed());
            self.incomplete = None;
        }
    }

    /// Makes a backup, deletes old ones and reports the outcome. Returns whether there is a new one.
    async fn attempt(&mut self) -> bool {
        let _turn = if self.runner.parts.is_some() { Some(self.turn.lock().await) } else { None };
        let begun = self.now();
        let outcome = match Box::pin(self.save_with_room()).await {
            Ok(saved) => {
                if let Err(error) = self.prune().await {
                    tracing::warn!(place = %self.destination, error = chain(&error), "failed to delete old backups");
                }
                saved
            }
            Err(error) => {
                self.warn("the backup failed", &error);
                Outcome::Failed(error)
            }
        };
        let is_saved = matches!(outcome, Outcome::Saved { .. });
        self.awaits_mount = matches!(outcome, Outcome::Failed(BackupError::NotMounted { .. }));
        self.runner.observer.record(self.destination, begun, outcome).await;
        is_saved
    }

    fn warn(&self, what: &str, error: &BackupError) {
        tracing::warn!(place = %self.destination, error = chain(error), "{what}; retrying");
    }

    /// Saves a backup. On a full disk, older ones give way to it.
    async fn save_with_room(&mut self) -> Result<Outcome, BackupError> {
        self.runner.observer.admit(self.destination).await?;
        self.destination.prepare().await?;
        // An attempt that is bound to fail would read all the data for nothing.
        while self.lacks_room().await && self.delete_oldest().await {}
        self.check_data_plan().await?;
        let mut attempts = Attempt::ALL.into_iter();
        let mut attempt = attempts.next();
        loop {
            match self.save(attempt.unwrap_or(Attempt::Last)).await {
                Err(BackupError::NoSpace { .. }) if self.delete_oldest().await => {}
                Err(BackupError::NoSpace { at }) => {
                    return Err(BackupError::NoSpace { at: self.name_foreign(at).await });
                }
                Err(BackupError::Outdated { why }) if attempt == Some(Attempt::Repeatable) => {
                    tracing::info!(place = %self.destination, why, "beginning the backup again");
                    attempt = attempts.next();
                }
                result => return result,
            }
        }
    }

    /// Refuses an upload that would use up the data cap and then fail, judged by the size of the newest one.
    async fn check_data_plan(&mut self) -> Result<(), BackupError> {
        let Destination::Bucket(bucket) = self.destination else { return Ok(()) };
        if bucket.refusal(u64::MAX).is_none() {
            return Ok(());
        }
        let all = self.catalog.list().await.unwrap_or_default();
        match bucket.refusal(all.first().map_or(0, |newest| newest.listed.size)) {
            Some(why) => {
                Err(BackupError::Bucket { operation: format!("writing to {bucket} was not begun"), why })
            }
            None => Ok(()),
        }
    }

    /// Adds the backups that take room and never give way to the description of a full destination.
    async fn name_foreign(&mut self, at: String) -> String {
        let mut foreign = self.catalog.list().await.unwrap_or_default();
        foreign.retain(|backup| !backup.is_own);
        if foreign.is_empty() {
            return at;
        }
        let size = sampan_util::bounded::ByteSize(foreign.iter().map(|backup| backup.listed.size).sum());
        format!(
            "{at}; snapshots from before a restore or of other clusters ({}) take {size}, and only 'kubectl delete snapshotfile' removes them",
            foreign.len()
        )
    }

    /// Whether a backup as large as the newest one would not fit.
    async fn lacks_room(&mut self) -> bool {
        let Some(free) = self.destination.free_space().await else { return false };
        let all = self.catalog.list().await.unwrap_or_default();
        all.iter().find(|backup| backup.is_own).is_some_and(|newest| free < newest.listed.size)
    }

    /// Deletes the oldest backup that a newer one replaces, or that one if it is damaged. Returns whether there was one.
    async fn delete_oldest(&mut self) -> bool {
        let all = self.catalog.list().await.unwrap_or_default();
        let Some(Surplus { backup, successor }) =
            surplus(&all, NonZeroUsize::MIN, &self.runner.schedule).first().copied()
        else {
            return false;
        };
        // A stick may have damaged the one that is about to be the last.
        let doomed = match crate::status(&self.destination.at(&successor.listed.name), None).await {
            Ok(_) => backup,
            Err(error @ BackupError::Unsound { .. }) => {
                tracing::warn!(
                    name = successor.listed.name,
                    error = chain(&error),
                    "a backup is damaged, and gives way to the next one"
                );
                successor
            }
            Err(error) => {
                tracing::warn!(
                    name = successor.listed.name,
                    error = chain(&error),
                    "failed to check a backup, so the older ones stay"
                );
                return false;
            }
        };
        self.catalog.delete(&doomed.listed.name).await.is_ok()
    }

    async fn save(&self, attempt: Attempt) -> Result<Outcome, BackupError> {
        let Runner { storage, origin, seal, private, .. } = self.runner;
        let read = |source: &KeySource| {
            source().map_err(|error| BackupError::io("reading", &"the cluster's keys", error))
        };
        // Never without a seal.
        let private = private.as_ref().filter(|_| seal.is_some()).map(read).transpose()?;
        let flaws = Arc::new(Flaws::default());
        let (parts, shared) = match &self.runner.parts {
            Some(source) => {
                let Prepared { parts, shared } = source.begin(attempt, self.destination).await?;
                (Some(Arc::clone(&flaws).follow(parts)), shared)
            }
            None => (None, Vec::new()),
        };
        // The source of the parts may have waited for minutes.
        let created = self.now();
        let options = SaveOptions {
            origin: origin.clone(),
            created,
            seal: seal.clone(),
            private,
            // The same second and revision: the same backup.
            existing: Existing::Replace,
            shared,
        };
        let name = |revision| {
            let name = BackupName::new(&origin.node, created, revision).to_string();
            flaws.backup.get_or_init(|| self.destination.at(name)).name.clone()
        };
        let saved = save_named(&**storage, parts, self.destination, name, &options).await;
        let found = std::mem::take(&mut *flaws.found.lock());
        if let Some(backup) = flaws.backup.get()
            && saved.is_err()
            && !found.is_empty()
            && matches!(backup.read_prefix(1).await, Err(BackupError::Missing { .. }))
        {
            // A mark without its backup does no harm.
            drop(mark_of(backup).delete().await);
        }
        let (location, summary) = saved?;
        let key_derivation = summary.cost.map(tracing::field::display);
        tracing::info!(%location, revision = summary.revision.0, keys = summary.keys, bytes = summary.size, key_derivation, "saved a backup");
        let flaws = found.into_iter().map(|Flaw { part, why, .. }| format!("{part}: {why}")).collect();
        Ok(Outcome::Saved { name: location.name, flaws })
    }

    async fn prune(&mut self) -> Result<(), BackupError> {
        let all = self.catalog.list().await?;
        for Surplus { backup, .. } in surplus(&all, self.runner.retention.count, &self.runner.schedule) {
            self.catalog.delete(&backup.listed.name).await?;
        }
        // A backup that has failed may have left some.
        match &self.runner.parts {
            Some(source) => self.catalog.delete_shared(&|id| source.owns(id)).await,
            None => Ok(()),
        }
    }
}
