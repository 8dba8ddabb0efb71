//! The first step of each start of a server or agent: it follows the journal, and decides which binary runs.

use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use jiff::Timestamp;

use crate::control;
use crate::directory::{Directory, Lock, Locked};
use crate::guard::{Ending, Guard};
use crate::journal::{Found, Journal, State};
use crate::signature::digest_of;
use crate::staging::Staging;

/// Tells a binary that the installed one has started it, and has that one's path.
const INSTALLED: &str = "_SAMPAN_INSTALLED";
/// Tells a binary that it is the child of a guard.
pub(crate) const GUARDED: &str = "_SAMPAN_GUARDED";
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
    #[must_use]
    pub fn restart(&self) -> ExitCode {
        if std::env::var_os(GUARDED).is_some() {
            return ExitCode::from(RESTART_CODE);
        }
        let error = self.command(&self.installed).env_remove(INSTALLED).exec();
        log(&format!("failed to run {}: {error}", self.installed.display()));
        ExitCode::FAILURE
    }

    /// A command that runs the service with another binary.
    pub(crate) fn command(&self, binary: &Path) -> Command {
        let (mut command, mut arguments) = (Command::new(binary), std::env::args_os());
        command.arg0(arguments.next().unwrap_or_default()).args(arguments).env(INSTALLED, &self.installed);
        command
    }
}

/// Follows the journal of a data directory. Call it on the main thread, before any other thread is started. It does not
/// return if another binary replaces this process.
///
/// # Errors
/// When the path of this program is unknown.
pub fn launch(directory: &Directory) -> io::Result<Launch> {
    if let Some(installed) = std::env::var_os(INSTALLED) {
        return Ok(Launch::Run(Launched { installed: installed.into() }));
    }
    let launched = Launched { installed: std::env::current_exe()? };
    if !directory.owns_journal() {
        return Ok(Launch::Run(launched));
    }
    // If the service runs already, this second start fails later, with the usual error.
    let Some(lock) = lock_stopped(directory) else { return Ok(Launch::Run(launched)) };
    let staging = Staging::new(directory, &launched.installed);
    let (mut journal, staged) = start(directory, &staging, &launched.installed);
    let path = |digest: &str| staged.iter().find(|(found, _)| found == digest).map(|(_, path)| path.clone());
    if let Some(binary) = journal.pending().and_then(|upgrade| path(&upgrade.sha256)) {
        let guard = Guard { directory, staging: &staging, launched: &launched, binary, journal };
        return Ok(Launch::Exit(match guard.run(lock) {
            Ending::Exit(code) => code,
            Ending::Restart => launched.restart(),
        }));
    }
    if let Ok(Some(_staging)) = directory.try_lock(Lock::Stage) {
        staging.tidy(&journal.needed());
        match journal.upgrade.as_ref().map(|upgrade| &upgrade.state) {
            Some(State::RolledBack { .. }) => directory.restore_code(),
            _ => directory.discard_code(),
        }
    }
    if let Some(binary) = journal.redirect.as_ref().and_then(|redirect| path(&redirect.sha256)) {
        // The guard may have been killed between the confirmation and the installation.
        let is_installed = install(directory, &staging, &mut journal, &binary).is_ok();
        drop(lock);
        let error = launched.command(if is_installed { &launched.installed } else { &binary }).exec();
        log(&format!("failed to run {}: {error}; running the installed version", binary.display()));
    }
    Ok(Launch::Run(launched))
}

/// Takes the lock of trials, unless the service runs. The child of a guard that was killed may need a moment to end.
fn lock_stopped(directory: &Directory) -> Option<Locked> {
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
    journal.start(
        &Found { installed: digest_of(installed, &before.digests).unwrap_or_default(), staged: digests },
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
    if before.redirect.is_some() && journal.redirect.is_none() {
        log("the installed binary runs again: it was replaced, or the upgraded one is damaged");
    }
    if let Some(upgrade) = journal.upgrade.as_ref().filter(|_| before.pending().is_some()) {
        log(&upgrade.to_string());
    }
    (journal, staged)
}

/// Puts the confirmed binary at the installed path, and ends the redirect to it.
pub(crate) fn install(
    directory: &Directory,
    staging: &Staging,
    journal: &mut Journal,
    binary: &Path,
) -> io::Result<()> {
    staging.install(binary)?;
    journal.redirect = None;
    // Otherwise the next start finds the installed binary replaced, and ends the redirect.
    drop(directory.write(journal));
    Ok(())
}

/// Writes a line to the service's log. Logging is not set up yet, and a full disk must not end the process.
pub(crate) fn log(text: &str) {
    drop(writeln!(io::stderr(), "sampan: {text}"));
}
