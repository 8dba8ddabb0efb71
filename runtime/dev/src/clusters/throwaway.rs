//! `sampan dev -- COMMAND`: runs a command against a cluster in a temporary directory, and removes that afterwards.
//!
//! This process and the cluster's each hold a shared lock on the directory, and each removes it at its end. If both are
//! killed, the next run finds the directory without a lock and removes it.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, ErrorKind, IsTerminal as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};

use rustix::process::{Pid, Signal};
use tokio::process::Command;

use super::process::{self, ClusterProcess, Signals, Started};
use crate::exit_status::exit_code;
use sampan_base::error::{CommandError, WithContext};
use sampan_config::args::DevArgs;

const PREFIX: &str = "sampan-throwaway-";
/// The number of random characters after the prefix.
const RANDOM: usize = 7;

/// The data directory of a throwaway cluster, which is not swept while this exists.
#[derive(Debug)]
pub(super) struct Directory {
    pub(super) path: PathBuf,
    _lock: File,
}

impl Directory {
    fn create(parent: &Path) -> io::Result<Self> {
        let mut builder = tempfile::Builder::new();
        builder.prefix(PREFIX).rand_bytes(RANDOM).permissions(std::fs::Permissions::from_mode(0o700));
        loop {
            match Self::open(builder.tempdir_in(parent)?.keep()) {
                // Another run has swept it before it was locked.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                opened => return opened,
            }
        }
    }

    pub(super) fn open(path: PathBuf) -> io::Result<Self> {
        if !path.file_name().is_some_and(is_throwaway) {
            return Err(io::Error::other("not the directory of a throwaway cluster"));
        }
        let lock = File::open(&path)?;
        lock.lock_shared()?;
        path.metadata().map(|_| Self { path, _lock: lock })
    }

    /// Removes the directory. A failure is only printed: the exit code is the command's.
    pub(super) fn remove(&self) {
        if let Err(error) = super::remove_data(&self.path) {
            error.print();
        }
    }
}

fn is_throwaway(name: &OsStr) -> bool {
    name.to_str().and_then(|name| name.strip_prefix(PREFIX)).is_some_and(|rest| rest.len() == RANDOM)
}

/// Removes the directories that killed runs of this user have left.
fn sweep(parent: &Path) {
    let user = rustix::process::geteuid().as_raw();
    for entry in std::fs::read_dir(parent).into_iter().flatten().flatten() {
        if is_throwaway(&entry.file_name())
            && entry.metadata().is_ok_and(|found| found.is_dir() && found.uid() == user)
            && let Ok(lock) = File::open(entry.path())
            && lock.try_lock().is_ok()
        {
            Directory { path: entry.path(), _lock: lock }.remove();
        }
    }
}

/// Runs `program` against a fresh cluster, and returns its exit code.
pub fn run(args: &DevArgs, program: &OsStr, arguments: &[OsString]) -> Result<ExitCode, CommandError> {
    if super::explicit_data_dir(&args.cluster).is_some() {
        return Err(CommandError::new(
            "--data-dir cannot be used with a command, whose cluster is fresh; TMPDIR sets where that is created",
        ));
    }
    let input = process::pass_input(args)?;
    let parent = std::env::temp_dir();
    sweep(&parent);
    let directory = std::path::absolute(&parent).and_then(|parent| Directory::create(&parent));
    let directory =
        directory.with_context(|| format!("failed to create a directory in {}", parent.display()))?;
    let mut command = Command::new(program);
    command.args(arguments).env(super::DATA_DIR_VARIABLE, &directory.path);
    let outcome = sampan_base::runtime::current_thread()
        .and_then(|runtime| runtime.block_on(with_cluster(&directory.path, input.as_deref(), command)));
    directory.remove();
    outcome
}

async fn with_cluster(
    directory: &Path,
    input: Option<&Path>,
    mut command: Command,
) -> Result<ExitCode, CommandError> {
    let mut signals = Signals::listen()?;
    // Standard output belongs to the command.
    let output = [Stdio::from(io::stderr()), Stdio::inherit()];
    match ClusterProcess::start(directory, input, output, &mut signals).await? {
        Started::Ended(code) => Ok(code),
        Started::NotReady(cluster, why) => {
            cluster.stop().await;
            Err(CommandError::new(format!("the command was not run: {why}; see --wait")))
        }
        Started::Ready(cluster, kubeconfig) => {
            let outcome = run_command(command.env("KUBECONFIG", kubeconfig), &mut signals).await;
            cluster.stop().await;
            outcome
        }
    }
}

/// Runs the command, and passes signals on to it. The exit codes are a shell's.
async fn run_command(command: &mut Command, signals: &mut Signals) -> Result<ExitCode, CommandError> {
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) => {
            let code = if error.kind() == ErrorKind::NotFound { 127 } else { 126 };
            CommandError::caused(
                format!("failed to run {}", command.as_std().get_program().display()),
                error,
            )
            .print();
            return Ok(ExitCode::from(code));
        }
    };
    // A terminal sends Ctrl-C to the command too, and test runners skip their cleanup after a second one.
    let mut skips_interrupt = io::stdin().is_terminal();
    loop {
        let signal = tokio::select! {
            status = child.wait() => {
                return status.map(exit_code).with_context(|| "failed to wait for the command".to_owned());
            }
            signal = signals.next() => signal,
        };
        if signal == Signal::INT && std::mem::take(&mut skips_interrupt) {
            continue;
        }
        // The ID cannot be reused before `wait` has returned.
        if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            // This fails if the command has become another user's.
            let _ = rustix::process::kill_process(pid, signal);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_of_killed_runs_are_swept() {
        let parent = tempfile::tempdir().unwrap();
        let running = Directory::create(parent.path()).unwrap();
        let [killed, other, link] =
            ["1234567", "notes", "7654321"].map(|name| parent.path().join(format!("{PREFIX}{name}")));
        for directory in [&killed, &other] {
            std::fs::create_dir_all(directory.join("db")).unwrap();
        }
        std::os::unix::fs::symlink(&other, &link).unwrap();
        sweep(parent.path());
        assert_eq!([&running.path, &killed, &link.join("db")].map(|path| path.exists()), [true, false, true]);
    }
}
