//! A machine's side of Plans: it responds to the leader's calls, and runs the jobs that these start. Without calls it
//! has no task and no timer.

mod fetch;
mod job;
mod stage;
mod store;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};

use futures::FutureExt as _;
use parking_lot::Mutex;
use sampan_bundle::PublicKey;
use sampan_images::Digest;
use sampan_rollout::node_call::{self, BoxError, Handler};
use sampan_upgrade::{Directory, Signed};
use sampan_util::error::chain;
use serde_json::{Value, json};

use self::job::{Job, JobError};
use self::store::Store;
use crate::protocol::{Action, CALL, Outcome, Progress, Report, Request};

/// The configuration of an [`Executor`].
#[derive(Clone, Debug)]
pub struct ExecutorConfig {
    /// The machine's data directory.
    pub data_dir: PathBuf,
    /// The file with the public keys, which is read for each call.
    pub key: PathBuf,
    /// The running version.
    pub version: &'static str,
    /// The architecture, as in the label `kubernetes.io/arch`; with `-agent` for a build for agents.
    pub arch: String,
    /// Why this process can never be replaced.
    pub obstacle: Option<&'static str>,
    /// Whether this is a server, which keeps binaries for other machines.
    pub is_server: bool,
    /// The machine's data plan.
    pub meter: sampan_meter::Meter,
}

/// Why an [`Executor`] has no report for the leader.
#[derive(Debug, thiserror::Error)]
pub enum ExecutorError {
    /// The request is invalid, or of a later version.
    #[error(transparent)]
    InvalidRequest(#[from] serde_json::Error),
    /// The running binary cannot be read.
    #[error("failed to read {}", .path.display())]
    ReadBinary {
        /// Its path.
        path: PathBuf,
        /// The error of the first attempt.
        source: Arc<io::Error>,
    },
    /// The task that reads the files has panicked or was cancelled.
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// The file with the public keys cannot be read or parsed.
#[derive(Debug, thiserror::Error)]
#[error("it has no key in {} (--upgrade-key)", .path.display())]
struct KeyError {
    path: PathBuf,
    source: BoxError,
}

/// See the module. Cheap to clone.
#[derive(Clone)]
pub struct Executor(Arc<ExecutorState>);

struct ExecutorState {
    config: ExecutorConfig,
    store: Store,
    /// Gets files from servers.
    client: Mutex<Weak<sampan_distribution::Client>>,
    /// The digest of the running binary.
    running: OnceLock<Result<String, Arc<io::Error>>>,
    jobs: Mutex<HashMap<String, Arc<Job>>>,
    /// The job that stages this machine's binary. It is cancelled when another one does.
    staging: Mutex<Weak<Job>>,
}

impl std::fmt::Debug for Executor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Executor").field(&self.0.config).finish()
    }
}

impl Executor {
    /// An executor; nothing is read or created.
    #[must_use]
    pub fn new(config: ExecutorConfig) -> Self {
        Self(Arc::new(ExecutorState {
            store: Store::new(config.data_dir.join(Directory::NAME).join("binaries")),
            config,
            client: Mutex::default(),
            running: OnceLock::new(),
            jobs: Mutex::default(),
            staging: Mutex::default(),
        }))
    }

    /// Sets the client with which this machine gets binaries from servers. The caller keeps it alive.
    pub fn set_client(&self, client: &Arc<sampan_distribution::Client>) {
        *self.0.client.lock() = Arc::downgrade(client);
    }

    /// The route on which a node serves [`Self::call`].
    pub fn route(&self) -> axum::Router {
        let executor = self.clone();
        let handler: Handler = Arc::new(move |request| {
            let executor = executor.clone();
            async move { executor.call(request).await.map_err(BoxError::from) }.boxed()
        });
        node_call::route(CALL, handler)
    }

    /// The binary with this digest, if this server has it.
    pub(crate) fn locate(&self, sha256: &str) -> Option<PathBuf> {
        self.0.store.find(sha256)
    }

