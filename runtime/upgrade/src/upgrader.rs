//! The first half of an upgrade: stage a binary, check it, and begin. Nothing stops before [`Checked::begin`].
//!
//! It runs in any process of the data directory's owner, the service's own included.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::Timestamp;
use semver::Version;
use tokio::time::{Instant, sleep};

use crate::control::{self, PodState, Request, Status};
use crate::directory::{Directory, Lock, LockGuard, remove};
use crate::error::{UpgradeError, failed_to};
use crate::journal::{Redirect, State, Upgrade};
use crate::preflight::Preflight;
use crate::service::Service;
use crate::signature::{Signed, sha256, stamp};
use crate::staging::{Staging, partial};
use crate::trial::Criteria;
use crate::{download, elf};

/// How often the outcome is read.
const POLL: Duration = Duration::from_millis(100);
/// How long the service may take to stop, or to start again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);

/// Where a binary comes from.
#[derive(Debug)]
pub enum Source {
    /// An open file.
    File(File),
    /// An `http` or `https` URL.
    Url(String),
    /// The caller has written it to [`Upgrader::partial_file`].
    Partial,
}

/// Whether the new version may be older than the running one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Downgrade {
    /// An older version is refused.
    Refuse,
    /// It is accepted if it supports the format of the data.
    Allow,
}

/// Whether an agent may be confirmed without a connection to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offline {
    /// Only if it ran without one when the upgrade began.
    IfBefore,
    /// Always.
    Allow,
}

/// The settings of an upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The time limit for the new binary's self-test, and for becoming healthy after its start.
    pub timeout: Duration,
    /// How long it must stay healthy to be confirmed.
    pub settle: Duration,
    /// See [`Downgrade`].
    pub downgrade: Downgrade,
    /// See [`Offline`].
    pub offline: Offline,
}

/// The exclusive right to prepare an upgrade of one service.
#[derive(Debug)]
pub struct Upgrader {
    directory: Directory,
    service: Service,
    staging: Staging,
    signed: Signed,
    /// The installed binary's digest.
    installed: String,
    /// The digests that were computed, by the stamps of their files.
    digests: BTreeMap<String, String>,
    _lock: LockGuard,
}

impl Upgrader {
    /// Prepares the upgrade of a data directory's service to a signed binary.
    ///
    /// # Errors
    /// [`UpgradeError::NoService`], [`UpgradeError::Busy`], or those of the file system.
    pub async fn new(directory: Directory, signed: Signed) -> Result<Self, UpgradeError> {
        let service =
            directory.service().ok_or_else(|| UpgradeError::NoService(directory.data_dir().to_owned()))?;
        let take = || directory.try_lock(Lock::Stage).map_err(failed_to("lock", directory.path()));
        let mut lock = take()?;
        if lock.is_none() {
            // The guard of a start holds it while it writes the journal.
            sleep(Duration::from_secs(1)).await;
            lock = take()?;
        }
        let lock = lock.filter(|_| !directory.has_trial()).ok_or(UpgradeError::Busy)?;
        let (path, before) = (service.installed.clone(), stamp(&service.installed));
        let installed =
            blocking(move || sha256(&path)).await.map_err(failed_to("read", &service.installed))?;
        let staging = Staging::new(&directory, &service.installed);
        let digests = before.into_iter().map(|stamp| (stamp, installed.clone())).collect();
        Ok(Self { directory, service, staging, signed, installed, digests, _lock: lock })
    }

    /// Whether the service runs this very binary already, and will after a restart.
    pub async fn is_current(&self) -> bool {
        let journal = self.directory.journal();
        let redirect = journal.redirect.as_ref().filter(|redirect| redirect.installed == self.installed);
        let starts = redirect.map_or(self.installed.as_str(), Redirect::running);
        if journal.pending().is_some() || starts != self.signed.sha256 {
            return false;
        }
        // The installed file may have been replaced under a running service.
        let Ok(status) = control::call(&self.directory, Request::Status).await else { return true };
        let running = blocking(move || sha256(Path::new(&format!("/proc/{}/exe", status.pid)))).await;
        running.ok().is_none_or(|running| running == self.signed.sha256)
    }

    /// The file to which the binary is written. What an earlier attempt has written is still there.
    ///
    /// # Errors
    /// [`UpgradeError::NoRoom`].
    pub fn partial_file(&self) -> Result<PathBuf, UpgradeError> {
        self.allocate().map(|path| partial(&path))
    }

    fn allocate(&self) -> Result<PathBuf, UpgradeError> {
        self.staging.retain(&[self.in_use(), vec![self.signed.sha256.clone()]].concat());
        self.staging.allocate(&self.signed)
    }

    /// The digests of the staged binaries that run, or will.
    fn in_use(&self) -> Vec<String> {
        let journal = self.directory.journal();
        let mut digests = journal.needed();
        digests.extend(journal.upgrade.filter(|last| last.state == State::Confirmed).map(|last| last.sha256));
        digests
    }

    /// Stages the binary and checks it: digest, processor, version, self-test. Then it compiles the pods' modules with
    /// it, and a server saves a snapshot.
    ///
    /// # Errors
    /// See [`UpgradeError`]. Only an incomplete download is left behind.
    pub async fn check(mut self, source: Source, options: Options) -> Result<Checked, UpgradeError> {
        let checked = async {
            let binary = self.stage(source).await?;
            self.digests.extend(stamp(&binary).map(|stamp| (stamp, self.signed.sha256.clone())));
            self.preflight(&binary, options).await
        };
        let checked = Box::pin(checked).await;
        match checked {
            Ok(version) => Ok(Checked { upgrader: self, version, options }),
            Err(error @ UpgradeError::Download { .. }) => Err(error),
            Err(error) => {
                self.staging.retain(&self.in_use());
                Err(error)
            }
        }
    }

