//! Reads, copies and replaces the data of the node's claims, for backups, restores and rollbacks. The calls are described
//! in [`sampan_volumes::data`].
//!
//! A task may take minutes, and its disk may hang. So it has a thread of its own, and its caller asks again.

mod export;
pub(crate) mod kept;
mod tasks;
mod upload;

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::routing::post;
use parking_lot::Mutex;
use sampan_util::disk::DiskUsage;
use sampan_volumes::data::{self, Outcome, Task};
use tokio::sync::watch;

use crate::manager::Manager;
use crate::volumes::claims::Claims;

/// How long a call waits for its task.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the outcome of a task waits for its caller to ask again.
const OUTCOME_LIFETIME: Duration = Duration::from_secs(120);
/// The most tasks at a time.
const MAX_TASKS: usize = 16;

/// See the module's description.
pub struct ClaimData {
    this: Weak<Self>,
    manager: Arc<Manager>,
    /// The tasks whose outcomes nobody has got yet.
    tasks: Mutex<HashMap<Task, watch::Receiver<Outcome>>>,
    /// Held by the task that runs, so that none removes what another is making.
    turn: Mutex<()>,
    upload: Mutex<Option<upload::Upload>>,
    /// Done when the work of the node's last run is removed.
    cleaned: std::sync::Once,
}

impl std::fmt::Debug for ClaimData {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClaimData").finish_non_exhaustive()
    }
}

impl ClaimData {
    pub(crate) fn new(manager: Arc<Manager>) -> Arc<Self> {
        let this = Arc::new_cyclic(|this| Self {
            this: this.clone(),
            manager,
            tasks: Mutex::default(),
            turn: Mutex::default(),
            upload: Mutex::default(),
            cleaned: std::sync::Once::new(),
        });
        // What a power cut has left may be gigabytes.
        let cleaner = Arc::clone(&this);
        if let Err(error) = spawn(move || drop(cleaner.work())) {
            tracing::warn!(%error, "failed to look for unfinished copies of claims");
        }
        this
    }

    pub(crate) fn router(self: &Arc<Self>) -> Router {
        let path = |call: &str| format!("/sampan/v1/{call}");
        Router::new()
            .route(&path(data::TASK), post(serve_task))
            .route(&path(data::ARCHIVE), post(export::serve))
            .route(&path(data::UPLOAD), post(upload::serve))
            .with_state(Arc::clone(self))
    }

    /// Begins a task unless it runs, and waits for it for a while.
    pub async fn call(self: &Arc<Self>, task: Task) -> Outcome {
        if matches!(task, Task::Copy { .. }) {
            // A copy of a closed directory may take longer than that stays closed.
            self.claims().keep_closed();
        }
        let mut progress = match self.start(&task) {
            Ok(progress) => progress,
            Err(error) => return Outcome::Failed(error.to_string()),
        };
        let ended = progress.wait_for(|outcome| *outcome != Outcome::Working);
        let outcome = match tokio::time::timeout(CALL_TIMEOUT, ended).await {
            Ok(Ok(outcome)) => outcome.clone(),
            Ok(Err(_)) => Outcome::Failed("the task was interrupted".to_owned()),
            Err(_) => return Outcome::Working,
        };
        self.tasks.lock().remove(&task);
        outcome
    }

    fn start(self: &Arc<Self>, task: &Task) -> io::Result<watch::Receiver<Outcome>> {
        let mut tasks = self.tasks.lock();
        if let Some(progress) = tasks.get(task) {
            return Ok(progress.clone());
        }
        if tasks.len() >= MAX_TASKS {
            return Err(io::Error::other("the node has too many tasks for claims; its disk may not respond"));
        }
        let (sender, progress) = watch::channel(Outcome::Working);
        let this = Arc::clone(self);
        let own = task.clone();
        spawn(move || {
            let turn = this.turn.lock();
            let outcome = this.run(&own).unwrap_or_else(|error| Outcome::Failed(error.to_string()));
            drop(turn);
            sender.send_replace(outcome);
            sampan_util::spawn(async move {
                // The channel is closed when a caller has taken the outcome.
                if tokio::time::timeout(OUTCOME_LIFETIME, sender.closed()).await.is_err() {
                    this.tasks.lock().remove(&own);
                }
            });
        })?;
        tasks.insert(task.clone(), progress.clone());
        Ok(progress)
    }

    /// Puts a copy back without a server, which would have deleted the pods that use the directory. They are evicted, and
    /// the node's stand-in replaces them.
    pub async fn replace_alone(self: &Arc<Self>, copy: &str, path: &str) -> Outcome {
        let outcome = self.call(Task::Replace { copy: copy.to_owned(), path: path.to_owned() }).await;
        if let Outcome::Busy(pods) = &outcome {
            for slot in self.manager.all() {
                if !slot.is_ending() && pods.iter().any(|pod| pod.uid == slot.uid) {
                    let grace = crate::pod::spec::spec(&slot.pod())
                        .and_then(|spec| spec.termination_grace_period_seconds);
                    let grace = Duration::from_secs(grace.unwrap_or_default().unsigned_abs());
                    self.manager.evict(&slot, "A rollback puts back the data of its claim".to_owned(), grace);
                }
            }
        }
        outcome
    }

    fn claims(&self) -> &Claims {
        self.manager.context().volumes.claims()
    }

    fn storage(&self, name: &str) -> PathBuf {
        self.claims().directories().storage().join(name)
    }

    /// The directory for unfinished work. Blocks.
    fn work(&self) -> PathBuf {
        let work = self.storage(data::WORK);
        // If this fails, as on a read-only disk, so does the work.
        self.cleaned.call_once(|| drop(crate::paths::remove_tree(&work)));
        work
    }

    /// The bytes that must stay free, or the node would evict its pods. Blocks.
    fn reserve(&self) -> u64 {
        let capacity = DiskUsage::of(self.claims().directories().storage()).map_or(0, |disk| disk.capacity);
        let reserved = self.manager.context().config.eviction.disk_threshold(capacity);
        reserved.max(sampan_archive::MIN_RESERVE)
    }

    /// Fails if so many bytes over the node's link would exceed its data cap.
    fn check_data_cap(&self, bytes: u64) -> io::Result<()> {
        let left = self.manager.context().config.meter.link_allowance().unwrap_or_default();
        if bytes <= left {
            return Ok(());
        }
        let [bytes, left] = [bytes, left].map(sampan_meter::Megabytes);
        Err(io::Error::other(format!(
            "{bytes} would exceed the node's data cap, of which {left} are left; sampan.dev/data-cap raises it"
        )))
    }
}

async fn serve_task(State(this): State<Arc<ClaimData>>, body: Bytes) -> (StatusCode, String) {
    match serde_json::from_slice(&body) {
        Ok(task) => (StatusCode::OK, serde_json::json!(this.call(task).await).to_string()),
        Err(error) => (StatusCode::BAD_REQUEST, error.to_string()),
    }
}

/// Runs work on a thread that nothing else needs, within the caller's runtime.
fn spawn(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let runtime = tokio::runtime::Handle::current();
    let thread = std::thread::Builder::new().name("sampan-claims".to_owned());
    let entered = move || {
        let _runtime = runtime.enter();
        work();
    };
    thread.spawn(entered).map(drop)
}

/// The value of a parameter in a query; empty if there is none.
fn parameter(uri: &Uri, wanted: &str) -> String {
    let mut pairs = url::form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    pairs.find(|(name, _)| name == wanted).map(|(_, value)| value.into_owned()).unwrap_or_default()
}