    /// Responds to a call of the leader.
    ///
    /// # Errors
    /// See [`ExecutorError`].
    pub async fn call(&self, request: Value) -> Result<Value, ExecutorError> {
        let request: Request = sampan_client::from_json(&request)?;
        // The job comes before the journal: if it has ended, the journal has all that it wrote.
        let progress = self.act(request);
        let shared = Arc::clone(&self.0);
        let report = tokio::task::spawn_blocking(move || shared.report(progress)).await;
        Ok(json!(report??))
    }

    fn act(&self, Request { job: id, action }: Request) -> Option<Progress> {
        let mut jobs = self.0.jobs.lock();
        if let Some(job) = jobs.get(&id).cloned() {
            let progress = if action == Action::Begin { job.begin() } else { job.renew() };
            // The next call checks anew that the store has the binary.
            if matches!(progress, Progress::Fetched(_)) {
                job.cancel();
                jobs.remove(&id);
            }
            return Some(progress);
        }
        let (shared, job) = (Arc::clone(&self.0), Arc::new(Job::new()));
        let work = match action {
            Action::Fetch(order) if shared.config.is_server => {
                fetch::run(shared, Arc::clone(&job), order).boxed()
            }
            Action::Stage(order) if shared.config.obstacle.is_none() => {
                let earlier = std::mem::replace(&mut *shared.staging.lock(), Arc::downgrade(&job));
                if let Some(earlier) = earlier.upgrade() {
                    earlier.cancel();
                }
                stage::run(shared, Arc::clone(&job), order).boxed()
            }
            _ => return None,
        };
        jobs.insert(id, Arc::clone(&job));
        let (shared, progress) = (Arc::clone(&self.0), job.renew());
        sampan_util::spawn(async move {
            work.await;
            // The result stays for as long as the leader asks for it.
            job.run_until_expired(futures::future::pending::<()>().boxed()).await;
            shared.jobs.lock().retain(|_, other| !Arc::ptr_eq(other, &job));
        });
        Some(progress)
    }
}

impl ExecutorState {
    fn directory(&self) -> Directory {
        Directory::new(&self.config.data_dir)
    }

    fn keys(&self) -> Result<Vec<PublicKey>, KeyError> {
        let unusable = |source: BoxError| KeyError { path: self.config.key.clone(), source };
        let pem = sampan_util::text::read(&self.config.key).map_err(|error| unusable(error.into()))?;
        PublicKey::parse_all(&pem).map_err(|error| unusable(error.into()))
    }

    /// Verifies a signature with this machine's own keys.
    fn verify(&self, signature: &str) -> Result<Signed, JobError> {
        Ok(Signed::verify(signature, &self.keys().map_err(|error| JobError::Transient(chain(&error)))?)?)
    }

    /// The digest of the running binary. Blocks.
    fn running(&self) -> Result<String, ExecutorError> {
        let path = crate::system::running_binary();
        let digest = self.running.get_or_init(|| sha256(&path).map_err(Arc::new));
        digest.clone().map_err(|source| ExecutorError::ReadBinary { path, source })
    }

    /// Blocks.
    fn report(&self, progress: Option<Progress>) -> Result<Report, ExecutorError> {
        let (sha256, keys) = (self.running()?, self.keys());
        let last = self.directory().last_upgrade();
        Ok(Report {
            version: self.config.version.to_owned(),
            arch: self.config.arch.clone(),
            sha256,
            has_key: keys.is_ok(),
            obstacle: self.config.obstacle.map(str::to_owned).or(keys.err().map(|error| chain(&error))),
            last: last.map(|last| Outcome {
                id: last.time.to_string(),
                sha256: last.sha256,
                state: last.state,
            }),
            progress,
        })
    }
}

/// Blocks.
fn sha256(path: &std::path::Path) -> io::Result<String> {
    Ok(Digest::of_reader(&mut File::open(path)?)?.0.hex())
}

/// Runs work on files on a thread that may block.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}