    async fn stage(&self, source: Source) -> Result<PathBuf, UpgradeError> {
        let path = self.allocate()?;
        let (partial, size) = (partial(&path), self.signed.size);
        match source {
            Source::Url(url) => download::fetch(&url, &partial, size, &|_| {}).await?,
            Source::File(file) => {
                let to = partial.clone();
                // One more byte reveals a file that is too long.
                let copy = move || io::copy(&mut file.take(size.saturating_add(1)), &mut File::create(to)?);
                blocking(copy).await.map_err(failed_to("copy the binary to", &partial))?;
            }
            Source::Partial => {}
        }
        let (expected, complete) = (self.signed.sha256.clone(), path.clone());
        let complete = move || {
            if sha256(&partial)? != expected {
                return remove(&partial).map(|()| false);
            }
            fs::set_permissions(&partial, Permissions::from_mode(0o755))?;
            sampan_util::file::commit(&partial, &complete, sampan_util::file::Durability::Full).map(|()| true)
        };
        if blocking(complete).await.map_err(failed_to("write", &path))? {
            Ok(path)
        } else {
            Err(UpgradeError::Changed)
        }
    }

    async fn preflight(&self, binary: &Path, options: Options) -> Result<String, UpgradeError> {
        elf::check(binary)?;
        let (service, data_dir) = (&self.service, self.directory.data_dir());
        let preflight = Preflight { binary, service, data_dir, timeout: options.timeout };
        let version = preflight.version().await?;
        let is_older =
            Version::parse(&service.version).is_ok_and(|running| version.cmp_precedence(&running).is_lt());
        if is_older && options.downgrade == Downgrade::Refuse {
            return Err(UpgradeError::Older { new: version.to_string(), running: service.version.clone() });
        }
        preflight.self_test().await?;
        for image in self.call(Request::Images, "list the images of").await?.unwrap_or_default().images {
            preflight.compile(&image).await?;
        }
        if service.is_server() && self.call(Request::Snapshot, "save a snapshot of").await?.is_none() {
            let directory = self.directory.clone();
            blocking(move || directory.copy_database())
                .await
                .map_err(failed_to("copy the database of", data_dir))?;
        }
        Ok(version.to_string())
    }

    /// Sends a request to the service; `None` if it is stopped.
    async fn call(&self, request: Request, verb: &str) -> Result<Option<Status>, UpgradeError> {
        if !control::is_running(&self.directory) {
            return Ok(None);
        }
        control::call(&self.directory, request)
            .await
            .map(Some)
            .map_err(failed_to(verb, self.directory.data_dir()))
    }
}

/// A binary that has passed all checks.
#[derive(Debug)]
pub struct Checked {
    upgrader: Upgrader,
    version: String,
    options: Options,
}

impl Checked {
    /// Its version.
    #[must_use]
    pub fn version(&self) -> &str {
        &self.version
    }

    /// Removes the staged binary instead of beginning.
    pub fn discard(self) {
        self.upgrader.staging.retain(&self.upgrader.in_use());
    }

    /// Writes the journal, and asks a running service to restart. From here on the upgrade does not need this process.
    ///
    /// # Errors
    /// When the journal cannot be written, or the service does not respond.
    pub async fn begin(&self) -> Result<(), UpgradeError> {
        let (Upgrader { directory, service, signed, installed, .. }, options) =
            (&self.upgrader, self.options);
        let before = self.upgrader.call(Request::Status, "read the status of").await?.unwrap_or_default();
        if directory.has_trial() {
            return Err(UpgradeError::Busy);
        }
        let ready = before.pods.into_iter().filter(|pod| pod.state == PodState::Ready);
        let mut journal = directory.journal();
        journal.digests.clone_from(&self.upgrader.digests);
        journal.upgrade = Some(Upgrade {
            from: service.version.clone(),
            to: self.version.clone(),
            sha256: signed.sha256.clone(),
            state: State::Pending { attempts: 0 },
            time: Timestamp::now(),
            installed: installed.clone(),
            level: service.level,
            criteria: Criteria {
                timeout: options.timeout,
                settle: options.settle,
                connected: !before.offline && options.offline == Offline::IfBefore,
                pods: ready.map(|pod| pod.uid).collect(),
            },
        });
        if let Err(error) = directory.keep_code() {
            tracing::warn!(%error, "failed to keep the compiled code; a rollback compiles the modules again");
        }
        let written = directory.reserve().and_then(|()| directory.write(&journal));
        written.map_err(failed_to("write the journal in", directory.path()))?;
        if let Err(error) = self.upgrader.call(Request::Restart, "restart the service of").await {
            // If the request arrived nevertheless, the outcome will tell.
            tracing::warn!(error = sampan_util::error::chain(&error), "the upgrade begins at the next start");
        }
        Ok(())
    }

    /// Waits for the outcome after [`Self::begin`], and after a rollback until the old version runs. The upgrade is
    /// still pending if the service is stopped for long, or does not restart.
    pub async fn outcome(self) -> Option<Upgrade> {
        let directory = self.upgrader.directory.clone();
        drop(self);
        let mut deadline = Instant::now() + RESTART_TIMEOUT;
        loop {
            sleep(POLL).await;
            let upgrade = directory.last_upgrade()?;
            if directory.has_trial() {
                deadline = Instant::now() + RESTART_TIMEOUT;
                continue;
            }
            let is_over = match upgrade.state {
                State::Pending { .. } => false,
                State::Confirmed => true,
                State::RolledBack { .. } => control::call(&directory, Request::Status)
                    .await
                    .is_ok_and(|status| status.problems.is_empty()),
            };
            if is_over || Instant::now() >= deadline {
                return Some(upgrade);
            }
        }
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}
