//! The guard: the old binary, which runs the new one as its child, and confirms it or rolls it back.
//!
//! The guard is the process that the init system knows. It passes on signals and notifications, and neither of the two
//! outlives the other. After a confirmation it sleeps until the child ends; the next upgrade replaces it.

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use jiff::Timestamp;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::{Child, Command};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{Instant, sleep, timeout};

use crate::control::{self, Request};
use crate::directory::{Directory, Locked};
use crate::journal::Journal;
use crate::launch::{GUARDED, Launched, RESTART_CODE, install, log};
use crate::notify::{Relay, notify};
use crate::signature::sha256;
use crate::staging::Staging;
use crate::trial::{Criteria, Trial};

/// How often the new version's health is read during its trial.
const POLL: Duration = Duration::from_millis(250);
/// How long a version that has failed may take to stop its pods before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// What the guard's process does next.
#[derive(Debug)]
pub(crate) enum Ending {
    Exit(ExitCode),
    /// It starts the service anew, from the installed path.
    Restart,
}

/// See the module's description.
pub(crate) struct Guard<'a> {
    pub(crate) directory: &'a Directory,
    pub(crate) staging: &'a Staging,
    pub(crate) launched: &'a Launched,
    /// The new binary.
    pub(crate) binary: PathBuf,
    pub(crate) journal: Journal,
}

impl Guard<'_> {
    /// Runs the new binary; releases the lock when its trial is over.
    pub(crate) fn run(mut self, lock: Locked) -> Ending {
        // The child is started by this thread, and is killed when that ends.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.and_then(|runtime| runtime.block_on(self.supervise(lock))).unwrap_or_else(|error| {
            self.record_failure(&format!("the new version cannot be started: {error}"));
            self.clean_up();
            Ending::Restart
        })
    }

    async fn supervise(&mut self, lock: Locked) -> io::Result<Ending> {
        let mut child = Supervised::spawn(self.launched.command(&self.binary).into())?;
        let criteria = self.journal.pending().map(|upgrade| upgrade.criteria.clone()).unwrap_or_default();
        let pid = child.pid;
        let verdict = tokio::select! {
            status = child.wait() => Err(match status {
                Ok(status) => format!("the new version ended with {status}"),
                Err(error) => format!("failed to wait for the new version: {error}"),
            }),
            verdict = Box::pin(watch(self.directory, pid, &criteria)) => verdict,
        };
        if child.is_stopping {
            // The trial is repeated at the next start.
            child.end().await;
            return Ok(Ending::Exit(ExitCode::SUCCESS));
        }
        if let Err(reason) = verdict.and_then(|()| self.confirm()) {
            self.record_failure(&reason);
            child.signal(Signal::TERM);
            child.end().await;
            self.clean_up();
            return Ok(if child.is_stopping { Ending::Exit(ExitCode::SUCCESS) } else { Ending::Restart });
        }
        drop(lock);
        let Ok(status) = child.wait().await else { return Ok(Ending::Exit(ExitCode::FAILURE)) };
        Ok(match status.code().or(status.signal().map(|signal| 128 + signal)).map(u8::try_from) {
            Some(Ok(RESTART_CODE)) if child.is_stopping => Ending::Exit(ExitCode::SUCCESS),
            Some(Ok(RESTART_CODE)) => Ending::Restart,
            Some(Ok(code)) => Ending::Exit(ExitCode::from(code)),
            _ => Ending::Exit(ExitCode::FAILURE),
        })
    }

    fn confirm(&mut self) -> Result<(), String> {
        let mut journal = self.journal.clone();
        journal.confirm(Timestamp::now());
        self.directory.write(&journal).map_err(|error| format!("the journal cannot be written: {error}"))?;
        self.journal = journal;
        self.log_outcome();
        self.staging.retain(&self.journal.needed());
        self.directory.discard_code();
        let path = self.launched.installed();
        let expected = self.journal.redirect.as_ref().map(|redirect| &redirect.installed);
        if sha256(path).ok().as_ref() != expected {
            log(&format!(
                "{} was replaced during the trial, and runs from the next start on",
                path.display()
            ));
        } else if let Err(error) = install(self.directory, self.staging, &mut self.journal, &self.binary) {
            log(&format!(
                "{} cannot be replaced ({error}); it will start {}",
                path.display(),
                self.binary.display()
            ));
        }
        Ok(())
    }

    fn record_failure(&mut self, reason: &str) {
        self.journal.roll_back(reason, Timestamp::now());
        self.log_outcome();
        // If this fails, `clean_up` frees space and tries again.
        drop(self.directory.write(&self.journal));
    }

    /// Prepares the start of the old version. Without the staged binary it starts even if the journal is not written.
    fn clean_up(&self) {
        self.staging.retain(&self.journal.needed());
        self.directory.restore_code();
        if self.directory.journal() != self.journal {
            drop(self.directory.write(&self.journal));
        }
    }

    fn log_outcome(&self) {
        self.journal.upgrade.iter().for_each(|upgrade| log(&upgrade.to_string()));
    }
}

