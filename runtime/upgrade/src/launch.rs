//! The first step of each start of a server or agent: it follows the journal, and decides which binary runs.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use jiff::Timestamp;

use crate::control;
use crate::directory::{Directory, Lock, LockGuard};
use crate::guard::Guard;
use crate::installation::Installation;
use crate::journal::{DiskState, Journal, State};
use crate::signature::digest_of;
use crate::staging::{Staging, installed_stamp, successor};
use crate::start_guard::StartGuard;
use crate::supervised::GuardExit;

/// Tells a binary that the installed one has started it, and has that one's path.
const INSTALLED: &str = "_SAMPAN_INSTALLED";
/// Tells a binary that it is the child of a guard.
pub(crate) const GUARD_VARIABLE: &str = "_SAMPAN_GUARDED";
/// The exit code with which a guard's child asks for a restart.
pub(crate) const RESTART_CODE: u8 = 75;

/// What this process does.
#[derive(Debug)]
pub enum Launch {
    /// It runs the service.
    Run(Launched),
    /// It was a guard, and its child has ended.
    Exit(ExitCode),
}

/// A process that runs the service.
#[derive(Clone, Debug)]
pub struct Launched {
    installed: PathBuf,
}

impl Launched {
    /// The path by which the init system starts the service.
    #[must_use]
    pub fn installed(&self) -> &Path {
        &self.installed
    }

    /// Starts the service anew, after it has stopped, under the process ID that the init system knows. If this returns,
    /// the process must exit with that code.
    pub fn restart(&self) -> ExitCode {
        if std::env::var_os(GUARD_VARIABLE).is_some() {
            return ExitCode::from(RESTART_CODE);
        }
        let error = self.command(&self.installed).env_remove(INSTALLED).exec();
        log(&format!("failed to run {}: {error}", self.installed.display()));
        ExitCode::FAILURE
    }

    /// Replaces this process by another binary; returns only if that fails.
    fn exec(&self, binary: &Path) {
        let error = self.command(binary).exec();
        log(&format!("failed to run {}: {error}; running the installed version", binary.display()));
    }

    /// A command that runs the service with another binary.
    pub(crate) fn command(&self, binary: &Path) -> Command {
        let (mut command, mut arguments) = (Command::new(binary), std::env::args_os());
        command.arg0(arguments.next().unwrap_or_default()).args(arguments).env(INSTALLED, &self.installed);
        command
    }
}

/// Replaces this process by the confirmed binary, if this one is only installed as its way back. For commands other than
/// the service.
pub fn forward_command() {
    let Some(binary) = std::env::current_exe().ok().and_then(|installed| successor(&installed)) else {
        return;
    };
    let mut arguments = std::env::args_os();
    let error = Command::new(&binary).arg0(arguments.next().unwrap_or_default()).args(arguments).exec();
    log(&format!("failed to run {}: {error}; running the installed version", binary.display()));
}

/// Follows the journal of a data directory. Call it on the main thread, before any other thread is started. It does not
/// return if another binary replaces this process. `stored_level` reads the level of the service's database, if it has one.
///
/// # Errors
/// When the path of this program is unknown.
pub fn launch(directory: &Directory, stored_level: &dyn Fn() -> Option<u16>) -> io::Result<Launch> {
    if let Some(installed) = std::env::var_os(INSTALLED) {
        return Ok(Launch::Run(Launched { installed: installed.into() }));
    }
    let launched = Launched { installed: std::env::current_exe()? };
    let staging = Staging::new(directory, &launched.installed);
    let ending = follow_journal(&Installation { directory, launched: &launched, staging, stored_level });
    Ok(match ending {
        None => Launch::Run(launched),
        Some(GuardExit::Exit(code)) => Launch::Exit(code),
        Some(GuardExit::Restart) => Launch::Exit(launched.restart()),
    })
}

