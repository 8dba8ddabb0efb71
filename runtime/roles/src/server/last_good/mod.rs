//! Keeps restores useful: renews this server's last good snapshot after each change of a release or of the bound claims,
//! and holds the bundles that the snapshots on its disk name, from which nodes get their images back.

mod ledger;
mod observe;
mod pace;

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use sampan_apiserver::{ApiServer, UserInfo};
use sampan_raft::RaftStore;
use sampan_releases::Inbox;
use sampan_util::error::chain;
use sampan_util::kept;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use self::ledger::{File, Ledger};
use self::observe::{Observed, State};
use self::pace::Pace;
use super::STOP_TIMEOUT;
use crate::server::auto_restore::LAST_GOOD;
use sampan_base::error::{CommandError, WithContext};
use sampan_config::settings::Settings;
use sampan_process::components::Components;

/// The file with the [`Ledger`]. Like the scheduled snapshots, it outlives the database's directory.
const LEDGER: &str = "runtime/releases/snapshots.json";
/// How long further changes are collected for the same snapshot.
const DEBOUNCE: Duration = Duration::from_secs(1);
/// The pause after a failure.
const RETRY: Duration = Duration::from_secs(60);

/// Starts the component.
pub(super) fn start(
    components: &mut Components,
    settings: &Settings,
    api: &ApiServer,
    store: &Arc<RaftStore>,
) {
    let client = kube::Client::new(api.service(UserInfo::admin("sampan:snapshots")), "default");
    let data_dir = settings.node.data_dir.clone();
    let scheduled = settings.snapshots.snapshot_dir.clone().unwrap_or_else(|| data_dir.join("snapshots"));
    let keeper = Arc::new(SnapshotKeeper { store: Arc::clone(store), data_dir, scheduled });
    components.start("last good snapshot", STOP_TIMEOUT, |shutdown| async move {
        let (sender, observed) = watch::channel(Observed::default());
        let work = futures::future::join(observe::run(&client, &sender), keeper.follow(observed.clone()));
        shutdown.run_until_cancelled(Box::pin(work)).await;
        let last = observed.borrow().state();
        if let Some(state) = last {
            keeper.run(state, SnapshotKeeper::renew).await;
        }
    });
}

struct SnapshotKeeper {
    store: Arc<RaftStore>,
    data_dir: PathBuf,
    /// The directory of scheduled snapshots.
    scheduled: PathBuf,
}

impl SnapshotKeeper {
    async fn follow(self: &Arc<Self>, mut observed: watch::Receiver<Observed>) {
        Box::pin(self.check()).await;
        let (origin, mut pace, mut due) = (Instant::now(), Pace::default(), None);
        loop {
            tokio::select! {
                changed = observed.changed() => {
                    let state = changed.ok().and_then(|()| observed.borrow_and_update().state());
                    if let Some(state) = state {
                        self.run(state, Self::hold).await;
                        due = due.or(Some(Instant::now() + DEBOUNCE.max(pace.pause(origin.elapsed()))));
                    }
                }
                () = sleep_until(due.unwrap_or(origin)), if due.is_some() => {
                    let state = observed.borrow().state();
                    let Some(state) = state else { sleep(DEBOUNCE).await; continue };
                    let written = self.run(state, Self::renew).await;
                    written.into_iter().flatten().for_each(|bytes| pace.spend(origin.elapsed(), bytes));
                    due = written.is_none().then(|| Instant::now() + RETRY);
                }
            }
        }
    }

    /// Writes the last good snapshot again if it is damaged. Otherwise that would only show when it is needed.
    async fn check(&self) {
        let path = self.data_dir.join(LAST_GOOD);
        if !path.exists() {
            return;
        }
        let Ok(location) = sampan_backup::Location::file(&path) else { return };
        let Err(error) = sampan_backup::status(&location, None).await else { return };
        kept::repaired(&path, chain(&error));
        let store = Arc::clone(&self.store);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || store.renew_last_good()).await {
            tracing::warn!(error = chain(&error), "failed to write the last good snapshot again");
        }
    }

    /// Runs work on a thread that may block, and logs its failure.
    async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        state: State,
        work: fn(&Self, &State) -> Result<T, CommandError>,
    ) -> Option<T> {
        let this = Arc::clone(self);
        let done = tokio::task::spawn_blocking(move || work(&this, &state)).await.ok()?;
        done.inspect_err(|error| {
            tracing::warn!(error = chain(error), "the last good snapshot is not current")
        })
        .ok()
    }

    /// Writes the last good snapshot unless it has this state; returns its size.
    fn renew(&self, state: &State) -> Result<Option<u64>, CommandError> {
        self.hold(state)?;
        let (mark, covered) =
            (state.fingerprint(&self.store.cluster_id().to_string()), self.ledger().covered);
        if covered == mark || covered.is_empty() && state.is_empty() {
            return Ok(None);
        }
        self.store.renew_last_good().with_context(|| format!("failed to write {LAST_GOOD}"))?;
        self.update(state, Some(mark))?;
        tracing::debug!("renewed the last good snapshot");
        Ok(Some(std::fs::metadata(self.data_dir.join(LAST_GOOD)).map_or(0, |file| file.len())))
    }

    fn hold(&self, state: &State) -> Result<(), CommandError> {
        self.update(state, None)
    }

    /// Brings the ledger and the held bundles up to date. `covered` is the mark of a new last good snapshot.
    fn update(&self, state: &State, covered: Option<String>) -> Result<(), CommandError> {
        let before = self.ledger();
        let mut ledger = before.clone();
        ledger.observe(&self.snapshots(), state.bundles.clone());
        ledger.covered = covered.unwrap_or(ledger.covered);
        if ledger != before {
            let failed = || format!("failed to write {LEDGER}");
            let path = self.data_dir.join(LEDGER);
            path.parent().map_or(Ok(()), sampan_util::file::make_private_dir).with_context(failed)?;
            kept::write_json(&path, &ledger).with_context(failed)?;
        }
        let held: BTreeSet<String> = ledger.held();
        Inbox::new(&self.data_dir)
            .hold(&held)
            .with_context(|| "failed to hold the bundles of snapshots".to_owned())
    }

    /// The ledger; a damaged one counts as empty.
    fn ledger(&self) -> Ledger {
        kept::read_json(&self.data_dir.join(LEDGER)).unwrap_or_default()
    }

    /// The snapshots on this machine, in the order in which they keep their bundles: the scheduled ones last, and of those
    /// the newest first.
    fn snapshots(&self) -> Vec<File> {
        let describe = |path: &Path| {
            let file = std::fs::metadata(path).ok().filter(std::fs::Metadata::is_file)?;
            // Unfinished snapshots are hidden files.
            let name = path.file_name()?.to_str().filter(|name| !name.starts_with('.'))?.to_owned();
            Some(File { modified: (file.mtime(), file.mtime_nsec()), name })
        };
        let entries = std::fs::read_dir(&self.scheduled).into_iter().flatten().flatten();
        let mut scheduled: Vec<File> = entries.filter_map(|entry| describe(&entry.path())).collect();
        scheduled.sort_by_key(|file| std::cmp::Reverse(file.modified));
        let own = [self.data_dir.join(LAST_GOOD), sampan_upgrade::Directory::new(&self.data_dir).snapshot()];
        own.iter().filter_map(|path| describe(path)).chain(scheduled).collect()
    }
}