/// Reads the health of the process `pid` until there is a verdict.
async fn watch(directory: &Directory, pid: Pid, criteria: &Criteria) -> Result<(), String> {
    let (begun, mut trial) = (Instant::now(), Trial::default());
    loop {
        // The init system's watchdog would only start a version that hangs again.
        drop(notify("WATCHDOG=1"));
        let problem = match control::call(directory, Request::Status).await {
            Ok(status) if i32::try_from(status.pid) == Ok(pid.as_raw_nonzero().get()) => {
                criteria.problem(&status)
            }
            Ok(status) => Some(format!("process {} uses the data directory", status.pid)),
            Err(_) => Some("it does not respond".to_owned()),
        };
        if let Some(verdict) = trial.observe(criteria, begun.elapsed(), problem) {
            return verdict;
        }
        sleep(POLL).await;
    }
}

/// The new version's process.
struct Supervised {
    process: Child,
    pid: Pid,
    relay: Relay,
    interrupt: unix::Signal,
    terminate: unix::Signal,
    /// Whether the guard was asked to stop.
    is_stopping: bool,
}

impl Supervised {
    fn spawn(mut command: Command) -> io::Result<Self> {
        let (interrupt, terminate) =
            (unix::signal(SignalKind::interrupt())?, unix::signal(SignalKind::terminate())?);
        let relay = Relay::new(&mut command)?;
        // In the guard's group it would get a terminal's signals twice.
        command.env(GUARDED, "1").process_group(0);
        crate::system::end_with_this_process(&mut command)?;
        let process = command.spawn()?;
        let pid =
            process.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)).ok_or(io::ErrorKind::NotFound)?;
        Ok(Self { process, pid, relay, interrupt, terminate, is_stopping: false })
    }

    /// Passes on signals and notifications until the process ends. Safe to cancel.
    async fn wait(&mut self) -> io::Result<ExitStatus> {
        loop {
            let signal = tokio::select! {
                status = self.process.wait() => return status,
                () = self.relay.forward() => continue,
                _ = self.interrupt.recv() => Signal::INT,
                _ = self.terminate.recv() => Signal::TERM,
            };
            self.is_stopping = true;
            drop(notify("STOPPING=1"));
            self.signal(signal);
        }
    }

    fn signal(&self, signal: Signal) {
        // After its end, another process may have its ID.
        if self.process.id().is_some() {
            kill_process(self.pid, signal).ok();
        }
    }

    /// Waits for the end of a process that was asked to stop; kills it and its children if that takes too long.
    async fn end(&mut self) {
        if timeout(STOP_TIMEOUT, self.wait()).await.is_err() {
            kill_process_group(self.pid, Signal::KILL).ok();
            self.signal(Signal::KILL);
            drop(self.wait().await);
        }
    }
}