/// Returns `None` if this process is to run the service itself.
fn follow_journal(installation: &Installation<'_>) -> Option<GuardExit> {
    let Installation { directory, launched, staging, .. } = installation;
    if !directory.owns_journal() || directory.last_upgrade().is_none() {
        // The data directory is new, or has lost its journal: the service has the version of the other commands.
        let binary = successor(&launched.installed)?;
        let is_installed = staging.owns(&binary) && staging.install(&binary).is_ok();
        launched.exec(if is_installed { &launched.installed } else { &binary });
        return None;
    }
    // If the service runs already, this second start fails later, with the usual error.
    let lock = lock_stopped(directory)?;
    let (mut journal, staged) = start(directory, staging, &launched.installed);
    let path = |digest: &str| staged.iter().find(|(found, _)| found == digest).map(|(_, path)| path.clone());
    if let Some(binary) = journal.pending().and_then(|upgrade| path(&upgrade.sha256)) {
        return Some(Guard { installation, binary, journal }.run(lock));
    }
    journal.apply_level((installation.stored_level)());
    let first = journal.first_run(&arguments_digest(), Timestamp::now());
    // The guard may have been killed just after the confirmation.
    installation.keep_previous(&mut journal);
    if let Ok(Some(_staging)) = directory.try_lock(Lock::Stage) {
        staging.retain_with_partial(&journal.needed());
        match journal.upgrade.as_ref().map(|upgrade| &upgrade.state) {
            Some(State::RolledBack { .. }) => directory.restore_code(),
            _ => directory.discard_code(),
        }
    }
    let confirmed = path(&journal.redirect.as_ref()?.sha256)?;
    if let Some((first, fallback)) = first.zip(journal.fallback()) {
        drop(lock);
        let previous = path(&fallback.sha256).filter(|path| path.exists());
        let previous = previous.unwrap_or_else(|| launched.installed.clone());
        let guard =
            StartGuard { installation, confirmed, previous, timeout: fallback.upgrade.criteria.timeout };
        return Some(guard.run(first).unwrap_or_else(|error| {
            log(&format!("failed to start the async runtime: {error}"));
            GuardExit::Exit(ExitCode::FAILURE)
        }));
    }
    let is_installed = installation.install(&mut journal, &confirmed).is_ok();
    drop(lock);
    launched.exec(if is_installed { &launched.installed } else { &confirmed });
    None
}

/// The digest of this process's arguments, which may contain secrets.
fn arguments_digest() -> String {
    let words: Vec<_> = std::env::args_os().skip(1).map(OsString::into_vec).collect();
    sampan_util::hex::encode(ring::digest::digest(&ring::digest::SHA256, &words.join(&0)).as_ref())
}

/// Takes the lock of trials, unless the service runs. The child of a guard that was killed may need a moment to end.
fn lock_stopped(directory: &Directory) -> Option<LockGuard> {
    for _ in 0..100 {
        if !control::is_running(directory)
            && let Some(lock) = directory.try_lock(Lock::Trial).ok()?
        {
            return Some(lock);
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    None
}

/// Records this start in the journal. Returns that, and the intact staged binaries with their digests.
fn start(directory: &Directory, staging: &Staging, installed: &Path) -> (Journal, Vec<(String, PathBuf)>) {
    let before = directory.journal();
    let needed = before.needed();
    if needed.is_empty() {
        return (before, Vec::new());
    }
    let staged: Vec<_> = needed
        .into_iter()
        .filter_map(|digest| staging.find(&digest, &before.digests).map(|path| (digest, path)))
        .collect();
    let digests = staged.iter().map(|(digest, _)| digest.clone()).collect();
    let mut journal = before.clone();
    let stamp = installed_stamp(installed);
    let unchanged = before.redirect.as_ref().filter(|redirect| stamp.is_some() && redirect.stamp == stamp);
    let digest = unchanged.map(|it| it.installed.clone()).or_else(|| digest_of(installed, &before.digests));
    journal.start(
        &DiskState { installed: digest.unwrap_or_default(), stamp, staged: digests },
        Timestamp::now(),
    );
    if journal != before
        && let Err(error) = directory.write(&journal)
    {
        // Attempts that are not counted could go on for ever.
        journal.roll_back(&format!("the journal cannot be written: {error}"), Timestamp::now());
        staging.retain(&journal.needed());
        drop(directory.write(&journal));
    }
    if before.redirect.is_some() && journal.redirect.is_none() && journal.pending().is_none() {
        log("the installed binary runs again: it was replaced, or the upgraded one is damaged");
    }
    if let Some(upgrade) = journal.upgrade.as_ref().filter(|_| before.pending().is_some()) {
        log(&upgrade.to_string());
    }
    (journal, staged)
}

/// Writes a line to the service's log. Logging is not set up yet, and a full disk must not end the process.
pub(crate) fn log(text: &str) {
    drop(writeln!(io::stderr(), "sampan: {text}"));
}
